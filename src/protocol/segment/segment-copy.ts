/** What a mirror needs to copy a segment with the same offsets, event counts and arrival times. */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import type { Marks } from '../era.ts'
import { EVENT_HEADER_BYTES } from '../limits.ts'

/** The index of a segment has an entry for each MiB, but only where a batch begins. */
const BATCH_BYTES = 1024 * 1024
/** The log stores an append's count in 32 bits, and each forced promotion adds 2^30 to an order log's. */
const BATCH_EVENTS_MAX = 2 ** 32 - 1

/** The events from `offset` up to the next `Arrival` arrived between these wall-clock times. */
export interface Arrival {
  readonly offset: number
  /** The number of events before `offset`. */
  readonly events: number
  readonly fromMs: number
  readonly untilMs: number
  /** Set if an outage may have delayed one of them. */
  readonly isDelayed?: true
}

export interface CopiedBatch {
  /** Whole events, with their headers. */
  readonly data: Buffer
  /** By how much the home of a topic grows. `data` is empty then. */
  readonly computedBytes?: number
  readonly events: number
  /** Wall-clock time. Undefined for now. */
  readonly arrivedMs: number | undefined
}

export interface Copy {
  /** The length that the segment must have. */
  readonly offset: number
  readonly batches: readonly CopiedBatch[]
  /** Those of the source's segment. */
  readonly marks?: Marks | undefined
  /**
   * Lets a shorter segment continue at `offset`, because the source has truncated what lies between. The segment
   * loses its events, and starts at `offset`. `events` is the number of events before that offset.
   */
  readonly skip?: { readonly events: number } | undefined
}

/** The length of the whole events with which `data` begins. */
export function wholeEventBytes(data: Buffer): number {
  let at = 0
  while (at + EVENT_HEADER_BYTES <= data.length && endOfEvent(data, at) <= data.length)
    at = endOfEvent(data, at)
  return at
}

/**
 * Divides whole events, which begin at `offset` in the source, by their arrival. The first event of an `Arrival` gets
 * its earlier time and the others its later time, so that the mirror's index has the same bounds as the source's.
 * `weigh` tells how many events the one at a position counts for.
 */
export function batchesOf(
  data: Buffer,
  offset: number,
  arrivals: readonly Arrival[],
  weigh?: (data: Buffer, at: number) => number,
): CopiedBatch[] {
  const batches: CopiedBatch[] = []
  for (let at = 0; at < data.length;) {
    const start = at
    const next = firstIndexWhere(arrivals.length, (index) => arrivals[index]!.offset > offset + start)
    const arrival = arrivals[next - 1]
    const isFirst = arrival?.offset === offset + start && arrival.fromMs < arrival.untilMs
    const until = (arrivals[next]?.offset ?? Infinity) - offset
    const end = isFirst ? start + 1 : Math.min(data.length, start + BATCH_BYTES, until)
    let events = 0
    for (; at < end; at = endOfEvent(data, at)) {
      const count = weigh === undefined ? 1 : weigh(data, at)
      if (events + count > BATCH_EVENTS_MAX) break
      events += count
    }
    batches.push({
      data: data.subarray(start, at),
      events,
      arrivedMs: isFirst ? arrival.fromMs : arrival?.untilMs,
    })
  }
  return batches
}

function endOfEvent(data: Buffer, at: number): number {
  return at + EVENT_HEADER_BYTES + data.readUInt32BE(at + 4)
}

/** The text of the error `read-only`. */
export function readOnlyText(source: string): string {
  return `The stream is a read-only mirror of site "${source}". Write at that site, or promote the mirror`
}
