import { test } from 'node:test'
import { simulate } from '../sim/simulate.ts'
import { bursts } from './bursts.ts'
import { MB } from './filling.ts'

/** In each of them a group once could not read on, since half a copy of a file had used up the reserve. */
const SEEDS = [70, 102, 110, 122, 5035, 5078]

test('whatever is asked of a full volume at once, a group reads on, a stream can be deleted, and every answer is true', async () => {
  for (const seed of SEEDS)
    await simulate(seed, (world) =>
      bursts(world, { volumeBytes: world.random.between(16, 40) * MB, eventBytes: 50_000 }),
    )
})
