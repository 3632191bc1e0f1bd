import { test } from 'node:test'
import { containers } from '../../testing/product/containers.ts'
import { simulate } from '../../testing/sim/simulate.ts'

test('through kills, power cuts, full disks and lost sectors containers keep what they acknowledged, and nothing else', async () => {
  for (let seed = 0; seed < 25; seed++) await simulate(`containers ${seed}`, containers)
})
