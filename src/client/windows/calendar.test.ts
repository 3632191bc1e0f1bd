import { deepStrictEqual, ok, strictEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import type { Calendar } from '../../protocol/steps.ts'
import { range } from '../../test-support/harness/values.ts'
import { testStore } from '../../testing/test-store/test-store.ts'
import { spanOf } from './calendar.ts'
import { settingsOf } from './options.ts'
import type { AnyWindowsOptions, WindowsOptions } from './types.ts'
import { simulate } from '../../testing/sim/simulate.ts'

const HOUR = 3_600_000
const DAY = 24 * HOUR
const COMMON = { graceMs: 0, initial: 0, add: (sum: number) => sum + 1, onClose: String, onUncounted: String }

/** Numbers the local days, weeks or months, without Temporal. */
function oracleOf({ per, timeZone }: Calendar): (ms: number) => number {
  const format = new Intl.DateTimeFormat('en-US', {
    timeZone,
    year: 'numeric',
    month: 'numeric',
    day: 'numeric',
  })
  return (ms) => {
    const [month, day, year] = format.format(ms).split('/').map(Number) as [number, number, number]
    const days = Date.UTC(year, month - 1, day) / DAY
    // 1 January 1970 was a Thursday.
    return { day: days, week: Math.floor((days + 3) / 7), month: 12 * year + month }[per]
  }
}

test('calendar: spans follow each other, and begin where the local date of Intl first reaches them', async () => {
  await simulate(1, async (world) => {
    const { random } = world.node('a').host
    const pick = <V>(values: readonly V[]): V => values[Math.floor(random.ratio() * values.length)]!
    const zones = Intl.supportedValuesOf('timeZone')
    for (const _ of range(0, 400)) {
      const calendar = { per: pick(['day', 'day', 'week', 'month'] as const), timeZone: pick(zones) }
      const nthOf = oracleOf(calendar)
      const anyMs = Math.floor(Date.UTC(1900, 0) + random.ratio() * 140 * 365 * DAY)
      const zoned = Temporal.Instant.fromEpochMilliseconds(anyMs).toZonedDateTimeISO(calendar.timeZone)
      const changeMs = zoned.getTimeZoneTransition('next')?.epochMilliseconds ?? anyMs
      for (const ms of [anyMs, changeMs - 1, changeMs, changeMs + Math.floor((random.ratio() - 0.5) * DAY)]) {
        const where = JSON.stringify([calendar, new Date(ms)])
        const [start, end] = spanOf(ms, calendar)
        ok(start <= ms && ms < end, where)
        ok(nthOf(start - 1) < nthOf(start) && nthOf(start) < nthOf(end), where)
        strictEqual(nthOf(end - 1), nthOf(start), where)
        // The date goes back only right after a change of the clocks.
        ok(nthOf(ms) === nthOf(start) || (nthOf(ms) < nthOf(start) && ms - start < DAY), where)
        // A copy of the calendar has nothing cached.
        for (const inside of [start, end - 1])
          deepStrictEqual(spanOf(inside, { ...calendar }), [start, end], where)
        strictEqual(spanOf(end, calendar)[0], end, where)
      }
    }
  })
})

test('calendar: days with odd borders', () => {
  const days = [
    ['Europe/Berlin', '2027-03-28T12:00Z', '2027-03-27T23:00Z', 23],
    ['Europe/Berlin', '2027-10-31T12:00Z', '2027-10-30T22:00Z', 25],
    ['Australia/Lord_Howe', '2024-10-06T01:00Z', '2024-10-05T13:30Z', 23.5],
    ['Asia/Kathmandu', '2024-01-01T00:00Z', '2023-12-31T18:15Z', 24],
    // It has no midnight.
    ['America/Santiago', '2024-09-08T12:00Z', '2024-09-08T04:00Z', 23],
    // It has two.
    ['America/Havana', '2024-11-03T05:30Z', '2024-11-03T04:00Z', 25],
    // At 00:01, the clocks went back to the day before.
    ['America/St_Johns', '2006-10-29T03:00Z', '2006-10-29T02:30Z', 25],
    // 30 December was skipped.
    ['Pacific/Apia', '2011-12-30T09:59Z', '2011-12-29T10:00Z', 24],
    ['Pacific/Apia', '2011-12-30T10:00Z', '2011-12-30T10:00Z', 24],
  ] as const
  for (const [timeZone, time, start, hours] of days) {
    const startMs = Date.parse(start)
    deepStrictEqual(
      spanOf(Date.parse(time), { per: 'day', timeZone }),
      [startMs, startMs + hours * HOUR],
      timeZone,
    )
  }
})

test('calendar: an extreme or invalid time affects only its own event', async () => {
  const now = new Date('2027-01-31T23:30Z')
  await using store = await testStore({ start: now })

  await store.stream('times').writeAll([-8.64e15, -8e15, -7.9e15, null, 8e15 - 1, 8.64e15, +now])
  const times = store.stream<number | null>('times', { time: (ms) => new Date(ms ?? Number.NaN) })
  await times.seal()
  const results: string[] = []
  await times.group('months').windows({
    ...COMMON,
    per: 'month',
    timeZone: 'Europe/Berlin',
    onClose: ({ start, end }) =>
      results.push(+start < 0 ? 'ancient' : `${start.toISOString()} ${end.toISOString()}`),
    onUncounted: (_event, _step, reason) => results.push(reason),
  })
  const february = '2027-01-31T23:00:00.000Z 2027-02-28T23:00:00.000Z'
  deepStrictEqual(results, ['no-time', 'no-time', 'no-time', 'future', 'future', 'ancient', february])
})

test('calendar: bad options are refused, by the types too', () => {
  const refuse = (options: AnyWindowsOptions<never, number>, message: RegExp): void =>
    throws(() => settingsOf(options), { code: 'invalid-argument', message })
  refuse({ ...COMMON, per: 'day', timeZone: 'Europe/Atlantis' }, /Unknown timeZone 'Europe\/Atlantis'/)
  // @ts-expect-error
  refuse({ ...COMMON, per: 'day' }, /`per` needs a timeZone/)
  // @ts-expect-error
  refuse({ ...COMMON, per: 'year', timeZone: 'UTC' }, /`per` must be 'day', 'week' or 'month', not 'year'/)
  // @ts-expect-error
  refuse({ ...COMMON, sizeMs: DAY, timeZone: 'UTC' }, /timeZone needs `per/)
  // @ts-expect-error
  refuse({ ...COMMON, sizeMs: DAY, per: 'day', timeZone: 'UTC' }, /either sizeMs or `per`/)
  // @ts-expect-error
  refuse(COMMON, /sizeMs must be/)
  strictEqual(
    settingsOf({ ...COMMON, per: 'day', timeZone: 'europe/berlin' }).calendar?.timeZone,
    'Europe/Berlin',
  )
})

test('calendar: a program can still extend WindowsOptions, and read its sizeMs', () => {
  interface Own extends WindowsOptions<never, number> {
    readonly signal?: undefined
  }
  const options: Own = { ...COMMON, sizeMs: DAY }
  strictEqual(settingsOf(options).sizeMs, options.sizeMs satisfies number)
})
