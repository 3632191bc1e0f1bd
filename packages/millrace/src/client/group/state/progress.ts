import type { Offsets } from '../../../protocol/reader-group/group-checkpoints.ts'
import type { GroupState } from '../../../protocol/reader-group/group-state.ts'

/** How far a group has read one of its streams. */
export interface Progress {
  /** In the segments that it reads now, or is about to read. */
  readonly positions: Offsets
  /** Where it is configured to stop. */
  readonly endSegments: Offsets
  /** The last segment that it has read to its end, if that is known. */
  readonly lastCompleted: string | undefined
}

/** Java's readers report how far they have read more often than they record where another reader would continue. */
export function progressOf(state: GroupState, stream: string): Progress {
  const positions = new Map(state.positions().get(stream))
  const lastRead = state.lastReadPositions(stream)
  for (const [segment, offset] of positions) {
    const read = lastRead.get(segment) ?? offset
    if (offset >= 0 && read > offset && !state.unassigned.has(segment)) positions.set(segment, read)
  }
  return { positions, endSegments: state.endSegments, lastCompleted: state.lastCompleted }
}
