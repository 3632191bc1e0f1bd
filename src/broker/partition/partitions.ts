/**
 * The partitions that this node leads. A partition stays open while it is used or has work, and counts as metadata meanwhile. One that
 * was only visited closes with the visit. All that it knows is stored, so closing it is like a restart that loses nothing in flight.
 */
import { Mutex } from '../../base/concurrency/mutex.ts'
import { inParallel, mapInParallel } from '../../base/concurrency/queues.ts'
import { FirstError } from '../../base/concurrency/tasks.ts'
import { nextLoopIteration, orAborted, sleep, within } from '../../base/concurrency/waiting.ts'
import type { Obstacle } from '../../protocol/admin/purge.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { Code, isKafkaError, KafkaError } from '../../protocol/kafka/errors.ts'
import {
  isCompacted,
  owningStreamOf,
  parsePartitionSegment,
  partitionSegmentName,
  streamOfTopic,
  type Topic,
  topicOfStream,
} from '../../protocol/kafka/topics.ts'
import type { StreamName } from '../../protocol/names.ts'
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
import { isAtRest, stampRest } from './rest.ts'
import { Source } from './source.ts'
import { StreamPartition } from './stream-partition.ts'
import { TopicPartition } from './topic-partition.ts'
import { ReadAhead } from './read-ahead.ts'
import { TruncatedError } from './entries.ts'

const POLL_MS = 20
/** A longer search for the records that a former source has deleted continues while the partition serves. */
const RESTORE_START_MS = 2000
/** How long a query waits for a partition to open. That needs the controller, which may be the one that asks. */
const OPEN_MS = 2000
/** What is opened together without a request. */
const AT_ONCE = { topics: 16, partitions: 64 }
/** The topics that one `clean` checks for new work, besides those that have just arrived. */
const CHECKED_MAX = 1000
/** An unused partition closes after this time, or the `short` one while memory is short. Both outlast any Fetch. */
const IDLE_MS = { usual: 10 * 60_000, short: 90_000 }
/** Without its producers, an open partition takes about 11 KB of heap, and more than twice that with an inbox. */
const OPEN_BYTES = 20_000
const IDLE = new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'The partition was idle, and has closed. Retry')

export class NoMemoryError extends KafkaError {}

/** Keeps the partitions that it has opened from closing until it ends. Then it closes those that nothing else needs. */
export interface Visit extends Disposable {
  readonly isLook: boolean
  readonly names: PartitionName[]
}

interface Hooks {
  onOpened(partition: Partition): void
  /** Whether another part of the broker has work in it. */
  isBusy(partition: Partition): boolean
}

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
  readonly readAhead: ReadAhead
  readonly #env: BrokerEnv
  readonly #closing: AbortSignal
  /** By `scope/topic`. */
  readonly #open = new Map<string, OpenTopic>()
  /** By their segments, the order logs that have been opened. */
  readonly #logs = new WeakMap<Segment, OrderLog>()
  /** The lengths at which the order logs of topics have closed. */
  readonly #closedAt = new WeakMap<Segment, number>()
  readonly #opening = new Map<string, Promise<Partition>>()
  /** By `keyOf`, how many visits have the partition or wait for it. */
  readonly #visitors = new Map<string, number>()
  /** By `scope/topic`: those with order logs on this node, and their traffic. The first has waited longest for its check. */
  readonly #known = new Map<string, TopicTraffic | undefined>()
  /** Those that have arrived since. */
  readonly #unchecked = new Set<string>()
  /** By `scope/stream`: the call of `#ask` that is about to begin. */
  readonly #asking = new Map<string, Promise<{ topics: Topic[] }>>()
  readonly memory: BatchMemory
  readonly #hooks: Hooks

  constructor(env: BrokerEnv, closing: AbortSignal, hooks: Hooks) {
    this.#hooks = hooks
    this.#env = env
    this.memory = batchMemory(env)
    this.readAhead = new ReadAhead(env)
    this.decoder = new Decoder(env, this.memory)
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
    return this.#env.store.containerOf(logNameOf(topic, partition))
  }

  leads(topic: Topic, partition: number): boolean {
    return isServed(this.#env.store, this.containerOf(topic, partition))
  }

  /** Undefined if the partition has never been opened, or is on another node. */
  logOf(topic: Topic, partition: number): Segment | undefined {
    const container = this.containerOf(topic, partition)
    return container.failure === undefined ? container.find(logNameOf(topic, partition)) : undefined
  }

  /** The partitions whose order logs are on this node. */
  localOf(topic: Topic): number[] {
    return [...topic.partitions.keys()].filter((partition) => this.logOf(topic, partition) !== undefined)
  }

  sourceOf(stream: StreamName, signal: AbortSignal): Source {
    return new Source(this.#env, stream, signal, this.memory.spares)
  }

  /** The open ones. */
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
      // A partition closes only while it holds nothing.
      if (this.#closedAt.get(segment) === segment.length) return undefined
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
    return [...this.#known].filter((known): known is [string, TopicTraffic] => known[1] !== undefined)
  }

  /** The fast path of `open`. */
  find(name: PartitionName): Partition | undefined {
    const found = this.peek(name)
    if (found !== undefined) found.usedMs = this.#env.host.clock.monotonicMs()
    return found
  }

  isOpen(name: PartitionName): boolean {
    return this.peek(name) !== undefined
  }

  /**
   * Waits while the container is on its way. Rejects with UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER or `NoMemoryError`.
   * Without `visit`, this counts as a use.
   */
  async open(name: PartitionName, signal?: AbortSignal, visit?: Visit): Promise<Partition> {
    const found = visit === undefined ? this.find(name) : undefined
    if (found !== undefined) return found
    // No other visitor may close it before the use is noted.
    using own = visit === undefined ? this.visit() : undefined
    const key = keyOf(name)
    this.#visitors.set(key, (this.#visitors.get(key) ?? 0) + 1)
    ;(visit ?? own!).names.push(name)
    const partition = this.peek(name) ?? (await orAborted(this.#join(name, visit), signal))
    if (visit === undefined) partition.usedMs = this.#env.host.clock.monotonicMs()
    return partition
  }

  /** For work that needs partitions only briefly. Only a look that would create an order log is refused for a lack of memory. */
  visit({ isLook = false }: { readonly isLook?: boolean } = {}): Visit {
    const names: PartitionName[] = []
    const leave = (name: PartitionName): void => {
      const key = keyOf(name)
      const left = this.#visitors.get(key)! - 1
      if (left > 0) return void this.#visitors.set(key, left)
      this.#visitors.delete(key)
      const partition = this.#open.get(`${name.scope}/${name.topic}`)?.partitions.get(name.partition)
      if (partition && partition.usedMs === undefined && !this.#isBusy(partition)) this.#close(partition)
    }
    return { isLook, names, [Symbol.dispose]: () => names.splice(0).forEach(leave) }
  }

  /** Counts a visit as a use, unless memory is short. */
  keep(partition: Partition): void {
    if (!this.#isShort(partition)) partition.usedMs = this.#env.host.clock.monotonicMs()
  }

  /** Call for each segment of a container that has arrived, so that retention applies without a request. */
  adopt(segment: string): void {
    const name = segment.endsWith('#kafka.log') ? parsePartitionSegment(segment) : undefined
    if (name === undefined) return
    const key = `${name.scope}/${topicOfStream(name.stream)}`
    this.#known.getOrInsert(key, undefined)
    this.#unchecked.add(key)
  }

  /** The names of the scope's topics that may have order logs on this node. */
  namesIn(scope: string): string[] {
    return [...this.#known.keys()].flatMap((key) => (key.startsWith(`${scope}/`) ? key.split('/')[1]! : []))
  }

  /**
   * Opens the partitions that have work, applies retention and compaction to one after the other, and closes the idle ones. `first`
   * runs once all with a queue are open. Never rejects.
   */
  async clean(first?: () => Promise<void>): Promise<void> {
    const turn = [...this.#known.keys().take(CHECKED_MAX)]
    await inParallel([...new Set([...this.#unchecked, ...turn])].toSorted(), AT_ONCE.topics, async (key) => {
      const [scope = '', name = ''] = key.split('/')
      const task = {
        name: 'kafka-cleaner',
        subject: `${scope}/${streamOfTopic(name)}`,
        part: 'open',
      } as const
      const isUnchecked = this.#unchecked.delete(key)
      const wake = (): Promise<unknown> =>
        this.#wake(scope, name).catch((error: unknown) => isNotHere(error) || unlessMoving(error))
      if (!(await this.#env.tasks.run(task, wake)) && isUnchecked) this.#unchecked.add(key)
    })
    await first?.()
    for (const { partitions } of this.#open.values()) {
      let described: Promise<Topic | undefined> | undefined
      for (const partition of partitions.values()) {
        const { log } = partition
        if (log.isOver) this.#close(partition)
        else if (this.#isIdle(partition) && !this.#isBusy(partition)) {
          described ??= this.#ask(log.topic).catch(() => undefined)
          await this.#clean(partition, await described)
        } else await this.#clean(partition, undefined)
      }
    }
  }

  /** For a purge. Deletes what is due in each partition of this node. Resolves with those that have failed. */
  async deleteDue(signal: AbortSignal): Promise<Obstacle[]> {
    await this.clean()
    const blocked: Obstacle[] = []
    const attempt = (name: string, work: Promise<unknown>): Promise<unknown> =>
      work.catch((error: Error) => {
        if (!isNotHere(error))
          blocked.push({ kind: 'topic', message: `${name} is not cleaned. ${error.message}` })
      })
    const deleteIn = async (name: PartitionName): Promise<void> => {
      using visit = this.visit()
      const { log, cleaner } = await this.open(name, signal, visit)
      await cleaner.deleteDue(signal).catch((error: unknown) => {
        if (!log.isOver) throw error
      })
    }
    const deleteInTopic = async (scope: string, name: string): Promise<void> => {
      const topic = await this.#ask({ scope, stream: streamOfTopic(name) })
      // Only a topic has compaction and a limit on its bytes.
      for (const partition of topic?.kind === 'topic' ? this.localOf(topic) : [])
        if (!signal.aborted)
          await attempt(`${name}-${partition}`, deleteIn({ scope, topic: name, partition }))
    }
    for (const [scope = '', name = ''] of Array.from(this.#known.keys(), (key) => key.split('/'))) {
      await attempt(name, deleteInTopic(scope, name))
      signal.throwIfAborted()
    }
    return blocked
  }

  /** For a pass of erasure. Drops the deleted records from these order logs, their bases and their inboxes. Resolves with what has kept some. */
  async erase(
    logs: readonly string[],
    signal: AbortSignal,
    eraseJobs: (partition: Partition) => Promise<void>,
  ): Promise<Obstacle[]> {
    const alone = new Mutex()
    const eraseIn = async (segment: string): Promise<string[]> => {
      using visit = this.visit()
      const partition = await this.#openLog(segment, visit)
      if (partition === undefined) return []
      const reasons = await partition.cleaner.erase(signal, alone)
      const isErased = !(partition instanceof StreamPartition) || (await partition.inbox?.erase()) !== false
      await eraseJobs(partition)
      return isErased || partition.log.isCopy ? reasons : [...reasons, UNFINISHED]
    }
    const found = await mapInParallel(logs, AT_ONCE.partitions, async (segment): Promise<Obstacle[]> => {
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

  /** Asks the controller which partition has this order log. */
  async locate(segment: string): Promise<{ topic: Topic; partition: number } | undefined> {
    const { scope = '', stream = '', home } = parsePartitionSegment(segment) ?? {}
    const topic = await this.#ask({ scope, stream })
    const partition = topic && indexesByHome(topic).get(home!)
    return partition === undefined ? undefined : { topic: topic!, partition }
  }

  /** The partitions of a topic share one call. It does not fill the cache of topics. */
  async #ask({ scope, stream }: StreamName): Promise<Topic | undefined> {
    const key = `${scope}/${stream}`
    const asking = this.#asking.getOrInsertComputed(key, () =>
      nextLoopIteration(this.#env.host.clock).then(() => {
        this.#asking.delete(key)
        return this.#env.topics('describe', { scope, streams: [stream] })
      }),
    )
    return (await asking).topics.find(({ alias }) => alias === undefined)
  }

  /** Like `find`, but it does not count as a use. */
  peek({ scope, topic, partition }: PartitionName): Partition | undefined {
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

  /** Opens the topic's closed partitions that are not at rest. */
  async #wake(scope: string, name: string): Promise<void> {
    const key = `${scope}/${name}`
    const traffic = this.#known.get(key)
    // It goes to the back of the line.
    this.#known.delete(key)
    this.#known.set(key, traffic)
    const topic = await this.#ask({ scope, stream: streamOfTopic(name) })
    const local = topic === undefined ? [] : this.localOf(topic)
    if (local.length === 0 && !this.#open.has(key) && !this.#unchecked.has(key)) this.#known.delete(key)
    const errors = new FirstError()
    const wake = async (index: number): Promise<void> => {
      const at = { scope, topic: name, partition: index }
      const log = this.logOf(topic!, index)
      if (log === undefined || this.isOpen(at) || isAtRest(this.#env, topic!, index, log)) return
      using visit = this.visit()
      const partition = await this.open(at, undefined, visit)
      // A mirror's partition would have to be loaded again for each round.
      if (partition.log.isCopy) this.keep(partition)
      partition.usedMs ??= -Infinity
      // The others wait for their turn in `clean`.
      if (topic!.queues === undefined && !isCompacted(topic!.configs) && this.#isIdle(partition)) {
        visit[Symbol.dispose]()
        await this.#clean(partition, topic)
      }
    }
    await inParallel(local, AT_ONCE.partitions, (index) =>
      wake(index).catch((error: unknown) => void (isNotHere(error) || errors.keep(error))),
    )
    errors.throwIfAny()
  }

  /** With `described`, which is from `describe`, it closes the partition if that is idle and has no work left. */
  async #clean(partition: Partition, described: Topic | undefined): Promise<void> {
    const { log, cleaner } = partition
    const name = { scope: log.topic.scope, topic: log.topic.name, partition: log.index }
    if (this.peek(name) !== partition) return
    // From now on, no visitor closes it. That would forget what the cleaner waits for.
    partition.usedMs ??= -Infinity
    const mayRest = described?.id === log.topic.id && !this.#isBusy(partition)
    if (mayRest) log.setTopic(described)
    const inbox = partition instanceof StreamPartition ? partition.inbox : undefined
    inbox?.clean()
    const lengthsOf = (): string => `${log.isTopic || log.isCopy ? log.state.end : 0} ${inbox?.log.position}`
    const lengths = lengthsOf()
    const task = log.task('cleaning', 'kafka-cleaner')
    const isDone = await this.#env.tasks.run(task, () => cleaner.run().catch(unlessMoving))
    if (!mayRest || !isDone || !cleaner.isSettled || lengthsOf() !== lengths || log.isOver) return
    if (!this.#isIdle(partition) || this.#isBusy(partition) || this.#visitors.has(keyOf(name))) return
    log.snapshotBeforeRest({ isUsed: partition.usedMs > -Infinity })
    stampRest(log, described)
    this.#close(partition)
  }

  #isIdle(partition: Partition): boolean {
    const { host, partitionIdleMs = IDLE_MS.usual } = this.#env
    const idleMs = host.clock.monotonicMs() - (partition.usedMs ?? -Infinity)
    return idleMs >= partitionIdleMs || (idleMs >= IDLE_MS.short && this.#isShort(partition))
  }

  #isShort({ log }: Partition): boolean {
    return this.#env.store.stateMemory.shortage(log.entries.segment.name) !== undefined
  }

  #isBusy(partition: Partition): boolean {
    return partition.isBusy || this.#hooks.isBusy(partition)
  }

  #close({ log }: Partition): void {
    const key = `${log.topic.scope}/${log.topic.name}`
    const open = this.#open.get(key)
    if (!log.isOver) log.snapshotBeforeRest()
    if (!log.isOver && log.isTopic && log.state.copiedTo >= log.state.heldTo)
      this.#closedAt.set(log.entries.segment, log.position)
    log.close(IDLE)
    if (open?.partitions.get(log.index)?.log !== log) return
    open.partitions.delete(log.index)
    if (this.#logs.get(log.entries.segment) === log) this.#logs.delete(log.entries.segment)
    if (open.partitions.size > 0) return
    this.#open.delete(key)
    if (open.traffic.isEmpty) this.#known.set(key, undefined)
  }

  async #openLog(segment: string, visit?: Visit): Promise<Partition | undefined> {
    const { topic, partition = 0 } = (await this.locate(segment)) ?? {}
    return topic && this.open({ scope: topic.scope, topic: topic.name, partition }, undefined, visit)
  }

  async #join(name: PartitionName, visit: Visit | undefined): Promise<Partition> {
    const key = keyOf(name)
    const fixed = name.ifFixed === true ? await this.#describe(name) : undefined
    return this.#opening.getOrInsertComputed(key, () =>
      this.#loadCounted(name, fixed, visit).finally(() => this.#opening.delete(key)),
    )
  }

  async #loadCounted(
    name: PartitionName,
    fixed: Topic | undefined,
    visit: Visit | undefined,
  ): Promise<Partition> {
    const described = fixed ?? (await this.#describe(name))
    await this.#untilServed(described, name.partition)
    const known = this.#open.get(`${name.scope}/${name.topic}`)?.partitions.get(name.partition)
    if (known?.log.isOver === false) return known
    const release = this.#admit(described, name.partition, visit)
    try {
      const partition = await this.#load(name, described)
      const { signal } = partition.log
      if (signal.aborted) release()
      else signal.addEventListener('abort', release)
      return partition
    } catch (error) {
      release()
      throw error
    }
  }

  /** Counts a partition as metadata. Returns the function that ends this. */
  #admit(topic: Topic, index: number, visit: Visit | undefined): () => void {
    const { store } = this.#env
    const name = logNameOf(topic, index)
    const isRunning = this.logOf(topic, index) !== undefined
    // A queue was admitted when it was created, and retention waits for it.
    const isExempt = isRunning ? visit !== undefined || topic.queues !== undefined : visit?.isLook === false
    const shortage = isExempt ? undefined : store.stateMemory.shortage(name, { isRunning })
    if (shortage !== undefined) {
      store.watchFullMemory(name)
      throw new NoMemoryError(Code.KAFKA_STORAGE_ERROR, `Cannot open ${topic.name}-${index}: ${shortage}`)
    }
    store.stateMemory.add(name, OPEN_BYTES)
    return () => store.stateMemory.add(name, -OPEN_BYTES)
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

  async #load(name: PartitionName, described: Topic): Promise<Partition> {
    const { scope, topic: topicName, partition: index } = name
    const env = this.#env
    const { stream, id } = described
    // A seal drains the inboxes while it has the stream's lock, which `open` would wait for.
    const isReady =
      described.kind !== 'topic' && described.mirrorOf === undefined && this.logOf(described, index)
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
    const log = await OrderLog.load(env, this.memory, topic, index).catch((error: unknown) => {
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
    const key = `${scope}/${topicName}`
    const open = this.#open.getOrInsertComputed(key, () => ({
      partitions: new Map(),
      traffic: this.#known.get(key) ?? new TopicTraffic(),
      askedMs: env.host.clock.monotonicMs(),
    }))
    this.#known.set(key, open.traffic)
    open.partitions.set(index, partition)
    this.#logs.set(log.entries.segment, log)
    partition.traffic = open.traffic
    partition.copyInBackground()
    this.#hooks.onOpened(partition)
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

function keyOf({ scope, topic, partition }: PartitionName): string {
  return `${scope}/${topic}/${partition}`
}

function logNameOf(topic: Topic, partition: number): string {
  return partitionSegmentName(topic, topic.partitions[partition]!.home, 'log')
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
