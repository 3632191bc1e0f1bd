import { deepStrictEqual, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Stream } from '../../index.ts'
import { Code } from '../../protocol/kafka/errors.ts'
import { range } from '../../test-support/harness/values.ts'
import { type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'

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
