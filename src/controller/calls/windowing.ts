/** Validates the windows that a worker asks for, and compares them with those of the group's run. */
import { ControllerError } from '../../protocol/controller/service.ts'
import type { Calendar, ProcessingRequest } from '../../protocol/steps.ts'

export type Windowing = Pick<ProcessingRequest, 'windowMs' | 'calendar' | 'period'>

const DATE_MS_MAX = 8.64e15

/** Returns only the known fields, because the result is stored. Throws `invalid-argument`. */
export function checkedWindowing({ windowMs, calendar, period }: Windowing): Windowing {
  const invalid = (problem: string): Error => new ControllerError('invalid-argument', problem)
  if (windowMs === undefined && calendar === undefined && period === undefined) return {}
  if (!Number.isSafeInteger(windowMs) || windowMs! < 1) throw invalid('`windowMs` must be a positive integer')
  const { per = '', timeZone } = calendar ?? {}
  if (calendar !== undefined && !(['day', 'week', 'month'].includes(per) && zoneOf(timeZone)))
    throw invalid(
      "`calendar` needs `per` as 'day', 'week' or 'month', and a `timeZone` that this server knows",
    )
  const { startMs = Number.NaN, endMs = Number.NaN } = period ?? {}
  const isTime = (ms: number): boolean => Number.isInteger(ms) && Math.abs(ms) <= DATE_MS_MAX
  if (period !== undefined && !(isTime(startMs) && isTime(endMs) && startMs < endMs))
    throw invalid('`period` needs `startMs` and a later `endMs`, as milliseconds since the Unix epoch')
  return {
    windowMs: windowMs!,
    ...(calendar && { calendar: { per: calendar.per, timeZone: calendar.timeZone } }),
    ...(period && { period: { startMs, endMs } }),
  }
}

/** Why a worker of `windows()` cannot join a run of `windows()`, or undefined if it can. */
export function differenceOf(run: Windowing, wanted: Windowing): string | undefined {
  const [size, wantedSize] = [run, wanted].map(sizeOf)
  if (size !== wantedSize && !isSameCalendar(run.calendar, wanted.calendar))
    return `its windows have a size of ${size}, not ${wantedSize}`
  const [span, wantedSpan] = [run, wanted].map(({ period }) =>
    period ? `the period from ${[period.startMs, period.endMs].map(showTime).join(' to ')}` : 'all times',
  )
  return span === wantedSpan ? undefined : `it totals ${span}, not ${wantedSpan}`
}

export function sizeOf({ calendar, windowMs }: Windowing): string {
  return calendar ? `a ${calendar.per} in ${calendar.timeZone}` : `${windowMs} ms`
}

/** A zone can have several names, such as Asia/Kolkata and Asia/Calcutta. */
function isSameCalendar(one: Calendar | undefined, other: Calendar | undefined): boolean {
  if (one === undefined || one.per !== other?.per) return false
  return zoneOf(one.timeZone)?.equals(zoneOf(other.timeZone)!) === true
}

function zoneOf(timeZone: string | undefined): Temporal.ZonedDateTime | undefined {
  try {
    return new Temporal.ZonedDateTime(0n, timeZone!)
  } catch {
    return undefined
  }
}

function showTime(ms: number): string {
  return Temporal.Instant.fromEpochMilliseconds(ms).toString()
}
