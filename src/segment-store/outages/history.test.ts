import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { range } from '../../test-support/harness/values.ts'
import { SPANS_MAX, withSpan } from './history.ts'

test('outages: a span joins those that it overlaps', () => {
  const spans = [0, 10, 20].map((fromMs) => ({ fromMs, untilMs: fromMs + 5 }))
  deepStrictEqual(withSpan(spans, { fromMs: 12, untilMs: 40 }), [spans[0], { fromMs: 10, untilMs: 40 }])
})

test('outages: a full list still covers every outage, and keeps its widest gaps', () => {
  const added = range(0, 500).map((nth) => ({ fromMs: 10 * nth ** 2, untilMs: 10 * nth ** 2 + 5 }))
  const spans = added.reduce(withSpan, [])
  strictEqual(spans.length, SPANS_MAX)
  ok(
    added.every((one) => spans.some(({ fromMs, untilMs }) => fromMs <= one.fromMs && one.untilMs <= untilMs)),
  )
  deepStrictEqual(spans.slice(1), added.slice(1 - SPANS_MAX))
})
