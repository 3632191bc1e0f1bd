/**
 * A segment of a stream with metadata may have the keys of several partitions. The follower of each then picks its own events by
 * their stored keys, and the body of a run lists them.
 *
 * An event without an envelope has no stored key, but Pravega's writer has routed it by one. A scale of a shared segment would move
 * that key. So one partition takes all such events, and follows the segments of the others for them: see `keepsBare`.
 */
import type { Events } from '../../protocol/kafka/envelopes.ts'
import type { PartitionSegment } from '../../protocol/kafka/topics.ts'
import { splitSegmentId } from '../../protocol/names.ts'
import { viewOf } from '../../protocol/segment/envelope.ts'
import type { Entry } from './entries.ts'
import type { OrderLog } from './order-log.ts'

/** Stand for the hash of an event without a stored key, and of one without an envelope. */
export const NO_HASH = { keyless: -1, bare: -2 } as const

/** The result gives the indexes of the hashes whose events are the partition's own. Undefined if it has all events of the segment. */
export function pickerOf(
  { topic, range: { low }, hasEnvelopes }: OrderLog,
  segment: PartitionSegment,
): ((hashes: readonly number[]) => number[]) | undefined {
  if (segment.isOnlyForBare)
    return (hashes) => hashes.flatMap((hash, nth) => (hash === NO_HASH.bare ? nth : []))
  const { epoch } = splitSegmentId(segment.id)
  const high = topic.partitions.reduce(
    (least, next) => (next.low > low && next.sinceEpoch <= epoch ? Math.min(least, next.low) : least),
    1,
  )
  const isFirst = low <= segment.low && segment.low < high
  const takesBare = segment.bareIn === undefined ? isFirst : segment.bareIn === low
  if (!hasEnvelopes || (isFirst && takesBare && segment.high <= high)) return undefined
  return (hashes) => {
    const own: number[] = []
    for (let nth = 0; nth < hashes.length; nth++) {
      const hash = hashes[nth]!
      // Events that no stored key has routed go to the segment's first partition, and so keep their order.
      const isRouted = segment.low < hash && hash <= segment.high
      const takesUnrouted = hash === NO_HASH.bare ? takesBare : isFirst
      if (isRouted ? low < hash && hash <= high : takesUnrouted) own.push(nth)
    }
    return own
  }
}

/** `starts` are the distances of the picked events from the start of their run. */
export function bodyOfPicks(starts: readonly number[]): Buffer {
  const body = Buffer.allocUnsafe(4 * starts.length)
  const view = viewOf(body)
  for (let nth = 0; nth < starts.length; nth++) view.setUint32(4 * nth, starts[nth]!)
  return body
}

/** Where the run's `nth` record begins in its segment. The run must have picks. */
export function startOfPick({ from, body }: Pick<Entry, 'from' | 'body'>, nth: number): number {
  return from + body.readUInt32BE(4 * nth)
}

/** Records with consecutive offsets from `offset` on: where their events begin, and the size of those. */
export interface Picked {
  offset: number
  readonly starts: number[]
  bytes: number
}

/** The run's records whose events are whole in `events`, which begin at `from` in the segment. Without picks, they must have its start. */
export function pickedIn(run: Entry, events: Events, from: number): Picked {
  const picks = run.body.length > 0 ? viewOf(run.body) : undefined
  const picked: Picked = { offset: run.offset, starts: [], bytes: 0 }
  for (let nth = 0; nth < run.count; nth++) {
    const at = run.from - from + (picks === undefined ? picked.bytes : picks.getUint32(4 * nth))
    if (at < 0) {
      picked.offset++
      continue
    }
    const bytes = events.bytesAt(at)
    if (bytes < 0 || at + bytes > events.length) break
    picked.starts.push(at)
    picked.bytes += bytes
  }
  return picked
}
