/** The broker's own appends, which it never repeats. */
import type { Growth } from '../../protocol/kafka/batch-events.ts'
import { LONG_MIN } from '../../protocol/wire/commands.ts'
import type { AppendRequest } from '../../segment-store/state/requests.ts'
import { attributeOf, type Segment } from '../../segment-store/state/segment.ts'

const WRITER = 'millrace-kafka-w'

/** Grows the home of a topic by the events of a batch. */
export function growthOf(home: Segment, { eventBytes, eventCount }: Growth): AppendRequest {
  return { ...appendOf(home, [], eventCount), length: eventBytes }
}

export function appendOf(segment: Segment, data: readonly Buffer[], eventCount: number): AppendRequest {
  const last = Number(attributeOf(segment, WRITER) ?? LONG_MIN)
  const length = data.reduce((sum, piece) => sum + piece.length, 0)
  const eventNumber = Math.max(last, 0) + 1
  return {
    kind: 'append',
    segment,
    writerId: WRITER,
    eventNumber,
    eventCount,
    expectedOffset: -1,
    data,
    length,
  }
}
