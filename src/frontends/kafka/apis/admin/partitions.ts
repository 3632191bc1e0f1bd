/** The administrative APIs that a partition's leader answers. */
import { orAborted } from '../../../../base/concurrency/waiting.ts'
import { Code, isKafkaError, KafkaError } from '../../../../protocol/kafka/errors.ts'
import type { View } from '../../../../broker/partition/view.ts'
import type { Handlers } from '../call.ts'
import { aliasRefusal } from './outcome.ts'

const HIGH_WATERMARK = -1
const WAIT_MS = { min: 1000, max: 60_000 }
/** Partitions have no directories, and the server's paths are not a client's business. */
const LOG_DIR = '/millrace'

export const PARTITION_APIS: Handlers = {
  async DeleteRecords({ topics, timeoutMs }, call) {
    const timeout = {
      ms: Math.min(Math.max(timeoutMs, WAIT_MS.min), WAIT_MS.max),
      code: Code.REQUEST_TIMED_OUT,
    }
    const trim = async (topic: string, partition: number, asked: number, signal: AbortSignal) => {
      const { log, follower, cleaner } = (await call.open(topic, partition, signal)).partition
      if (log.topic.name !== topic) throw aliasRefusal(topic, log.topic.name)
      // A segment may have the records of other partitions too.
      if (!log.isTopic)
        throw new KafkaError(
          Code.POLICY_VIOLATION,
          `${topic} is a stream, so one partition cannot delete its records. Use \`millrace stream truncate\`, the stream's retention, or a topic`,
        )
      if (!log.limits.isDeleting)
        throw new KafkaError(Code.POLICY_VIOLATION, `The cleanup.policy of ${topic} does not include delete`)
      await follower.catchUp(signal)
      await log.durable()
      signal.throwIfAborted()
      const offset = asked === HIGH_WATERMARK ? log.state.beforeGaps(log.visible.end) : asked
      if (offset < 0 || offset > log.visible.end)
        throw new KafkaError(Code.OFFSET_OUT_OF_RANGE, `${log.name} ends at offset ${log.visible.end}`)
      await orAborted(
        call.audited('topic', topic, () => cleaner.deleteBefore(offset)),
        signal,
      )
      return { lowWatermark: log.state.start }
    }
    const replies = await call.map(topics, async ({ name, partitions }) => {
      const trimmed = await call.mapAll(partitions, async ({ partitionIndex, offset }) => ({
        partitionIndex,
        ...(await call
          .withTimeout(timeout, (signal) => trim(name, partitionIndex, offset, signal))
          .catch((error: unknown) => ({
            lowWatermark: -1,
            ...call.failure(error, Code.NOT_LEADER_OR_FOLLOWER),
          }))),
      }))
      return { name, partitions: trimmed }
    })
    return { topics: replies }
  },

  /** Lists the partitions that this broker leads and that have an order log. It makes none, as that reads the stream. */
  async DescribeLogDirs({ topics: asked }, call) {
    const { broker, scope } = call
    const { partitions } = broker
    const wanted = asked && new Map(asked.map(({ topic, partitions: all }) => [topic, new Set(all)]))
    const names = partitions
      .namesIn(scope)
      .filter((name) => wanted?.has(name) !== false && call.may('topic', name))
    const measure = (topic: string, partition: number) =>
      call
        .withTimeout({ ms: WAIT_MS.max, code: Code.REQUEST_TIMED_OUT }, (signal) =>
          call.look(
            { topic, partition, signal },
            ({ size }) => size,
            (view) => view.partition.cleaner.size(),
          ),
        )
        .then(
          (partitionSize) => [{ partitionIndex: partition, partitionSize }],
          (error: unknown) => {
            call.failure(error, Code.NOT_LEADER_OR_FOLLOWER)
            return []
          },
        )
    const topics = await call.map(names.toSorted(), async (name) => {
      const topic = await broker.topics.findPromptly(scope, name).catch(() => undefined)
      const own = topic === undefined || topic.alias !== undefined ? [] : partitions.localOf(topic)
      const listed = own.filter((index) => wanted?.get(name)!.has(index) !== false)
      return { name, partitions: (await call.mapAll(listed, (index) => measure(name, index))).flat() }
    })
    return { results: [{ logDir: LOG_DIR, topics: topics.filter((topic) => topic.partitions.length > 0) }] }
  },

  /** KIP-664. */
  async DescribeProducers({ topics }, call) {
    const { broker } = call
    const timeout = { ms: WAIT_MS.max, code: Code.REQUEST_TIMED_OUT }
    const producersOf = async (view: View) => {
      const { batchLog, log } = view.partition
      const { state } = batchLog
      const isInbox = batchLog !== log
      return Array.from(state.producers, ([producerId, { epoch, batches, atMs }]) => {
        const [sequence = 0, count = 0, , timestamp] = batches.at(-1) ?? []
        const open = state.open.get(producerId)
        return {
          producerId,
          producerEpoch: epoch,
          lastSequence: (sequence + count - 1) % 2 ** 31,
          lastTimestamp: timestamp ?? Math.floor(broker.env.store.time.toWall(atMs)),
          coordinatorEpoch: -1,
          currentTxnStartOffset: open === undefined ? -1 : isInbox ? view.end : open.firstOffset + view.shift,
        }
      })
    }
    const describe = async (topic: string, partition: number, signal: AbortSignal) => {
      const producers = await call
        .look(
          { topic, partition, signal },
          ({ hasProducers }) => (hasProducers ? undefined : []),
          producersOf,
        )
        .catch(unlessNotFixed)
      return { activeProducers: producers ?? [], errorMessage: null }
    }
    const replies = await call.map(topics, async ({ name, partitionIndexes }) => {
      const described = await call.mapAll(partitionIndexes, async (partitionIndex) => ({
        partitionIndex,
        ...(await call
          .withTimeout(timeout, (signal) => describe(name, partitionIndex, signal))
          .catch((error: unknown) => call.failure(error, Code.NOT_LEADER_OR_FOLLOWER))),
      }))
      return { name, partitions: described }
    })
    return { topics: replies }
  },

  /** There never are any, because a partition moves with its container and no data is copied. */
  ListPartitionReassignments: async () => ({ errorMessage: null, topics: [] }),
}

function unlessNotFixed(error: unknown): undefined {
  if (!isKafkaError(error, Code.OFFSET_NOT_AVAILABLE)) throw error
}
