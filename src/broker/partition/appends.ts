/** The broker's own appends, which it never repeats. */
import type { Growth } from '../../protocol/kafka/batch-events.ts'
import { ownAppendOf } from '../../segment-store/state/own-appends.ts'
import type { AppendRequest } from '../../segment-store/state/requests.ts'
import type { Segment } from '../../segment-store/state/segment.ts'

const WRITER = 'millrace-kafka-w'

/** Grows the home of a topic by the events of a batch. */
export function growthOf(home: Segment, { eventBytes, eventCount }: Growth): AppendRequest {
  return { ...appendOf(home, [], eventCount), length: eventBytes }
}

export function appendOf(segment: Segment, data: readonly Buffer[], eventCount: number): AppendRequest {
  return ownAppendOf(WRITER, segment, data, eventCount)
}
