import { deepStrictEqual, strictEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { parseEventTime, parsePosition, parseSize, parseDuration, parsePositiveInteger } from './units.ts'

test('units: a duration needs a unit', () => {
  strictEqual(parseDuration('250ms'), 250)
  strictEqual(parseDuration('90s'), 90_000)
  strictEqual(parseDuration('1.5h'), 5_400_000)
  strictEqual(parseDuration('7d'), 604_800_000)
  for (const text of ['', '7', 'd', '-1s', '1w', '0s', '99999999999999d'])
    throws(() => parseDuration(text), /such as 90s/)
})

test('units: size units are powers of 1024', () => {
  strictEqual(parseSize('4096'), 4096)
  strictEqual(parseSize('64KiB'), 65_536)
  strictEqual(parseSize('64kb'), 65_536)
  strictEqual(parseSize('1.5m'), 1_572_864)
  strictEqual(parseSize('10 GiB'), 10_737_418_240)
  for (const text of ['', 'k', '0', '-1', '1x', '1e3', '9999999999999TiB'])
    throws(() => parseSize(text), /such as 4096/)
})

test('units: a position is a keyword, a time or a stream cut', () => {
  strictEqual(parsePosition('tail'), 'tail')
  throws(() => parsePosition('2026-02-31'))
  deepStrictEqual(parsePosition('10m'), { agoMs: 600_000 })
  deepStrictEqual(parsePosition('2026-12-17'), new Date('2026-12-17T00:00'))
  deepStrictEqual(parsePosition('2026-12-17T12:00'), new Date('2026-12-17T12:00'))
  deepStrictEqual(parsePosition('2026-12-17T12:00+02:00'), new Date('2026-12-17T10:00Z'))
  for (const text of ['', '10', '10mo', 'yesterday', '12/17/2026', '2026-13-17T12:00'])
    throws(() => parsePosition(text), /must be head, tail, a time/)
})

test('units: positive integers start at 1', () => {
  strictEqual(parsePositiveInteger('12'), 12)
  for (const text of ['0', '-1', '1.5', 'x', '', '99999999999999999'])
    throws(() => parsePositiveInteger(text), /positive integer/)
})

test('units: a plain date is local as a position, and in UTC as an event time', (t) => {
  t.mock.method(Temporal.Now, 'timeZoneId', () => 'America/New_York')
  deepStrictEqual(parsePosition('2026-03-01'), new Date('2026-03-01T05:00Z'))
  deepStrictEqual(parseEventTime('2026-03-01'), new Date('2026-03-01T00:00Z'))
  deepStrictEqual(parseEventTime('2026-03-01 09:00'), new Date('2026-03-01T14:00Z'))
})
