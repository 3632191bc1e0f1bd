import { test } from 'node:test'
import { simulate } from '../sim/simulate.ts'
import { positions } from './positions.ts'

test('simulation: every cut of a reader that started during a merge resumes at exactly its unread events', async () => {
  for (let seed = 20; seed < 30; seed++)
    await simulate(seed, positions, { command: 'npm run sim -- positions' })
})
