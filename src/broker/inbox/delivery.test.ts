/** What keeps a delivery exact when it is repeated, and what a segment's node checks before it answers one. */
import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { type TestContext, test } from 'node:test'
import { codecs } from '../../client/codecs.ts'
import type { Store } from '../../client/store.ts'
import { eventsOf } from '../../protocol/kafka/batch-events.ts'
import { Code } from '../../protocol/kafka/errors.ts'
import type { Delivery } from '../../protocol/kafka/topics.ts'
import { DELIVERED, FENCE } from '../../protocol/segment/segment-attributes.ts'
import { Container } from '../../segment-store/container/container.ts'
import { APPEND_BYTES_MAX } from '../../segment-store/limits.ts'
import type { Server } from '../../server/server.ts'
import { onObjects } from '../../test-support/archive/archive-checks.ts'
import { SimCluster } from '../../test-support/cluster/sim-cluster.ts'
import { range, readAll } from '../../test-support/harness/values.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { type SimBroker, withDeliveringBroker } from '../../test-support/kafka/sim-broker.ts'
import { simulate } from '../../testing/sim/simulate.ts'

const SEGMENT = 'default/t/0.#epoch.0'
/** The stream has one partition. */
const PLAIN = { metadata: false, keysOnlyRoute: true }

function streamOf({ store }: { store: Store }) {
  return store.stream('default/t', { codec: codecs.text })
}

async function produce({ client }: SimBroker, value: string): Promise<void> {
  succeeded(await client.produce('t', [{ key: 'k', value }]))
}

/** Produces each value as a batch of one transaction, and commits it. */
async function commit({ client }: SimBroker, values: readonly string[]): Promise<void> {
  const asked = { transactionalId: 'one', transactionTimeoutMs: 600_000 }
  const { producerId, producerEpoch } = succeeded(await client.request('InitProducerId', 5, asked))
  const producer = { transactionalId: 'one', producerId, producerEpoch }
  for (const [baseSequence, value] of values.entries()) {
    const batch = batchOf([{ key: 'k', value }], { ...producer, baseSequence, isTransactional: true })
    succeeded(await client.produce('t', batch, producer))
  }
  succeeded(await client.request('EndTxn', 5, { ...producer, committed: true }))
}

/** The result gets an item for each later delivery of the running server. */
async function watch<T>({ server }: SimBroker, note: (delivery: Delivery) => T): Promise<T[]> {
  const broker = await server.broker()
  const call = broker.call.bind(broker)
  const notes: T[] = []
  broker.call = (container, name, request, signal) => {
    if (name === 'deliver') notes.push(note(request as Delivery))
    return call(container, name, request, signal)
  }
  return notes
}

/** No inbox stores its progress, as if each leader died just before that. So each new one repeats all deliveries. */
function loseProgress(t: TestContext): void {
  const { submit } = Container.prototype
  t.mock.method(Container.prototype, 'submit', function (
    this: Container,
    request: Parameters<typeof submit>[0],
  ) {
    const isProgress = request.kind === 'policy' && request.values.some(({ id }) => id === DELIVERED)
    return isProgress ? {} : submit.call(this, request)
  } as never)
}

/** Delivers the first batch of a writer to `SEGMENT`. */
async function deliver(server: Server, value = 'a'): Promise<{ last: number }> {
  const { env } = await server.broker()
  const events = eventsOf(batchOf([value])).bytes
  const parts: Delivery['parts'] = [{ number: 1, count: 1, events, keyless: [0, 0] }]
  const [last] = await env.deliver([{ segment: SEGMENT, writerId: 'millrace-1234567', parts }])
  return { last: last! }
}

test(
  'delivery: a transaction waits until its marker is durable, because the marker names its writer',
  withDeliveringBroker(async (broker) => {
    await streamOf(broker).create(PLAIN)
    await produce(broker, 'a')
    const [partition] = (await broker.server.broker()).partitions.all()
    const { segment } = partition!.batchLog.entries
    const unsynced = await watch(broker, () => segment.length - segment.durableLength)
    await commit(broker, ['b'])
    deepStrictEqual(unsynced, [0])
  }),
)

test('delivery: each batch is repeated as the writer of the leader that has stored it', (t) =>
  withDeliveringBroker(async (broker) => {
    loseProgress(t)
    await streamOf(broker).create(PLAIN)
    for (const value of 'abc') {
      await produce(broker, value)
      await broker.restart()
    }
    deepStrictEqual(await readAll(streamOf(broker)), ['a', 'b', 'c'])
  })())

test('delivery: each batch is repeated from its own epoch on', (t) =>
  withDeliveringBroker(async (broker) => {
    loseProgress(t)
    await streamOf(broker).create(PLAIN)
    await produce(broker, 'a')
    await streamOf(broker).scale(2)
    // The leader learns of the epoch from this one.
    await produce(broker, 'b')
    await produce(broker, 'c')
    await broker.restart()
    const sent = await watch(broker, ({ segment, parts }) => (segment === SEGMENT ? parts : []))
    await produce(broker, 'd')
    const numbers = sent.flat().map(({ number }) => number)
    deepStrictEqual([numbers.includes(1), numbers.includes(3)], [true, false])
    deepStrictEqual(await readAll(streamOf(broker)), ['a', 'b', 'c', 'd'])
  })())

test('delivery: a repeat does not bring back the events of a deleted segment', (t) =>
  withDeliveringBroker(async (broker) => {
    loseProgress(t)
    await streamOf(broker).create(PLAIN)
    await produce(broker, 'a')
    await streamOf(broker).scale(2)
    await streamOf(broker).truncate('tail')
    await broker.restart()
    await produce(broker, 'b')
    deepStrictEqual(await readAll(streamOf(broker)), ['b'])
  })())

test(
  'delivery: the batches of an inbox that begins again are not taken for duplicates',
  withDeliveringBroker(async (broker) => {
    await streamOf(broker).create(PLAIN)
    await produce(broker, 'a')
    const name = `${SEGMENT}#kafka.inbox`
    const deletion = { kind: 'delete', name, type: 'stream', mustBeEmpty: false } as const
    ok(!('refused' in broker.server.store.containerOf(name).submit(deletion)))
    await broker.world.sleep(100)
    await broker.restart()
    await produce(broker, 'b')
    deepStrictEqual(await readAll(streamOf(broker)), ['a', 'b'])
  }),
)

test(
  'delivery: a large transaction is divided into appends that a segment takes',
  withDeliveringBroker(async (broker) => {
    await streamOf(broker).create(PLAIN)
    const sizes = await watch(broker, ({ parts }) => parts.reduce((sum, one) => sum + one.events.length, 0))
    const values = range(0, 18).map(() => 'x'.repeat(1_000_000))
    await commit(broker, values)
    ok(Math.max(...sizes) <= APPEND_BYTES_MAX, `An append has ${Math.max(...sizes)} bytes`)
    strictEqual((await readAll(streamOf(broker))).length, values.length)
  }),
)

test(
  'delivery: a batch is refused if its events might not fit into an append',
  withDeliveringBroker(async (broker) => {
    await streamOf(broker).create()
    // The records are just below the limit for decompression, and their envelopes add to them.
    const records = range(0, 10_000).map(() => 'x'.repeat(1240))
    const { errorCode, errorMessage } = await broker.client.produce('t', batchOf(records, { gzip: true }))
    strictEqual(errorCode, Code.MESSAGE_TOO_LARGE)
    match(errorMessage!, /The events of a batch/)
  }),
)

test(
  'delivery: a segment takes none while the controller decides whether its stream expires',
  withDeliveringBroker(async (broker) => {
    const { server } = broker
    await streamOf(broker).create(PLAIN)
    const setFence = (value: number) =>
      server.store
        .containerOf(SEGMENT)
        .submit({ kind: 'policy', name: SEGMENT, values: [{ id: FENCE, value }] })
    setFence(1)
    await rejects(deliver(server), { code: Code.NOT_LEADER_OR_FOLLOWER, message: /may be expiring/ })
    setFence(2)
    deepStrictEqual(await deliver(server), { last: 1 })
  }),
)

test(
  'delivery: a full disk takes none, and keeps its reserve for deletions',
  withDeliveringBroker(async (broker) => {
    const { server, machine, world } = broker
    await streamOf(broker).create(PLAIN)
    const large = 'x'.repeat(1_000_000)
    machine.disk.capacityBytes = machine.disk.usedBytes + 24 * 2 ** 20
    await broker.createTopic('filler')
    while ((await broker.client.produce('filler', [large])).errorCode === Code.NONE);
    await rejects(deliver(server, large), { code: Code.KAFKA_STORAGE_ERROR, message: /disk is full/ })
    await broker.store.stream('default/filler').delete()
    await world.sleep(60_000)
    deepStrictEqual(await deliver(server, large), { last: 1 })
  }),
)

test('delivery: a node answers a repeat only when its journal shows that it has not been replaced', () =>
  simulate(1, async (world) => {
    const cluster = new SimCluster(world, { containers: 1 })
    let silentUntilMs = 0
    const host = onObjects(world.node('a').host, (store) => ({
      async create(name, ...rest) {
        if (name.startsWith('cluster/journals/')) await world.sleep(Math.max(0, silentUntilMs - world.nowMs))
        return store.create(name, ...rest)
      },
    }))
    const server = await cluster.start('a', { host })
    await streamOf({ store: cluster.client('client') }).create(PLAIN)
    await deliver(server)
    await world.sleep(1000)
    silentUntilMs = world.nowMs + 1000
    deepStrictEqual(await deliver(server), { last: 1 })
    ok(world.nowMs >= silentUntilMs)
  }).then(() => undefined))

test('delivery: the bytes arrive intact from the same node and from another', () =>
  simulate(1, async (world) => {
    const cluster = new SimCluster(world, { containers: 1 })
    const servers = [await cluster.start('a'), await cluster.start('b')]
    const stream = cluster.client('client').stream('default/t', { codec: codecs.bytes })
    await stream.create(PLAIN)
    const values = []
    for (const [nth, server] of servers.entries()) {
      // A zero byte also ends the JSON of a frame.
      const own = [Buffer.from(range(0, 256)), Buffer.of(0), world.node('client').host.random.bytes(300_000)]
      const parts = own.map((value, index) => {
        const events = eventsOf(batchOf([{ value }])).bytes
        return { number: 3 * nth + index + 1, count: 1, events, keyless: [0, 0] as [number, number] }
      })
      await (await server.broker()).env.deliver([{ segment: SEGMENT, writerId: 'millrace-1234567', parts }])
      values.push(...own)
    }
    deepStrictEqual(
      (await readAll(stream)).map((value) => Buffer.from(value)),
      values,
    )
  }).then(() => undefined))
