import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { sleep } from '../../base/concurrency/waiting.ts'
import { totalLength } from '../../base/parsing/received-bytes.ts'
import { routingKeyHash } from '../../protocol/hash.ts'
import { onObjects } from '../archive/archive-checks.ts'
import { SimCluster, type SimNodeSettings } from '../cluster/sim-cluster.ts'
import { range } from '../harness/values.ts'
import { KAFKA_PORT, Router } from '../kafka/router.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { slowTest } from '../size.ts'
import { bytesOf } from './contention.ts'
import { Load, Loads, type Send } from './loads.ts'
import { Uplink } from './uplink.ts'

const MIB = 1024 * 1024

interface Setup extends SimNodeSettings {
  readonly capacity: number
  readonly nodes?: readonly string[]
  readonly segments?: number
  /** Added to each upload. */
  readonly uploadMs?: number
}

/** `shop/orders` is guaranteed half of the capacity. Its weight alone would give it a tenth. */
async function contend(world: World, { nodes = ['a'], segments = 1, uploadMs = 0, ...settings }: Setup) {
  world.network.conditions.rechunkChance = 0
  const listen = { kafka: { address: { host: '0.0.0.0', port: KAFKA_PORT } } }
  const cluster = new SimCluster(world, { containers: 2 * nodes.length, listen, ...settings })
  const start = async (name: string): Promise<void> => {
    const machine = world.node(name)
    const own = machine.running ? machine.host : machine.restart()
    const link = new Uplink(own.clock, 2.5 * settings.capacity)
    const host = onObjects(own, (objects) => ({
      async create(object, pieces, wait) {
        await sleep(own.clock, uploadMs)
        await link.carry(totalLength(pieces), wait?.signal)
        return objects.create(object, pieces, wait)
      },
    }))
    await cluster.start(name, { host })
  }
  for (const name of nodes) await start(name)
  const store = cluster.client('shop')
  const [orders, guarantee] = [bytesOf(store, 'shop/orders'), settings.capacity / 2]
  await orders.create({ guarantee: { bytesPerSecond: guarantee } })
  await bytesOf(store, 'default/flood').create({ scaling: { segments } })
  await store.scope('default').update({ weight: 9 })
  const loads = new Loads(world.node('shop').host)
  const send: Send = (event) => orders.write(event)
  const clients = {
    Millrace(name: string, _key?: string): Send[] {
      const flood = bytesOf(cluster.client(name), 'default/flood')
      return range(0, segments).map((key) => (event) => flood.write(event, { key: `${name} ${key}` }))
    },
    Kafka(name: string, key?: string): Send[] {
      const router = new Router(world.node(name).host, nodes)
      return range(0, segments).map((partition) => (value) => {
        const where = { topic: 'flood', partition }
        return router.call(where, (client) =>
          client.produce(where, [{ value, ...(key !== undefined && { key }) }]),
        )
      })
    },
  }
  return {
    cluster,
    store,
    orders,
    loads,
    send,
    start,
    steady: () => loads.steady(send, guarantee, guarantee / 25),
    flood: (kind: keyof typeof clients, count: number, eventBytes: number, key?: string) =>
      loads.greedy(
        range(0, count).flatMap((nth) => clients[kind](`greedy${nth}`, key)),
        eventBytes,
      ),
    async checkKept(writer: Load, ms: number, warmUpMs = 3000) {
      await loads.run(warmUpMs)
      const period = await loads.run(ms)
      const kept = writer.worstRate(...period) / guarantee
      ok(kept >= 0.95, `It got ${kept} of its guarantee`)
      return period
    },
  }
}

test('guarantees: a pause of a writer shows in its worst window, its gap and its recovery', () => {
  const load = new Load()
  for (let atMs = 0; atMs < 30_000; atMs += 100) if (atMs < 5000 || atMs >= 7000) load.add(atMs, 100)
  deepStrictEqual(
    [load.worstRate(0, 30_000), load.gapMs(0, 30_000), load.recoveryMs(0, 30_000, 950)],
    [800, 2100, 6500],
  )
})

test('guarantees: a node holds the others to its capacity, but only while a guarantee is in use', async () => {
  await simulate(1, async (world) => {
    const { loads, flood, steady, checkKept } = await contend(world, { capacity: 200_000 })
    const [greedy, writer] = [flood('Millrace', 12, 8000), steady()]
    const paced = greedy.rate(...(await checkKept(writer, 10_000)))
    ok(paced > 90_000 && paced < 110_000, `${paced} is not the other half`)
    await writer.stop()
    await loads.run(10_000)
    ok(greedy.rate(...(await loads.run(2000))) > 240_000)
  })
})

test('guarantees: a write does not wait for the upload of earlier ones before its own starts', async () => {
  await simulate(1, async (world) => {
    const { cluster, send } = await contend(world, { capacity: 100_000, uploadMs: 400 })
    cluster.bucket.conditions.delayMs = 1
    await send(Buffer.alloc(100))
    const earlier = send(Buffer.alloc(100))
    await world.sleep(100)
    const startMs = world.nowMs
    await Promise.all([earlier, send(Buffer.alloc(100))])
    ok(world.nowMs - startMs < 500, `It took ${world.nowMs - startMs} ms`)
  })
})

test('guarantees: a node that has had no guaranteed write starts no wave of chunks, so it is ready for one', async () => {
  await simulate(1, async (world) => {
    const setup = { capacity: 200_000, segments: 4, archive: { chunkBytes: MIB } }
    const { store, send } = await contend(world, setup)
    const flood = bytesOf(store, 'default/flood')
    const { random } = world.node('shop').host
    for (let key = 0; key < 100; key++) await flood.write(random.bytes(20_000), { key: `${key}` })
    await flood.update({ tiering: { archiveAfterMs: 0 } })
    await world.sleep(1100)
    ok((await flood.info()).tiers!.waiting > 1e6, 'The chunks are on their way')
    const startMs = world.nowMs
    await send(random.bytes(100_000))
    ok(world.nowMs - startMs < 600, `It took ${world.nowMs - startMs} ms`)
  })
})

test('guarantees: a writer with a backlog keeps its rate although its batches are large, and catches up', async () => {
  await simulate(1, async (world) => {
    const { store, loads, send, flood, checkKept } = await contend(world, { capacity: 200_000 })
    await store.scope('default').update({ weight: 100 })
    flood('Millrace', 6, 8000)
    // The writes of 5 s, as after a fail-over.
    const backlog = Promise.all(range(0, 5).map(() => send(world.node('shop').host.random.bytes(100_000))))
    const writer = loads.steady(send, 100_000, 4000)
    await backlog
    await checkKept(writer, 25_000, 0)
    ok(writer.inFlight.size < 10, `${writer.inFlight.size} writes still wait`)
  })
})

slowTest("guarantees: 40 MB/s fit into a writer's window beside a greedy tenant", async () => {
  await simulate(1, async (world) => {
    const { cluster, flood, loads, send, checkKept } = await contend(world, { capacity: 80e6, segments: 16 })
    cluster.bucket.conditions.delayMs = 20
    flood('Millrace', 6, 500_000)
    await checkKept(loads.steady(send, 40e6, 64_000), 10_000)
  })
})

slowTest("guarantees: chunks that are complete together do not take the journal's link", async () => {
  await simulate(1, async (world) => {
    const setup = { capacity: 1e6, segments: 6, archive: { chunkBytes: 4 * MIB } }
    const { cluster, flood, steady, checkKept } = await contend(world, setup)
    flood('Kafka', 4, 32_000)
    // A stream writes Kafka's records twice, so they get half of the remaining capacity.
    await checkKept(steady(), 120_000)
    ok(cluster.servers.get('a')!.store.archive!.stats().contentBytes > 36e6, 'Both streams have chunks')
  })
})

slowTest(
  'guarantees: the waiting writes of 100 Kafka clients leave memory for a guaranteed one',
  async () => {
    await simulate(1, async (world) => {
      const { flood, steady, checkKept } = await contend(world, { capacity: 8e6, memoryBytes: 16 * MIB })
      flood('Kafka', 100, 500_000)
      await checkKept(steady(), 10_000, 15_000)
    })
  },
)

test("guarantees: Kafka's producers on all nodes take turns on the node that stores their key", async () => {
  await simulate(1, async (world) => {
    const setup = { capacity: 200_000, segments: 6, nodes: ['a', 'b', 'c'] }
    const { cluster, store, flood, steady, checkKept } = await contend(world, setup)
    await world.sleep(30_000)
    const ownerOf = (segment: string) =>
      [...cluster.servers.values()].find((server) => !server.store.containerOf(segment).failure)
    const { segments } = (await store.stream('default/flood').info()).topology
    const hot = segments.find(
      ({ id }) => ownerOf(`default/flood/${id}`) === ownerOf('shop/orders/0.#epoch.0'),
    )!
    const isHot = (key: string): boolean =>
      routingKeyHash(key) > hot.range.low && routingKeyHash(key) < hot.range.high
    flood('Kafka', 8, 32_000, range(0, 1000).map(String).find(isHot))
    await checkKept(steady(), 30_000, 15_000)
    const { bytes } = await store.stream('default/flood').info()
    ok(bytes > 2e6, `Only ${bytes} bytes were delivered`)
  })
})

// These last long enough for the nodes to compact their journals.
for (const kind of ['Millrace', 'Kafka'] as const) {
  slowTest(`guarantees: the rate returns after each fail-over, beside ${kind} clients`, async () => {
    await simulate(1, async (world) => {
      const setup = { capacity: 400_000, nodes: ['a', 'b', 'c'], segments: 16, archive: { chunkBytes: MIB } }
      const { cluster, orders, loads, start, flood, steady, checkKept } = await contend(world, setup)
      flood(kind, 4, 8000)
      const writer = steady()
      await checkKept(writer, 12_000)
      const owner = (): string | undefined =>
        [...cluster.servers].find(
          ([, { store }]) => !store.containerOf('shop/orders/0.#epoch.0').failure,
        )?.[0]
      for (const choose of [() => cluster.controllerNode, owner]) {
        const victim = choose()!
        cluster.kill(victim)
        await checkKept(writer, 12_000, 5000)
        await start(victim)
        await checkKept(writer, 12_000, 5000)
      }
      await orders.update({ guarantee: null })
      ok(writer.rate(...(await loads.run(10_000))) < 100_000, 'Without the guarantee, it gets less than half')
    })
  })
}

test('guarantees: a node keeps them while a new controller reads its tenants, and a new node learns them', async () => {
  await simulate(1, async (world) => {
    const { cluster, store, start } = await contend(world, { capacity: 1e6, nodes: ['a', 'b'] })
    await store.close()
    const knows = (node: string): boolean =>
      cluster.servers.get(node)!.admission.tenants.hasGuarantee('shop', 'orders')
    strictEqual(cluster.controllerNode, 'a')
    cluster.kill('a')
    for (let nth = 0; nth < 500; nth++) {
      await world.sleep(10)
      ok(knows('b'))
    }
    await start('a')
    await world.sleep(100)
    ok(knows('a'))
  })
})
