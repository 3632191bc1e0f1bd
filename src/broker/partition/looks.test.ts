import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Stream } from '../../index.ts'
import { Code } from '../../protocol/kafka/errors.ts'
import { range } from '../../test-support/harness/values.ts'
import { type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { OrderLog } from './order-log.ts'

/** What a lag exporter does. Resolves with the sums of the partitions' first and end offsets. */
async function monitor({ client }: SimBroker, name: string): Promise<[start: number, end: number]> {
  const { topics } = await client.request('Metadata', 12, { topics: [{ name }] })
  const sumAt = async (timestamp: number): Promise<number> => {
    const partitions = topics[0]!.partitions.map(({ partitionIndex }) => ({ partitionIndex, timestamp }))
    const listed = await client.request('ListOffsets', 7, { topics: [{ name, partitions }] })
    for (const { errorCode } of listed.topics[0]!.partitions) strictEqual(errorCode, Code.NONE)
    return listed.topics[0]!.partitions.reduce((sum, { offset }) => sum + offset, 0)
  }
  return [await sumAt(-2), await sumAt(-1)]
}

function keyed({ store }: SimBroker, name: string): Stream<number> {
  return store.stream<number>(name, { key: String, create: { scaling: { eventsPerSecond: 10 } } })
}

async function segmentsOf(stream: Stream<number>): Promise<number> {
  return (await stream.info()).topology.segments.length
}

for (const isFetched of [false, true])
  test(
    `looks: after a split, a stream ${isFetched ? 'keeps eight segments if a consumer has fetched' : 'that only a monitor has seen returns to one segment'}`,
    withBroker(async (broker) => {
      const stream = keyed(broker, 't')
      await stream.write(0)
      deepStrictEqual(await monitor(broker, 't'), [0, 1])
      if (isFetched) await broker.client.fetch('t', 0)
      while ((await segmentsOf(stream)) === 1)
        await Promise.all([broker.world.sleep(1000), stream.writeAll(range(0, 30))])
      await broker.world.sleep(1000)
      strictEqual((await segmentsOf(stream)) >= 8, isFetched)
      if (isFetched) return rejects(stream.scale(1), /has 8 partitions/)
      await stream.scale(1)
      strictEqual(await segmentsOf(stream), 1)
    }),
  )

test(
  'looks: a stream that a monitor has seen with a segment for each partition still merges, and keeps its offsets',
  withBroker(async (broker) => {
    const stream = keyed(broker, 't')
    await stream.create({ scaling: { eventsPerSecond: 10 } })
    await stream.scale(8)
    await stream.writeAll(range(0, 40))
    deepStrictEqual(await monitor(broker, 't'), [0, 40])
    await stream.scale(1)
    await stream.writeAll(range(0, 40))
    deepStrictEqual(await monitor(broker, 't'), [0, 80])
    for (const values of await broker.client.valuesByPartition('t'))
      deepStrictEqual(values.slice(0, values.length / 2), values.slice(values.length / 2))
  }),
)

test(
  "looks: no client creates Kafka's internal topics",
  withBroker(async ({ client }) => {
    const name = '__consumer_offsets'
    const asked = await client.request('Metadata', 12, { topics: [{ name }], allowAutoTopicCreation: true })
    strictEqual(asked.topics[0]!.errorCode, Code.UNKNOWN_TOPIC_OR_PARTITION)
    const created = await client.request('CreateTopics', 7, {
      topics: [{ name, numPartitions: 1, replicationFactor: 1 }],
    })
    strictEqual(created.topics[0]!.errorCode, Code.INVALID_TOPIC_EXCEPTION)
    deepStrictEqual((await client.request('Metadata', 12, { topics: null })).topics, [])
  }),
)

test('looks: a monitor gets exact offsets, leaves no partition open, and loads none again while nothing changes', (t) =>
  withBroker(async (broker) => {
    const { client, world, server } = broker
    const { partitions } = await server.broker()
    const loads = t.mock.method(OrderLog, 'load').mock
    const expect = async (name: string, offsets: [number, number]): Promise<void> => {
      deepStrictEqual(await monitor(broker, name), offsets)
      strictEqual([...partitions.all()].length, 0)
      await world.sleep(20_000)
      await monitor(broker, name)
      loads.resetCalls()
      await world.sleep(20_000)
      deepStrictEqual(await monitor(broker, name), offsets)
      const dirs = await client.request('DescribeLogDirs', 3, { topics: [{ topic: name, partitions: [0] }] })
      await client.request('DescribeProducers', 0, { topics: [{ name, partitionIndexes: [0] }] })
      strictEqual(dirs.results[0]!.topics.length, offsets[1] > 0 ? 1 : 0)
      deepStrictEqual([loads.callCount(), [...partitions.all()].length], [0, 0])
    }
    const stream = keyed(broker, 't')
    await stream.create()
    await expect('t', [0, 0])
    strictEqual(loads.callCount(), 0)
    await stream.writeAll(range(0, 40))
    await expect('t', [0, 40])
    const { tail } = await stream.info()
    await stream.scale(2)
    await stream.writeAll(range(0, 30))
    await expect('t', [0, 70])
    await stream.truncate(tail)
    await expect('t', [40, 70])
  })())

test("looks: the metrics measure an idle group's lag without keeping its partitions open", (t) =>
  withBroker(async (broker) => {
    const own = await broker.server.broker()
    await keyed(broker, 't').writeAll(range(0, 40))
    const controller = broker.server.connectController()
    await controller.createKafkaGroup({ scope: 'default', group: 'g', topic: 't', to: 'tail' })
    const lag = async (): Promise<number> =>
      (await own.describeGroup('default', 'g')).offsets.reduce((sum, one) => sum + one.lag!, 0)
    const loads = t.mock.method(OrderLog, 'load').mock
    deepStrictEqual([await lag(), loads.callCount()], [0, 0])
    await keyed(broker, 't').writeAll(range(0, 5))
    deepStrictEqual([await lag(), [...own.partitions.all()].length], [5, 0])
    ok(loads.callCount() > 0)
  })())
