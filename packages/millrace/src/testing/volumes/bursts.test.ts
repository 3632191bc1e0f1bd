import { ok } from 'node:assert/strict'
import { test } from 'node:test'
import { simulate } from '../sim/simulate.ts'
import type { World } from '../sim/world.ts'
import { bursts } from './bursts.ts'
import { fitsOnDisk, MB, openOn, streamOf } from './filling.ts'

/** In each of them a group once could not read on, since half a copy of a file had used up the reserve. */
const SEEDS = [70, 102, 110, 122, 5035, 5078]

test('whatever is asked of a full volume at once, a group reads on, a stream can be deleted, and every answer is true', async () => {
  for (const seed of SEEDS)
    await simulate(seed, (world) =>
      bursts(world, { volumeBytes: world.random.between(16, 40) * MB, eventBytes: 50_000 }),
    )
})

test('streams with many tags that are created at once leave room to delete something, also on a volume that was not full, or that another program has filled', async () => {
  const tags = Object.fromEntries(Array.from({ length: 100 }, (_, nth) => [`${nth}`, 't'.repeat(200)]))
  const play = async (world: World, capacityBytes: number, takenBytes: number): Promise<void> => {
    const node = world.node('server')
    node.disk.capacityBytes = capacityBytes + takenBytes
    const { server, store } = await openOn(node)
    const old = streamOf(store, 'old')
    for (let events = 0; events < 100; events++) await old.write('x'.repeat(50_000))
    await world.sleep(5000)
    if (takenBytes > 0) node.disk.capacityBytes = node.disk.usedBytes + capacityBytes - 16 * MB
    const created = Array.from({ length: 200 }, (_, nth) =>
      fitsOnDisk(streamOf(store, `s${nth}`).create({ tags })),
    )
    await world.sleep(5000)
    await old.delete()
    ok((await Promise.all(created)).includes(true))
    await store.close()
    await server.close()
  }
  for (const megabytes of [18, 19, 21, 26])
    for (const taken of [0, 30])
      await simulate(megabytes, (world) => play(world, megabytes * MB, taken * MB), { limitMs: 60_000 })
})
