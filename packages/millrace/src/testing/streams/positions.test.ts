import { test } from 'node:test'
import { simulate } from '../sim/simulate.ts'
import { positions } from './positions.ts'

test('each cut of a reader that began amid a merge leads to exactly the events that it has not had', async () => {
  for (let seed = 20; seed < 30; seed++)
    await simulate(seed, positions, { command: 'npm run sim -- positions' })
})
