/**
 * The events on which readers have spent a minute, or at which they have failed. They are notes as in notes.ts, but the server's replicas keep them too.
 * A snapshot drops them, and each reader then writes its own again.
 */
import { parseEventPointer, showEventPointer } from '../event-pointer.ts'
import { streamOfSegment } from '../names.ts'
import { ProtocolError } from '../protocol-error.ts'
import type { GroupState } from './group-state.ts'
import type { GroupUpdate } from './group-updates.ts'

export const STUCK_MS = 60_000
/** The names end with the event's pointer. */
const STUCK = '_SILENT_millrace-stuck-'
const FAILED = '_SILENT_millrace-failed-'

export interface StuckEvent {
  readonly reader: string
  readonly segment: string
  /** The reader's position. In a topic, the event can begin later. */
  readonly offset: number
  readonly pointer: string
  /** The reader stops because of the event. The note outlasts it, because its successors may each stop within a minute too. */
  readonly hasFailed?: boolean
}

export function stuckNoteOf({ reader, segment, offset, pointer, hasFailed }: StuckEvent): GroupUpdate {
  const positions = new Map([[segment, offset]])
  return { kind: 'report-checkpoint', checkpoint: (hasFailed ? FAILED : STUCK) + pointer, reader, positions }
}

export class StuckEvents {
  readonly #bySegment = new Map<string, StuckEvent>()

  /** Those that the group's saved position has not passed. */
  current(state: GroupState): StuckEvent[] {
    for (const { reader, segment, offset, hasFailed } of this.#bySegment.values()) {
      const positions = hasFailed ? state.positions().get(streamOfSegment(segment)) : state.segmentsOf(reader)
      if ((positions?.get(segment) ?? Infinity) > offset) this.#bySegment.delete(segment)
    }
    return [...this.#bySegment.values()]
  }

  clear(): void {
    this.#bySegment.clear()
  }

  apply(update: GroupUpdate, state: GroupState): void {
    if (update.kind === 'start' || update.kind === 'compact') this.clear()
    if (update.kind === 'complete-segment') this.#bySegment.delete(update.segment)
    if (update.kind === 'remove-reader')
      for (const { reader, segment, hasFailed } of this.#bySegment.values())
        if (reader === update.reader && !hasFailed) this.#bySegment.delete(segment)
    if (update.kind !== 'report-checkpoint') return
    const { reader, checkpoint, positions } = update
    const hasFailed = checkpoint.startsWith(FAILED)
    if (!hasFailed && !checkpoint.startsWith(STUCK)) return
    // Operators paste the pointer into a shell, and a member can add any segment to the state.
    if (/[^\w./#:@-]/.test(checkpoint)) return
    try {
      const pointer = parseEventPointer(checkpoint.slice((hasFailed ? FAILED : STUCK).length))
      const { segment } = pointer
      const offset = positions.get(segment)
      if (offset !== undefined && state.segmentsOf(reader)?.has(segment) === true)
        this.#bySegment.set(segment, {
          reader,
          segment,
          offset,
          pointer: showEventPointer(pointer),
          hasFailed,
        })
    } catch (error) {
      // Any member can write any name, and Java's readers ignore it too.
      if (!(error instanceof ProtocolError)) throw error
    }
  }
}
