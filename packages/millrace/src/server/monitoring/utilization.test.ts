import { strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { Utilization } from './utilization.ts'

test('utilization: follows the event loop, and frequent collections do not shorten its window', () => {
  const utilization = new Utilization()
  strictEqual(utilization.measure({ active: 1000, idle: 9000, bytes: 1e9 }), 0.1)
  strictEqual(utilization.measure({ active: 9000, idle: 11_000, bytes: 1e9 }), 0.8)
  strictEqual(utilization.measure({ active: 9000, idle: 17_000, bytes: 1e9 }), 0.5)
})

test('utilization: is the used share of the capacity if that is higher', () => {
  strictEqual(new Utilization(1e6).measure({ active: 1000, idle: 9000, bytes: 7e6 }), 0.7)
})
