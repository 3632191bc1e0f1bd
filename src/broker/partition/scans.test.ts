import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { codecs } from '../../client/codecs.ts'
import { routingKeyHash } from '../../protocol/hash.ts'
import { ContainerReader } from '../../segment-store/container/reader.ts'
import { range } from '../../test-support/harness/values.ts'
import { type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { Source } from './source.ts'

/** Three megabytes. */
const VALUES = range(0, 1000).map((nth) => `k${nth} `.padEnd(3000, 'x'))
const SPREAD = range(0, 8).map((partition) =>
  VALUES.filter((value) => Math.floor(8 * routingKeyHash(keyOf(value))) === partition),
)

function keyOf(value: string): string {
  return value.split(' ')[0]!
}

async function fill({ store }: SimBroker): Promise<void> {
  await store.stream('default/t', { codec: codecs.text, key: keyOf }).writeAll(VALUES)
}

function numberAll({ client }: SimBroker): Promise<unknown> {
  const partitions = range(0, 8).map((partitionIndex) => ({ partitionIndex, timestamp: -1 }))
  return client.request('ListOffsets', 7, { topics: [{ name: 't', partitions }] })
}

test('scans: eight followers read their shared segment once', (t) =>
  withBroker(async (broker) => {
    await fill(broker)
    const { mock } = t.mock.method(Source.prototype, 'borrow')
    await numberAll(broker)
    strictEqual(mock.callCount(), new Set(mock.calls.map(({ arguments: [, from] }) => from)).size)
    ok(mock.callCount() > 10)
    deepStrictEqual(await broker.client.valuesByPartition('t'), SPREAD)
  })())

test(
  "scans: a Fetch's limit counts only its own records, which it takes from the cache once that has them",
  withBroker(async (broker) => {
    await fill(broker)
    await numberAll(broker)
    await broker.world.sleep(120_000)
    await broker.restart()
    const { store } = broker.server
    for (const [partition, values] of SPREAD.entries()) {
      const { misses } = store.stats().cache
      const { records } = await broker.client.fetch({ topic: 't', partition }, 0)
      deepStrictEqual(
        records.map(({ value }) => value),
        values,
      )
      strictEqual(store.stats().cache.misses - misses > 3, partition === 0)
    }
    await broker.world.sleep(1000)
    strictEqual(store.stats().pinnedBytes, 0)
  }),
)

/** The stream has eight partitions, and no consumer has come for a while. */
async function unwatched(broker: SimBroker) {
  const stream = broker.store.stream('default/t', { codec: codecs.text, key: () => 'k0' })
  await stream.write('first')
  await broker.client.valuesByPartition('t')
  await broker.world.sleep(11_000)
  return { stream, where: { topic: 't', partition: Math.floor(8 * routingKeyHash('k0')) } }
}

test('scans: without a consumer one run numbers many appends, and a Fetch gets them without waiting', (t) =>
  withBroker(async (broker) => {
    const { stream, where } = await unwatched(broker)
    const { mock } = t.mock.method(Source.prototype, 'borrow')
    for (const nth of range(0, 20)) await stream.write(`${nth}`)
    strictEqual(mock.callCount(), 0)
    strictEqual((await broker.client.fetch(where, 1)).records.length, 20)
    await broker.world.sleep(2000)
    const { clock } = broker.machine.host
    const [waiting, sinceMs] = [broker.client.fetch(where, 21, { maxWaitMs: 60_000 }), clock.monotonicMs()]
    await broker.world.sleep(30_000)
    await stream.write('last')
    strictEqual((await waiting).records.length, 1)
    ok(clock.monotonicMs() - sinceMs < 30_200)
  })())

test(
  'scans: events that wait in a rest get their offsets before a truncation deletes them',
  withBroker(async (broker) => {
    const { stream, where } = await unwatched(broker)
    await stream.writeAll(['a', 'b', 'c'])
    await stream.truncate('tail')
    strictEqual(await broker.client.offsetAt(where, -1), 4)
  }),
)

test('scans: a backlog that is partly in the cache is still read in sweeps', (t) =>
  withBroker(async (broker) => {
    await fill(broker)
    await broker.world.sleep(120_000)
    await broker.restart()
    const { env } = await broker.server.broker()
    await env.segments.readSegment('default/t/0.#epoch.0', { offset: 0, bytes: 1 })
    const { mock } = t.mock.method(ContainerReader.prototype, 'readStored')
    await numberAll(broker)
    strictEqual(mock.calls.filter(({ arguments: [, offset] }) => offset > 500_000).length, 0)
    deepStrictEqual(await broker.client.valuesByPartition('t'), SPREAD)
  })())
