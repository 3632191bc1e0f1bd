/** The partitions that this node leads. Once opened, a partition stays open and follows its stream. */
import { Mutex } from '../../base/concurrency/mutex.ts'
import { inParallel, mapInParallel } from '../../base/concurrency/queues.ts'
import { nextLoopIteration, orAborted, sleep, within } from '../../base/concurrency/waiting.ts'
import type { Obstacle } from '../../protocol/admin/purge.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { Code, isKafkaError, KafkaError } from '../../protocol/kafka/errors.ts'
import {
  owningStreamOf,
  parsePartitionSegment,
  partitionSegmentName,
  type Topic,
} from '../../protocol/kafka/topics.ts'
import { orderLogOf } from '../../segment-store/container/computed.ts'
import type { Container } from '../../segment-store/container/container.ts'
import type { Segment } from '../../segment-store/state/segment.ts'
import { UNFINISHED } from '../cleaner/cleaner.ts'
import { isGone, isServed, type BrokerEnv, unknownTopic, unlessMoving } from '../env.ts'
import { Decoder } from '../events/decoder.ts'
import { FRESH_MS, Topics } from '../topics.ts'
import { TopicTraffic } from '../traffic.ts'
import { type Limits, limitsOf } from './limits.ts'
import { OrderLog } from './order-log.ts'
import { type BatchMemory, batchMemory } from './memory.ts'
import type { Partition } from './partition.ts'
import { StreamPartition } from './stream-partition.ts'
import { TopicPartition } from './topic-partition.ts'
import { TruncatedError } from './entries.ts'

const POLL_MS = 20
/** A longer search for the records that a former source has deleted continues while the partition serves. */
const RESTORE_START_MS = 2000
/** How long a query waits for a partition to open. That needs the controller, which may be the one that asks. */
const OPEN_MS = 2000
/** Order logs that are opened together without a request. */
const ADOPTED_AT_ONCE = 64

export interface PartitionName {
  readonly scope: string
  readonly topic: string
  readonly partition: number
  /** Opening a partition fixes those of its stream. With this, it rejects with OFFSET_NOT_AVAILABLE instead. */
  readonly ifFixed?: boolean
}

interface OpenTopic {
  readonly partitions: Map<number, Partition>
  readonly traffic: TopicTraffic
  /** When its configs were last asked for. */
  askedMs: number
}

export class Partitions {
  readonly topics: Topics
  readonly decoder: Decoder
  readonly #env: BrokerEnv
  readonly #closing: AbortSignal
  /** By `scope/topic`. */
  readonly #open = new Map<string, OpenTopic>()
  /** By their segments, the order logs that have been opened. */
  readonly #logs = new WeakMap<Segment, OrderLog>()
  readonly #opening = new Map<string, Promise<Partition>>()
  /** Order logs on this node that no request has opened. */
  readonly #unopened = new Set<string>()
  /** By `scope/stream`: the call of `locate` that is about to begin. */
  readonly #locating = new Map<string, Promise<{ topics: Topic[] }>>()
  readonly #memory: BatchMemory
  readonly #onOpened: (partition: Partition) => void

  constructor(env: BrokerEnv, closing: AbortSignal, onOpened: (partition: Partition) => void) {
    this.#onOpened = onOpened
    this.#env = env
    this.#memory = batchMemory(env.host.clock, env.budget)
    this.decoder = new Decoder(env, this.#memory)
    this.#closing = closing
    this.topics = new Topics(env, (topic) => {
      let limits: Limits | undefined
      for (const { log } of this.#open.get(`${topic.scope}/${topic.name}`)?.partitions.values() ?? [])
        if (log.topic.id === topic.id) {
          limits ??= limitsOf(topic)
          log.setTopic(topic, limits)
        }
    })
    closing.addEventListener('abort', () => {
      for (const { log } of this.all()) log.close(notLeader())
    })
  }

  /** The owner of this container leads the partition. */
  containerOf(topic: Topic, partition: number): Container {
    return this.#env.store.containerOf(partitionSegmentName(topic, topic.partitions[partition]!.home, 'log'))
  }

  /** Whether the partition has been opened before. Only its leader can tell. */
  hasLog(topic: Topic, partition: number): boolean {
    const name = partitionSegmentName(topic, topic.partitions[partition]!.home, 'log')
    return this.#env.store.containerOf(name).find(name) !== undefined
  }

  *all(): Generator<Partition> {
    for (const { partitions } of this.#open.values()) yield* partitions.values()
  }

  /** See `TopicHooks`. */
  async heldSince(home: Segment, offset: number): Promise<number | undefined> {
    const name = orderLogOf(home)
    const container = this.#env.store.containerOf(name)
    const segment = container.find(name)
    const opened = (): OrderLog | undefined => segment && this.#logs.get(segment)
    if (offset >= home.length) {
      // A mirror's order log may be on another node. A partition without one has never had a batch.
      if (home.sealed || segment === undefined) return undefined
      if (opened()?.isOver !== false) await within(this.#env.host.clock, OPEN_MS, () => this.#openLog(name))
    }
    if (offset < home.length) {
      if (offset >= home.durableLength) await new Promise((settle) => container.whenDurable({ settle }))
      return this.decoder.heldSince(home, offset)
    }
    const log = opened()
    if (log?.isOver !== false) return 0
    const { copiedTo, heldTo } = log.state
    // An order log's index numbers its events by their offsets.
    return copiedTo < heldTo ? (log.entries.segment.sparseIndex.ofEvent(copiedTo)?.fromMs ?? 0) : undefined
  }

  /** By `scope/topic`. */
  traffic(): [topic: string, traffic: TopicTraffic][] {
    return Array.from(this.#open, ([topic, { traffic }]) => [topic, traffic])
  }

  /** The fast path of `open`. */
  find({ scope, topic, partition }: PartitionName): Partition | undefined {
    const open = this.#open.get(`${scope}/${topic}`)
    const found = open?.partitions.get(partition)
    if (found === undefined || found.log.isOver || !isServed(this.#env.store, found.log.container))
      return undefined
    const nowMs = this.#env.host.clock.monotonicMs()
    if (nowMs - open!.askedMs > FRESH_MS) {
      open!.askedMs = nowMs
      this.topics.find(scope, topic).catch(() => undefined)
    }
    return found
  }

  /** Waits while the container is on its way. Rejects with UNKNOWN_TOPIC_OR_PARTITION or NOT_LEADER_OR_FOLLOWER. */
  async open(name: PartitionName, signal?: AbortSignal): Promise<Partition> {
    const key = `${name.scope}/${name.topic}/${name.partition}`
    const found = this.find(name)
    if (found !== undefined) return found
    const fixed = name.ifFixed === true ? await orAborted(this.#describe(name), signal) : undefined
    const opening = this.#opening.getOrInsertComputed(key, () =>
      this.#load(name, fixed).finally(() => this.#opening.delete(key)),
    )
    opening.catch(() => undefined)
    return orAborted(opening, signal)
  }

  /** Call for each segment of a container that has arrived, so that retention applies without a request. */
  adopt(segment: string): void {
    if (segment.endsWith('#kafka.log')) this.#unopened.add(segment)
  }

  /** Applies retention and compaction to one partition after the other. `first` runs before that, once all are open. Never rejects. */
  async clean(first?: () => Promise<void>): Promise<void> {
    const { tasks } = this.#env
    await inParallel([...this.#unopened].toSorted(), ADOPTED_AT_ONCE, async (segment) => {
      const name = parsePartitionSegment(segment)
      const task = {
        name: 'kafka-cleaner',
        subject: name && `${name.scope}/${name.stream}`,
        part: segment,
      } as const
      const open = (): Promise<unknown> =>
        this.#openLog(segment).catch((error: unknown) => isNotHere(error) || unlessMoving(error))
      if (await tasks.run(task, open)) this.#unopened.delete(segment)
    })
    await first?.()
    for (const [key, { partitions }] of this.#open) {
      for (const [partition, opened] of partitions) {
        const { log, cleaner } = opened
        if (log.isOver) partitions.delete(partition)
        else if (this.find({ scope: log.topic.scope, topic: log.topic.name, partition }) !== undefined) {
          if (opened instanceof StreamPartition) opened.inbox?.clean()
          await tasks.run(log.task('cleaning', 'kafka-cleaner'), () => cleaner.run().catch(unlessMoving))
        }
      }
      if (partitions.size === 0) this.#open.delete(key)
    }
  }

  /** For a pass of erasure. Drops the deleted records from these order logs, their bases and their inboxes. Resolves with what has kept some. */
  async erase(
    logs: readonly string[],
    signal: AbortSignal,
    eraseJobs: (partition: Partition) => Promise<void>,
  ): Promise<Obstacle[]> {
    const alone = new Mutex()
    const eraseIn = async (segment: string): Promise<string[]> => {
      const partition = await this.#openLog(segment)
      if (partition === undefined) return []
      const reasons = await partition.cleaner.erase(signal, alone)
      const isErased = !(partition instanceof StreamPartition) || (await partition.inbox?.erase()) !== false
      await eraseJobs(partition)
      return isErased || partition.log.isCopy ? reasons : [...reasons, UNFINISHED]
    }
    const found = await mapInParallel(logs, ADOPTED_AT_ONCE, async (segment): Promise<Obstacle[]> => {
      signal.throwIfAborted()
      const reasons = await eraseIn(segment).catch((error: Error) =>
        isGone(error) || isKafkaError(error, Code.UNKNOWN_TOPIC_OR_PARTITION) ? [] : [error.message],
      )
      return Array.from(new Set(reasons), (reason) => ({
        kind: 'topic',
        message: `A partition of ${owningStreamOf(segment)} may keep deleted records: ${reason}`,
      }))
    })
    return found.flat()
  }

  /** Asks the controller which partition has this order log. The partitions of a topic share one call. */
  async locate(segment: string): Promise<{ topic: Topic; partition: number } | undefined> {
    const { scope = '', stream = '', home } = parsePartitionSegment(segment) ?? {}
    const key = `${scope}/${stream}`
    const locating = this.#locating.getOrInsertComputed(key, () =>
      nextLoopIteration(this.#env.host.clock).then(() => {
        this.#locating.delete(key)
        return this.#env.topics('describe', { scope, streams: [stream] })
      }),
    )
    const [topic] = (await locating).topics
    const partition = topic && indexesByHome(topic).get(home!)
    return partition === undefined ? undefined : { topic: topic!, partition }
  }

  async #openLog(segment: string): Promise<Partition | undefined> {
    const { topic, partition = 0 } = (await this.locate(segment)) ?? {}
    return topic && this.open({ scope: topic.scope, topic: topic.name, partition })
  }

  async #describe({ scope, topic: name, partition, ifFixed }: PartitionName): Promise<Topic> {
    const topic = await this.topics.current(scope, name)
    if (topic?.partitions[partition] === undefined || topic.alias !== undefined)
      throw unknownTopic(`${name}-${partition}`)
    if (ifFixed !== true || topic.isFixed) return topic
    throw new KafkaError(
      Code.OFFSET_NOT_AVAILABLE,
      'The stream has no offsets yet. Read its events instead. It gets partitions and offsets when you write a record, or read it with a Kafka client',
    )
  }

  async #load(name: PartitionName, fixed: Topic | undefined): Promise<Partition> {
    const { scope, topic: topicName, partition: index } = name
    const env = this.#env
    const described = fixed ?? (await this.#describe(name))
    await this.#untilServed(described, index)
    const known = this.#open.get(`${scope}/${topicName}`)?.partitions.get(index)
    if (known?.log.isOver === false) return known
    const { stream, id } = described
    // A seal drains the inboxes while it has the stream's lock, which `open` would wait for.
    const isReady = described.hasInboxes && described.mirrorOf === undefined && this.hasLog(described, index)
    const { topic } = await (isReady
      ? Promise.resolve({ topic: described })
      : env.topics('open', { scope, stream, id, partition: index, isLook: true })
    ).catch((error: unknown) => {
      if (error instanceof ControllerError && error.code === 'unimplemented')
        throw new KafkaError(Code.POLICY_VIOLATION, error.message)
      throw isGone(error) ? unknownTopic(`${topicName}-${index}`) : error
    })
    await this.#untilServed(topic, index)
    const container = this.containerOf(topic, index)
    const log = await OrderLog.load(env, this.#memory, topic, index).catch((error: unknown) => {
      // The log may move, or be deleted or truncated, while it is read.
      throw error instanceof TruncatedError || container.failure?.code === 'moved' ? notLeader() : error
    })
    const partition = log.isTopic ? new TopicPartition(log) : new StreamPartition(log)
    try {
      await partition.load()
      if (log.state.hasForeignStart && !log.isCopy)
        await within(env.host.clock, RESTORE_START_MS, () => partition.cleaner.restoreStart())
      if (this.#closing.aborted) throw notLeader()
    } catch (error) {
      log.close(notLeader())
      throw error instanceof TruncatedError || container.failure?.code === 'moved' ? notLeader() : error
    }
    const open = this.#open.getOrInsertComputed(`${scope}/${topicName}`, () => ({
      partitions: new Map(),
      traffic: new TopicTraffic(),
      askedMs: env.host.clock.monotonicMs(),
    }))
    open.partitions.set(index, partition)
    this.#logs.set(log.entries.segment, log)
    partition.traffic = open.traffic
    partition.copyInBackground()
    this.#onOpened(partition)
    return partition
  }

  async #untilServed(topic: Topic, index: number): Promise<void> {
    const { store, host } = this.#env
    for (;;) {
      const container = this.containerOf(topic, index)
      if (isServed(store, container)) return
      const { failure } = container
      if (failure?.code === 'damaged') throw new KafkaError(Code.KAFKA_STORAGE_ERROR, failure.message)
      if (failure !== undefined && !store.moving.has(container.id)) throw notLeader()
      await sleep(host.clock, POLL_MS, this.#closing)
    }
  }
}

const indexes = new WeakMap<Topic['partitions'], ReadonlyMap<number, number>>()

function indexesByHome({ partitions }: Topic): ReadonlyMap<number, number> {
  return indexes.getOrInsertComputed(partitions, (all) => new Map(all.map(({ home }, nth) => [home, nth])))
}

export function isNotHere(error: unknown): boolean {
  const codes = [Code.NOT_LEADER_OR_FOLLOWER, Code.UNKNOWN_TOPIC_OR_PARTITION]
  return isGone(error) || codes.some((code) => isKafkaError(error, code))
}

function notLeader(): KafkaError {
  return new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'This node does not lead the partition')
}
