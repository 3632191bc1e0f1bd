/** The gaps of a run: its windows that lack events, and so get no result. */
import { type Gap, NEVER, type Stage } from '../../protocol/windows.ts'
import type { Watermark } from './entries.ts'
import { endOfWindow, type Shape, startOfWindow } from './watermark.ts'

/** The closer needs only the last gaps. The others are for later stages that are behind. */
const GAPS_MAX = 32

export function isPartial({ partial = [] }: Watermark, end: number): boolean {
  return partial.some(({ afterMs, untilMs }) => end > afterMs && end <= untilMs)
}

/** The events that a `process()` has skipped may be older than those around them, by the writers' grace. */
export function gapsOf({ partial = [], skipped = [] }: Stage, graceMs: number): readonly Gap[] {
  const widened = skipped.map((gap) => ({ ...gap, afterMs: Math.max(NEVER, gap.afterMs - graceMs) }))
  return [...partial, ...widened]
}

/** The run's gaps once its watermark has risen to `ms`. The windows that it passes are partial if they overlap one of `found`. */
export function gapsAt(
  stored: Watermark,
  ms: number,
  found: readonly Gap[],
  shape: Shape,
): Watermark['partial'] {
  const gaps = [...(stored.partial ?? [])]
  for (const gap of found.toSorted((one, other) => one.afterMs - other.afterMs)) {
    const last = gaps.at(-1)
    const afterMs = Math.max(startOfWindow(gap.afterMs, shape), stored.ms, last?.untilMs ?? NEVER)
    const untilMs = Math.min(endOfWindow(gap.untilMs - 1, shape), ms)
    if (afterMs >= untilMs) continue
    // Later stages tell the run's start from a gap that follows it.
    if (last?.untilMs === afterMs && last.afterMs > NEVER) gaps[gaps.length - 1] = { ...last, untilMs }
    else gaps.push({ afterMs, untilMs })
  }
  return gaps.length === 0 ? undefined : gaps.slice(-GAPS_MAX)
}
