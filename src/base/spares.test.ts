import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { simulate } from '../testing/sim/simulate.ts'
import { free } from './offload.ts'
import { Spares } from './spares.ts'

const MIB = 1024 * 1024

test('spares: freed memory is used again without its earlier views, within a limit and for a while', async () => {
  await simulate(1, async (world) => {
    const spares = new Spares(world.node('server').host.clock, 4 * MIB)
    const first = spares.allocate(MIB).fill(7)
    free(first.buffer)
    const [second, third] = [spares.allocate(MIB - 1), spares.allocate(MIB).fill(8)]
    deepStrictEqual([first.length, second.length, second[1000], third[1000]], [0, MIB - 1, 7, 8])
    for (const bytes of Array.from({ length: 9 }, () => spares.allocate(MIB))) free(bytes.buffer)
    strictEqual(spares.bytes, 4 * MIB)
    await world.sleep(11_000)
    strictEqual(spares.bytes, 0)
  })
})
