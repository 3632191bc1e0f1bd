/** What Kafka's consumers and tools do at one site. The methods retry, and reject with `KafkaError` for a refusal. */
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { range } from '../harness/values.ts'
import { recordsOf } from '../kafka/batches.ts'
import { type KafkaClient, succeeded } from '../kafka/client.ts'
import { Router, type Target, type TopicPartition } from '../kafka/router.ts'
import { ACK, configureGroup, setShareOffsets, ShareConsumer } from '../kafka/share-consumer.ts'
import type { Found } from './model.ts'

const [LATEST, EARLIEST] = [-1, -2]
const TOPIC_RESOURCE = 2
const timeoutMs = 10_000

export type FoundRecord = Found & { readonly partition: number; readonly offset: number }
type Acknowledgement = { firstOffset: number; lastOffset: number; acknowledgeTypes: number[] }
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

  /** Runs a new share group until `isDone` accepts the ids that it has got, and deletes it. No broker may fail meanwhile. */
  async share(
    groupId: string,
    topic: string,
    { ordered, isDone }: { ordered: boolean; isDone(ids: readonly number[]): boolean },
  ): Promise<number[]> {
    const coordinator = { key: groupId, keyType: 0 } as const
    const on = (target: Target, use: (client: KafkaClient) => Promise<unknown>): Promise<unknown> =>
      this.call(target, (client) => use(client).then(() => ({ errorCode: Code.NONE }), asResponse)).then(
        succeeded,
      )
    let member!: ShareConsumer
    await on('any', (client) => configureGroup(client, { 'millrace.ordered': String(ordered) }, groupId))
    const starts = await Promise.all(
      range(0, await this.partitionsOf(topic)).map((partition) =>
        this.offsetAt({ topic, partition }, EARLIEST),
      ),
    )
    await on(coordinator, (client) => setShareOffsets(client, starts, topic, groupId))
    await on(coordinator, async (client) => {
      member = await new ShareConsumer(client, 'only', groupId).heartbeat(topic)
    })
    const ids: number[] = []
    const drain = async (client: KafkaClient, partitionIndex: number): Promise<void> => {
      const session = new ShareConsumer(client, 'only', groupId)
      for (let acknowledgementBatches: Acknowledgement[] = []; ;) {
        const topics = [{ topicId: member.topicId, partitions: [{ partitionIndex, acknowledgementBatches }] }]
        const { responses } = await session.request([], { topics, maxWaitMs: 20, minBytes: 1 })
        const parts = responses.flatMap(({ partitions }) => partitions.map(succeeded))
        for (const { acknowledgeErrorCode: errorCode } of parts) succeeded({ errorCode })
        const acquired = parts.flatMap(({ acquiredRecords }) => acquiredRecords)
        if (acquired.length === 0) return
        for (const { offset, value, headers } of parts.flatMap(
          ({ records }) => recordsOf({ records, abortedTransactions: null }, 0).records,
        ))
          if (acquired.some(({ firstOffset, lastOffset }) => firstOffset <= offset && offset <= lastOffset))
            ids.push(idOf(value, headers))
        acknowledgementBatches = acquired.map((one) => ({ ...one, acknowledgeTypes: [ACK.accept] }))
      }
    }
    do {
      for (const partition of starts.keys())
        await on({ topic, partition }, (client) => drain(client, partition))
    } while (!isDone(ids))
    member.memberEpoch = -1
    await on(coordinator, (client) => Object.assign(member, { client }).heartbeat())
    await on(coordinator, async (client) =>
      succeeded((await client.request('DeleteGroups', 2, { groupsNames: [groupId] })).results[0]!),
    )
    return ids
  }

  /** Reads up to the last stable offset, with `auto.offset.reset=earliest`. */
  async #read(where: TopicPartition, from: number): Promise<{ records: FoundRecord[]; next: number }> {
    const { partition } = where
    const records: FoundRecord[] = []
    const end = await this.offsetAt(where, LATEST)
    let next = from < 0 ? await this.offsetAt(where, EARLIEST) : from
    do {
      const at = next
      const fetched = await this.fetch(where, at, { isCommitted: true, maxWaitMs: at < end ? 500 : 0 })
      next =
        fetched.errorCode === Code.OFFSET_OUT_OF_RANGE
          ? await this.offsetAt(where, EARLIEST)
          : succeeded(fetched).next
      if (next <= at && at < end) this.obstacle = `a Fetch at ${at} of ${end}: ${JSON.stringify(fetched)}`
      for (const { offset, key, value, headers, timestamp } of fetched.records) {
        records.push({
          id: idOf(value, headers),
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

  async offsetAt(where: TopicPartition, timestamp: number): Promise<number> {
    const topics = [{ name: where.topic, partitions: [{ partitionIndex: where.partition, timestamp }] }]
    const result = await this.call(
      where,
      async (client) =>
        (await client.request('ListOffsets', 7, { isolationLevel: 1, topics })).topics[0]!.partitions[0]!,
    )
    return succeeded(result).offset
  }
}

/** A tombstone has its id only in a header. */
function idOf(value: string | null, headers: Readonly<Record<string, string | null>>): number {
  return value === null ? Number(headers['id']) : (JSON.parse(value) as { id: number }).id
}

function asResponse(error: unknown): { errorCode: number; errorMessage: string } {
  if (!(error instanceof KafkaError)) throw error
  return { errorCode: error.code, errorMessage: error.message }
}

function listOf(configs: Configs): { name: string; value: string }[] {
  return Object.entries(configs).map(([name, value]) => ({ name, value: String(value) }))
}
