/**
 * A segment's sparse index, which maps event numbers and arrival times to offsets. It is derived from the logged
 * operations and needs no writes of its own.
 *
 * Events are divided into ranges, each starting at an append or a merge. A recent range covers at most a second or a
 * MiB. All but the newest ranges are merged, more coarsely the older they are. That keeps a segment's index below 256 KiB,
 * and a container's below about 4 MiB, or 1 KiB per segment if it has very many.
 *
 * Ranges are not merged across a quarter of an hour, so that such a time stays an exact border. If those borders would take
 * more than half of an index, it keeps only those of hours, and then of days.
 *
 * An idle segment keeps the share it had when it was last written, so each doubling of a container's segments may add
 * up to 4 MiB. No memory limit covers that.
 */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { QUARTER_HOUR_MS } from '../../protocol/segment/segment-index.ts'

export interface IndexedRange {
  /** Start offset. */
  readonly offset: number
  /** Number of earlier events in the segment, including truncated ones. */
  readonly events: number
  /** Arrival times of its first and last event. They never decrease, even if the clock does. */
  readonly fromMs: number
  readonly untilMs: number
}

/** Layout of one range in the flat array. */
const SIZE = 4
export const RANGE_NUMBERS: number = SIZE
const OFFSET = 0
const EVENTS = 1
const FROM = 2
const UNTIL = 3

const MIB = 1024 * 1024
const RECENT_BYTES = 1024 * MIB
/** Maximum range sizes, within the newest `RECENT_BYTES` and before that. */
const BYTES_RECENT = MIB
const BYTES_OLD = 16 * MIB
const MS_MIN = 1000
/** A range spans at most this fraction of its age, so a retention of one year is accurate to about a day. */
const PART_OF_AGE = 1 / 200
/** The newest ranges, up to this fraction of an index, are never merged. So a time among them keeps its border, whatever times the events carry. */
const PART_UNMERGED = 1 / 4
/** This many ranges take 256 KB. Beyond that, old ranges grow past `BYTES_OLD`. */
const RANGES_MAX = 8000
/** Budget for all segments of a container. Each may have at least `RANGES_MIN`, which `SEGMENT_BYTES` accounts for. */
const RANGES_PER_CONTAINER = 128 * 1024
const RANGES_MIN = 16
/** Recent ranges are coarsened only after old ones have been coarsened by this factor. */
const RECENT_LAST = 64
/** Old ranges are merged each time this many have been added. */
const JOINED_EVERY = 64
/** The periods whose borders an index can keep, the finest first. */
const PERIODS_MS = [QUARTER_HOUR_MS, 4 * QUARTER_HOUR_MS, 96 * QUARTER_HOUR_MS]

function isInOnePeriod(fromMs: number, untilMs: number, periodMs: number): boolean {
  return Math.floor(fromMs / periodMs) === Math.floor(untilMs / periodMs)
}

export class SparseIndex {
  #numbers: number[] = []

  /** Four numbers per range, for a checkpoint. */
  get numbers(): readonly number[] {
    return this.#numbers
  }

  restore(numbers: number[]): void {
    this.#numbers = numbers
  }

  get #count(): number {
    return this.#numbers.length / SIZE
  }

  /**
   * Records events arriving at the end of the segment, from `nowMs` to `lastMs`. `segments` is the number of segments in
   * the container.
   */
  arrive(offset: number, events: number, nowMs: number, segments = 1, lastMs: number = nowMs): void {
    const numbers = this.#numbers
    const last = numbers.length - SIZE
    const atMs = last < 0 ? nowMs : Math.max(nowMs, numbers[last + UNTIL]!)
    const untilMs = Math.max(atMs, lastMs)
    if (
      last >= 0 &&
      untilMs - numbers[last + FROM]! < MS_MIN &&
      offset - numbers[last + OFFSET]! < BYTES_RECENT &&
      isInOnePeriod(numbers[last + UNTIL]!, untilMs, QUARTER_HOUR_MS)
    ) {
      numbers[last + UNTIL] = untilMs
      return
    }
    numbers.push(offset, events, atMs, untilMs)
    const share = Math.max(RANGES_MIN, Math.floor(RANGES_PER_CONTAINER / segments))
    if (this.#count % Math.min(JOINED_EVERY, share) === 0)
      this.#join(offset, atMs, Math.min(RANGES_MAX, share))
    // Most indexes stay short, and a copy has no spare capacity.
    if (this.#count <= 2 * RANGES_MIN) this.#numbers = numbers.slice()
  }

  /** Drops ranges that end before this offset. That of the last truncated event says by when the deleted events had arrived. */
  truncate(offset: number): void {
    const first = this.#indexOf(OFFSET, offset - 1)
    if (first > 0) this.#numbers.splice(0, first * SIZE)
  }

  /** The range that contains this event number, or the last range. */
  ofEvent(event: number): IndexedRange | undefined {
    return this.#range(this.#indexOf(EVENTS, event))
  }

  /** The range that contains this offset, or the last range. */
  at(offset: number): IndexedRange | undefined {
    return this.#range(this.#indexOf(OFFSET, offset))
  }

  /** The ranges with bytes between two offsets. */
  between(from: number, to: number): IndexedRange[] {
    const ranges: IndexedRange[] = []
    for (let index = this.#indexOf(OFFSET, from); (this.#numbers[index * SIZE + OFFSET] ?? to) < to; index++)
      ranges.push(this.#range(index)!)
    return ranges
  }

  /**
   * The number of events before an offset, interpolated within its range. Called for every read reply, so it allocates
   * nothing.
   */
  eventsBefore(offset: number, endOffset: number, endEvents: number): number {
    const numbers = this.#numbers
    const last = numbers.length - SIZE
    if (last < 0 || offset >= endOffset) return endEvents
    // Most readers are near the end.
    const at = offset >= numbers[last + OFFSET]! ? last : this.#indexOf(OFFSET, offset) * SIZE
    const fromOffset = numbers[at + OFFSET]!
    const fromEvents = numbers[at + EVENTS]!
    const toOffset = at === last ? endOffset : numbers[at + SIZE + OFFSET]!
    const toEvents = at === last ? endEvents : numbers[at + SIZE + EVENTS]!
    const part = Math.max(0, (offset - fromOffset) / (toOffset - fromOffset))
    return fromEvents + part * (toEvents - fromEvents)
  }

  /** The first range with an event that may have arrived at or after this time. */
  since(ms: number): IndexedRange | undefined {
    return this.#range(firstIndexWhere(this.#count, (index) => this.#numbers[index * SIZE + UNTIL]! >= ms))
  }

  /** The start of the last range that begins before this time. */
  arrivalBefore(ms: number): number | undefined {
    const later = firstIndexWhere(this.#count, (index) => this.#numbers[index * SIZE + FROM]! >= ms)
    return later === 0 ? undefined : this.#range(later - 1)!.fromMs
  }

  /** The number of bytes that arrived before a time, interpolated within its range. */
  bytesBefore(ms: number, endOffset: number): number {
    const numbers = this.#numbers
    const at = SIZE * firstIndexWhere(this.#count, (index) => numbers[index * SIZE + UNTIL]! >= ms)
    if (at === numbers.length) return endOffset
    const [offset, fromMs] = [numbers[at + OFFSET]!, numbers[at + FROM]!]
    if (ms <= fromMs) return offset
    const part = (ms - fromMs) / (numbers[at + UNTIL]! + 1 - fromMs)
    return offset + part * ((numbers[at + SIZE + OFFSET] ?? endOffset) - offset)
  }

  /** The last range whose field is at most `value`, or the first range. */
  #indexOf(number: typeof OFFSET | typeof EVENTS, value: number): number {
    const behind = firstIndexWhere(this.#count, (index) => this.#numbers[index * SIZE + number]! > value)
    return Math.max(0, behind - 1)
  }

  #range(index: number): IndexedRange | undefined {
    if (index >= this.#count) return undefined
    const [offset, events, fromMs, untilMs] = this.#numbers.slice(index * SIZE, (index + 1) * SIZE)
    return { offset: offset!, events: events!, fromMs: fromMs!, untilMs: untilMs! }
  }

  /** The number of ranges that begin in a later period than the one before them ends. */
  #bordersOf(periodMs: number): number {
    const numbers = this.#numbers
    let borders = 0
    for (let at = SIZE; at < numbers.length; at += SIZE)
      if (!isInOnePeriod(numbers[at - SIZE + UNTIL]!, numbers[at + FROM]!, periodMs)) borders++
    return borders
  }

  /** Merges neighbours as far as their age allows, and further if too many remain. `end` is the end of the segment. */
  #join(end: number, nowMs: number, countMax: number): void {
    const numbers = this.#numbers
    const periodMs = PERIODS_MS.find((ms) => this.#bordersOf(ms) <= countMax / 2) ?? Infinity
    for (let coarser = 1; ; coarser *= 2) {
      const unmergedFrom = numbers.length - SIZE * Math.floor(countMax * PART_UNMERGED)
      let kept = 0
      for (let at = SIZE; at < numbers.length; at += SIZE) {
        const next = at + SIZE < numbers.length ? numbers[at + SIZE + OFFSET]! : end
        const untilMs = numbers[at + UNTIL]!
        const msMax = Math.max(MS_MIN, (nowMs - untilMs) * PART_OF_AGE * coarser)
        const recentMax = BYTES_RECENT * Math.max(1, coarser / RECENT_LAST)
        const bytesMax = end - next < RECENT_BYTES ? recentMax : BYTES_OLD * coarser
        const fits = untilMs - numbers[kept + FROM]! <= msMax && next - numbers[kept + OFFSET]! <= bytesMax
        if (
          fits &&
          at < unmergedFrom &&
          isInOnePeriod(numbers[kept + UNTIL]!, numbers[at + FROM]!, periodMs)
        ) {
          numbers[kept + UNTIL] = untilMs
          continue
        }
        kept += SIZE
        if (kept !== at) for (let nth = 0; nth < SIZE; nth++) numbers[kept + nth] = numbers[at + nth]!
      }
      numbers.length = kept + SIZE
      if (this.#count <= countMax) return
    }
  }
}
