/** Reads what a step needs to add its events: their windows, and the times of their segments. */
import { firstKey, NEVER, segmentKey } from '../../protocol/windows.ts'
import { type TableChange, unlessMissing } from '../wire/segment-calls.ts'
import type { Watermark } from './entries.ts'
import { isDelayedIn } from './holds.ts'
import type { WindowsParts } from './parts.ts'
import type { OpenWindow, Placed } from './placing.ts'
import { claimValueShape } from './value-shape.ts'
import { endOfWindow, SegmentClock, type SegmentTime } from './watermark.ts'

export interface Loaded<A> {
  /** They have got their entries. */
  readonly windows: readonly OpenWindow<A>[]
  readonly watermark: Watermark
  /** An earlier run may have counted the events of the windows up to this end. */
  readonly earlierEnd: number
  /** See `claimValueShape`. */
  readonly claim: Pick<TableChange, 'puts' | 'checks'>
  /** The clocks of the segments, as they were before the step. */
  newClocks(): ReadonlyMap<string, SegmentClock>
}

/** Rejects with `invalid` if the values exceed one reply. */
export async function load<T, A>(
  parts: WindowsParts<T, A>,
  { places, windows }: Placed<T, A>,
): Promise<Loaded<A>> {
  const { context, entries, run, isFed, signal, windows: options } = parts
  const spans = new Map<string, { from: number; to: number }>()
  for (let nth = 0; nth < places.length; nth++) {
    const { segment, endOffset } = places[nth]!.input
    // Only the borders between segments matter.
    if (nth > 0 && places[nth - 1]!.input.segment === segment && places[nth + 1]?.input.segment === segment)
      continue
    spans.set(segment, { from: spans.get(segment)?.from ?? endOffset - 1, to: endOffset })
  }
  const segments = [...spans.keys()]
  const keys = [...segments.map((segment) => segmentKey(run, segment)), ...windows.map(({ key }) => key)]
  const [hasFeeder, [entry, shapeEntry, ...found], ...arrivals] = await Promise.all([
    isFed(),
    entries.read([firstKey(run, 'watermark'), firstKey(run, 'shape'), ...keys]),
    ...segments.map((one) => unlessMissing(context.segments.arrivals(one, spans.get(one)!, { signal }))),
  ])
  const claim = await claimValueShape(parts, shapeEntry)
  for (const [nth, window] of windows.entries()) window.entry = found[segments.length + nth]
  const watermark = entries.watermarkIn(entry)
  const nowMs = context.host.clock.now()
  const { sizeMs, graceMs, calendar, resumeAt } = options
  const closedEnd = resumeAt?.getTime() ?? -Infinity
  const clockOf = (nth: number): SegmentClock => {
    const stored: Partial<SegmentTime> = found[nth] === undefined ? {} : entries.parse(found[nth])
    const time = { watermark: Math.max(stored.watermark ?? NEVER, watermark.ms), marks: stored.marks ?? [] }
    const isUnordered = hasFeeder || isDelayedIn(arrivals[nth] ?? []) || options.periodMs !== undefined
    return new SegmentClock(
      time,
      arrivals[nth] ?? [],
      { sizeMs, graceMs, calendar, closedEnd, isUnordered },
      nowMs,
    )
  }
  return {
    windows,
    watermark,
    earlierEnd: Math.max(endOfWindow(closedEnd, options), watermark.partial?.at(-1)?.untilMs ?? NEVER),
    claim,
    newClocks: () => new Map(segments.map((segment, nth) => [segment, clockOf(nth)])),
  }
}
