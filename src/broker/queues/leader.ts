/** The queues of the partitions that this node leads, and the calls by which any node reaches them. */
import { LruCache } from '../../base/collections/lru.ts'
import { ByteBudget } from '../../base/concurrency/byte-budget.ts'
import { Mutex } from '../../base/concurrency/mutex.ts'
import { nextLoopIteration, orAborted, within } from '../../base/concurrency/waiting.ts'
import type {
  PartitionReport,
  ReceivedJob,
  ReceiveRequest,
  SettleResult,
  Subscription,
  StreamQueues,
  Verdict,
} from '../../protocol/admin/queues.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { mirrorProblem } from '../../protocol/kafka/topics.ts'
import { pack, packedBytesOf } from '../../protocol/segment/envelope.ts'
import type { Partition } from '../partition/partition.ts'
import type { PartitionName, Partitions } from '../partition/partitions.ts'
import { offsetOf, type RecordsBroker } from '../partition/records.ts'
import { beforeTruncation, NUMBERING_MS } from '../partition/truncations.ts'
import { View } from '../partition/view.ts'
import { startOfArrival } from './arrival.ts'
import { jobIdsOf } from './delivery/job-ids.ts'
import { Jobs, SLICE_JOBS, type Start } from './jobs.ts'
import { reportWithUnread } from './operations/unread.ts'
import {
  type Demand,
  type LeasedRecord,
  type Offer,
  PartitionQueue,
  type QueueParts,
} from './partition-queue.ts'
import { RecordCache } from './records.ts'
import { QueueTable } from './table.ts'

/** A segment on a failed node must not hold up the jobs that are there already. */
const CATCH_UP_MS = 1000
const RELEASED_LEASES_MAX = 10_000

export interface QueuePartition extends PartitionName {
  readonly queue: string
  /** The leader first asks the controller, if its `StreamQueues` are older. */
  readonly version?: number | undefined
}

export interface PartitionOffer extends Offer {
  readonly partition: number
}

type OfferRequest = Omit<QueuePartition, 'partition'> &
  Omit<ReceiveRequest, 'stream'> & { readonly partitions: readonly number[] }

/** They reject with GROUP_ID_NOT_FOUND if the stream has no such queue. */
export interface QueueCalls {
  /** Waits until one of the partitions has a job, or all are finished. It rejects only if no partition has a job. */
  offerJobs(request: OfferRequest, signal?: AbortSignal): Promise<{ offers: PartitionOffer[] }>
  takeJobs(
    request: QueuePartition & Demand & Parameters<PartitionQueue['take']>[1],
  ): Promise<{ jobs: Omit<ReceivedJob, 'receipt'>[]; leaseMs: number; attempts: number; hasRate: boolean }>
  /** Undoes `takeJobs`, also if that arrives later. */
  releaseJobs(request: QueuePartition & { leases: readonly string[] }): Promise<object>
  settleJobs(
    request: QueuePartition & {
      batches: readonly (Verdict & { lease: string; offsets: readonly number[] })[]
    },
  ): Promise<{ results: SettleResult[] }>
  /** See `TopicLeaders.countJobs`. `version` is undefined for a stream without queues. */
  countJobs(
    request: PartitionName & { version: number | undefined; deletesSegments?: boolean },
  ): Promise<object>
  /** With `catchUp`, all events that were acknowledged before the call have offsets. For `readAhead`, see `reportWithUnread`. */
  reportQueue(
    request: QueuePartition & { catchUp: boolean; readAhead?: boolean; withHistory?: boolean },
    signal?: AbortSignal,
  ): Promise<PartitionReport>
}

type QueueLeaderParts = RecordsBroker & {
  readonly partitions: Partitions
  readonly queueOrder: Pick<QueueParts, 'survey'>
} & Pick<QueueParts, 'deadLetters'>

interface Loaded {
  readonly table: QueueTable
  readonly queues: Map<string, PartitionQueue>
  readonly loading: Mutex
  /** The newest that the partition has seen. The controller's answers can arrive out of order. */
  subscriptions: StreamQueues
}

export class QueueLeader {
  readonly #parts: QueueLeaderParts
  readonly #loaded = new WeakMap<Partition, Loaded>()
  /** Both are created on first use, because the broker has no `env` yet when it creates this. */
  #cache: RecordCache | undefined
  #taking: ByteBudget | undefined
  readonly #released = new LruCache<string, true>(RELEASED_LEASES_MAX)

  constructor(parts: QueueLeaderParts) {
    this.#parts = parts
  }

  /** Rejects with GROUP_ID_NOT_FOUND, or like `Partitions.open`. */
  async open(name: QueuePartition, signal?: AbortSignal): Promise<PartitionQueue> {
    const partition = await this.#parts.partitions.open({ ...name, ifFixed: true }, signal)
    const { subscriptions, queues } = this.#current(partition)
    if (subscriptions.version < (name.version ?? 0) || !queues.has(name.queue))
      await orAborted(partition.follower.refresh.run(), signal)
    return (
      this.#current(partition).queues.get(name.queue) ?? orAborted(this.#load(partition, name.queue), signal)
    )
  }

  /** The queues of a partition, also those that no request has opened. It removes the state of deleted ones. */
  async allOf(partition: Partition): Promise<PartitionQueue[]> {
    if (partition.log.topic.queues === undefined || partition.log.isCopy) return []
    return Promise.all(
      this.#current(partition).subscriptions.all.map(({ queue }) => this.#load(partition, queue)),
    )
  }

  /**
   * Calls `change` unless the partition has the queue, and resolves with whether it has done so. The queue's first cursor is
   * stored either before this or after it.
   */
  beforeCreation(partition: Partition, queue: string, change: (table: QueueTable) => void): Promise<boolean> {
    const { loading, table } = this.#current(partition)
    return loading.run(async () => {
      if (this.#current(partition).subscriptions.all.some((one) => one.queue === queue)) return false
      change(table)
      return true
    })
  }

  /** Those of `allOf` that are in memory. The periodic pass loads the others. */
  loadedOf(partition: Partition): PartitionQueue[] {
    return [...(this.#loaded.get(partition)?.queues.values() ?? [])].filter(({ signal }) => !signal.aborted)
  }

  readonly calls: QueueCalls = {
    offerJobs: async (request, signal) => ({ offers: await this.#offers(request, signal) }),

    takeJobs: async (request) => {
      const queue = await this.open(request)
      const taken = await this.#take(queue, request)
      const bytes = taken.reduce((sum, { record }) => sum + packedBytesOf(record), 0)
      queue.partition.countInReadRate(taken.length, bytes)
      const idOf = jobIdsOf(queue.log)
      const jobs = taken.map(({ record, attempt }) => ({
        id: idOf(record.offset, record),
        partition: request.partition,
        offset: record.offset,
        attempt,
        event: pack(record).toString('base64'),
      }))
      const { leaseMs, attempts, jobsPerSecond } = queue.jobs.policy
      return { jobs, leaseMs, attempts, hasRate: typeof jobsPerSecond === 'number' }
    },

    releaseJobs: async (request) => {
      for (const lease of request.leases) this.#released.set(lease, true)
      const queue = await this.open(request)
      await queue.release(request.leases)
      await queue.durable()
      return {}
    },

    settleJobs: async (request) => {
      const queue = await this.open(request)
      const results = request.batches.flatMap((batch) => queue.settle(batch.offsets, batch.lease, batch))
      // A replaced leader would refuse the leases that its successor has given.
      await Promise.all([queue.durable(), results.includes('ok') ? undefined : queue.log.confirm()])
      return { results }
    },

    countJobs: async ({ version, deletesSegments = false, ...name }) => {
      if (version === undefined) {
        await beforeTruncation(this.#parts.partitions, name, { deletesSegments })
        return {}
      }
      const partition = await this.#parts.partitions.open(name)
      const { log, follower } = partition
      if ((log.topic.queues?.version ?? 0) < version) await follower.refresh.run()
      if ((await this.allOf(partition)).length === 0 && !deletesSegments) return {}
      let isLevel = false
      await within(log.env.host.clock, NUMBERING_MS, (over) =>
        follower.catchUp(over).then(() => {
          isLevel = true
        }),
      )
      if (!isLevel) await follower.countBacklog()
      await log.durable()
      return {}
    },

    reportQueue: async (request, signal) => {
      const queue = await this.open(request, signal)
      if (request.catchUp) {
        await this.#catchUp(request, signal)
        // `lost` follows the log start. An entry that cannot be read must not hide the report.
        await within(this.#parts.env.host.clock, CATCH_UP_MS, () => queue.partition.cleaner.trim())
      }
      if (request.catchUp && queue.generations.isBlocking) await queue.generations.update()
      const report = request.readAhead === true ? await reportWithUnread(queue) : queue.report()
      await queue.durable()
      return request.withHistory === true ? { ...report, history: queue.history.report() } : report
    },
  }

  async #take(
    queue: PartitionQueue,
    request: Parameters<QueueCalls['takeJobs']>[0],
  ): Promise<LeasedRecord[]> {
    let heldBytes = 0
    this.#taking ??= new ByteBudget({ bytesMax: this.#parts.env.budget.leases })
    const taking = this.#taking
    try {
      const taken = await queue.take(request, request, async (bytes) => {
        await taking.acquire(bytes, { signal: queue.signal })
        heldBytes = bytes
        if (this.#released.peek(request.lease))
          throw new KafkaError(Code.REQUEST_TIMED_OUT, 'The worker has cancelled this receive')
      })
      if (taken.length > 0) await queue.durable()
      return taken
    } finally {
      taking.release(heldBytes)
    }
  }

  async #offers(request: OfferRequest, signal: AbortSignal | undefined): Promise<PartitionOffer[]> {
    const { clock } = this.#parts.env.host
    const untilMs = clock.monotonicMs() + request.waitMs
    const { scope, topic, version, worker, limit, isIdle, skipsIsolated, until } = request
    const ask = async (partition: number, catchUp: boolean) => {
      const name = { scope, topic, partition, queue: request.queue, version }
      const demand = { worker, limit, isIdle, skipsIsolated, until: until && (until[partition] ?? 0) }
      const queue = await this.open(name, signal)
      if (catchUp && queue.jobs.ready.size < limit)
        await within(clock, CATCH_UP_MS, (over) => this.#catchUp(name, over))
      const offer = { ...(await queue.offer(demand)), partition }
      if (offer.isFinished) await queue.durable()
      return { queue, demand, offer }
    }
    for (let catchUp = request.catchUp === true; ; catchUp = false) {
      const asked = await Promise.allSettled(request.partitions.map((partition) => ask(partition, catchUp)))
      const found = asked.flatMap((one) => (one.status === 'fulfilled' ? [one.value] : []))
      const offers = found.map(({ offer }) => offer)
      if (offers.some(hasJobs)) return offers
      for (const one of asked) if (one.status === 'rejected') throw one.reason
      const unfinished = found.filter(({ offer }) => !offer.isFinished)
      const leftMs = untilMs - clock.monotonicMs()
      if (unfinished.length === 0 || leftMs <= 0) return offers
      const { promise, resolve } = Promise.withResolvers<void>()
      const stops = unfinished.map(({ queue, demand }) => queue.wait(demand, resolve))
      await within(clock, Math.ceil(leftMs), (over) => orAborted(promise, signal, over))
      for (const stop of stops) stop()
      signal?.throwIfAborted()
    }
  }

  async #catchUp(name: PartitionName, signal: AbortSignal | undefined): Promise<void> {
    const { follower, log } = await this.#parts.partitions.open(name, signal)
    await follower.catchUp(signal)
    if (log.visible.stable < log.state.stable) await log.durable()
  }

  /** Applies what the partition has last heard from the controller. */
  #current(partition: Partition): Loaded {
    const { log } = partition
    log.requireWritable()
    const loaded = this.#loaded.getOrInsertComputed(partition, () => ({
      table: new QueueTable(log),
      queues: new Map(),
      loading: new Mutex(),
      subscriptions: { version: 0, all: [] },
    }))
    const { version = 0, all = [], dormant = [] } = log.topic.queues ?? {}
    if (version <= loaded.subscriptions.version) return loaded
    loaded.subscriptions = { version, all }
    const policies = new Map(all.map(({ id, policy }) => [id, policy]))
    for (const [name, queue] of loaded.queues)
      if (policies.has(queue.id)) {
        queue.jobs.policy = policies.get(queue.id)!
        queue.changed()
      } else {
        queue.close(noQueue(partition, name))
        loaded.queues.delete(name)
      }
    loaded.table.removeAll(
      (id) => id <= version && !policies.has(id) && !dormant.some((one) => one.id === id),
    )
    return loaded
  }

  #load(partition: Partition, name: string): Promise<PartitionQueue> {
    const { loading, queues, table } = this.#current(partition)
    const find = (): Subscription | undefined =>
      this.#current(partition).subscriptions.all.find(({ queue }) => queue === name)
    return loading.run(async () => {
      for (let subscription = find(); !queues.has(name); subscription = find()) {
        if (partition.log.isOver) throw partition.log.signal.reason
        if (subscription === undefined) throw noQueue(partition, name)
        const { id, policy } = subscription
        const stored = table.read(id)
        if (stored === undefined) {
          const start = await this.#startOf(partition, subscription)
          const cancelled = table.cancelledFor(name)
          if (find()?.id === id) table.write(id, [], { ...start, discarded: 0, lost: 0, cancelled })
          continue
        }
        if (table.cancelledFor(name) !== undefined) table.setCancelledFor(name, undefined)
        const jobs = new Jobs(policy, stored.cursor)
        let pauseAt = SLICE_JOBS
        for (const page of stored.pages) {
          jobs.restore(page)
          if (jobs.all.size < pauseAt) continue
          pauseAt += SLICE_JOBS
          await nextLoopIteration(partition.log.env.host.clock)
        }
        const current = find()
        if (current?.id !== id || partition.log.isOver) continue
        jobs.policy = current.policy
        this.#cache ??= new RecordCache(this.#parts.env.budget.jobs)
        const parts = {
          partition,
          table,
          cache: this.#cache,
          deadLetters: this.#parts.deadLetters,
          survey: this.#parts.queueOrder.survey,
        }
        queues.set(name, new PartitionQueue(parts, current, jobs))
      }
      return queues.get(name)!
    })
  }

  /** Work on a long stream begins at its head before all its events have offsets. */
  async #startOf(partition: Partition, { from, partitions, isShareGroup }: Subscription): Promise<Start> {
    const { log, cleaner } = partition
    // Every event of a later partition is a job, even if it is deleted by now.
    if (log.index >= partitions) return { next: 0 }
    if (from !== 'head')
      // Kafka defines a share group's `by_duration` by the records' timestamps.
      return from === 'tail' || isShareGroup
        ? { next: await offsetOf(this.#parts, new View(partition), from, log.signal) }
        : startOfArrival(partition, from.ms, log.signal)
    await cleaner.trim()
    return { next: log.state.start }
  }
}

export function hasJobs({ ready, hasIsolated }: Offer): boolean {
  return ready > 0 || hasIsolated
}

function noQueue({ log: { topic } }: Partition, queue: string): KafkaError {
  if (topic.mirrorOf !== undefined)
    return new KafkaError(Code.POLICY_VIOLATION, mirrorProblem(topic.name, topic.mirrorOf))
  return new KafkaError(
    Code.GROUP_ID_NOT_FOUND,
    `The stream ${topic.scope}/${topic.name} has no queue ${queue}`,
  )
}
