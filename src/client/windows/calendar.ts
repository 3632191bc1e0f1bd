/** The borders of local days, weeks and months. */
import type { Calendar } from '../../protocol/steps.ts'

/** The usual lengths. Only estimates depend on them. */
export const PERIOD_MS: Readonly<Record<Calendar['per'], number>> = {
  day: 86_400_000,
  week: 7 * 86_400_000,
  month: 30 * 86_400_000,
}

type Span = readonly [start: number, end: number]

const SPANS_MAX = 16
/** Temporal takes microseconds, and most events are in the window of a recent one. */
const recent = new WeakMap<Calendar, Span[]>()

export function spanOf(timeMs: number, calendar: Calendar): Span {
  const spans = recent.get(calendar) ?? []
  const known = spans.find(([start, end]) => start <= timeMs && timeMs < end)
  if (known !== undefined) return known
  const { per, timeZone } = calendar
  const date = Temporal.Instant.fromEpochMilliseconds(Math.floor(timeMs))
    .toZonedDateTimeISO(timeZone)
    .toPlainDate()
  const first = date.subtract({ days: { day: 1, week: date.dayOfWeek, month: date.day }[per] - 1 })
  const length = { [`${per}s`]: 1 }
  const startOf = (day: Temporal.PlainDate): number => day.toZonedDateTime(timeZone).epochMilliseconds
  const next = first.add(length)
  // A clock that goes back across midnight returns to a day that has ended.
  const span: Span =
    timeMs < startOf(next) ? [startOf(first), startOf(next)] : [startOf(next), startOf(next.add(length))]
  recent.set(calendar, [span, ...spans.slice(0, SPANS_MAX - 1)])
  return span
}
