import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { parseStreamCut, showStreamCut } from '../../protocol/stream-cut.ts'
import { connect, CrashingServer, FORGETFUL } from '../product/crashing-server.ts'
import { idRange } from '../scenes/group.ts'
import { simulate } from '../sim/simulate.ts'
import { forgetting } from './forgetting.ts'
import { keyOf, Received } from './numbers.ts'

test('whoever begins at an old place while the stream forgets gets no event twice, and misses only what was truncated away', async () => {
  for (let seed = 28; seed < 40; seed++)
    await simulate(seed, forgetting, { command: 'npm run sim -- forgetting' })
})

test('a group that begins at a forgotten segment and at the end of a known one does not read that again', async () => {
  await simulate(1, async (world) => {
    const server = new CrashingServer(world, {}, FORGETFUL)
    await server.start()
    const store = connect(world.node('client').host, {
      controller: (calls) => ({
        ...calls,
        // So the known one is completed first.
        getSegmentsImmediatelyFollowing: (...call) =>
          calls.getSegmentsImmediatelyFollowing(...call).catch(async (error: unknown) => {
            await world.sleep(100)
            throw error
          }),
      }),
    })
    const orders = store.stream<number>('shop/orders', { key: keyOf })
    await orders.create({ scaling: { segments: 1 } })
    await orders.scale(2)
    const start = parseStreamCut(await orders.cut('tail'))
    const [known] = start.positions.keys()
    for (let round = 0; round < 12; round++) {
      const { id, range } = (await orders.info()).topology.segments[1]!
      await orders.scale({ seal: [id], into: [range] })
      await orders.truncate(await orders.cut('tail'))
    }
    await orders.writeAll(idRange(0, 24))
    await orders.scale(1)
    const from = showStreamCut({ ...start, positions: new Map(start.positions).set(known!, -1) })
    const [alone, inGroup] = [new Received('The reader'), new Received('The group')]
    await alone.take(orders.read({ from, until: 'tail' }))
    await inGroup.take(orders.group('billing', { from }).reader({ until: 'tail' }))
    deepStrictEqual(inGroup.numbers, alone.numbers)
    await store.close()
    await server.stop()
  })
})
