import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { codecs } from '../../client/codecs.ts'
import type { Store } from '../../client/store.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import type { Delivery } from '../../protocol/kafka/topics.ts'
import { range } from '../../test-support/harness/values.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { KafkaClient, succeeded } from '../../test-support/kafka/client.ts'
import { type SimBroker, turnOffDirectWrites, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { SimSites } from '../../test-support/mirrors/sim-sites.ts'
import { simulate } from '../../testing/sim/simulate.ts'

const KEYS = range(0, 40).map((nth) => `key-${nth}`)
const PRODUCER = { producerId: 7, producerEpoch: 0 }

function streamOf({ store }: { store: Store }, name = 't') {
  return store.stream(`default/${name}`, { codec: codecs.text })
}

/** One record for each key. */
function round(value: string | number) {
  return KEYS.map((key) => ({ key, value: String(value) }))
}

/** The `nth` batch of `PRODUCER`. */
function batchOfRound(nth: number): Buffer {
  return batchOf(round(nth), { ...PRODUCER, baseSequence: nth * KEYS.length })
}

/** The sequences of values that the keys have. It is a single one if all keys agree. */
async function orders(site: { store: Store }, name?: string): Promise<string[]> {
  const events = await Array.fromAsync(streamOf(site, name).read({ until: 'tail' }))
  const byKey = Map.groupBy(events, ({ key }) => key)
  return [...new Set(KEYS.map((key) => (byKey.get(key) ?? []).map(({ value }) => value).join('')))]
}

/** Produces a round in a new transaction. Resolves with the function that ends it. */
async function begin(broker: SimBroker, transactionalId: string, value: string) {
  const { client } = broker
  const asked = { transactionalId, transactionTimeoutMs: 600_000 }
  const { producerId, producerEpoch } = succeeded(await client.request('InitProducerId', 5, asked))
  const producer = { transactionalId, producerId, producerEpoch }
  const batch = batchOf(round(value), { ...producer, baseSequence: 0, isTransactional: true, gzip: true })
  succeeded(await client.produce('t', batch, producer))
  return async (committed: boolean) =>
    (await broker.client.request('EndTxn', 5, { ...producer, committed })).errorCode
}

/** Makes the deliveries fail that match, until the result is called. */
async function failDeliveries(
  { server }: SimBroker,
  matches: (delivery: Delivery) => boolean,
): Promise<() => void> {
  turnOffDirectWrites(server)
  const broker = await server.broker()
  const call = broker.call.bind(broker)
  broker.call = (container, name, request, signal) =>
    name === 'deliver' && matches(request as Delivery)
      ? Promise.reject(new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'The node is down'))
      : call(container, name, request, signal)
  return () => {
    broker.call = call
  }
}

for (const metadata of [true, false])
  test(
    `inbox: a key keeps its order across protocols, partitions and scales, in a ${metadata ? 'stream' : 'plain stream'}`,
    withBroker(async (broker) => {
      const stream = streamOf(broker)
      await stream.create({ metadata, keysOnlyRoute: !metadata })
      const valueOf = (key: string, nth: number): string => `${key} ${nth}`
      for (const [nth, segments] of [8, 16, 8, 24].entries()) {
        await stream.scale(segments)
        await Promise.all(KEYS.map((key) => stream.write(valueOf(key, 2 * nth), { key })))
        const records = KEYS.map((key) => ({ key, value: valueOf(key, 2 * nth + 1) }))
        const where = { topic: 't', partition: metadata ? nth : 0 }
        const produced = await broker.client.produce(where, batchOf(records, { gzip: nth % 2 === 0 }))
        strictEqual(succeeded(produced).baseOffset, -(2 ** 40))
      }
      const byKey = (values: readonly (string | null)[]) =>
        Map.groupBy(values, (value) => value!.split(' ')[0])
      const expected = byKey(KEYS.flatMap((key) => range(0, 8).map((nth) => valueOf(key, nth))))
      const events = await Array.fromAsync(stream.read({ until: 'tail' }))
      deepStrictEqual(byKey(events.map(({ value }) => value)), expected)
      deepStrictEqual(byKey((await broker.client.valuesByPartition('t')).flat()), expected)
    }),
  )

test(
  'inbox: records without a key stay in the partition that the producer has chosen, and in order',
  withBroker(async (broker) => {
    await streamOf(broker).create()
    for (const segments of [8, 32, 8]) {
      await streamOf(broker).scale(segments)
      succeeded(await broker.client.produce({ topic: 't', partition: 5 }, [`${segments}a`, `${segments}b`]))
    }
    const partitions = await broker.client.valuesByPartition('t')
    deepStrictEqual([partitions[5], partitions.flat().length], [['8a', '8b', '32a', '32b', '8a', '8b'], 6])
  }),
)

test(
  "inbox: a commit is delivered before it is answered, also behind another producer's open transaction",
  withBroker(async (broker) => {
    await streamOf(broker).create()
    const [endFirst, endAborted] = [await begin(broker, 'first', 'd'), await begin(broker, 'aborted', 'x')]
    const endSecond = await begin(broker, 'second', 'b')
    succeeded(await broker.client.produce('t', round('a')))
    const resume = await failDeliveries(broker, () => true)
    void broker.world.sleep(3000).then(resume)
    strictEqual(await endSecond(true), Code.NONE)
    await Promise.all(KEYS.map((key) => streamOf(broker).write('c', { key })))
    await broker.world.sleep(20_000)
    await broker.restart()
    deepStrictEqual(await orders(broker), ['abc'])
    deepStrictEqual([await endAborted(false), await endFirst(true)], [Code.NONE, Code.NONE])
    deepStrictEqual(await orders(broker), ['abcd'])
  }),
)

for (const [change, counts] of Object.entries({ split: [32], merge: [8], 'split and a merge': [32, 8] }))
  test(
    `inbox: a delivery that a crash interrupts is completed exactly once, after a ${change}`,
    withBroker(async (broker) => {
      const stream = streamOf(broker)
      await stream.create()
      await stream.scale(16)
      succeeded(await broker.client.produce('t', batchOfRound(0)))
      // Of two segments that merge, only one has its part.
      const odd = (await stream.info()).topology.segments.filter((_, nth) => nth % 2 === 1)
      await failDeliveries(broker, ({ segment }) => odd.some(({ id }) => segment.endsWith(`/${id}`)))
      for (const nth of [1, 2]) broker.client.produce('t', batchOfRound(nth)).catch(() => undefined)
      await broker.world.sleep(500)
      ok((await orders(broker)).includes('012'))
      await failDeliveries(broker, () => true)
      for (const count of counts) await stream.scale(count)
      await broker.restart()
      for (const nth of [1, 2, 3]) succeeded(await broker.client.produce('t', batchOfRound(nth)))
      deepStrictEqual(await orders(broker), ['0123'])
    }),
  )

test(
  'inbox: a Produce is answered only after its delivery, and retries are not stored while that is stuck',
  withBroker(async (broker) => {
    await streamOf(broker).create()
    const resume = await failDeliveries(broker, () => true)
    for (const value of ['a', 'b'])
      strictEqual((await broker.client.produce('t', round(value))).errorCode, Code.REQUEST_TIMED_OUT)
    resume()
    succeeded(await broker.client.produce('t', round('c')))
    deepStrictEqual(await orders(broker), ['ac'])
  }),
)

test(
  'inbox: it keeps no delivered batch, and still tells a duplicate from a reused sequence',
  withBroker(async (broker) => {
    await streamOf(broker).create()
    const send = async (value: string, timestamp: number) => {
      const records = [{ key: 'k', value: value.padStart(50_000), timestamp }]
      return (await broker.client.produce('t', batchOf(records, { ...PRODUCER, baseSequence: 0 }))).errorCode
    }
    strictEqual(await send('a', 1), Code.NONE)
    await broker.world.sleep(20_000)
    await broker.restart()
    deepStrictEqual([await send('a', 2), await send('b', 1)], [Code.NONE, Code.OUT_OF_ORDER_SEQUENCE_NUMBER])
    strictEqual((await Array.fromAsync(streamOf(broker).read({ until: 'tail' }))).length, 1)
    ok((await broker.store.scope('default').usage()).bytes < 60_000)
  }),
)

test(
  'inbox: a seal waits for the deliveries, aborts open transactions, and then refuses producers',
  withBroker(async (broker) => {
    await streamOf(broker).create()
    const end = await begin(broker, 'open', 'x')
    const resume = await failDeliveries(broker, () => true)
    const producing = broker.client.produce('t', round('a'))
    await broker.world.sleep(100)
    const sealing = streamOf(broker).seal()
    await broker.world.sleep(500)
    const late = (await broker.connect()).produce({ topic: 't', partition: 0 }, round('y'))
    await broker.world.sleep(2000)
    resume()
    await sealing
    succeeded(await producing)
    deepStrictEqual([(await late).errorCode, await end(true)], [Code.POLICY_VIOLATION, Code.PRODUCER_FENCED])
    deepStrictEqual(await orders(broker), ['a'])
  }),
)

test(
  'inbox: a seal drains the partitions that no request has opened since a restart',
  withBroker(async (broker) => {
    await streamOf(broker).create()
    await failDeliveries(broker, () => true)
    broker.client.produce('t', round('a')).catch(() => undefined)
    await broker.world.sleep(500)
    await broker.restart()
    const startMs = broker.world.nowMs
    await streamOf(broker).seal()
    ok(broker.world.nowMs - startMs < 5000)
    deepStrictEqual(await orders(broker), ['a'])
  }),
)

test(
  'inbox: the next stream of an alias takes the borders and the producers, so a retry is no duplicate',
  withBroker(async (broker) => {
    for (const name of ['v1', 'v2', 'v3']) await streamOf(broker, name).create()
    await streamOf(broker, 'v2').scale(3)
    await broker.store.alias('default/t').point('default/v1')
    for (const [nth, next] of ['default/v2', 'default/v3'].entries()) {
      succeeded(await broker.client.produce('t', batchOfRound(nth)))
      await broker.store.alias('default/t').switch(next)
      for (const _ of ['before', 'after']) {
        succeeded(await broker.client.produce('t', batchOfRound(nth)))
        await broker.restart()
      }
    }
    succeeded(await broker.client.produce('t', batchOfRound(2)))
    deepStrictEqual(await orders(broker), ['012'])
    strictEqual((await broker.client.valuesByPartition('t')).flat().length, 3 * KEYS.length)
  }),
)

test(
  'inbox: a retry that the old stream of an alias refuses is no duplicate in the next one',
  withBroker(async (broker) => {
    for (const name of ['v1', 'v2']) await streamOf(broker, name).create()
    await broker.store.alias('default/t').point('default/v1')
    succeeded(await broker.client.produce('t', batchOfRound(0)))
    await broker.store.alias('default/t').switch('default/v2')
    strictEqual((await broker.client.produce('v1', batchOfRound(0))).errorCode, Code.POLICY_VIOLATION)
    succeeded(await broker.client.produce('t', batchOfRound(0)))
    deepStrictEqual(await orders(broker), ['0'])
  }),
)

for (const force of [false, true])
  test(`inbox: a planned promotion hands over the producers, there and back${force ? ' by force' : ''}`, () =>
    simulate(1, async (world) => {
      const sites = await SimSites.start(world, ['eu', 'us'], {
        settings: (host) => ({ listen: { kafka: { address: { host, port: 9092 } } } }),
      })
      const [eu, us] = [sites.at('eu'), sites.at('us')]
      await eu.store.site('us').add({ uri: us.uri })
      await us.store.site('eu').add({ uri: eu.uri })
      const produce = async (host: string, ...rounds: number[]): Promise<void> => {
        const client = await KafkaClient.connect(world.node('kafka').host, { host, port: 9092 })
        for (const nth of rounds) succeeded(await client.produce('t', batchOfRound(nth)))
      }
      await streamOf(eu).create()
      await produce('eu', 0)
      await us.store.mirror('default/t').create({ from: 'eu' })
      await sites.until(async () => (await us.store.mirrors())[0]?.isComplete)
      await produce('eu', 1)
      await us.store.mirror('default/t').promote()
      await rejects(produce('eu', 2), /read-only mirror/)
      await produce('us', 1, 2, 3)
      if (force) await world.sleep(30_000)
      await eu.store.mirror('default/t').promote({ force })
      // A forced promotion cannot tell a retry.
      await produce('eu', ...(force ? [4] : [3, 4]))
      deepStrictEqual(await orders(eu), ['01234'])
      await sites.close()
    }).then(() => undefined))

test(
  'inbox: a plain stream refuses headers and tombstones, and names the topic as the alternative',
  withBroker(async (broker) => {
    await streamOf(broker).create({ metadata: false, keysOnlyRoute: true })
    for (const bad of [{ value: 'b', headers: { trace: '1' } }, { value: null }]) {
      const { errorCode, errorMessage, recordErrors } = await broker.client.produce('t', [
        'a',
        { key: 'k', ...bad },
      ])
      deepStrictEqual([errorCode, recordErrors[0]?.batchIndex], [Code.INVALID_RECORD, 1])
      match(errorMessage!, /plain stream.*Use a topic.*Pravega's clients can read/)
    }
    succeeded(await broker.client.produce('t', [{ key: 'k', value: 'c' }]))
    deepStrictEqual(
      (await broker.client.readAll('t')).map(({ key, value }) => [key, value]),
      [[null, 'c']],
    )
  }),
)

test(
  'inbox: a quota refuses new batches, but not the commit of those that are acknowledged',
  withBroker(async (broker) => {
    await streamOf(broker).create()
    const end = await begin(broker, 'large', 'a'.repeat(5000))
    await broker.store.scope('default').update({ quota: { bytes: 100_000, graceMs: 0 } })
    await broker.world.sleep(10_000)
    const { errorCode, errorMessage } = await broker.client.produce('t', round('b'))
    strictEqual(errorCode, Code.POLICY_VIOLATION)
    match(errorMessage!, /quota/)
    strictEqual(await end(true), Code.NONE)
    deepStrictEqual(await orders(broker), ['a'.repeat(5000)])
  }),
)
