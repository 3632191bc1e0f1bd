/** The server's own appends, which it never repeats. */
import { LONG_MIN } from '../../protocol/wire/commands.ts'
import type { AppendRequest } from './requests.ts'
import { attributeOf, type Segment } from './segment.ts'

export function ownAppendOf(
  writerId: string,
  segment: Segment,
  data: readonly Buffer[],
  eventCount: number,
): AppendRequest {
  const last = Number(attributeOf(segment, writerId) ?? LONG_MIN)
  const length = data.reduce((sum, piece) => sum + piece.length, 0)
  const eventNumber = Math.max(last, 0) + 1
  return { kind: 'append', segment, writerId, eventNumber, eventCount, expectedOffset: -1, data, length }
}
