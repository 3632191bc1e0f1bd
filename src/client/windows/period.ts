/** The option `period`: one period of event time, totalled from all events up to the tail. */
import type { Period } from '../../protocol/steps.ts'
import type { WindowsOptions } from './types.ts'
import type { Shape } from './watermark.ts'

export function periodOf(
  { period }: Pick<WindowsOptions<never, never>, 'period'>,
  _shape: Shape,
): Period | undefined {
  return period && { startMs: +period.start, endMs: +period.end }
}

/** False for an event without a time, which may belong to the period. */
export function isOutside(period: Period | undefined, timeMs: number): boolean {
  return period !== undefined && (timeMs < period.startMs || timeMs >= period.endMs)
}
