import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { NEVER } from '../../protocol/windows.ts'
import { arrivalFor, type Moment, SegmentClock, type SegmentTime, watermarkAt } from './watermark.ts'

const SHAPE = { sizeMs: 60_000, graceMs: 10_000, closedEnd: -Infinity }

function timeOf(...marks: SegmentTime['marks']): SegmentTime {
  return { watermark: NEVER, marks }
}

const silentAt = (arrivalMs: number): Moment => ({ arrivalMs, silentUntilMs: arrivalMs })

test('windows: in a wide range of arrivals, a replay takes the end that lets an event count', () => {
  const range = { offset: 0, events: 0, fromMs: 60_000, untilMs: 600_000 }
  const clock = new SegmentClock(timeOf([0, 0, 60_000]), [range], SHAPE, 0)
  deepStrictEqual([clock.admit(1, 59_000, 60_000), clock.admit(2, 890_000, 900_000)], [undefined, undefined])
  strictEqual(clock.admit(3, 901_000, 960_000), 'future')
  deepStrictEqual(clock.time.marks.at(-1), [600_000, 60_000, 900_000])
})

test('windows: a segment that has dropped its marks of a time was not silent then', () => {
  const quiet = timeOf([0, 0, 60_000])
  strictEqual(watermarkAt([quiet], silentAt(100_000), SHAPE), 60_000)
  strictEqual(watermarkAt([quiet, timeOf([110_000, 55_000, 60_000])], silentAt(100_000), SHAPE), -60_000)
})

test('windows: one is due when the watermark reaches its end', () => {
  const times = [timeOf([1000, 1000, 300_000]), timeOf([20_000, 5000, 120_000])]
  for (const end of [60_000, 120_000, 300_000]) {
    const dueMs = arrivalFor(times, end, SHAPE)
    deepStrictEqual(
      [
        watermarkAt(times, silentAt(dueMs - 1), SHAPE) < end,
        watermarkAt(times, silentAt(dueMs), SHAPE) >= end,
      ],
      [true, true],
    )
  }
})
