/**
 * A topic's partition stores a batch whole in the order log, and its home grows by the size of the events in the same frame.
 * Batches behind an open transaction are held in the order log, and reach the home once they are committed.
 */
import type { Turn } from '../../admission/tenants.ts'
import { orAborted, sleep } from '../../base/concurrency/waiting.ts'
import { type Growth, growthOfBatch, measureBatch } from '../../protocol/kafka/batch-events.ts'
import { decodeRecords, headerOf } from '../../protocol/kafka/batch.ts'
import { Code, isKafkaError } from '../../protocol/kafka/errors.ts'
import { restartExpiry } from '../../segment-store/wire/confirmation.ts'
import { NativeWrites } from '../native/writes.ts'
import { growthOf } from './appends.ts'
import { Kind, type NewEntry } from './entries.ts'
import { Fence } from './fence.ts'
import { KeyOrder } from './key-order.ts'
import { checkRecordLimits } from './limits.ts'
import {
  type Appended,
  appendTimeOf,
  type Incoming,
  Partition,
  POLL_MS,
  reusedSequence,
  sealed,
} from './partition.ts'
import { readBatches } from './reader.ts'
import type { Duplicate } from './log-state.ts'

export class TopicPartition extends Partition<void> {
  readonly keyOrder: KeyOrder = new KeyOrder(this.log, this.follower)
  readonly native: NativeWrites = new NativeWrites(this)
  protected readonly fence: Fence = new Fence(this.log, (signal) => this.follower.catchUp(signal))

  untilStored(): Promise<void> {
    return this.log.durable()
  }

  override raiseFence(admitted: readonly string[]): string[] {
    this.fence.raise(admitted)
    // A deletion that was interrupted may have dropped a commit, which no coordinator would end.
    this.native.unfinishedCommit()
    return this.fence.open
  }

  /** Waits a while for the home that replaces a sealed one. */
  async nextHome(signal: AbortSignal): Promise<void> {
    const { log, follower } = this
    await log.durable()
    await follower.catchUp(signal)
    if (follower.home !== undefined || follower.isSealed) return
    await orAborted(follower.refresh.run(), signal)
    await sleep(log.env.host.clock, 20 * POLL_MS, signal)
  }

  protected prepare({ options }: Incoming): Promise<void> | undefined {
    return this.follower.isLevel ? undefined : this.follower.catchUp(options.signal)
  }

  protected takeTurn({ batch, options }: Incoming): Promise<Turn | undefined> {
    const { env, entries } = this.log
    return env.tenants.turn(entries.segment.name, batch.length, options.signal)
  }

  protected obstacle({
    batch,
    header,
    transaction,
    options: { signal },
  }: Incoming): Promise<void> | undefined {
    const { log, keyOrder } = this
    const { producerId, isTransactional, isCompressed } = header
    const { open } = log.state
    if (this.follower.isSealed) throw sealed(log)
    this.requireAvailable(header)
    const beginsTransaction = isTransactional && !open.has(producerId)
    const isHeld = isTransactional || open.size > 0
    return (
      (beginsTransaction ? this.fence.obstacle(producerId, transaction, signal) : undefined) ??
      keyOrder.obstacle(signal) ??
      this.diskObstacle(batch.length, signal) ??
      (isHeld ? undefined : this.#obstacleAtHome(isCompressed, signal)) ??
      keyOrder.claimFor(batch, signal)
    )
  }

  protected async repeat({ batch, options }: Incoming, duplicate: Duplicate): Promise<Appended> {
    const { log } = this
    const { home } = this.follower
    if (home !== undefined) restartExpiry(log.container, home.segment)
    await orAborted(this.#requireSameRecords(batch, duplicate.offset), options.signal)
    return { offset: duplicate.offset, appendTime: appendTimeOf(log, duplicate) }
  }

  protected write({ batch, header, transaction, options }: Incoming, _: undefined, nowMs: number): number {
    const { log } = this
    const { state } = log
    const measured = measureBatch(batch)
    checkRecordLimits(log.limits, batch, measured, { nowMs, namedMax: options.namedMax ?? 1 })
    this.keyOrder.check(batch)
    const isHeld = header.isTransactional || state.copiedTo < state.end
    const entry = {
      kind: isHeld ? Kind.held : Kind.whole,
      count: header.count,
      bytes: batch.length,
      timestamp: measured.maxTimestamp,
      transaction,
      body: batch,
    }
    if (!isHeld) return this.#appendWithEvents(entry, batch, measured)
    const offset = log.append(entry)
    if (state.open.size === 0) this.copyInBackground()
    return offset
  }

  protected override obstacleToCopy(batch: Buffer): Promise<void> | undefined {
    const { env, signal } = this.log
    // A sealed stream gets no more events.
    if (this.follower.isSealed) return undefined
    if (this.follower.home === undefined) return this.nextHome(signal)
    // A topic only notes that the batch is readable.
    if (!env.store.takesSmallChanges) return sleep(env.host.clock, 20 * POLL_MS, signal)
    return headerOf(batch).isCompressed ? this.log.memory.decompressed.obstacle(signal) : undefined
  }

  protected appendCopy(entry: NewEntry, batch: Buffer, offset: number = Infinity): void {
    const { log } = this
    const { home } = this.follower
    const append = (): number => this.#appendWithEvents(entry, batch, growthOfBatch(batch))
    if (home === undefined || offset >= (log.state.deletedTo ?? 0)) append()
    else
      log.inOneFrame(() => {
        append()
        this.cleaner.hideDeleted(batch, home.segment)
      })
  }

  /** For a batch whose events follow those of all earlier batches at once. */
  #obstacleAtHome(isCompressed: boolean, signal: AbortSignal): Promise<void> | undefined {
    const { state, memory } = this.log
    if (state.copiedTo < state.end) return orAborted(this.copy(), signal)
    if (this.follower.home === undefined) return this.nextHome(signal)
    return isCompressed ? memory.decompressed.obstacle(signal) : undefined
  }

  #appendWithEvents(entry: NewEntry, batch: Buffer, added: Growth): number {
    const { log } = this
    const { home } = this.follower
    if (home === undefined) return log.append(entry)
    const events = growthOf(home.segment, added)
    const offset = log.append({ ...entry, segment: home.id }, events)
    // A topic keeps no decompressed bytes, but this also limits how long it decompresses without a pause.
    if (headerOf(batch).isCompressed) log.memory.decompressed.hold(events.length, log.durable())
    return offset
  }

  async #requireSameRecords(batch: Buffer, from: number): Promise<void> {
    const { log } = this
    const { producerId, baseSequence, count } = headerOf(batch)
    await log.durable()
    const read = await readBatches(log, {
      from,
      until: from + count,
      bytesMax: 0,
      atLeastOne: true,
      isUncommitted: true,
    }).catch((error: unknown) => {
      if (!isKafkaError(error, Code.OFFSET_OUT_OF_RANGE)) throw error
    })
    const stored = read?.batches[0]
    // The batch may be truncated, compacted, or in an earlier stream of an alias.
    if (stored === undefined || read!.isTruncated) return
    const header = headerOf(stored)
    if (header.producerId !== producerId || header.baseSequence !== baseSequence) return
    // Clients may set new timestamps for a retry.
    const [before, now] = [stored, batch].map((one) =>
      decodeRecords(one).flatMap(({ key, value }) => [key, value]),
    )
    if (before!.length === now!.length && before!.some((bytes, nth) => !isSame(bytes, now![nth]!)))
      throw reusedSequence(log, header)
  }
}

function isSame(one: Buffer | null, other: Buffer | null): boolean {
  return one === null || other === null ? one === other : one.equals(other)
}
