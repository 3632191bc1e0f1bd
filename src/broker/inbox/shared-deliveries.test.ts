/** What one request with a batch for each partition costs, and that sharing its work keeps each inbox exact. */
import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { type TestContext, test } from 'node:test'
import { codecs } from '../../client/codecs.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import type { Delivered, SharedDelivery } from '../../protocol/kafka/topics.ts'
import { Container } from '../../segment-store/container/container.ts'
import { range, readAll } from '../../test-support/harness/values.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { type SimBroker, withDeliveringBroker } from '../../test-support/kafka/sim-broker.ts'

const PARTITIONS = 8
const KEYS = 100
type Send = (delivery: SharedDelivery) => Promise<Delivered>

function valuesOf(round: number, partition: number): string[] {
  return range(0, KEYS).map((key) => `${partition}.${key} ${round}`)
}

/** Resolves with the distinct error codes. */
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

/** Creates the stream and its inboxes. */
async function begin(broker: SimBroker): Promise<void> {
  await broker.store.stream('default/t').create()
  deepStrictEqual(await produce(broker, 0), [Code.NONE])
}

/** Passes the later deliveries of the running server to `change`. */
async function intercept(
  { server }: SimBroker,
  change: (delivery: SharedDelivery, send: Send) => Promise<Delivered>,
): Promise<void> {
  const broker = await server.broker()
  const call = broker.call.bind(broker)
  broker.call = ((container, name, request, signal) =>
    name === 'deliver'
      ? change(request as SharedDelivery, (delivery) => call(container, 'deliver', delivery, signal))
      : call(container, name, request, signal)) as typeof call
}

async function requireRounds({ store }: SimBroker, rounds: number): Promise<void> {
  const read = await readAll(store.stream('default/t', { codec: codecs.text }))
  const written = range(0, rounds).flatMap((round) => range(0, PARTITIONS).flatMap((p) => valuesOf(round, p)))
  const byKey = (values: string[]) => Map.groupBy(values, (value) => value.split(' ')[0])
  deepStrictEqual(byKey(read), byKey(written))
}

function countsOf(t: TestContext): () => { appends: number; inboxReads: number } {
  const submit = t.mock.method(Container.prototype, 'submit')
  const read = t.mock.method(Container.prototype, 'read')
  return () => ({
    appends: submit.mock.calls.filter(
      ({ arguments: [one] }) =>
        one.kind === 'append' && one.length > 0 && /^default\/t\/[^k]*$/.test(one.segment.name),
    ).length,
    inboxReads: read.mock.calls.filter(({ arguments: [one] }) => one.segment.name.endsWith('.inbox')).length,
  })
}

test('shared deliveries: a request makes one append for each segment, and reads no inbox', (t) =>
  withDeliveringBroker(async (broker) => {
    await begin(broker)
    const counts = countsOf(t)
    deepStrictEqual(await produce(broker, 1), [Code.NONE])
    deepStrictEqual(counts(), { appends: PARTITIONS, inboxReads: 0 })
    await requireRounds(broker, 2)
  })())

test(
  "shared deliveries: a repeat after a lost answer stores no inbox's events twice",
  withDeliveringBroker(async (broker) => {
    await begin(broker)
    let lost = 0
    await intercept(broker, async (delivery, send) => {
      const delivered = await send(delivery)
      if (lost++ < 3) throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'The answer is lost')
      return delivered
    })
    deepStrictEqual(await produce(broker, 1), [Code.NONE])
    await requireRounds(broker, 2)
  }),
)

test(
  'shared deliveries: a writer that comes twice in one delivery is stored once',
  withDeliveringBroker(async (broker) => {
    await begin(broker)
    await intercept(broker, (delivery, send) =>
      send({ ...delivery, others: [...delivery.others!, { ...delivery, others: undefined } as never] }),
    )
    deepStrictEqual(await produce(broker, 1), [Code.NONE])
    await requireRounds(broker, 2)
  }),
)

test(
  "shared deliveries: a node of an earlier release gets each inbox's events in a call of their own",
  withDeliveringBroker(async (broker) => {
    await begin(broker)
    await intercept(broker, async (delivery, send) => ({
      last: (await send({ ...delivery, others: [] })).last,
    }))
    deepStrictEqual(await produce(broker, 1), [Code.NONE])
    await requireRounds(broker, 2)
  }),
)

test(
  'kept events: the producer pays for them until they are delivered, refused, or their delivery fails',
  withDeliveringBroker(async (broker) => {
    const { server, world } = broker
    const inFlight = (): number => server.admission.stats().inFlight
    const padding = 'x'.repeat(2000)
    await begin(broker)
    const hanging = Promise.withResolvers<void>()
    let isDown = true
    await intercept(broker, async (delivery, send) => {
      await hanging.promise
      if (isDown) throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'The node is down')
      return send(delivery)
    })
    const producing = produce(broker, 1, padding)
    await world.sleep(100)
    const eventBytes = PARTITIONS * KEYS * padding.length
    ok(inFlight() > eventBytes, `${inFlight()} bytes are charged`)
    hanging.resolve()
    await world.sleep(100)
    ok(inFlight() < eventBytes / 10, `${inFlight()} bytes are charged`)
    isDown = false
    deepStrictEqual(await producing, [Code.NONE])
    deepStrictEqual(await produce(broker, 2, padding), [Code.NONE])
    // A duplicate, and a batch out of sequence.
    deepStrictEqual(await produce(broker, 2, padding), [Code.NONE])
    deepStrictEqual(await produce(broker, 9, padding), [Code.OUT_OF_ORDER_SEQUENCE_NUMBER])
    await world.sleep(100)
    strictEqual(inFlight(), 0)
  }),
)

test('kept events: beyond their limit, an inbox reads its batches again', (t) =>
  withDeliveringBroker(
    async (broker) => {
      await begin(broker)
      const counts = countsOf(t)
      const padding = 'x'.repeat(10_000)
      deepStrictEqual(await produce(broker, 1, padding), [Code.NONE])
      ok(counts().inboxReads > 0)
      const read = await readAll(broker.store.stream('default/t', { codec: codecs.text }))
      strictEqual(new Set(read.filter((value) => value.endsWith(padding))).size, PARTITIONS * KEYS)
    },
    { memoryBytes: 64 * 2 ** 20 },
  )())
