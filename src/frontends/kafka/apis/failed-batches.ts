/**
 * The batches of one connection that have failed, and that their producer will send again. The batches in flight behind such a
 * batch must get a retriable error too, for two reasons:
 *
 * - A partition accepts any sequence from a producer that it does not know, so they could overtake it (KAFKA-14359).
 * - After OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka raises its epoch and renumbers its unacknowledged batches in all partitions.
 *   A batch that was stored, but whose acknowledgement was lost, would then be stored again.
 */
import { LruCache } from '../../../base/collections/lru.ts'
import { BATCH_HEADER_BYTES, type BatchHeader, headerOf } from '../../../protocol/kafka/batch.ts'
import { isAfter, type LogState } from '../../../broker/partition/log-state.ts'

const PARTITIONS_MAX = 1000

interface Failure extends Pick<BatchHeader, 'producerId' | 'producerEpoch'> {
  /** The lowest sequence that has failed, and the one that has failed most recently. */
  readonly lowest: number
  readonly latest: number
}

/** Keys are `topic/partition`. */
export class FailedBatches {
  /** The entry of a partition that has moved away stays until it is evicted. */
  readonly #failures = new LruCache<string, Failure>(PARTITIONS_MAX)

  get size(): number {
    return this.#failures.size
  }

  add(key: string, batch: Buffer): void {
    if (batch.length < BATCH_HEADER_BYTES) return
    const header = headerOf(batch)
    const { producerId, producerEpoch, baseSequence: latest } = header
    if (producerId < 0) return
    const earlier = this.#find(key, header)
    const lowest = earlier !== undefined && isAfter(latest, earlier.lowest) ? earlier.lowest : latest
    this.#failures.set(key, { producerId, producerEpoch, lowest, latest })
  }

  /** Whether the batch must wait for the retry of an earlier one. If not, that failure is forgotten. A relay has no `state`. */
  hasGap(key: string, batch: Buffer, state?: LogState): boolean {
    if (batch.length < BATCH_HEADER_BYTES) return false
    const header = headerOf(batch)
    const failure = this.#find(key, header)
    if (failure === undefined) return false
    const { producerId, baseSequence } = header
    // Retries begin with the producer's oldest batch. If that leaves a gap too, nothing will fill it, and the producer must learn so.
    const mustWait = state?.producers.has(producerId)
      ? isAfter(baseSequence, failure.latest) && isAfter(baseSequence, state.nextSequence(header))
      : isAfter(baseSequence, failure.lowest)
    if (!mustWait) this.#failures.delete(key)
    return mustWait
  }

  #find(key: string, { producerId, producerEpoch }: BatchHeader): Failure | undefined {
    const failure = this.#failures.peek(key)
    return failure?.producerId === producerId && failure.producerEpoch === producerEpoch ? failure : undefined
  }
}
