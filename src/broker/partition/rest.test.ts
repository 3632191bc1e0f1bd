import { deepStrictEqual, match, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { Code } from '../../protocol/kafka/errors.ts'
import { SimCluster } from '../../test-support/cluster/sim-cluster.ts'
import { Kafka } from '../../test-support/combined/kafka.ts'
import { range } from '../../test-support/harness/values.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { KAFKA_PORT } from '../../test-support/kafka/router.ts'
import { type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { withSite } from '../../test-support/mirrors/one-site.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { OrderLog } from './order-log.ts'

const IDLE_MS = 11 * 60_000
const CLEAN_MS = 20_000

async function openIn({ server }: SimBroker): Promise<string[]> {
  return Array.from((await server.broker()).partitions.all(), ({ log }) => log.name).toSorted()
}

async function storedIn({ server }: SimBroker, name: string): Promise<number> {
  const { partitions, topics } = await server.broker()
  const { length, startOffset } = partitions.logOf((await topics.current('default', name))!, 0)!
  return length - startOffset
}

test(
  'rest: idle partitions close and free their memory, and keep their offsets, producers and traffic',
  withBroker(async (broker) => {
    const { world, server } = broker
    await broker.createTopic('topic')
    await broker.store.stream('stream').create()
    const produce = async (name: string, baseSequence: number): Promise<void> => {
      const batch = batchOf([`v${baseSequence}`], { producerId: 7, producerEpoch: 0, baseSequence })
      strictEqual((await broker.client.produce(name, batch)).errorCode, Code.NONE)
    }
    for (const name of ['stream', 'topic']) await produce(name, 0)
    deepStrictEqual(await openIn(broker), ['stream-0', 'topic-0'])
    const { bytes } = server.store.stateMemory
    await world.sleep(IDLE_MS)
    deepStrictEqual(await openIn(broker), [])
    ok(bytes - server.store.stateMemory.bytes > 30_000)
    const traffic = (await server.broker()).partitions.traffic()
    deepStrictEqual(
      traffic.map(([, { writtenRecords }]) => writtenRecords),
      [1, 1],
    )
    broker.client = await broker.connect()
    for (const name of ['stream', 'topic']) {
      for (const sequence of [0, 1]) await produce(name, sequence)
      const records = await broker.client.readAll(name)
      deepStrictEqual(
        records.map(({ offset, value }) => `${offset} ${value}`),
        ['0 v0', '1 v1'],
      )
    }
  }),
)

test('rest: a restart opens only the partitions with work to do', (t) =>
  withBroker(async (broker) => {
    const { world, store } = broker
    for (const name of ['idle', 'late']) await broker.createTopic(name)
    for (const name of ['read', 'produced', 'jobs']) await store.stream(name).write(1)
    await broker.client.valuesByPartition('read')
    for (const name of ['idle', 'produced']) await broker.client.produce(name, ['1'])
    await store.stream('jobs').queue('q').create()
    await world.sleep(IDLE_MS)
    deepStrictEqual(await openIn(broker), ['jobs-0'])
    await (await broker.connect()).produce('late', ['1'])
    const loads = t.mock.method(OrderLog, 'load').mock
    await broker.restart()
    await world.sleep(CLEAN_MS)
    deepStrictEqual(loads.calls.map((call) => call.arguments[2].name).toSorted(), ['jobs', 'late'])
    deepStrictEqual(await openIn(broker), ['jobs-0'])
  })())

test(
  'rest: a closed topic frees what retention has deleted, and is compacted when that becomes due',
  withBroker(async (broker) => {
    const { world, client } = broker
    const hours = (count: number): string => String(count * 3_600_000)
    await broker.createTopic('aged', 1, { 'retention.ms': hours(1) })
    await broker.createTopic('keyed', 1, { 'cleanup.policy': 'compact', 'segment.ms': hours(10) })
    await client.produce('aged', ['x'.repeat(50_000)])
    for (const value of ['1', '2', '3']) await client.produce('keyed', [{ key: 'k', value }])
    await world.sleep(IDLE_MS)
    deepStrictEqual(await openIn(broker), [])
    ok((await storedIn(broker, 'aged')) > 50_000)
    await world.sleep(11.5 * 3_600_000)
    ok((await storedIn(broker, 'aged')) < 5000)
    strictEqual((await (await broker.connect()).values('keyed')).includes('1'), false)
  }),
)

test(
  'rest: a consumer at offset 0 learns of events that were truncated while its partition was closed',
  withBroker(async (broker) => {
    const stream = broker.store.stream('t')
    await stream.create({ scaling: { segments: 1 } })
    await broker.client.fetch('t', 0)
    await broker.world.sleep(IDLE_MS)
    await stream.write(1)
    await stream.truncate((await stream.info()).tail)
    await stream.write(2)
    const client = await broker.connect()
    await client.offsetAt('t', -1)
    strictEqual((await client.fetch('t', 0)).errorCode, Code.OFFSET_OUT_OF_RANGE)
  }),
)

for (const kind of ['stream', 'topic'])
  for (const deleter of ['a truncation', 'retention'])
    test(
      `rest: a consumer at the end of a closed ${kind} has lost nothing when ${deleter} deletes a sealed segment`,
      withBroker(async (broker) => {
        const { store, world } = broker
        const stream = store.stream<number>('t', { key: String })
        const retention = deleter === 'retention' ? { retention: { ageMs: 6 * IDLE_MS } } : {}
        await stream.create({ ...(kind === 'topic' && { partitions: 2 }), ...retention })
        await stream.writeAll(range(0, 40))
        const ends = (await broker.client.valuesByPartition('t')).map(({ length }) => length)
        await world.sleep(IDLE_MS)
        const topics = [{ name: 't', count: 4, assignments: null }]
        if (kind === 'stream') await stream.scale(8)
        else await (await broker.connect()).request('CreatePartitions', 3, { topics, timeoutMs: 10_000 })
        if (deleter === 'retention') await world.sleep(12 * IDLE_MS)
        else await stream.truncate((await stream.info()).tail)
        await stream.writeAll(range(100, 140))
        await world.sleep(2 * CLEAN_MS)
        const client = await broker.connect()
        for (const [partition, end] of ends.entries())
          strictEqual(await client.offsetAt({ topic: 't', partition }, -2), end)
      }),
    )

for (const before of [0, 1])
  test(
    `rest: a group that has its offsets from a look at ${before} events learns that later ones were truncated`,
    withBroker(async (broker) => {
      const { client, server, store } = broker
      const stream = store.stream<number>('t', { key: String })
      await stream.create()
      await stream.writeAll(range(0, before))
      await server
        .connectController()
        .createKafkaGroup({ scope: 'default', group: 'g', topic: 't', to: 'tail' })
      await stream.writeAll(range(1, 100))
      const head = (await stream.info()).tail
      await stream.writeAll(range(100, 200))
      await stream.truncate(head)
      for (const partition of range(0, 8)) {
        await client.offsetAt({ topic: 't', partition }, -1)
        strictEqual((await client.fetch({ topic: 't', partition }, 0)).errorCode, Code.OFFSET_OUT_OF_RANGE)
      }
    }),
  )

for (const [kind, create] of Object.entries({ topic: { partitions: 1 }, stream: {} }))
  test(
    `rest: a closed ${kind} skips offsets after a restore, so that a second restore reuses none`,
    withSite(
      async (site, { world }) => {
        const kafka = new Kafka(world.node('consumer').host, site.machines)
        const offsetOf = async (id: number): Promise<number> => {
          await site.store.stream('default/t', { key: () => 'k', create }).write({ id })
          await world.sleep(2000)
          return (await kafka.readAll('t')).find((record) => record.id === id)!.offset
        }
        await offsetOf(1)
        await world.sleep(IDLE_MS)
        await site.backUp('first')
        await site.restore('first')
        await world.sleep(IDLE_MS)
        await site.backUp('second')
        const lost = await offsetOf(2)
        await site.restore('second')
        ok((await offsetOf(3)) > lost)
      },
      { keepsClient: false },
    ),
  )

test(
  'rest: a partition stays open while its transaction is, and the commit delivers its records',
  withBroker(
    async (broker) => {
      const { client } = broker
      await broker.store.stream('t').create()
      const init = { transactionalId: 'id', transactionTimeoutMs: 600_000 }
      const { producerId, producerEpoch } = await client.request('InitProducerId', 4, init)
      const producer = { transactionalId: 'id', producerId, producerEpoch }
      await client.produce(
        't',
        batchOf(['1'], { ...producer, baseSequence: 0, isTransactional: true }),
        producer,
      )
      await broker.world.sleep(60_000)
      deepStrictEqual(await openIn(broker), ['t-0'])
      await client.request('EndTxn', 5, { ...producer, committed: true })
      await broker.world.sleep(60_000)
      deepStrictEqual(await openIn(broker), [])
      deepStrictEqual(await client.values('t'), ['1'])
    },
    { partitionIdleMs: 15_000 },
  ),
)

test('rest: in a cluster, closed partitions notice events on other nodes, also after a fail-over', () =>
  simulate(1, async (world) => {
    const cluster = new SimCluster(world, { containers: 4 })
    for (const host of ['a', 'b'])
      await cluster.start(host, { listen: { kafka: { address: { host, port: KAFKA_PORT } } } })
    await world.sleep(20_000)
    const stream = cluster.client('client').stream<number>('t', { key: String })
    const expect = async (count: number): Promise<void> => {
      const brokers = await Promise.all(Array.from(cluster.servers.values(), (server) => server.broker()))
      const ask = (partition: number) =>
        brokers[0]!.callLeader('offsetAt', { scope: 'default', topic: 't', partition, timestamp: -1 })
      for (let round = 0; round < 2; round++) {
        const ends = await Promise.all(range(0, 8).map(ask))
        strictEqual(
          ends.reduce((sum, end) => sum + end!.offset, 0),
          count,
        )
      }
      deepStrictEqual(brokers.flatMap(({ partitions }) => [...partitions.all()]).length, 0)
    }
    for (const count of [20, 40]) {
      await stream.writeAll(range(0, 20))
      await expect(count)
    }
    cluster.kill('b')
    await world.sleep(40_000)
    await stream.writeAll(range(0, 20))
    await expect(60)
  }).then(() => undefined))

test(
  'rest: a closed partition hands over at a switch, so its stream can be deleted at once',
  withBroker(async (broker) => {
    const { store, world } = broker
    for (const name of ['old', 'new']) await broker.createTopic(name)
    await store.alias('a').point('old')
    await broker.client.produce('a', ['1', '2'])
    await world.sleep(IDLE_MS)
    await store.alias('a').switch('new')
    await world.sleep(2000)
    await store.stream('old').delete()
    strictEqual(await (await broker.connect()).offsetAt('a', -1), 2)
  }),
)

test(
  'rest: a first use is refused while memory is full, and idle partitions then make room sooner',
  withBroker(
    async (broker) => {
      const { client, store, server, world } = broker
      const names = range(0, 40).map((nth) => `s${nth}`)
      for (const name of names) await store.stream(name).create({ scaling: { segments: 1 } })
      const replies = []
      for (const name of names) replies.push(await client.produce(name, ['1']))
      const refused = replies.findIndex(({ errorCode }) => errorCode !== Code.NONE)
      ok(refused > 5, `${refused} partitions`)
      strictEqual(replies.at(-1)!.errorCode, Code.KAFKA_STORAGE_ERROR)
      match(replies.at(-1)!.errorMessage!, /^Cannot open s39-0: scope default .* larger heap$/)
      ok(server.store.stateMemory.bytes < 600_000)
      await store.stream('s0').seal()
      await world.sleep(120_000)
      strictEqual((await client.produce('s39', ['1'])).errorCode, Code.NONE)
    },
    { stateBytesMax: 600_000 },
  ),
)
