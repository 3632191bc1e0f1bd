import { ok } from 'node:assert/strict'
import { test } from 'node:test'
import { simulate } from '../sim/simulate.ts'
import { corruption, STREAMS } from './corruption.ts'

const SEEDS = 50

test('after one place on the disk went bad each stream has all its events, or its readers hear of the corruption', async () => {
  let damaged = 0
  for (let seed = 0; seed < SEEDS; seed++) {
    const { value } = await simulate(seed, corruption, { command: 'npm run sim -- corruption' })
    damaged += value.streamsCorrupt
  }
  ok(damaged > 0 && damaged < (SEEDS * STREAMS) / 20, `${damaged} streams were damaged`)
})
