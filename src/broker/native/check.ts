/** Which native events a topic takes. A transaction's events are checked when they are written, because its commit must not fail. */
import type { InvalidEvent } from '../../protocol/admin/schemas.ts'
import { hasTooManyElements, VALUE_BYTES_MAX } from '../../protocol/kafka/batch.ts'
import { Events } from '../../protocol/kafka/envelopes.ts'
import { partitionOfKey } from '../../protocol/kafka/partitioner.ts'
import type { OrderLog } from '../partition/order-log.ts'

/** The batches of one append share a frame, and can have twice its size. No client sends more. */
const APPEND_BYTES_MAX = 11 * 1024 * 1024

/** With `partitions`, each key must belong in this partition. */
export function firstInvalid(
  { topic, limits, env, index: partition }: OrderLog,
  data: Buffer,
  partitions: number | undefined,
): InvalidEvent | undefined {
  if (data.length > APPEND_BYTES_MAX)
    return {
      index: undefined,
      reason: `is in an append of more than ${APPEND_BYTES_MAX} bytes, which a topic does not take`,
    }
  // Kafka's defaults do not apply: a topic takes what other streams take, unless it has its own limit.
  const own = (config: string): number => Number(topic.configs[config] ?? Infinity)
  const bytesMax = own('max.message.bytes')
  const nowMs = env.store.time.wallNow()
  const earliestMs = nowMs - own('message.timestamp.before.max.ms')
  const latestMs = nowMs + own('message.timestamp.after.max.ms')
  const events = new Events(data)
  const problem = (): string | undefined => {
    const { metadataBytes, valueLength } = events
    if (events.isMalformed) return 'has a malformed envelope'
    // A header takes 6 bytes more in an envelope than in a batch.
    const { headerCount } = events
    if (hasTooManyElements(headerCount, metadataBytes - 6 * headerCount + valueLength))
      return `has ${headerCount} headers, which is too many for its size`
    if (valueLength > VALUE_BYTES_MAX)
      return `has ${valueLength} bytes, but the limit of a topic is ${VALUE_BYTES_MAX}`
    if (metadataBytes + valueLength > bytesMax)
      return `is larger than the topic's max.message.bytes, ${bytesMax}`
    if (events.keyLength < 0 && limits.compaction !== undefined)
      return `has no key, but ${topic.name} is compacted. Write it with a key`
    if (
      partitions !== undefined &&
      events.keyLength >= 0 &&
      partitionOfKey(data.subarray(events.keyAt), partitions, events.keyLength) !== partition
    )
      return `has a key of another partition, but ${topic.name} has an ordered queue. Write it with Millrace's client or a Kafka producer`
    const timestamp = limits.usesAppendTime ? nowMs : events.timestampOr(nowMs)
    if (timestamp === -1 || (timestamp >= earliestMs && timestamp <= latestMs)) return undefined
    return `has a time that the topic's message.timestamp.${timestamp < earliestMs ? 'before' : 'after'}.max.ms does not allow`
  }
  for (let index = 0; events.next(); index++) {
    const reason = problem()
    if (reason !== undefined) return { index, reason }
  }
  if (events.end === data.length) return undefined
  return {
    index: undefined,
    reason: 'is incomplete. A topic takes only whole events, so use a plain stream for a byte writer',
  }
}
