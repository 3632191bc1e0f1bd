/** What an ordered queue needs from all its partitions together. It runs on any node. */
import { LruCache } from '../../../base/collections/lru.ts'
import { CoalescedRuns } from '../../../base/concurrency/queues.ts'
import type { QueueSource, QueueStart } from '../../../protocol/admin/queues.ts'
import { rejection } from '../../../protocol/controller/rejection.ts'
import { ControllerError } from '../../../protocol/controller/service.ts'
import { orderedQueuesOf, partitionCounts, type Topic } from '../../../protocol/kafka/topics.ts'
import { isMoving, unlessMoving } from '../../env.ts'
import { PARTITIONER_ADVICE } from '../../partition/key-order.ts'
import type { Partitions } from '../../partition/partitions.ts'
import { offsetOf, type RecordsBroker } from '../../partition/records.ts'
import { TopicPartition } from '../../partition/topic-partition.ts'
import { View } from '../../partition/view.ts'
import { startOfArrival } from '../arrival.ts'
import type { Rewind } from '../jobs.ts'
import type { QueueLeader, QueuePartition } from '../leader.ts'
import { hasUnreadDelay } from '../operations/unread.ts'
import type { PartitionQueue } from '../partition-queue.ts'
import { eachPartition, type Queues } from '../queues.ts'
import type { Counted, KeyCheck, OrderCalls, Place } from './calls.ts'
import { type GenerationGate, hasGenerations, type Progress, type Survey } from './generations.ts'
import { firstMisplaced } from './placement.ts'

const SURVEYS_MAX = 1000

type Parts = RecordsBroker & {
  readonly partitions: Partitions
  readonly queues: Queues
  readonly queueLeader: QueueLeader
}

export class QueueOrder {
  readonly #broker: Parts
  /** The partitions of a node share a survey. */
  readonly #surveys = new LruCache<string, CoalescedRuns<Progress>>(SURVEYS_MAX)

  constructor(broker: Parts) {
    this.#broker = broker
  }

  readonly survey: Survey = (topic, queue, confirms) => {
    const partitions = topic.partitions.length
    const key = `${topic.id} ${topic.queues!.version} ${partitions} ${confirms} ${queue}`
    const runs =
      this.#surveys.get(key) ??
      new CoalescedRuns(async () => {
        const all = await eachPartition(topic, (partition) =>
          this.#broker.queues.call('queueProgress', topic, { queue, partition, partitions, confirms }),
        )
        const first = Math.min(...all.map((one) => one.first))
        const running = Math.max(...all.map((one) => one.running))
        return { first, running, hasFailed: all.every((one) => one.first > first || one.hasFailed) }
      })
    this.#surveys.set(key, runs)
    return runs.run()
  }

  /** Call just before an ordered queue is created. Rejects with `conflict` if one of its keys could be in two partitions. */
  async prepareStart(topic: Topic, queue: string, from: QueueStart, byTimestamp: boolean): Promise<void> {
    // Producers notice nothing of a queue that the first pass refuses. The second reads only what has arrived since.
    for (const expectsQueue of [false, true]) {
      const problem = await this.#keyProblem(topic, () => from, { byTimestamp, expectsQueue })
      if (problem !== undefined) throw cannotOrder(topic, queue, problem)
    }
  }

  /** Call after that. A partition that was opened in between has not expected the queue, so a misplaced key undoes the creation. */
  async confirmStart(source: QueueSource, isOnlyStream: boolean): Promise<void> {
    const { queues } = this.#broker
    const { scope, queue, stream } = source
    const topic = await queues.topicOf(source, Infinity)
    const problem = await this.#keyProblem(topic, () => 'tail', { created: queue })
    if (problem === undefined) return
    await queues.delete({ scope, queue, ...(!isOnlyStream && { stream }) })
    throw cannotOrder(topic, queue, problem)
  }

  /** Runs the reset of a queue's partitions to these places. Rejects with `conflict` like `prepareStart`. */
  async resetting<T>(
    topic: Topic,
    queue: string,
    placeOf: (partition: number) => Place | undefined,
    reset: () => Promise<T>,
  ): Promise<T> {
    const problem =
      orderedQueuesOf(topic).includes(queue) && (await this.#keyProblem(topic, placeOf, { queue }))
    if (problem)
      throw rejection(
        'conflict',
        `The ordered queue ${topic.scope}/${queue} cannot go back that far: ${problem}. Run those jobs with an unordered queue`,
      )
    return this.whileSuspended(topic, queue, 'reset', reset)
  }

  /** Runs a change that brings finished jobs back. A partition must not run them before the others have their earlier ones. */
  async whileSuspended<T>(topic: Topic, queue: string, kind: Rewind, change: () => Promise<T>): Promise<T> {
    const { env, queues } = this.#broker
    if (!hasGenerations(topic, queue)) return change()
    const token = env.host.random.bytes(6).toString('base64url')
    const request = { queue, partitions: topic.partitions.length, token }
    await eachPartition(topic, (partition) =>
      queues.call('suspendQueue', topic, { ...request, partition }),
    ).catch(async (error: unknown) => {
      await this.resume(topic, queue, undefined, token).catch(unlessMoving)
      throw error
    })
    const result = await change().catch(async (error: unknown) => {
      // A redrive that stops with a refusal may need its jobs to run before it can continue.
      if (error instanceof ControllerError && !isMoving(error)) await this.resume(topic, queue, kind, token)
      throw error
    })
    await this.resume(topic, queue, kind, token)
    return result
  }

  /** Ends a suspension. A redrive also calls it last, because an interrupted one may have left it nothing else to do. */
  async resume(topic: Topic, queue: string, completes: Rewind | undefined, token = ''): Promise<void> {
    const { queues } = this.#broker
    const request = { queue, partitions: topic.partitions.length, token, completes }
    if (hasGenerations(topic, queue))
      await eachPartition(topic, (partition) => queues.call('resumeQueue', topic, { ...request, partition }))
  }

  /** See `TopicLeaders.growthProblem`. */
  async growthProblem(topic: Topic): Promise<string | undefined> {
    for (const queue of orderedQueuesOf(topic)) {
      const reports = await eachPartition(topic, (partition) =>
        this.#broker.queues.call('reportQueue', topic, { queue, partition, catchUp: true, readAhead: true }),
      )
      let status = (['failed', 'delayed'] as const).find((one) => reports.some((report) => report[one] > 0))
      if (status === undefined) {
        const found = await eachPartition(topic, (partition) =>
          this.#broker.queues.call('findUnreadDelay', topic, { queue, partition }),
        )
        if (found.some(({ exists }) => exists)) status = 'delayed'
      }
      if (status !== undefined)
        return `the ordered queue ${queue} has ${status} jobs, and all later jobs would wait for them. ${status === 'failed' ? 'Retry them' : 'Let them run'} first`
    }
    return undefined
  }

  readonly calls: OrderCalls = {
    queueProgress: async (request) => {
      const queue = await this.#open(request)
      const progress = queue.generations.progress()
      if (request.confirms) await Promise.all([queue.durable(), queue.log.confirm()])
      return progress
    },

    suspendQueue: (request) => this.#changeGate(request, (gate) => gate.suspend(request.token)),
    resumeQueue: (request) =>
      this.#changeGate(request, (gate) => gate.resume(request.token, request.completes)),

    findUnreadDelay: async (request) => ({
      exists: await hasUnreadDelay(await this.#broker.queueLeader.open(request)),
    }),

    checkKeys: async ({ from, queue, created, byTimestamp, expectsQueue, partitions, ...name }) => {
      const broker = this.#broker
      const partition = await broker.partitions.open(name)
      const { log, follower } = partition
      if (log.topic.partitions.length < partitions) await follower.refresh.run()
      if (expectsQueue && partition instanceof TopicPartition) partition.keyOrder.expectQueue()
      await follower.catchUp(log.signal)
      const startOf = async (one: string): Promise<number> =>
        (await broker.queueLeader.open({ ...name, queue: one })).jobs.start
      const first = await (created !== undefined
        ? startOf(created)
        : typeof from === 'object' && !byTimestamp
          ? startOfArrival(partition, from.ms, log.signal).then(({ next }) => next)
          : offsetOf(broker, new View(partition), from, log.signal))
      const end = queue === undefined ? log.state.end : await startOf(queue)
      await log.confirm()
      return { misplaced: await firstMisplaced(partition, first, end) }
    },
  }

  async #changeGate(
    request: QueuePartition & Counted,
    change: (gate: GenerationGate) => void,
  ): Promise<object> {
    const queue = await this.#open(request)
    change(queue.generations)
    queue.changed()
    await queue.durable()
    return {}
  }

  async #open(request: QueuePartition & Counted): Promise<PartitionQueue> {
    const queue = await this.#broker.queueLeader.open(request)
    if (queue.log.topic.partitions.length < request.partitions) await queue.partition.follower.refresh.run()
    return queue
  }

  async #keyProblem(
    topic: Topic,
    placeOf: (partition: number) => Place | undefined,
    how: KeyCheck,
  ): Promise<string | undefined> {
    const { queues } = this.#broker
    const partitions = topic.partitions.length
    // In a stream the server places the keys, so only added partitions have moved any.
    const isPlaced = topic.kind !== 'topic' && partitionCounts(topic).length === 1
    if (partitions === 1 || isPlaced) return undefined
    const found = await eachPartition(topic, async (partition) => {
      const from = placeOf(partition)
      if (from === undefined) return undefined
      return (await queues.call('checkKeys', topic, { ...how, partition, partitions, from })).misplaced
    })
    const partition = found.findIndex((offset) => offset !== undefined)
    if (partition < 0) return undefined
    const why =
      topic.kind === 'topic' ? 'is not in the partition of its key' : 'is from before partitions were added'
    return `the record ${partition}:${found[partition]} of ${topic.scope}/${topic.name} ${why}, so a key can be in two partitions`
  }
}

function cannotOrder({ scope, kind }: Topic, queue: string, problem: string): Error {
  const advice = kind === 'topic' ? `. ${PARTITIONER_ADVICE}` : ''
  return rejection(
    'conflict',
    `The queue ${scope}/${queue} cannot be ordered: ${problem}. Stop the producers, let an unordered queue finish the stored jobs, and delete it. Then create this queue with from: 'tail', and restart the producers${advice}`,
  )
}
