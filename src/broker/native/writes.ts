/**
 * Stores the appends and commits of native writers in a topic's partition, as batches. What makes each exactly-once is in the
 * frame of its batches: an append's event number, and the truncation or deletion of a transaction's segment.
 */
import { assert } from '../../base/assert.ts'
import { Mutex } from '../../base/concurrency/mutex.ts'
import { orAborted, sleep } from '../../base/concurrency/waiting.ts'
import type { InvalidEvent } from '../../protocol/admin/schemas.ts'
import { encodeMarker, setAppendTime, setBaseOffset } from '../../protocol/kafka/batch.ts'
import { batchOfEnvelopes, Events } from '../../protocol/kafka/envelopes.ts'
import { Code, isKafkaError } from '../../protocol/kafka/errors.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import type { KeyCondition } from '../../protocol/segment/key-condition.ts'
import type { AppendRequest, Outcome, Request } from '../../segment-store/state/requests.ts'
import { formOf, isComputed, type Segment } from '../../segment-store/state/segment.ts'
import { isFullFor, weightOf } from '../../segment-store/wire/disk-full.ts'
import { isOfTopic, type Leader, type LeaderRefusal } from '../../segment-store/wire/leaders.ts'
import { whyFull } from '../../segment-store/wire/replies.ts'
import { withTimeout } from '../env.ts'
import { growthOf } from '../partition/appends.ts'
import { Kind, readLocal } from '../partition/entries.ts'
import type { Follower } from '../partition/follower.ts'
import type { KeyOrder } from '../partition/key-order.ts'
import type { Reserve } from '../partition/memory.ts'
import type { OrderLog } from '../partition/order-log.ts'
import { COMMITTER } from '../partition/log-state.ts'
import type { TopicTraffic } from '../traffic.ts'
import { firstInvalid } from './check.ts'

/** A quarter of what Kafka's consumers fetch from a partition by default. A larger event is a batch of its own. */
const BATCH_BYTES = 256 * 1024
const STEP_BYTES = 1024 * 1024
const POLL_MS = 5
const COPYING = { ms: 1000, code: Code.REQUEST_TIMED_OUT }

interface Partition {
  readonly log: OrderLog
  readonly follower: Follower
  readonly keyOrder: KeyOrder
  readonly traffic: TopicTraffic
  copy(): Promise<void>
  copyInBackground(): void
  nextHome(signal: AbortSignal): Promise<void>
}

export class NativeWrites implements Leader {
  readonly #partition: Partition
  readonly #log: OrderLog
  readonly #commits = new Mutex()
  /** The home's form when the configs were last loaded. It shows at once that the topic has become compacted. */
  #form: number | undefined

  constructor(partition: Partition) {
    this.#partition = partition
    this.#log = partition.log
  }

  /** Whether an append to this home or transaction segment can be decided now. */
  isReadyFor(segment: Segment): boolean {
    const { home } = this.#partition.follower
    const { open, copiedTo, end } = this.#log.state
    if (home === undefined || formOf(home.segment) !== this.#form) return false
    // Without an open transaction, an event is readable when it is acknowledged.
    return !isComputed(segment) || (segment === home.segment && (open.size > 0 || copiedTo >= end))
  }

  /** Waits for one of the conditions of `isReadyFor`. */
  async advance(segment: Segment, signal: AbortSignal): Promise<void> {
    const partition = this.#partition
    const { home, refresh, isSealed } = partition.follower
    if (this.#log.isOver) throw this.#log.signal.reason
    if (home === undefined && !isSealed) return partition.nextHome(signal)
    if (home === undefined || (isComputed(segment) && segment !== home.segment))
      return sleep(this.#log.env.host.clock, POLL_MS, signal)
    const form = formOf(home.segment)
    await orAborted(form === this.#form ? partition.copy() : refresh.run(), signal)
    this.#form = form
  }

  check(events: Buffer): InvalidEvent | 'unclaimed' | undefined {
    const { partitioner, partitionsOfHome } = this.#partition.keyOrder
    if (partitioner === 'foreign')
      return {
        index: undefined,
        reason: `could put its key into two partitions: ${this.#log.topic.name} is compacted, and a Kafka producer has written it with another partitioner. Write with that producer's settings. To mix clients, copy the records to a new topic, with partitioner=murmur2_random in librdkafka and kcat`,
      }
    const invalid = firstInvalid(this.#log, events, partitionsOfHome)
    const storesNothing = invalid !== undefined && !invalid.index
    return partitioner === 'unclaimed' && !storesNothing ? 'unclaimed' : invalid
  }

  expectKeyConditions(): void {
    this.#log.recent.want()
  }

  holdsSince(condition: KeyCondition, home: Segment, from: number): boolean {
    const { recent, container, entries } = this.#log
    return recent.holdsSince(condition, { home, from }, (position, end) =>
      container.peek(entries.segment, position, end),
    )
  }

  submit(append: AppendRequest): Outcome {
    const log = this.#log
    const { segment, data } = append
    if (!isComputed(segment)) return log.container.submit(append)
    // The writer cannot have read what is held, so no offset that it expects is the end.
    const isOvertaken = append.expectedOffset >= 0 && log.state.copiedTo < log.state.end
    const expectedOffset = isOvertaken ? Infinity : append.expectedOffset
    return log.inOneFrame(() => {
      const outcome = log.container.submit({ ...append, expectedOffset, data: [], length: 0, eventCount: 0 })
      if ('operation' in outcome) this.#store(data[0]!)
      return outcome
    })
  }

  /** See `Leaders.commit`. It never waits for free space, because the controller has the lock that a truncation needs. */
  commit(names: readonly string[]): Promise<LeaderRefusal | undefined> {
    const log = this.#log
    const { container } = log
    return this.#commits.run(async () => {
      const resumed = this.unfinishedCommit()
      let durableTo = log.position
      for (const source of [resumed, ...names.map((name) => container.find(name))])
        while (source?.deleted === false) {
          // Small transactions share an fsync.
          if (source.durableLength < source.length || log.position - durableTo >= STEP_BYTES / 2) {
            await log.durable()
            durableTo = log.position
          }
          const refusal = await log.memory.commitReads.run((reserve) => this.#step(source, reserve))
          if (refusal !== undefined) return refusal
        }
      await this.#untilCopied()
      return undefined
    })
  }

  /** The segment of a commit that has begun. If the controller has dropped that segment, this aborts the commit. */
  unfinishedCommit(): Segment | undefined {
    const begun = this.#log.state.open.get(COMMITTER.producerId)
    const source = begun && this.#log.container.byId(begun.number)
    if (begun === undefined || source !== undefined) return source
    this.#end({ commits: false })
    this.#partition.copyInBackground()
    return undefined
  }

  /** Moves the next events of a transaction. One that fits into a single step needs no marker. */
  async #step(source: Segment, reserve: Reserve): Promise<LeaderRefusal | undefined> {
    const log = this.#log
    const { store, host } = log.env
    const { name, startOffset } = source
    const deletion = { kind: 'delete', name, type: 'stream', mustBeEmpty: false } as const
    // A client has created the segment itself, so nothing has checked its bytes.
    if (!isOfTopic(source)) return void log.container.submit(deletion)
    const events = await this.#read(source, reserve)
    while (store.diskSpace(events.length) === 'wait') await sleep(host.clock, POLL_MS, log.signal)
    if (isFullFor(store.diskSpace(events.length), weightOf(source.length - startOffset)))
      return { code: 'disk-full', text: whyFull(store) }
    if (source.deleted || source.startOffset !== startOffset || this.#partition.follower.home === undefined)
      return 'retry'
    const offset = startOffset + events.length
    const isOpen = log.state.open.has(COMMITTER.producerId)
    const isLast = offset === source.length
    // The first batches of the commit may be in a hole.
    assert(
      isOpen || startOffset === 0 || log.state.losses.length > 0,
      "Only a commit truncates a transaction's segment",
    )
    log.inOneFrame(() => {
      this.#store(events, isOpen || !isLast ? source.id : undefined)
      if (isOpen && isLast) this.#end({ commits: true })
      // A late writer must not prolong the commit.
      if (!isLast && !source.sealed) this.#change({ kind: 'seal', name })
      this.#change(isLast ? deletion : { kind: 'truncate', name, offset })
    })
    return undefined
  }

  /** Whole events of up to `STEP_BYTES`, or a single larger one. */
  async #read(source: Segment, reserve: Reserve): Promise<Buffer> {
    const { startOffset, durableLength } = source
    const read = async (bytes: number): Promise<Buffer> => {
      assert(startOffset + bytes <= durableLength, "A transaction's segment has only whole events")
      await reserve(2 * bytes)
      return readLocal(this.#log.container, source, startOffset, startOffset + bytes)
    }
    const data = await read(Math.min(STEP_BYTES, durableLength - startOffset))
    const events = new Events(data)
    while (events.next());
    return events.end > 0 || data.length === 0
      ? data.subarray(0, events.end)
      : read(EVENT_HEADER_BYTES + data.readUInt32BE(4))
  }

  async #untilCopied(): Promise<void> {
    const { env, state } = this.#log
    if (state.copiedTo >= state.stable) return
    this.#partition.copyInBackground()
    const copied = this.#partition.copy()
    do
      try {
        return await withTimeout(env.host.clock, COPYING, (signal) => orAborted(copied, signal))
      } catch (error) {
        if (!isKafkaError(error, COPYING.code)) throw error
      }
    while (env.store.takesSmallChanges)
  }

  #change(request: Request): void {
    assert(
      'operation' in this.#log.container.submit(request),
      "A commit can change its transaction's segment",
    )
  }

  #end({ commits }: { readonly commits: boolean }): void {
    const log = this.#log
    const body = encodeMarker({ ...COMMITTER, commits, timestamp: Math.floor(log.container.time.wallNow()) })
    setBaseOffset(body, log.state.end)
    const transaction = log.state.open.get(COMMITTER.producerId)!.number
    log.append({ kind: Kind.held, count: 1, bytes: body.length, transaction, body })
  }

  /** `events` are whole. With `transaction`, their batches are part of the transaction with that number. */
  #store(events: Buffer, transaction?: number): void {
    let [from, count] = [0, 0]
    for (let at = 0; at < events.length; count++) {
      const end = at + EVENT_HEADER_BYTES + events.readUInt32BE(at + 4)
      if (count > 0 && end - from > BATCH_BYTES) {
        this.#storeBatch(events.subarray(from, at), count, transaction)
        ;[from, count] = [at, 0]
      }
      at = end
    }
    if (count > 0) this.#storeBatch(events.subarray(from), count, transaction)
  }

  #storeBatch(events: Buffer, count: number, transaction: number | undefined): void {
    const { log, follower, traffic } = this.#partition
    const { state, limits } = log
    const arrivalMs = Math.floor(log.container.time.wallNow())
    const producer = transaction !== undefined && { ...COMMITTER, baseSequence: 0, isTransactional: true }
    const converted = batchOfEnvelopes(events, { baseOffset: state.end, count, arrivalMs, ...producer })
    const { batch } = converted
    if (limits.usesAppendTime) setAppendTime(batch, arrivalMs)
    const timestamp = limits.usesAppendTime ? arrivalMs : converted.maxTimestamp
    const entry = { count, bytes: batch.length, timestamp, body: batch }
    const { id, segment } = follower.home!
    if (transaction !== undefined || state.copiedTo < state.end)
      log.append({ ...entry, kind: Kind.held, transaction: transaction ?? 0 })
    else log.append({ ...entry, kind: Kind.whole, segment: id }, growthOf(segment, converted))
    traffic.written(count, batch.length)
  }
}
