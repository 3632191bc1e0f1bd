import { ok } from 'node:assert/strict'
import { test } from 'node:test'
import { timeTicks } from './time-ticks.ts'

test('console plots: a time axis on a phone has at least two labels, which do not overlap', () => {
  const [fromMs, width] = [1_700_000_000_123, 260]
  for (let spanMs = 3000; spanMs < 700 * 86_400_000; spanMs *= 1.05) {
    const [first, second] = timeTicks(fromMs, fromMs + spanMs, width)
    ok(first && second && ((second.timeMs - first.timeMs) / spanMs) * width > 58, `${spanMs} ms`)
  }
})
