/** The borders of local days, weeks and months. */
import type { Calendar } from '../../protocol/steps.ts'

const DAY_MS = 86_400_000

/** The usual lengths. Only estimates depend on them. */
export const PERIOD_MS: Readonly<Record<Calendar['per'], number>> = {
  day: DAY_MS,
  week: 7 * DAY_MS,
  month: 30 * DAY_MS,
}

/** Beyond this, in either direction, a time is near the end of Temporal's range, or stands for never. */
export const CALENDAR_MS_MAX = 8e15

type Span = readonly [start: number, end: number]

const KNOWN_DAYS_MAX = 4096
/** The spans that were needed for the times of each day in UTC. Temporal takes longer than all else that an event needs. */
const known = new WeakMap<Calendar, Map<number, readonly Span[]>>()

/** The spans of a calendar have no gaps and don't overlap. Each begins when the local date first reaches its first day. */
export function spanOf(timeMs: number, calendar: Calendar): Span {
  if (!known.has(calendar)) known.set(calendar, new Map())
  const byDay = known.get(calendar)!
  const day = Math.floor(timeMs / DAY_MS)
  const spans = byDay.get(day) ?? []
  for (const span of spans) if (span[0] <= timeMs && timeMs < span[1]) return span
  const span = computeSpan(timeMs, calendar)
  if (byDay.size >= KNOWN_DAYS_MAX) byDay.clear()
  byDay.set(day, [...spans, span])
  return span
}

function computeSpan(timeMs: number, { per, timeZone }: Calendar): Span {
  const instant = Temporal.Instant.fromEpochMilliseconds(Math.floor(timeMs))
  const date = instant.toZonedDateTimeISO(timeZone).toPlainDate()
  const nthDay = { day: 1, week: date.dayOfWeek, month: date.day }[per]
  const length = { [`${per}s`]: 1 }
  // A day without a midnight begins after the gap, and a skipped day begins with the next one.
  const startOf = (day: Temporal.PlainDate): number => day.toZonedDateTime(timeZone).epochMilliseconds
  const first = date.subtract({ days: nthDay - 1 })
  const next = first.add(length)
  const end = startOf(next)
  // A clock that goes back across midnight returns to a day that has ended.
  return timeMs < end ? [startOf(first), end] : [end, startOf(next.add(length))]
}
