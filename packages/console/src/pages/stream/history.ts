/** Prepares a stream's history for the picture. Times are in milliseconds since 1970. */
import type { HistoryEpoch, HistorySegment, StreamHistory } from '../../api/types.ts'

export type Measure = 'eventsPerSecond' | 'bytesPerSecond'

/** A segment, cut to the span. */
export interface Tile {
  readonly segment: HistorySegment
  /** Its key range. In a topic, the row of its partition. */
  readonly low: number
  readonly high: number
  readonly start: number
  readonly end: number
  /** From `start` to this time, its rates are unknown, because its events are deleted or unavailable. */
  readonly knownFrom: number
  /** One per bucket, of which the first starts at `ratesFrom`. */
  readonly rates: readonly number[]
  readonly ratesFrom: number
  readonly mean: number
}

/** An epoch, with the number of segments that it has sealed and created. */
export interface Change extends HistoryEpoch {
  readonly time: number
  readonly sealed: number
  readonly created: number
  readonly kind: 'Created' | 'Split' | 'Merge' | 'Rearranged' | 'Partitions added' | 'Earlier'
}

export interface Picture {
  readonly from: number
  readonly until: number
  readonly bucketMs: number
  readonly tiles: readonly Tile[]
  /** Oldest first. */
  readonly changes: readonly Change[]
  /** The rate of the whole stream in each bucket. The first is the one that contains `from`. Null if it is unknown. */
  readonly totals: readonly (number | null)[]
  /** The number of rows, if the stream is a topic. */
  readonly partitions: number | undefined
  /** The rate per segment above which the stream splits. */
  readonly target: number | undefined
  /** The rate with the strongest colour. */
  readonly top: number
}

interface View {
  readonly measure: Measure
  readonly target: number | undefined
  /** The events before this time are deleted, in the segments that are truncated. */
  readonly retainedFrom: number
}

export function pictureOf(history: StreamHistory, { measure, target, retainedFrom }: View): Picture {
  const { bucketMs } = history
  const from = Date.parse(history.from)
  const until = Math.max(Date.parse(history.until), from + 1)
  const first = Math.floor(from / bucketMs)
  const totals = Array.from({ length: Math.ceil(until / bucketMs) - first }, () => 0)
  /** For how long a bucket overlaps a period. */
  const overlap = (bucket: number, start: number, end: number) =>
    Math.max(0, Math.min(end, (bucket + 1) * bucketMs) - Math.max(start, bucket * bucketMs))
  const spans = totals.map((_, index) => overlap(first + index, from, until))
  const unknown = new Set<number>()
  const partitions = Math.max(0, ...history.segments.map(({ partition = -1 }) => partition + 1)) || undefined
  let peak = 0
  const tiles = history.segments.map((segment): Tile => {
    const start = Math.max(from, Date.parse(segment.startedAt))
    const end = segment.endedAt ? Date.parse(segment.endedAt) : until
    const unknownUntil = segment.unavailable ? end : segment.truncated ? retainedFrom : start
    const knownFrom = Math.min(Math.max(unknownUntil, start), end)
    const [measured, ratesFrom] = [segment.rates[measure], Date.parse(segment.rates.from)]
    const bucket = Math.round(ratesFrom / bucketMs)
    const weights = measured.map((_, index) => overlap(bucket + index, knownFrom, end))
    for (const index of measured.keys())
      if (overlap(bucket + index, start, knownFrom) > 0) unknown.add(bucket + index - first)
    let sum = 0
    for (const [index, weight] of weights.entries()) {
      if (weight === 0) continue
      const at = bucket + index - first
      totals[at]! += (measured[index]! * weight) / spans[at]!
      sum += measured[index]! * weight
    }
    const rates = withoutSlivers(measured, weights, bucketMs)
    // One batch in a short life is a high rate, which would make all other colours pale.
    if (end - start >= bucketMs / 2 || !segment.endedAt) peak = Math.max(peak, ...rates)
    const { partition, range } = segment
    const row =
      partition === undefined ? range : { low: partition / partitions!, high: (partition + 1) / partitions! }
    return { segment, ...row, start, end, knownFrom, rates, ratesFrom, mean: sum / (end - knownFrom || 1) }
  })
  const created = Map.groupBy(history.segments, ({ epoch }) => epoch)
  const sealed = Map.groupBy(history.segments, ({ endEpoch }) => endEpoch)
  const changes = history.epochs.map((epoch): Change => {
    const [before, after] = [sealed.get(epoch.epoch)?.length ?? 0, created.get(epoch.epoch)?.length ?? 0]
    const kind =
      epoch.cause === 'created'
        ? 'Created'
        : before === 0
          ? 'Earlier'
          : after > before
            ? partitions
              ? 'Partitions added'
              : 'Split'
            : after < before
              ? 'Merge'
              : 'Rearranged'
    return { ...epoch, time: Date.parse(epoch.startedAt), sealed: before, created: after, kind }
  })
  peak ||= Math.max(0, ...tiles.map(({ mean }) => mean))
  // A target far above all rates would leave the picture blank. The strongest colours are only for rates near a target.
  const isNear = target !== undefined && peak > target / 4
  const knownSpans = spans.map((span, index) => (unknown.has(index) ? 0 : span))
  return {
    from,
    until,
    bucketMs,
    tiles,
    changes,
    totals: withoutSlivers(totals, knownSpans, bucketMs).map((rate, index) =>
      unknown.has(index) ? null : rate,
    ),
    partitions,
    target: isNear ? target : undefined,
    top: isNear ? target * 1.5 : 2 * peak || 1,
  }
}

/** A bucket that is cut to less than half is averaged with its neighbour, because one batch in it would be a high rate. */
function withoutSlivers(rates: readonly number[], lengthsMs: readonly number[], bucketMs: number): number[] {
  return rates.map((rate, index) => {
    if (lengthsMs[index]! >= bucketMs / 2) return rate
    let [sum, totalMs] = [0, 0]
    for (const near of [index - 1, index, index + 1]) {
      sum += (lengthsMs[near] ?? 0) * (rates[near] ?? 0)
      totalMs += lengthsMs[near] ?? 0
    }
    return sum / (totalMs || 1)
  })
}

export function rateAt({ rates, ratesFrom }: Tile, time: number, bucketMs: number): number {
  return rates[Math.min(Math.max(Math.floor((time - ratesFrom) / bucketMs), 0), rates.length - 1)] ?? 0
}

/** A point of the picture. `key` is from 0 to 1. */
export interface Point {
  readonly time: number
  readonly key: number
}

export function tileAt({ tiles, until }: Picture, { time, key }: Point): Tile | undefined {
  const at = Math.min(time, until - 0.5)
  return tiles.find(({ start, end, low, high }) => start <= at && at < end && low <= key && key < high)
}

/** The point that a key of the keyboard moves to: the segment above, below, before or after. */
export function moved(picture: Picture, point: Point, key: string): Point | undefined {
  const { from, until } = picture
  const { low = 0, high = 1, start = from, end = until } = tileAt(picture, point) ?? {}
  const to = {
    ArrowUp: { ...point, key: low - 1e-12 },
    ArrowDown: { ...point, key: high },
    ArrowLeft: { ...point, time: start - 1 },
    ArrowRight: { ...point, time: end },
    Home: { ...point, time: from },
    End: { ...point, time: until },
  }[key]
  if (to === undefined) return undefined
  return tileAt(picture, to) ? to : point
}

const CAUSES: Readonly<Record<string, string>> = {
  created: 'The stream was created.',
  manual: 'Scaled on request.',
  load: 'The load has changed.',
  commit: 'A transaction was committed after a scale.',
}

export function reasonOf({ cause, detail }: HistoryEpoch): string {
  const why = CAUSES[cause] ?? cause
  if (!detail) return why
  // Only the detail of an automatic scale explains itself.
  return cause === 'load' || cause === 'policy'
    ? detail[0]!.toUpperCase() + detail.slice(1)
    : `${why.replace(/\.$/, '')}: ${detail}.`
}
