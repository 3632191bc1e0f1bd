/** A single server stores a batch and its events in one write, and still all of them once, or none. */
import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { type TestContext, test } from 'node:test'
import { codecs } from '../../client/codecs.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import type { Delivery } from '../../protocol/kafka/topics.ts'
import { FENCE } from '../../protocol/segment/segment-attributes.ts'
import { FormatGate } from '../../protocol/store-format.ts'
import { Container } from '../../segment-store/container/container.ts'
import { isServerFault } from '../../test-support/harness/events.ts'
import { range, readAll } from '../../test-support/harness/values.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { sized } from '../../test-support/size.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { StreamPartition } from '../partition/stream-partition.ts'

const PARTITIONS = 8
const KEYS = 40
const MIB = 2 ** 20

function valuesOf(round: number, partition: number): string[] {
  return range(0, KEYS).map((key) => `${partition}.${key} ${round}`)
}

/** Sends a batch to each partition, and resolves with the distinct error codes. */
async function produce({ client }: SimBroker, round: number, padding = ''): Promise<number[]> {
  const partitionData = range(0, PARTITIONS).map((index) => {
    const records = valuesOf(round, index).map((text) => ({
      key: text.split(' ')[0]!,
      value: text + padding,
    }))
    const producer = { producerId: 7, producerEpoch: 0, baseSequence: round * KEYS }
    return { index, records: batchOf(records, { ...producer, gzip: true }) }
  })
  const request = { acks: -1, timeoutMs: 30_000, topicData: [{ name: 't', partitionData }] }
  const { responses } = await client.request('Produce', 12, request)
  return [...new Set(responses[0]!.partitionResponses.map(({ errorCode }) => errorCode))]
}

/** Creates the stream. Its first batches are delivered, which tells the inboxes its segments. */
async function begin(broker: SimBroker, padding = ''): Promise<void> {
  await broker.store.stream('default/t').create()
  deepStrictEqual(await produce(broker, 0, padding), [Code.NONE])
}

async function stored({ store }: SimBroker): Promise<string[]> {
  const values = await readAll(store.stream('default/t', { codec: codecs.text }))
  return values.map((value) => value.trimEnd())
}

async function requireRounds(broker: SimBroker, rounds: number): Promise<void> {
  const written = range(0, rounds).flatMap((round) => range(0, PARTITIONS).flatMap((p) => valuesOf(round, p)))
  const byKey = (values: string[]) => Map.groupBy(values, (value) => value.split(' ')[0])
  deepStrictEqual(byKey(await stored(broker)), byKey(written))
}

/** Counts the later deliveries of the running server. They fail while `isDown`. */
async function watch({
  server,
}: SimBroker): Promise<{ deliveries: number; lastNumber: number; isDown: boolean }> {
  const broker = await server.broker()
  const call = broker.call.bind(broker)
  const watched = { deliveries: 0, lastNumber: 0, isDown: false }
  broker.call = (container, name, request, signal) => {
    if (name !== 'deliver') return call(container, name, request, signal)
    watched.deliveries++
    watched.lastNumber = Math.max(watched.lastNumber, (request as Delivery).parts.at(-1)!.number)
    if (!watched.isDown) return call(container, name, request, signal)
    return Promise.reject(new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'The node is down'))
  }
  return watched
}

function isEventAppend(request: Parameters<Container['submit']>[0]): boolean {
  return request.kind === 'append' && /^default\/t\/[^k]*$/.test(request.segment.name)
}

function appendsOf(t: TestContext): () => number {
  const { mock } = t.mock.method(Container.prototype, 'submit')
  return () => mock.calls.filter(({ arguments: [request] }) => isEventAppend(request)).length
}

test('direct writes: a request takes one fsync and one append for each segment, and writes its records once', (t) =>
  withBroker(async (broker) => {
    const { server, world } = broker
    const padding = ' '.repeat(2000)
    await begin(broker, padding)
    await world.sleep(5000)
    const appends = appendsOf(t)
    const before = server.store.stats().log
    deepStrictEqual(await produce(broker, 1, padding), [Code.NONE])
    const after = server.store.stats().log
    deepStrictEqual([after.syncs - before.syncs, appends()], [1, PARTITIONS])
    ok(after.frameBytes - before.frameBytes < 1.1 * PARTITIONS * KEYS * padding.length)
    await requireRounds(broker, 2)
  })())

test('direct writes: a power cut keeps all records of a batch or none, and its retry stores them once', async () => {
  const outcomes = new Set<string>()
  for (const seed of range(0, sized(25, 300)))
    await simulate(seed, async (world) => {
      const broker = new SimBroker(world, { containers: 16 })
      await broker.start()
      await begin(broker)
      const { store } = broker.server
      const producing = produce(broker, 1).catch(() => undefined)
      while (store.inFlightBytes < PARTITIONS * KEYS * 30) await world.sleep(0.01)
      await world.sleep(world.random.exponential(0.3))
      await broker.restart()
      await producing
      const count = (await stored(broker)).length / (PARTITIONS * KEYS)
      ok(count === 1 || count === 2, `${count} requests are stored`)
      const isTorn = broker.events.some(
        (event) => event.kind === 'recovered' && event.summary.discardedFrames > 0,
      )
      outcomes.add(isTorn ? 'torn' : `${count}`)
      deepStrictEqual(await produce(broker, 1), [Code.NONE])
      await requireRounds(broker, 2)
      deepStrictEqual(broker.events.filter(isServerFault), [])
    })
  deepStrictEqual([...outcomes].toSorted(), ['1', '2', 'torn'])
})

test("direct writes: the inbox's entry is linked too, if no segment is in its container", (t) =>
  withBroker(
    async (broker) => {
      const { client, server, store } = broker
      await begin(broker)
      await store.stream('default/t').scale(16)
      await produce(broker, 1)
      const inbox = server.store.containerOf('default/t/0.#epoch.0#kafka.inbox')
      const { mock } = t.mock.method(server.store, 'link')
      for (const key of range(0, 20)) await client.produce('t', [{ key: `${key}`, value: 'v' }])
      const links = mock.calls.map(({ arguments: [containers] }) => new Set(containers))
      ok(links.some(({ size }) => size === 2))
      ok(links.every((containers) => containers.has(inbox)))
    },
    { containers: 16 },
  )())

test(
  'direct writes: after a restart, a retry is a duplicate, and other records with its sequence are refused',
  withBroker(async (broker) => {
    await begin(broker)
    deepStrictEqual(await produce(broker, 1), [Code.NONE])
    await broker.restart()
    deepStrictEqual(await produce(broker, 1), [Code.NONE])
    deepStrictEqual(await produce(broker, 1, 'other'), [Code.OUT_OF_ORDER_SEQUENCE_NUMBER])
    await requireRounds(broker, 2)
  }),
)

test(
  'direct writes: they resume after a scale, although the producer never pauses',
  withBroker(
    async (broker) => {
      await begin(broker)
      await broker.store.stream('default/t').scale(16)
      const watched = await watch(broker)
      const replies = await Promise.all(range(1, 21).map((round) => produce(broker, round)))
      deepStrictEqual(new Set(replies.flat()), new Set([Code.NONE]))
      // Only the first of these requests has met the sealed segments.
      strictEqual(watched.lastNumber, 2)
      await requireRounds(broker, 21)
    },
    { log: { fileBytesFirst: 16 * MIB } },
  ),
)

test(
  'direct writes: a batch overtakes none that has become due while it waited',
  withBroker(async (broker) => {
    const { client, world } = broker
    await begin(broker)
    const asked = { transactionalId: 'one', transactionTimeoutMs: 600_000 }
    const { producerId, producerEpoch } = await client.request('InitProducerId', 5, asked)
    const producer = { transactionalId: 'one', producerId, producerEpoch }
    const options = { ...producer, baseSequence: 0, isTransactional: true }
    await client.produce('t', batchOf([{ key: 'k', value: 'first' }], options), producer)
    const watched = await watch(broker)
    watched.isDown = true
    const committing = client.request('EndTxn', 5, { ...producer, committed: true })
    await world.sleep(100)
    const [partition] = (await broker.server.broker()).partitions.all().filter(({ log }) => log.index === 0)
    // As if the commit had come after its one wait.
    Object.defineProperty((partition as StreamPartition).inbox, 'delaysDirect', { value: false })
    const producing = (await broker.connect()).produce('t', [{ key: 'k', value: 'second' }])
    await world.sleep(100)
    watched.isDown = false
    await Promise.all([committing, producing])
    const values = (await stored(broker)).filter((value) => !value.includes('.'))
    deepStrictEqual(values, ['first', 'second'])
  }),
)

test(
  'direct writes: a segment takes none while the controller decides whether its stream expires',
  withBroker(async (broker) => {
    const { server, world, store } = broker
    await begin(broker)
    const name = `default/t/${(await store.stream('default/t').info()).topology.segments[3]!.id}`
    const container = server.store.containerOf(name)
    const fence = (value: number | bigint): unknown =>
      container.submit({ kind: 'policy', name, values: [{ id: FENCE, value }] })
    const { length } = container.find(name)!
    fence(1)
    const producing = produce(broker, 1)
    await world.sleep(100)
    strictEqual(container.find(name)!.length, length)
    fence(-(2n ** 63n))
    deepStrictEqual(await producing, [Code.NONE])
    await requireRounds(broker, 2)
  }),
)

test(
  'direct writes: the producer pays for the events until they are durable',
  withBroker(async (broker) => {
    const { server, world } = broker
    const padding = ' '.repeat(2000)
    await begin(broker)
    await world.sleep(5000)
    const producing = produce(broker, 1, padding)
    while (server.store.inFlightBytes === 0) await world.sleep(0.01)
    ok(server.admission.stats().inFlight > PARTITIONS * KEYS * padding.length)
    await producing
    await world.sleep(100)
    strictEqual(server.admission.stats().inFlight, 0)
  }),
)

test(
  'direct writes: a request may have more for one segment than an append takes',
  withBroker(
    async (broker) => {
      const { client, store } = broker
      await begin(broker)
      const watched = await watch(broker)
      const records = batchOf([{ key: 'k', value: ' '.repeat(5 * MIB) }], { gzip: true })
      const partitionData = range(0, PARTITIONS).map((index) => ({ index, records }))
      const request = { acks: -1, timeoutMs: 30_000, topicData: [{ name: 't', partitionData }] }
      await client.request('Produce', 12, request)
      const { events } = await store.stream('default/t').info()
      deepStrictEqual([events, watched.deliveries], [PARTITIONS * (KEYS + 1), 0])
    },
    { memoryBytes: 8192 * MIB, log: { fileBytesFirst: 64 * MIB } },
  ),
)

test(
  'direct writes: a full disk takes none, however small the compressed batch is',
  withBroker(async (broker) => {
    const { client, machine, store } = broker
    await begin(broker)
    machine.disk.capacityBytes = machine.disk.usedBytes + MIB
    const records = batchOf([{ key: 'k', value: ' '.repeat(7 * MIB) }], { gzip: true })
    strictEqual((await client.produce('t', records)).errorCode, Code.REQUEST_TIMED_OUT)
    await store.stream('default/t').delete()
    broker.events.length = 0
  }),
)

test('direct writes: a full disk refuses a batch at once, although an earlier one waits for its delivery', async () => {
  const firstCodes = new Set<number>()
  for (const freeMib of [1, 2, 3, 4])
    await withBroker(async (broker) => {
      const { machine } = broker
      const padding = ' '.repeat(1000)
      await begin(broker)
      machine.disk.capacityBytes = machine.disk.usedBytes + freeMib * MIB
      let round = 0
      let codes: number[] = []
      while (codes.every((code) => code === Code.NONE)) codes = await produce(broker, ++round, padding)
      for (const code of codes) firstCodes.add(code)
      const { errorMessage } = await broker.client.produce({ topic: 't', partition: 7 }, batchOf(['next']))
      ok(!codes.includes(Code.REQUEST_TIMED_OUT) || errorMessage?.includes('The disk is full'), errorMessage!)
      broker.events.length = 0
    })()
  ok(firstCodes.has(Code.REQUEST_TIMED_OUT), 'No batch has waited')
})

test('direct writes: an internal error in one container stores no part of the batch', (t) =>
  withBroker(
    async (broker) => {
      await begin(broker)
      const { submit } = Container.prototype
      let appends = 0
      const { mock } = t.mock.method(Container.prototype, 'submit', function (
        this: Container,
        request: Parameters<typeof submit>[0],
      ) {
        const isRefused = isEventAppend(request) && ++appends === 3
        return isRefused ? { refused: { code: 'invalid' } } : submit.call(this, request)
      } as never)
      await produce(broker, 1).catch(() => undefined)
      mock.restore()
      ok(/shares with others/.test(String(broker.server.store.failure)))
      await broker.restart()
      await requireRounds(broker, 1)
      deepStrictEqual(await produce(broker, 1), [Code.NONE])
      await requireRounds(broker, 2)
      broker.events.length = 0
    },
    { containers: 16 },
  )())

async function requireDeliveries(broker: SimBroker): Promise<void> {
  await begin(broker)
  const watched = await watch(broker)
  deepStrictEqual(await produce(broker, 1), [Code.NONE])
  strictEqual(watched.deliveries, PARTITIONS)
}

test('direct writes: a store of format 11 has none', (t) => {
  t.mock.method(FormatGate.prototype, 'allows', (addition: string) => addition !== 'linkedFrames')
  return withBroker(requireDeliveries)()
})

test(
  'direct writes: a server with a capacity has none',
  withBroker(requireDeliveries, { capacity: 100 * MIB }),
)
