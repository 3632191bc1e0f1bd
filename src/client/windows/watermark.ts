/**
 * Derives the watermark from the times of events and from their arrivals at the server. It is the newest time that arrived at least
 * `SETTLE_MS` ago, plus the silence since, minus `graceMs`. A time counts at most as its arrival. So the watermark is always at least
 * `graceMs` behind the arrival for which it is computed.
 */
import { leastOf } from '../../base/collections/extremes.ts'
import type { Arrival } from '../../protocol/segment/segment-copy.ts'
import type { Calendar } from '../../protocol/steps.ts'
import { NEVER } from '../../protocol/windows.ts'
import { CALENDAR_MS_MAX, spanOf } from './calendar.ts'
import type { Uncounted } from './types.ts'

/** A time counts only this long after its arrival. Meanwhile other writers catch up, and so do the events that a scale has made them resend. */
const SETTLE_MS = 5000
/** A time that is further ahead of its arrival comes from a wrong clock. */
export const FUTURE_MS = 300_000

export interface Shape {
  /** With a calendar, the usual length. */
  readonly sizeMs: number
  readonly graceMs: number
  readonly calendar?: Calendar | undefined
}

interface ClockOptions extends Shape {
  /** The events may be out of order through no fault of their writers, so only the group's watermark applies to them. */
  readonly isUnordered?: boolean
  /** `onClose` gets no window up to this end, so their late events must be told from those that an earlier run has counted. */
  readonly closedEnd: number
}

/** The events that had arrived by `arrivedMs` had reached `timeMs`, and had opened windows up to `lastEnd`. */
type Mark = readonly [arrivedMs: number, timeMs: number, lastEnd: number]

/** The value of a segment's entry. */
export interface SegmentTime {
  /** From the segment's own events. It never falls. */
  readonly watermark: number
  /** Oldest first, and at most one for each second. Never empty. */
  readonly marks: readonly Mark[]
}

export function startOfWindow(timeMs: number, { sizeMs, calendar }: Shape): number {
  if (calendar !== undefined && Math.abs(timeMs) < CALENDAR_MS_MAX) return spanOf(timeMs, calendar)[0]
  return Math.floor(timeMs / sizeMs) * sizeMs
}

export function endOfWindow(timeMs: number, shape: Shape): number {
  const { sizeMs, calendar } = shape
  if (calendar !== undefined && Math.abs(timeMs) < CALENDAR_MS_MAX) return spanOf(timeMs, calendar)[1]
  return startOfWindow(timeMs, shape) + sizeMs
}

/** The end of the last window that the segment has added to. */
export function lastEndOf({ marks }: SegmentTime): number {
  return marks.at(-1)?.[2] ?? NEVER
}

/** The newest time of the events that the segment has added. */
export function newestOf({ marks }: SegmentTime): number {
  return marks.at(-1)?.[1] ?? NEVER
}

/** The marks of the whole stream. A segment that is quiet beside a busy one is no silence. */
function merged(times: Iterable<SegmentTime>): Mark[] {
  const sorted = [...times].flatMap(({ marks }) => marks).toSorted(([one], [other]) => one - other)
  let [timeMs, lastEnd] = [NEVER, NEVER]
  return sorted.map((mark) => {
    timeMs = Math.max(timeMs, mark[1])
    lastEnd = Math.max(lastEnd, mark[2])
    return [mark[0], timeMs, lastEnd]
  })
}

/**
 * Silence closes only the windows that have begun, so that writers can catch up after an outage. The later windows of a fast clock
 * close together, when the silence has reached the last of them.
 */
function watermarkAfter([, timeMs, lastEnd]: Mark, silenceMs: number, shape: Shape): number {
  const reachedMs = timeMs + silenceMs - shape.graceMs
  if (reachedMs >= lastEnd) return lastEnd
  return Math.min(startOfWindow(reachedMs, shape), endOfWindow(timeMs, shape))
}

function settledAt(marks: readonly Mark[], arrivalMs: number): Mark | undefined {
  return marks.findLast(([arrivedMs]) => arrivedMs + SETTLE_MS <= arrivalMs)
}

/** A point in the arrival of events. */
export interface Moment {
  readonly arrivalMs: number
  /** A gap after the last event is silence only up to this time. Since then, events have been on their way. */
  readonly silentUntilMs: number
}

/** The watermark for the events that arrive at this moment, rounded down to the end of a window. */
export function watermarkAt(
  times: readonly SegmentTime[],
  { arrivalMs, silentUntilMs }: Moment,
  shape: Shape,
): number {
  const settled = settledAt(merged(times), arrivalMs)
  if (settled === undefined) return NEVER
  // A segment that is further ahead has dropped its marks from that time, so it may have been busy.
  const isKnown = times.every(({ marks }) => settledAt(marks, arrivalMs) !== undefined)
  return watermarkAfter(settled, isKnown ? Math.max(0, silentUntilMs - settled[0]) : 0, shape)
}

/**
 * The same for a stream that steps write. `fedTo` is the least watermark of the groups of `windows()` before it, or infinite. It counts
 * as the time of the last result, which may lie a whole window before it.
 */
export function watermarkBehind(
  fedTo: number,
  times: readonly SegmentTime[],
  moment: Moment,
  shape: Shape,
): number {
  const last = merged(times).at(-1)
  if (last === undefined) return NEVER
  const [arrivedMs, newestMs, lastEnd] = last
  const after = (timeMs: number): number =>
    watermarkAfter(
      [arrivedMs, timeMs, lastEnd],
      Math.max(0, moment.silentUntilMs - Math.max(arrivedMs, timeMs)),
      shape,
    )
  // The gap before an event that has not settled may have been its feeder's delay.
  const own = Math.min(watermarkAt(times, moment, shape), after(newestMs))
  return fedTo === Infinity ? own : Math.max(own, after(Math.min(fedTo, moment.arrivalMs)))
}

/** Whether the time of a processed event does not count yet. */
export function isSettling(times: readonly SegmentTime[], nowMs: number): boolean {
  return times.some(({ marks }) => marks.some(([arrivedMs]) => arrivedMs + SETTLE_MS > nowMs))
}

/** The arrival by which `watermarkAt` reaches `end`. After an import of old events, that is long after `end` itself. */
export function arrivalFor(times: readonly SegmentTime[], end: number, shape: Shape): number {
  const marks = merged(times)
  const arrivals = marks.map(([arrivedMs, timeMs, lastEnd], nth) => {
    const hasBegun = end <= endOfWindow(timeMs, shape)
    const reachedMs = arrivedMs + Math.max(SETTLE_MS, (hasBegun ? end : lastEnd) + shape.graceMs - timeMs)
    const replacedMs = (marks[nth + 1]?.[0] ?? Infinity) + SETTLE_MS
    return lastEnd >= end && reachedMs < replacedMs ? reachedMs : Infinity
  })
  return leastOf(arrivals)
}

/**
 * Follows one segment's time through the events of a step.
 *
 * An arrival is a range, which widens with age. Each use takes the end of the range that lets more events count, so a replay
 * counts all that the first run has counted.
 */
export class SegmentClock {
  readonly #shape: ClockOptions
  readonly #arrivals: readonly Arrival[]
  #time: SegmentTime
  #nextArrival = 0
  #arrival: Pick<Arrival, 'fromMs' | 'untilMs'>
  #timeMs: number
  #lastEnd: number
  /** Whether an event of the current range has counted. */
  #hasCounted = false

  /** `nowMs` stands for the arrivals of events that were truncated after their fetch. */
  constructor(time: SegmentTime, arrivals: readonly Arrival[], shape: ClockOptions, nowMs: number) {
    this.#shape = shape
    this.#arrivals = arrivals
    this.#time = time
    this.#arrival = { fromMs: nowMs, untilMs: nowMs }
    this.#timeMs = newestOf(time)
    this.#lastEnd = lastEndOf(time)
  }

  /** Takes the segment's next event, whose window ends at `end`. Returns undefined if the event counts. */
  admit(endOffset: number, timeMs: number, end: number): Uncounted | undefined {
    while ((this.#arrivals[this.#nextArrival]?.offset ?? Infinity) < endOffset) this.#enterNextArrival()
    if (timeMs > this.#arrival.untilMs + FUTURE_MS) return 'future'
    if (end <= this.#time.watermark) return 'late'
    const { closedEnd, graceMs } = this.#shape
    // The earlier run may have waited beyond the grace, and a mirror cannot tell. So this never applies to a window that gets a result.
    if (end <= closedEnd && this.#arrival.fromMs >= closedEnd + graceMs) return 'late'
    this.#timeMs = Math.max(this.#timeMs, Math.min(timeMs, this.#arrival.fromMs))
    this.#lastEnd = Math.max(this.#lastEnd, end)
    this.#hasCounted = true
    return undefined
  }

  /** The time after the admitted events. */
  get time(): SegmentTime {
    if (!this.#hasCounted) return this.#time
    const { fromMs, untilMs } = this.#arrival
    const secondOf = (ms: number): number => Math.floor(ms / 1000)
    const earlier = this.#time.marks.filter(([arrivedMs]) => secondOf(arrivedMs) < secondOf(untilMs))
    const settled = earlier.findLastIndex(([arrivedMs]) => arrivedMs + SETTLE_MS <= fromMs)
    const marks = [...earlier.slice(Math.max(0, settled)), [untilMs, this.#timeMs, this.#lastEnd] as const]
    return { ...this.#time, marks }
  }

  #enterNextArrival(): void {
    const { time } = this
    this.#arrival = this.#arrivals[this.#nextArrival++]!
    this.#time = { ...time, watermark: Math.max(time.watermark, this.#watermarkOf(time)) }
    this.#hasCounted = false
  }

  #watermarkOf({ marks }: SegmentTime): number {
    const { fromMs } = this.#arrival
    if (this.#shape.isUnordered === true) return NEVER
    const settled = settledAt(marks, fromMs)
    // Only the closer counts silence, because other segments may have been busy.
    return settled === undefined ? NEVER : watermarkAfter(settled, 0, this.#shape)
  }
}
