/** Groups whose stream was sealed or deleted since they have last read it. */
import { segmentIdOfName, splitSegmentId } from '../../../protocol/names.ts'
import type { GroupState } from '../../../protocol/reader-group/group-state.ts'
import type { Cut, StreamMetadata } from '../../metadata/metadata.ts'
import { isMillraceError } from '../../errors.ts'
import { tailOf } from '../../read/cuts.ts'
import type { SegmentCalls, Wait } from '../../wire/segment-calls.ts'
import { type Progress, progressOf } from './progress.ts'

/** Whether the stream that the group was last reading was deleted, and there is another one, of which it has read nothing. */
export async function isReplaced(metadata: StreamMetadata, progress: Progress, wait: Wait): Promise<boolean> {
  const { stream } = metadata
  const { positions, lastCompleted } = progress
  const reading = [...positions.keys()]
  const known = reading.length === 0 && lastCompleted?.startsWith(`${stream}/`) ? [lastCompleted] : reading
  // Readers may have gone on with the new stream in some of its segments already. Those have greater numbers.
  const [latest] = known.map(segmentIdOfName).toSorted((one, other) => numberOf(other) - numberOf(one))
  try {
    if (latest === undefined) return (await metadata.current(wait)).length > 0
    return (await metadata.after(latest, wait)) === 'replaced'
  } catch (error) {
    if (isMillraceError(error) && error.code === 'stream-not-found') return false
    throw error
  }
}

function numberOf(id: bigint): number {
  return splitSegmentId(id).number
}

/**
 * Where a group stands whose state names no segment any more: at its configured end, at that of the stream or, if this is another one by
 * now, at the head.
 */
export async function finishedCut(
  { metadata, segments }: { metadata: StreamMetadata; segments: SegmentCalls },
  state: GroupState,
  wait: Wait,
): Promise<Cut> {
  const end = state.config.endingStreamCuts.get(metadata.stream)?.positions
  if (end !== undefined) return end
  const isNew = await isReplaced(metadata, progressOf(state, metadata.stream), wait)
  return isNew ? metadata.head(wait) : tailOf(metadata, segments, wait)
}
