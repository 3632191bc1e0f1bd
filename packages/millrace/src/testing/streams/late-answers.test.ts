import { ok } from 'node:assert/strict'
import { test } from 'node:test'
import { simulate } from '../sim/simulate.ts'
import { lateAnswers } from './late-answers.ts'

test('readers who hear late what has become of their stream get no event twice, and miss only what is gone', async () => {
  let written = 0
  for (let seed = 0; seed < 16; seed++)
    written += (await simulate(seed, lateAnswers, { command: 'npm run sim -- late' })).value
  ok(written > 1000, `${written} events in all`)
})
