import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { HistorySegment } from '../../api/types.ts'
import { type Picture, pictureOf, reasonOf } from './history.ts'

const at = (seconds: number): string => new Date(1000 * seconds).toISOString()

/** Of four seconds. The stream's oldest event is from the third. */
function pictureWith(...changes: Partial<HistorySegment>[]): Picture {
  const rates = [0, 0, 10, 10]
  const segments = changes.map((change, nth) => ({
    id: String(nth),
    range: { low: nth / changes.length, high: (nth + 1) / changes.length },
    epoch: 0,
    startedAt: at(0),
    predecessors: [],
    bytes: 20,
    events: 20,
    rates: { from: at(0), eventsPerSecond: rates, bytesPerSecond: rates },
    ...change,
  }))
  return pictureOf(
    { stream: 'shop/orders', from: at(0), until: at(4), bucketMs: 1000, epochs: [], segments },
    { measure: 'eventsPerSecond', target: undefined, retainedFrom: 2000 },
  )
}

test('console picture: unknown rates are a gap, and do not lower the mean', () => {
  const truncated = pictureWith({ truncated: 'partly' })
  deepStrictEqual([truncated.totals, truncated.tiles[0]!.mean], [[null, null, 10, 10], 10])
  deepStrictEqual(pictureWith({}, { unavailable: true }).totals, [null, null, null, null])
  const idle = pictureWith({})
  deepStrictEqual([idle.totals.includes(null), idle.tiles[0]!.mean], [false, 5])
})

test('console picture: each bucket keeps its rate, so an outage has its true length', () => {
  const rates = [60, 0, 0, 180]
  const { totals, tiles } = pictureWith({
    rates: { from: at(0), eventsPerSecond: rates, bytesPerSecond: rates },
  })
  deepStrictEqual([totals, tiles[0]!.rates], [rates, rates])
})

test("console picture: a batch at the very start of a segment's life is no peak", () => {
  const rates = [50, 0, 10, 10]
  const { tiles } = pictureWith({
    startedAt: at(0.75),
    rates: { from: at(0), eventsPerSecond: rates, bytesPerSecond: rates },
  })
  deepStrictEqual(tiles[0]!.rates, [10, 0, 10, 10])
})

test('console picture: a split for partitions is not blamed on the policy', () => {
  const epoch = { epoch: 1, startedAt: at(0), cause: 'policy', detail: 'each partition needs a segment' }
  deepStrictEqual(reasonOf(epoch), 'Each partition needs a segment')
})

test('console picture: a topic has a row for each partition, in the order of their numbers', () => {
  const { partitions, tiles } = pictureWith(...[0, 2, 1, 3].map((partition) => ({ partition })))
  deepStrictEqual([partitions, tiles.map(({ low }) => low)], [4, [0, 0.5, 0.25, 0.75]])
})
