import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Clock } from '../../base/host.ts'
import { LoopDelay } from './loop-delay.ts'

test('loop delay: measures the wait of deferred callbacks, and resets on each report', () => {
  let nowMs = 100
  const deferred: (() => void)[] = []
  const clock: Clock = {
    now: () => 0,
    monotonicMs: () => nowMs,
    setTimer: () => ({ cancel: () => undefined }),
    defer: (callback) => deferred.push(callback),
  }
  const delay = new LoopDelay()
  const watched = delay.watch(clock)
  let called = 0
  watched.defer(() => called++)
  nowMs += 12
  deferred.shift()?.()
  watched.defer(() => called++)
  deferred.shift()?.()
  strictEqual(called, 2)
  const { p50, p99, max } = delay.take()
  strictEqual(p50, 1)
  for (const us of [p99, max]) ok(us >= 12_000 && us < 12_120, `${us} µs`)
  deepStrictEqual(delay.take(), { p50: 0, p99: 0, max: 0 })
})
