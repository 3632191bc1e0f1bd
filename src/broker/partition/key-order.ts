/**
 * An ordered queue orders each partition on its own. So while a topic has one, a partition takes only the keys that our client
 * would write there.
 *
 * Compaction also needs each key in one partition, but any partitioner will do. So the controller records which came first, a
 * native write or a key that our client would write elsewhere. The partitions then refuse the other.
 */
import { orAborted } from '../../base/concurrency/waiting.ts'
import { Records } from '../../protocol/kafka/batch.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { partitionOfKey } from '../../protocol/kafka/partitioner.ts'
import { orderedQueuesOf, type Partitioner, partitionCounts } from '../../protocol/kafka/topics.ts'
import type { Follower } from './follower.ts'
import type { OrderLog } from './order-log.ts'

/** Outlasts the creation of a queue. */
const EXPECTED_MS = 15_000

export const PARTITIONER_ADVICE =
  "Use the default partitioner of Kafka's Java client, which is partitioner=murmur2_random in librdkafka and kcat"

/** The batch would have been right before partitions were added. */
export class StalePartitionsError extends KafkaError {}

export class KeyOrder {
  readonly #log: OrderLog
  readonly #follower: Follower
  #expectedUntilMs = -Infinity
  /** The epoch of the last growth that is known to be complete. */
  #settledEpoch = 0

  constructor(log: OrderLog, follower: Follower) {
    this.#log = log
    this.#follower = follower
  }

  get isRequired(): boolean {
    const { topic, env } = this.#log
    return orderedQueuesOf(topic).length > 0 || env.host.clock.monotonicMs() < this.#expectedUntilMs
  }

  /** An ordered queue is about to be created. No key may be misplaced between the check of the stored records and that. */
  expectQueue(): void {
    this.#expectedUntilMs = this.#log.env.host.clock.monotonicMs() + EXPECTED_MS
  }

  /** What a batch must wait for. While a topic grows, another partition may still take the same key as an earlier job. */
  obstacle(signal: AbortSignal): Promise<void> | undefined {
    const { sinceEpoch } = this.#log.topic.partitions.at(-1)!
    return sinceEpoch > this.#settledEpoch && this.isRequired ? this.#settle(sinceEpoch, signal) : undefined
  }

  /** Undefined if the topic needs no common partitioner. */
  get partitioner(): Partitioner | 'unclaimed' | undefined {
    const { topic, limits } = this.#log
    if (limits.compaction === undefined || topic.partitions.length === 1) return undefined
    return topic.partitioner ?? 'unclaimed'
  }

  /** Afterwards the topic has a partitioner, which may be the other one. It waits for the stream's lock. */
  async claim(partitioner: Partitioner, signal: AbortSignal): Promise<void> {
    const log = this.#log
    const { scope, stream, id } = log.topic
    const { topic } = await orAborted(log.env.topics('claimKeys', { scope, stream, id, partitioner }), signal)
    log.setTopic(topic)
    if (this.partitioner === 'unclaimed')
      throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, `${topic.name} is changing. Retry`)
  }

  /** The claim that a producer's batch must wait for. It rejects with `KafkaError` if native writers came first. */
  claimFor(batch: Buffer, signal: AbortSignal): Promise<void> | undefined {
    const takesAny = (this.partitioner ?? 'foreign') === 'foreign'
    return takesAny || !this.#hasForeignKey(batch) ? undefined : this.#claimForeign(batch, signal)
  }

  /** Throws `KafkaError` if a producer's batch has a key that belongs elsewhere. */
  check(batch: Buffer): void {
    const { topic, index } = this.#log
    const count = topic.partitions.length
    if (count === 1 || !this.isRequired) return
    const key = findKey(batch, (one) => partitionOfKey(one, count) !== index)
    if (key === undefined) return
    const [queue] = orderedQueuesOf(topic)
    if (queue === undefined)
      throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, `${topic.name} is getting an ordered queue. Retry`)
    const problem = `${topic.name} has the ordered queue ${queue}, so a key of this batch belongs in partition ${partitionOfKey(key, count)} of ${count}, not in ${index}`
    if (partitionCounts(topic).some((earlier) => partitionOfKey(key, earlier) === index))
      throw new StalePartitionsError(
        Code.POLICY_VIOLATION,
        `${problem}. Partitions were added, so refresh the producer's metadata, and send the records again. ${PARTITIONER_ADVICE}`,
      )
    throw new KafkaError(Code.POLICY_VIOLATION, `${problem}. ${PARTITIONER_ADVICE}`)
  }

  /** The number of partitions by which the writers of the current home must route. Undefined if any key is allowed. */
  get partitionsOfHome(): number | undefined {
    const { partitions } = this.#log.topic
    if (partitions.length === 1 || !this.isRequired) return undefined
    const { epoch } = this.#follower
    return partitions.findLastIndex(({ sinceEpoch }) => sinceEpoch <= epoch) + 1
  }

  async #claimForeign(batch: Buffer, signal: AbortSignal): Promise<void> {
    // The producer may have learned of new partitions before this leader.
    await orAborted(this.#follower.refresh.run(), signal)
    if (!this.#hasForeignKey(batch)) return
    if (this.partitioner === 'unclaimed') await this.claim('foreign', signal)
    const { topic, index } = this.#log
    if (this.partitioner === 'native')
      throw new KafkaError(
        Code.POLICY_VIOLATION,
        `${topic.name} is compacted, and Millrace's clients write a key of this batch to another partition than ${index}. ${PARTITIONER_ADVICE}`,
      )
  }

  /** A producer that has yet to learn of new partitions has no other partitioner. */
  #hasForeignKey(batch: Buffer): boolean {
    const { topic, index } = this.#log
    const counts = partitionCounts(topic)
    return (
      findKey(batch, (key) => counts.every((count) => partitionOfKey(key, count) !== index)) !== undefined
    )
  }

  async #settle(epoch: number, signal: AbortSignal): Promise<void> {
    const { env, topic } = this.#log
    await orAborted(env.topics('settle', { scope: topic.scope, stream: topic.stream, id: topic.id }), signal)
    await this.#follower.catchUp(signal)
    this.#settledEpoch = Math.max(this.#settledEpoch, epoch)
  }
}

/** The first key of the batch that matches. `nth` is the record's offset within the batch. `matches` must not keep its key. */
export function findKey(batch: Buffer, matches: (key: Buffer, nth: number) => boolean): Buffer | undefined {
  for (const records = Records.borrowing(batch); records.next();) {
    const { input, keyAt, keyLength, offsetDelta } = records
    if (keyLength < 0) continue
    const key = input.subarray(keyAt, keyAt + keyLength)
    if (matches(key, offsetDelta)) return Buffer.from(key)
  }
  return undefined
}
