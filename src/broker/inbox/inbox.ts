/**
 * The inbox of a stream's partition keeps the batches of Kafka's producers until their records are in the stream's segments. It is
 * a second order log, which no consumer reads. See docs/formats/kafka.md.
 *
 * A batch is due at once, or when its transaction commits. Due batches are numbered and delivered in that order, so an open
 * transaction delays nothing. The entry that makes a batch due has all that its delivery depends on: the number, the writer and the
 * first epoch. So every leader delivers it in the same way, also one that has been replaced. A batch of `DirectWrites` is never due.
 */
import { assert } from '../../base/assert.ts'
import { Fifo } from '../../base/concurrency/queues.ts'
import { sleep } from '../../base/concurrency/waiting.ts'
import { freeUnlessPooled } from '../../base/offload.ts'
import { BATCH_HEADER_BYTES, headerOf, isCommitMarker } from '../../protocol/kafka/batch.ts'
import { Code, isKafkaError, KafkaError } from '../../protocol/kafka/errors.ts'
import { ARCHIVE_AFTER, DELIVERED, KEEP_LOCAL } from '../../protocol/segment/segment-attributes.ts'
import { Changes, unlessMoving } from '../env.ts'
import { acceptedLoss } from '../loss/holes.ts'
import { ENTRY_HEADER_BYTES, Kind, readLocal } from '../partition/entries.ts'
import type { Follower } from '../partition/follower.ts'
import type { Reserve } from '../partition/memory.ts'
import type { OrderLog } from '../partition/order-log.ts'
import { hasLaterBatch, PRODUCERS_PER_ENTRY } from '../partition/log-state.ts'
import { Router, SealedError } from './delivery.ts'
import { decodeInboxEntry, encodeInboxEntry, type InboxEntry } from './entries.ts'
import type { Kept } from './kept.ts'
import { InboxLog } from './log.ts'
import { convert, type Converted, type Destination, type Part } from './parts.ts'
import { deliveryBytesMax } from './shared-deliveries.ts'

const RETRIES = { delayMsMin: 10, delayMsMax: 1000, growth: 2 }
/** While deliveries are this far behind, new batches wait. Otherwise each retry of a producer would be stored. */
const BEHIND_MS = 1000
/** How long an erasure waits for transactions and deliveries. */
const ERASE_MS = 5000
/** Smaller inboxes cannot fill a disk. */
const SMALL_BYTES = 1024 * 1024

/** Where a batch is in the inbox. */
interface Stored {
  readonly position: number
  readonly end: number
}

interface Due extends Stored {
  readonly number: number
  readonly writer: bigint
  readonly epoch: number
  /** The end of the entry that has made it due, and when that was written or loaded. */
  readonly dueAt: number
  readonly sinceMs: number
  kept: Kept | undefined
  /** Notified when it is delivered, or the inbox is closed. */
  ended: Changes | undefined
}

interface Owner {
  readonly log: OrderLog
  readonly follower: Follower
}

export class Inbox {
  readonly log: InboxLog
  /** Whether the stream was sealed before it had all batches. */
  isCutOff = false
  readonly #owner: Owner
  readonly #router: Router
  /** Each leader draws its own, so that an inbox that went back in time repeats no writer's numbers. */
  readonly #writer: bigint
  readonly #due = new Fifo<Due>()
  /** By producer, the batches of its open transaction. */
  readonly #open = new Map<number, Stored[]>()
  readonly #progress = new Changes()
  /** The number of the last batch that is in the segments. */
  #delivered: number
  /** The end of the last batch or marker. */
  #end: number
  /** The end of the last entry that has made batches due, or has aborted them. */
  #finishedAt = 0
  #isDelivering = false
  /** Set while deliveries fail because a segment is corrupt. */
  #corruption: { isReported: boolean } | undefined
  /** Its part of `inboxBytes`. */
  #bytes = 0

  /** Undefined if the partition has none. With `creates`, it gets one. */
  static async load(owner: Owner, { creates }: { readonly creates: boolean }): Promise<Inbox | undefined> {
    const { container, entries } = owner.log
    const name = owner.log.nameOf('inbox')
    // A deletion removes the order log first.
    if (owner.log.isOver) throw owner.log.signal.reason
    if (container.find(name) === undefined) {
      if (!creates) return undefined
      const attributes = [...entries.segment.attributes]
        .filter(([id]) => id === ARCHIVE_AFTER || id === KEEP_LOCAL)
        .map(([id, value]) => ({ id, value }))
      container.submit({ kind: 'create', name, type: 'stream', attributes })
    }
    const inbox = new Inbox(owner, await InboxLog.load(owner.log))
    await inbox.#replay()
    return inbox
  }

  private constructor(owner: Owner, log: InboxLog) {
    const { segment } = log.entries
    this.log = log
    this.#owner = owner
    this.#router = new Router(log)
    this.#writer = log.env.host.random.bytes(8).readBigUInt64BE() >> 8n
    this.#delivered = Number(segment.attributes.get(DELIVERED) ?? 0)
    this.#end = segment.startOffset
    // The last entries may be in a hole.
    log.state.size = Math.max(log.state.size, this.#delivered)
    for (const [one, other] of [
      [log, owner.log],
      [owner.log, log],
    ] as const)
      if (one.signal.aborted) other.close(one.signal.reason)
      else one.signal.addEventListener('abort', () => other.close(one.signal.reason))
    log.signal.addEventListener('abort', () => {
      this.#countBytes()
      this.#dropKept()
      for (let nth = 0; nth < this.#due.length; nth++) this.#due.at(nth)!.ended?.notify()
    })
  }

  /** The batches that are not delivered yet, with one for each open transaction. */
  get backlog(): number {
    return this.#due.length + this.#open.size
  }

  /** Whether only its due batches keep the next one from being direct. */
  get delaysDirect(): boolean {
    return this.#due.length > 0 && this.log.memory.direct.isPossible
  }

  get destination(): Destination {
    const { hasEnvelopes, range } = this.log
    return { hasEnvelopes, low: range.low, segments: this.#router.segments }
  }

  /** Stores a batch or a marker. `transaction` is the number of its transaction. Only a batch outside one can be `kept`. */
  add(
    body: Buffer,
    { transaction, digest = 0, kept }: { transaction: number; digest?: number; kept?: Kept | undefined },
  ): void {
    const { log } = this
    const { producerId, isTransactional, isControl } = headerOf(body)
    const committed = isControl && isCommitMarker(body) ? (this.#open.get(producerId)?.length ?? 0) : 0
    const entry: InboxEntry = {
      kind: isTransactional ? 'held' : 'whole',
      writer: this.#writer,
      firstEpoch: Math.max(this.#owner.follower.streamEpoch, this.#router.epoch),
      transaction,
      digest,
      body,
    }
    const { position } = log
    log.append(encodeInboxEntry(entry, isTransactional ? committed : 1))
    this.#note(entry, log.state.size, { position, end: position + ENTRY_HEADER_BYTES + body.length })
    if (kept !== undefined) this.#due.at(this.#due.length - 1)!.kept = kept
    this.#deliverAll()
  }

  /** Stores a batch outside a transaction together with its events. False if it needs `add`, which also finds a scale's successors. */
  addDirect(batch: Buffer, digest: number, kept: Kept): boolean {
    const { log } = this
    const { direct } = log.memory
    if (!direct.isPossible || this.#due.length > 0) return false
    return direct.write(kept, this.#router.segments, log.container, () => {
      const { position } = log
      const body = batch.subarray(0, BATCH_HEADER_BYTES)
      const entry: InboxEntry = { kind: 'direct', writer: 0n, firstEpoch: 0, digest, body }
      log.append(encodeInboxEntry(entry, 0))
      this.#note(entry, log.state.size, { position, end: position + ENTRY_HEADER_BYTES + body.length })
    })
  }

  /** What a new batch must wait for. */
  obstacle(signal: AbortSignal): Promise<void> | undefined {
    const { env, signal: closing } = this.log
    const sinceMs = this.#due.next?.sinceMs ?? Infinity
    return env.host.clock.monotonicMs() - sinceMs > BEHIND_MS
      ? this.#progress.next(closing, signal)
      : undefined
  }

  /** No truncation frees an inbox, so inboxes that had filled the disk could never be delivered. A cluster's disks are only caches. */
  async requireRoomToCommit(): Promise<void> {
    const { env, memory } = this.log
    if (env.store.isNode || memory.inboxBytes < SMALL_BYTES) return
    if (2 * memory.inboxBytes < (await env.store.freeBytes())) return
    throw new KafkaError(
      Code.KAFKA_STORAGE_ERROR,
      'The disk is too full to commit more records. End the transaction, or truncate or delete streams',
    )
  }

  /** Resolves when the batches that are due at the call are durable in their segments. */
  async untilDelivered(signal?: AbortSignal): Promise<void> {
    const last = this.#due.at(this.#due.length - 1)
    if (last === undefined) return
    last.ended ??= new Changes()
    if (!this.log.signal.aborted) await last.ended.next(signal)
    if (this.#delivered < last.number) throw this.log.signal.reason
  }

  /** Copies the producer from the partition's order log, where a switch or a promotion may have left it. It stays there for the next one. */
  inherit(id: number): void {
    const known = this.#owner.log.state.producers.get(id)
    if (known === undefined) return
    const own = this.log.state.producers.get(id)
    const isStale = known.mayHaveGap && own !== undefined && !own.mayHaveGap && !hasLaterBatch(own, known)
    if (isStale || hasLaterBatch(known, own))
      this.log.append({ kind: Kind.producers, body: Buffer.from(JSON.stringify([[id, known]])) })
  }

  /** Call while it is fenced. Returns how much a drain must still wait for. As in a topic, that is nothing that corruption holds up. */
  drain(): number {
    if (this.backlog === 0) this.#handOver()
    if (this.#corruption === undefined) return this.backlog
    if (!this.#corruption.isReported) this.#reportLoss('its writes are ending while a segment is corrupt')
    this.#corruption.isReported = true
    return this.#open.size
  }

  /** Mirrors and the next stream of an alias get only the partition's order log. */
  #handOver(): void {
    const { log } = this.#owner
    const changed = [...this.log.state.producers]
      .slice(-PRODUCERS_PER_ENTRY)
      .filter(([id, own]) => hasLaterBatch(own, log.state.producers.get(id)))
    if (changed.length > 0) log.append({ kind: Kind.producers, body: Buffer.from(JSON.stringify(changed)) })
  }

  /** Call periodically. It drops idle producers, and all that is delivered. */
  clean(): void {
    const { log } = this
    if (log.isOver) return
    log.state.expire((atMs) => log.container.time.ageOf(atMs))
    log.chargeProducers()
    if (this.#neededFrom() > (log.snapshotAt ?? 0)) log.snapshot()
    this.#truncate()
  }

  /** Like `clean`, but it waits a moment for the batches before the present end. Resolves with whether no finished one is left of them. */
  async erase(): Promise<boolean> {
    const { log } = this
    const { clock } = log.env.host
    const [end, untilMs] = [this.#end, clock.monotonicMs() + ERASE_MS]
    const isFree = (): boolean => this.#neededFrom() >= Math.min(end, this.#finishedAt)
    while (!isFree() && clock.monotonicMs() < untilMs) await sleep(clock, ERASE_MS / 100, log.signal)
    this.clean()
    const isErased = isFree()
    await log.durable()
    return isErased
  }

  async #replay(): Promise<void> {
    const { log } = this
    const { entries, state } = log
    let hasLoss = false
    for await (const page of entries.pages(entries.segment.startOffset))
      for (const stored of page) {
        const entry = decodeInboxEntry(stored)
        if (entry !== undefined) this.#note(entry, entry.lastDue, stored)
        else if (stored.kind === Kind.lost) [hasLoss, this.#end] = [true, stored.end]
      }
    // The marker of a transaction may be in a hole.
    for (const id of this.#open.keys()) if (!state.open.has(id)) this.#open.delete(id)
    if (hasLoss) this.#reportLoss('part of it is lost')
    this.#deliverAll()
  }

  #note(entry: InboxEntry, lastDue: number, { position, end }: Stored): void {
    const { kind, body, writer, firstEpoch: epoch } = entry
    this.#end = end
    this.#countBytes()
    if (kind === 'direct') return
    const { producerId, isTransactional, isControl } = headerOf(body)
    const batches = (isTransactional && this.#open.get(producerId)) || []
    if (isControl) this.#open.delete(producerId)
    else batches.push({ position, end })
    if (isTransactional && !isControl) return void this.#open.set(producerId, batches)
    this.#finishedAt = end
    if (isControl && !isCommitMarker(body)) return
    const sinceMs = this.log.env.host.clock.monotonicMs()
    // Counted from the end, because a transaction's first batches may be truncated already.
    for (const [nth, stored] of batches.entries()) {
      const number = lastDue - (batches.length - 1 - nth)
      if (number > this.#delivered)
        this.#due.push({
          position: stored.position,
          end: stored.end,
          number,
          writer,
          epoch,
          dueAt: end,
          sinceMs,
          kept: undefined,
          ended: undefined,
        })
    }
  }

  #deliverAll(): void {
    const { log } = this
    if (this.#isDelivering || this.#due.length === 0) return
    this.#isDelivering = true
    const round = (): Promise<unknown> =>
      log.memory.deliveries.run(log.topic.id, (reserve) => this.#round(reserve)).catch(unlessMoving)
    void log.env.tasks.retry(log.task('delivering'), RETRIES, async () => {
      if (this.#due.next!.dueAt > log.entries.segment.durableLength) {
        log.container.expedite()
        if ((await log.durable().catch(unlessMoving)) === false) return false
      }
      if ((await round()) === false) return false
      this.#isDelivering = false
      this.#deliverAll()
      return true
    })
  }

  /** Delivers the next durable batches. */
  async #round(reserve: Reserve): Promise<void> {
    const { log } = this
    const { container, entries } = log
    const { writer, epoch, sinceMs } = this.#due.next!
    const buffers: Buffer[] = []
    const parts: Part[] = []
    const bytesMax = deliveryBytesMax(log.env)
    let [taken, bytes] = [0, 0]
    for (; taken < this.#due.length && bytes < bytesMax; taken++) {
      const due = this.#due.at(taken)!
      if (due.writer !== writer || due.epoch !== epoch || due.dueAt > entries.segment.durableLength) break
      const converted = due.kept ?? (await this.#read(due, reserve))
      if (converted === undefined) continue
      for (const part of converted.parts) {
        part.number = due.number
        parts.push(part)
      }
      buffers.push(converted.events)
      bytes += converted.events.length
    }
    assert(taken > 0, 'A round begins with a durable batch')
    try {
      await this.#router.send(parts, epoch, { writerId: writerIdOf(writer), sinceMs })
    } catch (error) {
      this.#noteFailure(error)
    }
    this.#corruption = undefined
    for (const buffer of buffers) freeUnlessPooled(buffer)
    for (; taken > 0; taken--) {
      const { number, kept, ended } = this.#due.shift()!
      assert(number > this.#delivered, 'Deliveries ascend')
      this.#delivered = number
      kept?.release()
      ended?.notify()
    }
    this.#progress.notify()
    if (log.isOver) return
    const values = [{ id: DELIVERED, value: this.#delivered }]
    container.submit({ kind: 'policy', name: entries.segment.name, values })
    if ((log.snapshotAt ?? 0) > entries.segment.startOffset) this.#truncate()
  }

  /** Undefined if the batch is lost. */
  async #read({ position, end }: Stored, reserve: Reserve): Promise<Converted | undefined> {
    const { container, entries } = this.log
    await reserve(end - position)
    const batch = await readLocal(container, entries.segment, position + ENTRY_HEADER_BYTES, end).catch(
      acceptedLoss,
    )
    if (!Buffer.isBuffer(batch)) return void this.#reportLoss('part of it is lost')
    const converted = convert(batch, this.destination)
    freeUnlessPooled(batch)
    // The events, and their copies if a delivery divides them again.
    await reserve(2 * converted.events.length)
    return converted
  }

  /** Throws the error again, unless no attempt can succeed. */
  #noteFailure(error: unknown): void {
    // The producers' memory must not wait for the end of an outage.
    this.#dropKept()
    const isCorrupt = isKafkaError(error, Code.CORRUPT_MESSAGE)
    this.#corruption = isCorrupt ? (this.#corruption ?? { isReported: false }) : undefined
    // A seal does not wait for an inbox or a segment that is corrupt.
    if (!(error instanceof SealedError)) throw error
    this.isCutOff = true
    this.#reportLoss('the stream was sealed while part of it was corrupt')
  }

  #dropKept(): void {
    for (let nth = 0; nth < this.#due.length; nth++) {
      const due = this.#due.at(nth)!
      due.kept?.release()
      due.kept = undefined
    }
  }

  /** Where the first batch begins that is not delivered. */
  #neededFrom(): number {
    let position = this.#end
    for (const [first] of this.#open.values()) position = Math.min(position, first!.position)
    for (let nth = 0; nth < this.#due.length; nth++)
      position = Math.min(position, this.#due.at(nth)!.position)
    return position
  }

  /** The state needs the entries from the last snapshot on. */
  #truncate(): void {
    const { container, entries, snapshotAt = 0 } = this.log
    const offset = Math.min(this.#neededFrom(), snapshotAt)
    if (offset > entries.segment.startOffset)
      container.submit({ kind: 'truncate', name: entries.segment.name, offset })
    this.#countBytes()
  }

  #countBytes(): void {
    const { memory, entries, signal } = this.log
    const bytes = signal.aborted ? 0 : this.#end - entries.segment.startOffset
    memory.inboxBytes += bytes - this.#bytes
    this.#bytes = bytes
  }

  #reportLoss(reason: string): void {
    const problem = `Records in the inbox of ${this.log.name} may not have reached the stream, because ${reason}`
    this.log.report('delivering', new KafkaError(Code.KAFKA_STORAGE_ERROR, problem))
  }
}

/** The prefix is reserved, so no client can append as this writer. */
function writerIdOf(writer: bigint): string {
  const bytes = Buffer.alloc(8)
  bytes.writeBigUInt64BE(writer)
  return `millrace-${bytes.toString('latin1', 1)}`
}
