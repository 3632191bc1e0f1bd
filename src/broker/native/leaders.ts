/** What the leaders of a topic do for the segment store and for the controller, on behalf of native writers. */
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { Backoff, orAborted, sleep, within } from '../../base/concurrency/waiting.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { Code, isKafkaError, KafkaError } from '../../protocol/kafka/errors.ts'
import {
  type Deletion,
  GROWTH_WAIT_MS,
  type HeldRange,
  type PartitionHold,
  partitionSegmentName,
  type Topic,
  type TopicLeaders,
  type Truncation,
} from '../../protocol/kafka/topics.ts'
import { ORDER_LOG } from '../../protocol/segment/segment-attributes.ts'
import { readOnlyText } from '../../protocol/segment/segment-copy.ts'
import { readOnlySourceOf } from '../../segment-store/state/read-only.ts'
import type { Segment } from '../../segment-store/state/segment.ts'
import type { Leader, LeaderRefusal, Leaders } from '../../segment-store/wire/leaders.ts'
import { type BrokerEnv, isMoving, isServed, unknownTopic, untilDurable, withTimeout } from '../env.ts'
import { WAKING_MS } from '../partition/follower.ts'
import { isNotHere, NoMemoryError, type PartitionName, type Partitions } from '../partition/partitions.ts'
import { TopicPartition } from '../partition/topic-partition.ts'
import type { HoldCalls } from '../queues/holds.ts'
import type { QueueCalls } from '../queues/leader.ts'

const READY = { ms: 10_000, code: Code.REQUEST_TIMED_OUT }
/** A leader may be waiting for disk space, which only the maximum of a retention policy can free. */
const HOLD = { ms: 30_000, code: Code.REQUEST_TIMED_OUT }
/** Outlasts a fail-over. */
const COUNT_MS = 20_000
const POLL_MS = 50
const CALLS_AT_ONCE = 32

/** See `Fence.raise`. */
interface Fence {
  readonly admitted: readonly string[]
}

interface Held extends HeldRange {
  /** The open transactions, if the call has set a fence. */
  readonly open?: readonly string[]
}

export interface LeaderCalls {
  /** `log` names the order log of a stream's partition, which may never have been opened. */
  heldRange(request: PartitionName & { log?: string; fence?: Fence | undefined }): Promise<Held>
}

type Calls = LeaderCalls &
  HoldCalls &
  Pick<QueueCalls, 'countJobs'> & { endOffset(request: PartitionName): Promise<object> }

interface Parts {
  readonly env: BrokerEnv
  readonly partitions: Partitions
  readonly queueOrder: Pick<TopicLeaders, 'growthProblem'>
  call<N extends keyof Calls>(
    container: number,
    name: N,
    request: Parameters<Calls[N]>[0],
    signal: AbortSignal,
  ): Promise<Awaited<ReturnType<Calls[N]>>>
  abortTransactionsIn(scope: string, topic: string): Promise<void>
}

export class PartitionLeaders implements Leaders, TopicLeaders {
  readonly #parts: Parts
  /** By order log. */
  readonly #names = new WeakMap<Segment, PartitionName>()

  constructor(parts: Parts) {
    this.#parts = parts
  }

  find(segment: Segment): Leader | undefined {
    const native = this.#opened(segment)?.native
    return native?.isReadyFor(segment) ? native : undefined
  }

  prepare(segment: Segment, options?: { claimsKeys: boolean }): Promise<LeaderRefusal | undefined> {
    return this.#prepare(segment, options).catch(refusalOf)
  }

  async commit(home: Segment, sources: readonly string[]): Promise<LeaderRefusal | undefined> {
    if (this.#isApart(home)) {
      // These are empty, because `prepare` has refused their appends.
      const container = this.#parts.env.store.containerOf(home.name)
      for (const name of sources)
        container.submit({ kind: 'delete', name, type: 'stream', mustBeEmpty: false })
      return undefined
    }
    try {
      const refusal = await this.#prepare(home)
      if (refusal !== undefined) return refusal
      const partition = this.#opened(home)
      return partition === undefined ? 'retry' : await partition.native.commit(sources)
    } catch (error) {
      // A server that is stopping waits for the commit, so that must not be repeated.
      if (this.#parts.env.tasks.signal.aborted) throw error
      return refusalOf(error)
    }
  }

  held(topic: Topic): Promise<HeldRange[]> {
    return this.#held(topic).catch(asUnavailable)
  }

  async queueHold(topic: Topic, partition: number, deletion: Deletion): Promise<PartitionHold | undefined> {
    const broker = this.#parts
    const { signal } = broker.env.tasks
    const request = {
      scope: topic.scope,
      topic: topic.name,
      partition,
      version: topic.queues!.version,
      deletion,
    }
    const answer = broker.call(
      broker.partitions.containerOf(topic, partition).id,
      'queueHold',
      request,
      signal,
    )
    const { hold } = await withTimeout(broker.env.host.clock, HOLD, (late) =>
      orAborted(answer, signal, late),
    ).catch((error: unknown) => {
      const hasEnded = [Code.GROUP_ID_NOT_FOUND, Code.POLICY_VIOLATION].some((code) =>
        isKafkaError(error, code),
      )
      if (isNotHere(error) || hasEnded) return asUnavailable(error)
      throw error
    })
    return hold
  }

  countJobs(topic: Topic, { deletesSegments }: Truncation): Promise<void> {
    const broker = this.#parts
    const { host, tasks } = broker.env
    const hasQueues = (topic.queues?.all.length ?? 0) > 0
    const name = {
      scope: topic.scope,
      topic: topic.name,
      version: hasQueues ? topic.queues!.version : undefined,
      deletesSegments,
    }
    // Otherwise the call matters little to a partition that is moving, which has no follower that rests.
    const isNeeded = hasQueues || deletesSegments
    const isRetried = (error: unknown): boolean => isNeeded && isMoving(error)
    const ask = async (partition: number, over: AbortSignal): Promise<void> => {
      const { id } = broker.partitions.containerOf(topic, partition)
      const backoff = new Backoff(host)
      while (await broker.call(id, 'countJobs', { ...name, partition }, over).then(() => false, isRetried))
        await backoff.wait(over)
    }
    return within(host.clock, isNeeded ? COUNT_MS : WAKING_MS, (over) =>
      orAborted(
        mapInParallel([...topic.partitions.keys()], CALLS_AT_ONCE, (one) => ask(one, over)),
        tasks.signal,
      ),
    )
  }

  async catchUp(topic: Topic): Promise<void> {
    const broker = this.#parts
    const ask = async (partition: number): Promise<void> => {
      const { id } = broker.partitions.containerOf(topic, partition)
      const name = { scope: topic.scope, topic: topic.name, partition }
      await broker.call(id, 'endOffset', name, broker.env.tasks.signal).catch((error: unknown) => {
        if (isMoving(error) || isKafkaError(error, Code.OFFSET_NOT_AVAILABLE))
          throw new ControllerError(
            'unavailable',
            `Kafka's partitions of ${topic.scope}/${topic.name} are catching up. Retry`,
          )
      })
    }
    await mapInParallel([...topic.partitions.keys()], CALLS_AT_ONCE, ask)
  }

  growthProblem(topic: Topic): Promise<string | undefined> {
    return this.#parts.queueOrder.growthProblem(topic).catch(asUnavailable)
  }

  async drain(topic: Topic, { aborts }: { readonly aborts: boolean }): Promise<boolean> {
    const { host, tasks } = this.#parts.env
    const untilMs = host.clock.monotonicMs() + (aborts ? READY.ms : GROWTH_WAIT_MS)
    for (let admitted: string[] = []; ;) {
      const ranges = await this.#held(topic, { admitted }).catch(asUnavailable)
      const isEmpty = ranges.every(({ from, to }) => from >= to)
      // An admitted transaction may begin in a partition that has already answered.
      if (isEmpty && admitted.length === 0) return true
      if (!isEmpty && host.clock.monotonicMs() > untilMs) return false
      // A transaction that is open in one partition may have to write to others before it can end.
      admitted = aborts || isEmpty ? [] : [...new Set(ranges.flatMap(({ open = [] }) => open))]
      if (isEmpty) continue
      if (aborts) await this.#parts.abortTransactionsIn(topic.scope, topic.name).catch(asUnavailable)
      await sleep(host.clock, POLL_MS, tasks.signal).catch(asUnavailable)
    }
  }

  readonly calls: LeaderCalls = {
    heldRange: (request) =>
      withTimeout(this.#parts.env.host.clock, READY, async (signal) => {
        const { env, partitions } = this.#parts
        const container = request.log === undefined ? undefined : env.store.containerOf(request.log)
        // The controller creates that log under the lock that a drain has, so no producer can pass.
        if (container && isServed(env.store, container) && container.find(request.log!) === undefined) {
          if (env.store.isNode) container.touch()
          return orAborted(untilDurable(container, Code.NOT_LEADER_OR_FOLLOWER), signal).then(() => NOTHING)
        }
        using visit = partitions.visit()
        const partition = await partitions.open(request, signal, visit)
        const { log, follower } = partition
        const open = request.fence && partition.raiseFence(request.fence.admitted)
        const held = partition.held({ drains: request.fence !== undefined })
        const range = follower.isSealed ? NOTHING : held
        await orAborted(log.confirm(), signal)
        return { ...range, ...(open && { open }) }
      }),
  }

  #held(topic: Topic, fence?: Fence): Promise<Held[]> {
    const broker = this.#parts
    return mapInParallel([...topic.partitions.keys()], CALLS_AT_ONCE, (partition) =>
      broker
        .call(
          broker.partitions.containerOf(topic, partition).id,
          'heldRange',
          {
            scope: topic.scope,
            topic: topic.name,
            partition,
            ...(topic.kind !== 'topic' && {
              log: partitionSegmentName(topic, topic.partitions[partition]!.home, 'log'),
            }),
            fence,
          },
          broker.env.tasks.signal,
        )
        .catch(async (error: unknown) => {
          // A corrupt partition must not keep its topic from being sealed and deleted.
          if (!isCorruption(error)) throw error
          // A sealed stream could not take the commit of a transaction that is open in that inbox.
          if (fence && topic.kind !== 'topic')
            await broker.abortTransactionsIn(topic.scope, topic.name).catch(() => undefined)
          return NOTHING
        }),
    )
  }

  #opened(segment: Segment): TopicPartition | undefined {
    const { env, partitions } = this.#parts
    const orderLog = env.store.containerOf(segment.name).find(orderLogOf(segment))
    const name = orderLog && this.#names.get(orderLog)
    const partition = name && partitions.find(name)
    return partition instanceof TopicPartition ? partition : undefined
  }

  #prepare(segment: Segment, { claimsKeys = false } = {}): Promise<LeaderRefusal | undefined> {
    const { host } = this.#parts.env
    const orderLog = orderLogOf(segment)
    const hasEnded = (): boolean => segment.sealed || segment.deleted
    return withTimeout(host.clock, READY, async (signal): Promise<LeaderRefusal | undefined> => {
      if (hasEnded()) return undefined
      if (this.#isApart(segment)) {
        await orAborted(this.#replaceHome(orderLog), signal)
        const text = 'The topic has moved to new segments since its promotion. Begin a new transaction'
        return hasEnded() ? undefined : { code: 'invalid-batch', text }
      }
      const { log, native, keyOrder } =
        this.#opened(segment) ?? (await orAborted(this.#open(orderLog), signal))
      const site = readOnlySourceOf(log.entries.segment)
      if (site !== undefined) return { code: 'read-only', text: readOnlyText(site) }
      if (claimsKeys) await keyOrder.claim('native', signal)
      while (!hasEnded() && !native.isReadyFor(segment)) await native.advance(segment, signal)
      return undefined
    })
  }

  async #open(orderLog: string): Promise<TopicPartition> {
    const { topic, partition } = await this.#locate(orderLog)
    const name = { scope: topic.scope, topic: topic.name, partition }
    const opened = await this.#parts.partitions.open(name)
    if (!(opened instanceof TopicPartition) || opened.log.entries.segment.name !== orderLog)
      throw unknownTopic(topic.name)
    this.#names.set(opened.log.entries.segment, name)
    return opened
  }

  /** A former mirror with another number of containers may have a home apart from its order log. */
  #isApart(segment: Segment): boolean {
    const { store } = this.#parts.env
    return store.containerOf(orderLogOf(segment)) !== store.containerOf(segment.name)
  }

  async #replaceHome(orderLog: string): Promise<void> {
    const { topic, partition } = await this.#locate(orderLog)
    await this.#parts.env.topics('open', {
      scope: topic.scope,
      stream: topic.stream,
      id: topic.id,
      partition,
    })
  }

  async #locate(orderLog: string): Promise<{ topic: Topic; partition: number }> {
    const found = await this.#parts.partitions.locate(orderLog)
    if (found === undefined) throw unknownTopic(orderLog)
    return found
  }
}

const NOTHING: HeldRange = { from: 0, to: 0 }

function orderLogOf({ name, attributes }: Segment): string {
  const [scope = '', stream = ''] = name.split('/', 2)
  return partitionSegmentName({ scope, stream }, Number(attributes.get(ORDER_LOG)), 'log')
}

function isCorruption(error: unknown): boolean {
  const { code } = error as { readonly code?: unknown }
  return code === 'damaged' || code === 'data-loss' || isKafkaError(error, Code.KAFKA_STORAGE_ERROR)
}

/** Throws an error that it does not know. */
function refusalOf(error: unknown): LeaderRefusal {
  if (isMoving(error) || isNotHere(error) || isKafkaError(error, READY.code)) return 'retry'
  if (error instanceof NoMemoryError) return { code: 'memory-full', text: error.message }
  if (isCorruption(error)) return { code: 'data-loss', text: (error as Error).message }
  throw error
}

function asUnavailable(error: unknown): never {
  throw error instanceof KafkaError ? new ControllerError('unavailable', error.message) : error
}
