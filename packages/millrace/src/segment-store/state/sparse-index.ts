/**
 * The index of a segment: where its events stand by number and by time of arrival.
 *
 * It follows from the operations that are logged anyway. The events of a segment are divided into stretches, each of which begins with an
 * append or a merge. Of what is recent a stretch has a second or a MiB. Older ones are joined: the longer ago, the longer, so that the
 * index of a segment stays below 256 KiB, however large and old the segment is, and that of a container below some 4 MiB, or 1 KiB for each
 * segment if it has very many. A segment that has gone quiet keeps its share of that time, so each doubling of a container's segments may add
 * up to 4 MiB. No limit of memory counts that.
 */
import { firstIndexWhere } from '../../base/binary-search.ts'

export interface IndexedRange {
  /** Where it begins. */
  readonly offset: number
  /** Events of the segment before it, also those that are truncated away. */
  readonly events: number
  /** When its first and its last event arrived. Times never decrease, whatever the clock does. */
  readonly fromMs: number
  readonly untilMs: number
}

/** Numbers of a stretch, which lie next to each other. */
const SIZE = 4
const OFFSET = 0
const EVENTS = 1
const FROM = 2
const UNTIL = 3

const MIB = 1024 * 1024
const RECENT_BYTES = 1024 * MIB
/** The longest stretches: of the newest `RECENT_BYTES`, and of everything before. */
const BYTES_RECENT = MIB
const BYTES_OLD = 16 * MIB
const MS_MIN = 1000
/** A stretch lasts at most this part of its age, so that streams which are kept for a year forget by the day. */
const PART_OF_AGE = 1 / 200
/** So many numbers take 256 KB. With more stretches, old ones become longer than `BYTES_OLD`. */
const RANGES_MAX = 8000
/** What all segments of a container may have together. Each may have `RANGES_MIN`, for which `SEGMENT_BYTES` has room. */
const RANGES_PER_CONTAINER = 128 * 1024
const RANGES_MIN = 16
/** Recent stretches become longer only when old ones are already so many times as long as they should be. */
const RECENT_LAST = 64
/** How many come together before old ones are joined. */
const JOINED_EVERY = 64

export class SparseIndex {
  #numbers: number[] = []

  /** Four for each stretch, for a checkpoint. */
  get numbers(): readonly number[] {
    return this.#numbers
  }

  restore(numbers: number[]): void {
    this.#numbers = numbers
  }

  get #count(): number {
    return this.#numbers.length / SIZE
  }

  /** Events arrive at the end of the segment, which shares the container with so many others. */
  arrive(offset: number, events: number, nowMs: number, segments = 1): void {
    const numbers = this.#numbers
    const last = numbers.length - SIZE
    const atMs = last < 0 ? nowMs : Math.max(nowMs, numbers[last + UNTIL]!)
    if (
      last >= 0 &&
      atMs - numbers[last + FROM]! < MS_MIN &&
      offset - numbers[last + OFFSET]! < BYTES_RECENT
    ) {
      numbers[last + UNTIL] = atMs
      return
    }
    numbers.push(offset, events, atMs, atMs)
    const share = Math.max(RANGES_MIN, Math.floor(RANGES_PER_CONTAINER / segments))
    if (this.#count % Math.min(JOINED_EVERY, share) !== 0) return
    this.#join(offset, atMs, Math.min(RANGES_MAX, share))
  }

  /**
   * Events are there whose arrival nobody has noted, since an earlier version has stored them. They count as if they arrived now, so that
   * none is forgotten too early.
   */
  adopt(segment: { startOffset: number; length: number; events: number; nowMs: number }): void {
    const { startOffset, length, events, nowMs } = segment
    const numbers = this.#numbers
    if (numbers.length === 0)
      numbers.push(startOffset, Math.round((events * startOffset) / length), nowMs, nowMs)
    numbers[numbers.length - SIZE + UNTIL] = nowMs
  }

  /** Forgets stretches that end at or before this offset. */
  truncate(offset: number): void {
    const first = this.#indexOf(OFFSET, offset)
    if (first > 0) this.#numbers.splice(0, first * SIZE)
  }

  /** The stretch that has the event with this number, or the last one. */
  ofEvent(event: number): IndexedRange | undefined {
    return this.#range(this.#indexOf(EVENTS, event))
  }

  /** The stretch that has this offset, or the last one. */
  at(offset: number): IndexedRange | undefined {
    return this.#range(this.#indexOf(OFFSET, offset))
  }

  /**
   * The number of events before an offset, in a segment with this end. Within a stretch, they are taken to be equally large. Called for
   * each reply to a reader, so it makes no objects.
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

  /** The first stretch with an event that may have arrived at this time or later. */
  since(ms: number): IndexedRange | undefined {
    return this.#range(firstIndexWhere(this.#count, (index) => this.#numbers[index * SIZE + UNTIL]! >= ms))
  }

  /** The last stretch whose number is not above the value, or the first one. */
  #indexOf(number: typeof OFFSET | typeof EVENTS, value: number): number {
    const behind = firstIndexWhere(this.#count, (index) => this.#numbers[index * SIZE + number]! > value)
    return Math.max(0, behind - 1)
  }

  #range(index: number): IndexedRange | undefined {
    if (index >= this.#count) return undefined
    const [offset, events, fromMs, untilMs] = this.#numbers.slice(index * SIZE, (index + 1) * SIZE)
    return { offset: offset!, events: events!, fromMs: fromMs!, untilMs: untilMs! }
  }

  /** Joins neighbours as far as their age allows, and further if too many are left. `end` is the end of the segment. */
  #join(end: number, nowMs: number, countMax: number): void {
    const numbers = this.#numbers
    for (let coarser = 1; ; coarser *= 2) {
      let kept = 0
      for (let at = SIZE; at < numbers.length; at += SIZE) {
        const next = at + SIZE < numbers.length ? numbers[at + SIZE + OFFSET]! : end
        const untilMs = numbers[at + UNTIL]!
        const msMax = Math.max(MS_MIN, (nowMs - untilMs) * PART_OF_AGE * coarser)
        const recentMax = BYTES_RECENT * Math.max(1, coarser / RECENT_LAST)
        const bytesMax = end - next < RECENT_BYTES ? recentMax : BYTES_OLD * coarser
        if (untilMs - numbers[kept + FROM]! <= msMax && next - numbers[kept + OFFSET]! <= bytesMax) {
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
