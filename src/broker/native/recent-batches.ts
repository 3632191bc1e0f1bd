/** Finds a topic's latest batches in the cache, so that a `KeyCondition` is decided without waiting. */
import { Records } from '../../protocol/kafka/batch.ts'
import { type KeyCondition, SEARCH_BYTES_MAX } from '../../protocol/segment/key-condition.ts'
import type { Segment } from '../../segment-store/state/segment.ts'

const BATCHES_MAX = 1024

interface RecentBatch {
  /** Its events lie between two offsets of this home. */
  readonly home: Segment
  readonly from: number
  readonly to: number
  /** Where it lies in the order log. */
  readonly position: number
  readonly end: number
}

export class RecentBatches {
  readonly #batches: RecentBatch[] = []
  /** How many more batches are noted. A partition without conditional writes keeps none. */
  #wanted = 0

  get isWanted(): boolean {
    return this.#wanted > 0
  }

  want(): void {
    this.#wanted = 4 * BATCHES_MAX
  }

  add(batch: RecentBatch): void {
    if (this.#batches.push(batch) > BATCHES_MAX) this.#batches.shift()
    if (--this.#wanted === 0) this.#batches.length = 0
  }

  /** See `Leader.holdsSince`. `peek` returns cached bytes of the order log. */
  holdsSince(
    condition: KeyCondition,
    { home, from }: Pick<RecentBatch, 'home' | 'from'>,
    peek: (position: number, end: number) => Buffer | undefined,
  ): boolean {
    for (let [nth, to, bytes] = [this.#batches.length - 1, home.length, 0]; to > from; nth--) {
      const batch = this.#batches[nth]
      if (batch?.home !== home || batch.to !== to || bytes > SEARCH_BYTES_MAX) return false
      const body = peek(batch.position, batch.end)
      if (body === undefined) return false
      const records = Records.borrowing(body)
      while (records.next())
        if (!condition.toleratesKey(records.input, records.keyAt, records.keyLength)) return false
      bytes += records.input.length
      to = batch.from
    }
    return true
  }
}
