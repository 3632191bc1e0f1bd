/** Produce. A request's batches get their offsets before the next request begins, but it does not wait for their fsync. */
import { orAborted } from '../../../base/concurrency/waiting.ts'
import { STREAM_TOKEN_PRODUCER_IDS } from '../../../protocol/access/stream-token-rights.ts'
import type { BatchHeader } from '../../../protocol/kafka/batch.ts'
import type { RequestOf } from '../../../protocol/kafka/codec.ts'
import { Code, InvalidRecordsError, KafkaError } from '../../../protocol/kafka/errors.ts'
import { isRepeated } from '../../../protocol/kafka/repeats.ts'
import { topicNameProblem } from '../../../protocol/kafka/topics.ts'
import { KeyRefusedError } from '../../../broker/inbox/records.ts'
import { NO_BYTES } from '../../../broker/partition/entries.ts'
import { StalePartitionsError } from '../../../broker/partition/key-order.ts'
import type { Appended, AppendOptions, Partition } from '../../../broker/partition/partition.ts'
import type { View } from '../../../broker/partition/view.ts'
import { type Call, type Handlers, ITEMS_AT_ONCE, Pipelined, type Reply } from './call.ts'
import { refusalOfStale } from './stale-producers.ts'

const WAIT_MS = { min: 1000, max: 30_000 }
/** The first version that adds its partitions to the transaction itself (KIP-890). */
const JOINS_FROM = 12
/** The batches of a request share this, because a bad record's error is much larger than the record. */
const NAMED_RECORDS_MAX = 10_000
/** After these, a producer sends the same batch again. */
const RETRIED: ReadonlySet<Code> = new Set([
  Code.CORRUPT_MESSAGE,
  Code.UNKNOWN_TOPIC_OR_PARTITION,
  Code.LEADER_NOT_AVAILABLE,
  Code.NOT_LEADER_OR_FOLLOWER,
  Code.REQUEST_TIMED_OUT,
  Code.NOT_ENOUGH_REPLICAS,
  Code.KAFKA_STORAGE_ERROR,
  Code.MESSAGE_TOO_LARGE,
])

type TopicReply = NonNullable<Reply<'Produce'>['responses']>[number]
type PartitionReply = NonNullable<TopicReply['partitionResponses']>[number]
type Outcome = { readonly topic: string; readonly index: number; readonly batch: Buffer } & (
  | { view: View; appended: Appended }
  | { partition: Partition | undefined; error: unknown }
)

export const PRODUCE_APIS: Handlers = {
  async Produce(request, call) {
    const { acks, timeoutMs, topicData } = request
    const { host, store } = call.broker.env
    const receivedMs = host.clock.monotonicMs()
    const over = new AbortController()
    const ms = Math.min(Math.max(timeoutMs, WAIT_MS.min), WAIT_MS.max)
    const timer = host.clock.setTimer(ms, () =>
      over.abort(new KafkaError(Code.REQUEST_TIMED_OUT, `The partition was not ready within ${ms} ms`)),
    )
    const batches = topicData.reduce((sum, { partitionData }) => sum + partitionData.length, 0)
    const namedMax = Math.ceil(NAMED_RECORDS_MAX / batches)
    const appendAll = (): Promise<Outcome>[] =>
      topicData.flatMap(({ name, partitionData }) =>
        partitionData.map((data) => {
          // Kafka keeps only the last batch of a repeated partition, and acknowledges it. Without a batch, the partition is refused.
          const batch = isRepeated(data) ? NO_BYTES : (data.records ?? NO_BYTES)
          return append(call, request, { name, index: data.index, batch, namedMax }, over.signal)
        }),
      )
    const appending = Promise.all(call.broker.partitions.memory.direct.sharing(appendAll))
    // A wide request ends with its connection, as in `Call.map`. Without acks, a producer may close it as soon as it has sent.
    const isWide = batches > ITEMS_AT_ONCE && acks !== 0
    let outcomes: Outcome[]
    try {
      outcomes = await (isWide ? orAborted(appending, call.session.signal) : appending)
    } catch (reason) {
      over.abort(reason)
      timer.cancel()
      throw reason
    }
    const throttleTimeMs = call.throttle('write')

    const respond = async (): Promise<Reply<'Produce'> | undefined> => {
      const replies = await Promise.all(outcomes.map((outcome) => replyOf(call, outcome, over.signal)))
      timer.cancel()
      const failed = replies.find(({ errorCode }) => errorCode !== undefined)
      if (failed === undefined) {
        store.appendDurations.record(host.clock.monotonicMs() - receivedMs)
        call.charges.stored()
      }
      // A closed connection is the only way to tell such a producer.
      if (acks === 0 && failed !== undefined)
        throw new KafkaError(failed.errorCode as Code, failed.errorMessage!)
      if (acks === 0) return undefined
      return {
        throttleTimeMs,
        responses: topicData.map(({ name, partitionData }) => ({
          name,
          partitionResponses: replies.splice(0, partitionData.length),
        })),
      }
    }
    return new Pipelined(respond())
  },
}

async function append(
  call: Call,
  { acks, transactionalId }: RequestOf<'Produce'>,
  { name: topic, index, batch, namedMax }: { name: string; index: number; batch: Buffer; namedMax: number },
  signal: AbortSignal,
): Promise<Outcome> {
  const { broker, scope, session } = call
  let partition: Partition | undefined
  try {
    if (acks < -1 || acks > 1) throw new KafkaError(Code.INVALID_REQUIRED_ACKS, 'acks must be 0, 1 or all')
    const isStreamToken = session.caller.identity?.isStreamToken === true
    const name = { scope, topic, partition: index, ifFixed: isStreamToken }
    if (broker.partitions.find(name) === undefined) await orAborted(call.requireOnTopic(topic), signal)
    return await broker.aliases.following(name, signal, async (view) => {
      const { log } = view.partition
      call.requireOnStream(topic, log.topic.stream)
      partition = view.partition
      if (
        session.failedBatches.size > 0 &&
        session.failedBatches.hasGap(`${topic}/${index}`, batch, partition.batchLog.state)
      )
        throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'An earlier batch has failed')
      const join = async ({ producerId, producerEpoch }: BatchHeader): Promise<number> => {
        const id = transactionalId!
        const producer = { scope, id, ...call.requireOnId(id, 'WRITE'), producerId, producerEpoch }
        const participants = [{ topic: log.topic.name, partition: index }]
        return broker.joinTransaction(
          { ...producer, participants, mayAdd: call.version >= JOINS_FROM },
          signal,
        )
      }
      const options: AppendOptions = {
        signal,
        name: topic,
        namedMax,
        producerIdEnd: isStreamToken ? STREAM_TOKEN_PRODUCER_IDS : undefined,
        flow: session.flow,
        onLimited: () => call.charges.limited(),
        join: transactionalId === null ? undefined : join,
        claimKeys(claim) {
          const id = transactionalId!
          return broker.call(
            broker.transactions.containerOf(scope, id),
            'claimKeys',
            { ...claim, scope, id },
            signal,
          )
        },
      }
      return { topic, index, batch, view, appended: await partition.append(batch, options) }
    })
  } catch (cause) {
    if (cause instanceof KeyRefusedError) broker.keyRefusals.note(partition!.log.topic)
    const error =
      cause instanceof StalePartitionsError ? refusalOfStale(call, partition!.log.topic, cause) : cause
    noteFailure(call, { topic, index, batch }, error)
    return { topic, index, batch, partition, error }
  }
}

function noteFailure(
  call: Call,
  { topic, index, batch }: Pick<Outcome, 'topic' | 'index' | 'batch'>,
  error: unknown,
): void {
  const isRetried = !(error instanceof KafkaError) || RETRIED.has(codeOf(call, error.code))
  if (isRetried && topicNameProblem(topic) === undefined)
    call.session.failedBatches.add(`${topic}/${index}`, batch)
}

async function replyOf(call: Call, outcome: Outcome, signal: AbortSignal): Promise<PartitionReply> {
  const { index } = outcome
  try {
    if ('error' in outcome) {
      // A refusal is final for most producers, so it must not rest on old state.
      await outcome.partition?.log.confirm()
      throw outcome.error
    }
    const { view, appended } = outcome
    await view.partition.untilStored(signal)
    return {
      index,
      baseOffset: appended.offset === undefined ? noOffsetFor(call) : appended.offset + view.shift,
      logAppendTimeMs: appended.appendTime,
      logStartOffset: view.logStart,
    }
  } catch (error) {
    if ('appended' in outcome || error !== outcome.error) noteFailure(call, outcome, error)
    const { errorCode, errorMessage } = call.failure(error, Code.NOT_LEADER_OR_FOLLOWER)
    const recordErrors = error instanceof InvalidRecordsError ? error.recordErrors : []
    return { index, baseOffset: -1, errorCode: codeOf(call, errorCode), errorMessage, recordErrors }
  }
}

/**
 * librdkafka, Sarama, kafka-go, aiokafka and franz-go before 1.18.1 add each record's index to the base offset, even to -1.
 * Not all of them send their name. So -1 is only for the clients that are known to keep it.
 * Java's takes any other value for an offset.
 */
function noOffsetFor({ session }: Call): number {
  return /^(apache-kafka-java|kafka-python) /.test(session.software ?? '') ? -1 : -(2 ** 40)
}

/** Producers do not expect the codes of a coordinator. */
function codeOf({ version }: Call, code: Code): Code {
  if (code === Code.NOT_COORDINATOR || code === Code.COORDINATOR_NOT_AVAILABLE)
    return Code.NOT_ENOUGH_REPLICAS
  if (code === Code.PRODUCER_FENCED) return Code.INVALID_PRODUCER_EPOCH
  return code === Code.INVALID_TXN_STATE && version >= 11 ? Code.TRANSACTION_ABORTABLE : code
}
