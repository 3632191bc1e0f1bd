import { deepStrictEqual, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { type Imported, imported } from '../../../test-support/harness/imports.ts'
import type { TimeOptions } from './times.ts'

function column(cells: readonly string[], options: TimeOptions = {}): Promise<Imported> {
  return imported(`who;at\n${cells.map((cell) => `ada;${cell}\n`).join('')}`, {
    timeColumn: 'at',
    ...options,
  })
}

test('--time-column: spellings with one reading need no format', async () => {
  for (const cell of [
    '20260325120000',
    '202603251200',
    '1774440000',
    '1774440000000',
    '1774440000000000',
    '20260325T120000Z',
    '2026-03-25T13:00:00+01:00[Europe/Berlin]',
    '2026/03/25 12:00',
    '25.03.2026 12:00',
    '25.03.26 12:00',
    '2026. 03. 25. 12:00',
    '2026年3月25日 12:00',
    '3/25/2026 12:00 p.m.',
    '25/03/2026 12:00',
    '3/25/2026 12:00 PM',
    'Wed, 25 Mar 2026 12:00:00 GMT',
    'March 25, 2026 12:00',
    '25/Mar/2026:14:00:00 +0200',
  ])
    deepStrictEqual((await column([cell], { timeZone: 'UTC' })).times, ['2026-03-25T12:00:00.000Z'], cell)
})

test('--time-column: a later row or the flag settles the order of dates and the unit of numbers', async () => {
  const march = '2026-03-01T00:00:00.000Z'
  deepStrictEqual((await column(['01/03/2026', '25/03/2026'])).times[0], march)
  deepStrictEqual((await column(['03/01/2026', '03/25/2026'])).times[0], march)
  await rejects(
    column(['01/03/2026']),
    /--time-format dmy for 2026-03-01, or --time-format mdy for 2026-01-03/,
  )
  deepStrictEqual((await column(['01/03/2026'], { timeFormat: 'dmy' })).times, [march])
  await rejects(column(['25/03/2026', '03/25/2026']), /Line 3 .*day first/)
  await rejects(column(['46082']), /format the column as dates/)
  deepStrictEqual((await column(['260301'], { timeFormat: 'ymd' })).times, [march])
  for (const cell of ['2026030112', '946684800000', '3912311230', '25.03.69', '03.25.2026'])
    await rejects(column([cell]), /--time-format/)
  deepStrictEqual((await column(['946684800'], { timeFormat: 'seconds' })).times, [
    '2000-01-01T00:00:00.000Z',
  ])
})

test('--time-column: a plain date is in UTC, a time of day is local, and the notes say so', async (t) => {
  t.mock.method(Temporal.Now, 'timeZoneId', () => 'Europe/Berlin')
  const { times, notes } = await column(['2026-03-01', '2026-03-01 12:00'])
  deepStrictEqual(times, ['2026-03-01T00:00:00.000Z', '2026-03-01T11:00:00.000Z'])
  deepStrictEqual(notes, [
    'Dates without a time of day are read in UTC. --time-zone chooses another zone',
    'Times without a zone are read in Europe/Berlin. --time-zone chooses another zone',
  ])
  deepStrictEqual((await column(['2026-03-01'], { timeZone: 'Asia/Tokyo' })).times, [
    '2026-02-28T15:00:00.000Z',
  ])
  await rejects(column(['2026-03-29 02:30']), /have skipped.*--time-zone UTC/)
  await rejects(column(['2026-10-25 02:30']), /occurred twice.*--time-zone Europe\/Berlin/)
  deepStrictEqual((await column(['2026-10-25 02:30'], { timeZone: 'Europe/Berlin' })).times, [
    '2026-10-25T00:30:00.000Z',
  ])
})
