/** What Kafka's consumers and tools do at one site. The methods retry, and reject with `KafkaError` for a refusal. */
import { Code } from '../../protocol/kafka/errors.ts'
import { range } from '../harness/values.ts'
import { succeeded } from '../kafka/client.ts'
import { Router, type TopicPartition } from '../kafka/router.ts'
import type { Found } from './model.ts'

const [LATEST, EARLIEST] = [-1, -2]
const TOPIC_RESOURCE = 2
const timeoutMs = 10_000

export type FoundRecord = Found & { readonly partition: number; readonly offset: number }
type Configs = Readonly<Record<string, string | number>>

export function positionOf(partition: number, offset: number): string {
  return `offset ${offset} of partition ${partition}`
}

export class Kafka extends Router {
  async createTopic(name: string, numPartitions: number, configs: Configs): Promise<void> {
    const topics = [{ name, numPartitions, replicationFactor: -1, configs: listOf(configs) }]
    succeeded(
      await this.call(
        'any',
        async (client) => (await client.request('CreateTopics', 7, { topics, timeoutMs })).topics[0]!,
      ),
    )
  }

  async configure(
    resourceName: string,
    configs: Configs,
    api: 'AlterConfigs' | 'IncrementalAlterConfigs' = 'IncrementalAlterConfigs',
  ): Promise<void> {
    const resources = [{ resourceType: TOPIC_RESOURCE, resourceName, configs: listOf(configs) }]
    succeeded(
      await this.call('any', async (client) => (await client.request(api, 1, { resources })).responses[0]!),
    )
  }

  async addPartition(name: string): Promise<void> {
    const topics = [{ name, count: (await this.partitionsOf(name)) + 1, assignments: null }]
    succeeded(
      await this.call(
        'any',
        async (client) => (await client.request('CreatePartitions', 3, { topics, timeoutMs })).results[0]!,
      ),
    )
  }

  async deleteRecords(where: TopicPartition, offset: number): Promise<void> {
    const topics = [{ name: where.topic, partitions: [{ partitionIndex: where.partition, offset }] }]
    succeeded(
      await this.call(
        where,
        async (client) =>
          (await client.request('DeleteRecords', 2, { topics, timeoutMs })).topics[0]!.partitions[0]!,
      ),
    )
  }

  /** The committed records of all partitions. */
  async readAll(topic: string): Promise<FoundRecord[]> {
    const all: FoundRecord[] = []
    for (const partition of range(0, await this.partitionsOf(topic)))
      all.push(...(await this.#read({ topic, partition }, -1)).records)
    return all
  }

  /** Joins the group, reads up to `limit` records of each partition, commits and leaves. */
  async consume(groupId: string, topic: string, limit: number): Promise<FoundRecord[]> {
    const coordinator = { key: groupId, keyType: 0 } as const
    const member = { groupId, memberId: 'only' }
    const joining = {
      ...member,
      memberEpoch: 0,
      rebalanceTimeoutMs: timeoutMs,
      subscribedTopicNames: [topic],
      topicPartitions: [],
    }
    const { memberEpoch } = succeeded(
      await this.call(coordinator, (client) => client.request('ConsumerGroupHeartbeat', 1, joining)),
    )
    const all: FoundRecord[] = []
    for (const partition of range(0, await this.partitionsOf(topic))) {
      const position = await this.call(coordinator, async (client) => {
        const response = await client.request('OffsetFetch', 7, {
          groupId,
          topics: [{ name: topic, partitionIndexes: [partition] }],
        })
        return response.errorCode === Code.NONE
          ? response.topics[0]!.partitions[0]!
          : { ...response, committedOffset: -1 }
      })
      const { records, next } = await this.#read({ topic, partition }, succeeded(position).committedOffset)
      all.push(...records.slice(0, limit))
      const partitions = [{ partitionIndex: partition, committedOffset: records[limit]?.offset ?? next }]
      const commit = {
        ...member,
        generationIdOrMemberEpoch: memberEpoch,
        topics: [{ name: topic, partitions }],
      }
      succeeded(
        await this.call(
          coordinator,
          async (client) => (await client.request('OffsetCommit', 9, commit)).topics[0]!.partitions[0]!,
        ),
      )
    }
    succeeded(
      await this.call(coordinator, (client) =>
        client.request('ConsumerGroupHeartbeat', 1, { ...member, memberEpoch: -1 }),
      ),
    )
    return all
  }

  /** Reads up to the last stable offset, with `auto.offset.reset=earliest`. */
  async #read(where: TopicPartition, from: number): Promise<{ records: FoundRecord[]; next: number }> {
    const { partition } = where
    const records: FoundRecord[] = []
    const end = await this.#offsetAt(where, LATEST)
    let next = from < 0 ? await this.#offsetAt(where, EARLIEST) : from
    do {
      const at = next
      const fetched = await this.fetch(where, at, { isCommitted: true, maxWaitMs: at < end ? 500 : 0 })
      next =
        fetched.errorCode === Code.OFFSET_OUT_OF_RANGE
          ? await this.#offsetAt(where, EARLIEST)
          : succeeded(fetched).next
      if (next <= at && at < end) this.obstacle = `a Fetch at ${at} of ${end}: ${JSON.stringify(fetched)}`
      for (const { offset, key, value, headers, timestamp } of fetched.records) {
        const id = value === null ? Number(headers['id']) : (JSON.parse(value) as { id: number }).id
        records.push({
          id,
          partition,
          offset,
          lane: String(partition),
          position: positionOf(partition, offset),
          metadata: { key: key ?? undefined, headers, timeMs: timestamp, isTombstone: value === null },
        })
      }
    } while (next < end)
    return { records, next }
  }

  async #offsetAt(where: TopicPartition, timestamp: number): Promise<number> {
    const topics = [{ name: where.topic, partitions: [{ partitionIndex: where.partition, timestamp }] }]
    const result = await this.call(
      where,
      async (client) =>
        (await client.request('ListOffsets', 7, { isolationLevel: 1, topics })).topics[0]!.partitions[0]!,
    )
    return succeeded(result).offset
  }
}

function listOf(configs: Configs): { name: string; value: string }[] {
  return Object.entries(configs).map(([name, value]) => ({ name, value: String(value) }))
}
