/**
 * A partition on its leader: what a topic's and a stream's have in common. That is the checks of a producer's batch, the ends of
 * transactions, the copying of held batches, and the cuts for mirrors.
 */
import type { Flow } from '../../admission/flow.ts'
import type { Turn } from '../../admission/tenants.ts'
import { CoalescedRuns } from '../../base/concurrency/queues.ts'
import { orAborted, sleep } from '../../base/concurrency/waiting.ts'
import {
  type BatchHeader,
  checkBatch,
  encodeMarker,
  headerOf,
  setAppendTime,
  setBaseOffset,
} from '../../protocol/kafka/batch.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import type { PartitionCut } from '../../protocol/kafka/mirrors.ts'
import type { HeldRange } from '../../protocol/kafka/topics.ts'
import { eventsIn } from '../../segment-store/state/attributes.ts'
import { isFenced } from '../../segment-store/state/segment.ts'
import { validationOf } from '../../segment-store/wire/validation.ts'
import { Cleaner } from '../cleaner/cleaner.ts'
import { unlessMoving } from '../env.ts'
import type { Kept } from '../inbox/kept.ts'
import type { KeyClaim } from '../inbox/records.ts'
import { TopicTraffic } from '../traffic.ts'
import { Kind, type NewEntry, referenceTo } from './entries.ts'
import type { Fence } from './fence.ts'
import { Follower } from './follower.ts'
import type { BatchLog, OrderLog } from './order-log.ts'
import { readBatches } from './reader.ts'
import { COMMITTER, type Duplicate } from './log-state.ts'
import type { OpenTransaction, Producer } from './snapshot.ts'
import { checkRecords } from './validation.ts'

const COPY_BYTES = 4 * 1024 * 1024
const COPY_RETRIES = { delayMsMin: 100, delayMsMax: 10_000, growth: 2 }
/** Waits for the log's next file, or for a scale to finish. */
export const POLL_MS = 5
/** Limits `holdMarkers`, because the controller may fail before it takes its cut. */
const HOLD_MS = 1000
const NONE_ENDED: readonly number[] = []

export interface Appended {
  /** Undefined for a batch in an inbox, whose records get their offsets later, and in any partition. */
  readonly offset: number | undefined
  /** -1 unless the topic uses the append time. */
  readonly appendTime: number
}

export interface AppendOptions {
  /** Ends the waiting. The batch is not stored then. */
  readonly signal: AbortSignal
  /** The topic or alias that the producer has named. */
  readonly name?: string | undefined
  /** How many bad keys and timestamps a refusal names at most. Default: 1. */
  readonly namedMax?: number
  /** The caller may use only the producer ids below this. */
  readonly producerIdEnd?: number | undefined
  /** The flow that holds the batch's memory. */
  readonly flow?: Flow | undefined
  /** Called before the batch waits for a rate limit. */
  readonly onLimited?: (() => void) | undefined
  /** Makes the partition part of the producer's transaction, and resolves with the transaction's number. */
  readonly join?: ((header: BatchHeader) => Promise<number>) | undefined
  /** See `TransactionCoordinator.claimKeys`. */
  readonly claimKeys?: (claim: Omit<KeyClaim, 'id'>) => Promise<unknown>
}

/** The end of a transaction, as its coordinator sends it to each participant. */
export interface Marker {
  readonly producerId: number
  readonly producerEpoch: number
  readonly number: number
  readonly commits: boolean
}

/** A producer's batch on its way through `append`. */
export interface Incoming {
  readonly batch: Buffer
  readonly header: BatchHeader
  readonly options: AppendOptions
  /** The number of its transaction, once the partition has joined that. Otherwise 0. */
  transaction: number
  /** The producer's transactions whose markers have overtaken it. */
  ended: readonly number[]
  turn: Turn | undefined
  /** Its events, until an inbox has taken them. */
  kept: Kept | undefined
}

/** `Checked` is what a kind learns about a batch in `prepare`. */
export abstract class Partition<Checked = unknown> {
  readonly log: OrderLog
  readonly follower: Follower
  readonly cleaner: Cleaner
  /** `Partitions` replaces it with that of the topic. */
  traffic: TopicTraffic = new TopicTraffic()
  /** When it was last used, in monotonic time. It is undefined while it has only been visited, and -Infinity once the cleaner has it. */
  usedMs: number | undefined
  protected abstract readonly fence: Fence
  readonly #leavingLostHistory = new CoalescedRuns(() => this.#leaveLostHistory())
  /** The era in which the stream is known to have left the lost history. */
  #writableEra: number | undefined
  readonly #copying = new CoalescedRuns(() => this.#copy())
  /** Transactional batches that are waiting. A marker may overtake them. */
  readonly #waiting = new Set<Incoming>()
  readonly #namesUsed = new WeakMap<Producer, string>()
  /** By token, until when markers wait for a mirror's cut. */
  readonly #holds = new Map<number, number>()
  #refusesTransactionsUntilMs = -Infinity
  #isRetryingCopy = false

  constructor(log: OrderLog) {
    this.log = log
    this.follower = new Follower(log)
    this.cleaner = new Cleaner(log)
  }

  /** The log that takes the producers' batches, and so has their sequences and transactions. */
  get batchLog(): BatchLog {
    return this.log
  }

  /** Whether it must stay open without requests. It would only report a byte stream again each time. */
  get isBusy(): boolean {
    const { log, follower, cleaner } = this
    const { all = [], dormant = [] } = log.topic.queues ?? {}
    if (all.length + dormant.length > 0 || follower.problem !== undefined || cleaner.isPurging) return true
    if (log.isCopy) return false
    const { from, to } = this.held({ drains: false })
    // After a switch, the successor carries the held batches over.
    const holds = from < to && !(log.isTopic && follower.continuedIn !== undefined)
    return holds || log.state.open.size > 0 || log.state.hasForeignStart === true
  }

  /** Call once, before any other use. */
  load(): Promise<void> {
    return this.follower.refresh.run()
  }

  /** Resolves when the batch has its place among the others. Wait for `untilStored` then. It changes the batch. Rejects with `KafkaError`. */
  async append(batch: Buffer, options: AppendOptions): Promise<Appended> {
    const { log } = this
    const { store, tenants } = log.env
    const incoming = this.#receive(batch, options)
    const { header } = incoming
    // Each step is awaited only if it has to wait, which most batches never do.
    if (store.mayHaveLostWrites && this.#writableEra !== store.era)
      await orAborted(this.#leavingLostHistory.run(), options.signal)
    const opening = this.openFor?.(incoming)
    if (opening !== undefined) await opening
    this.#requireOneName(incoming)
    this.#requireQuota(header)
    const validating = this.#validate(incoming)
    if (validating !== undefined) await validating
    if (header.isTransactional) this.#waiting.add(incoming)
    try {
      if (header.isTransactional) await this.#join(incoming)
      if (tenants.limitsWrites(log.entries.segment.name)) options.onLimited?.()
      const preparing = this.prepare(incoming)
      const checked = preparing instanceof Promise ? await preparing : preparing
      if (tenants.isActive) incoming.turn = await this.takeTurn(incoming, checked)
      if (options.flow !== undefined) options.flow.backlog = incoming.turn?.backlog
      for (;;) {
        const outcome = this.#checkAndWrite(incoming, checked)
        if (!('obstacle' in outcome)) return outcome
        await outcome.obstacle
      }
    } finally {
      const { turn } = incoming
      if (header.isTransactional) this.#waiting.delete(incoming)
      incoming.kept?.release()
      if (turn !== undefined) log.durable().then(turn.end, turn.end)
    }
  }

  /** Resolves when the appended batches are durable. In a stream, those outside a transaction are in their segments by then. */
  abstract untilStored(signal: AbortSignal): Promise<void>

  /** Counts batches that a consumer gets. */
  countRead(batches: readonly Buffer[]): void {
    for (const batch of batches) {
      const { count } = headerOf(batch)
      this.traffic.read(count, batch.length)
      this.countInReadRate(count, batch.length)
    }
  }

  /** Adds to the stream's read rate in the console. The segment store does not see what a partition delivers. */
  countInReadRate(events: number, bytes: number): void {
    const { log } = this
    log.env.store.loads.traffic.recent?.read(log.nameOf('log'), events, bytes)
  }

  /** Idempotent. Resolves when the marker is durable, and so are the values that it has released to the stream. */
  async end(marker: Marker): Promise<void> {
    const { log } = this
    const { producerId, number } = marker
    while (this.#isHeld()) await sleep(log.env.host.clock, POLL_MS, log.signal)
    // The site that is now the source ends the transaction.
    if (log.isCopy) return
    for (const waiting of this.#waiting)
      if (waiting.header.producerId === producerId) waiting.ended = [...waiting.ended, number]
    if (!this.writeMarker(marker)) await log.confirm()
    await this.release(marker)
  }

  /** See `Fence.raise`. Returns the open transactions. */
  raiseFence(admitted: readonly string[]): string[] {
    this.fence.raise(admitted)
    return this.fence.open
  }

  /** What has not reached the stream yet. With `drains`, the fence is up, and it is what a drain must still wait for. */
  held(_options: { readonly drains: boolean }): HeldRange {
    const { copiedTo, heldTo } = this.log.state
    return { from: copiedTo, to: heldTo }
  }

  /** Appends the values of all held batches that are stable to a topic's home. */
  copy(): Promise<void> {
    return this.#copying.run()
  }

  /** Like `copy`, and retries until it has succeeded. */
  copyInBackground(): void {
    this.copy().catch(async () => {
      if (this.#isRetryingCopy) return
      this.#isRetryingCopy = true
      await this.log.env.tasks.retry(this.log.task('copying'), COPY_RETRIES, () =>
        this.copy().catch(unlessMoving),
      )
      this.#isRetryingCopy = false
    })
  }

  /** Appends the values of a held batch of the predecessor to the stream. `end` is the alias's offset after it. */
  async carry(batch: Buffer, end: number): Promise<void> {
    for (;;) {
      const obstacle = this.obstacleToCopy?.(batch)
      if (obstacle === undefined) break
      await obstacle
    }
    // The next stream carries it over instead.
    if (this.follower.isSealed) return
    // A drain skips a corrupt partition, which still holds its batches after a repair. That topic may be deleted, so this one
    // needs the batch itself.
    this.appendCopy({ kind: Kind.carried, carriedTo: end, body: batch }, batch)
  }

  holdMarkers(token: number): void {
    this.#holds.set(token, this.log.env.host.clock.monotonicMs() + HOLD_MS)
  }

  /** Ends the hold of `holdMarkers`. Rejects if that has expired. */
  async cut(token: number): Promise<PartitionCut> {
    const { log } = this
    const { state, entries, base } = log
    const { home } = this.follower
    if (!this.#isHeld() || !this.#holds.delete(token))
      throw new KafkaError(Code.REQUEST_TIMED_OUT, `The cut of ${log.name} has taken too long`)
    log.snapshotForMirror()
    log.cuts = [...log.cuts.slice(-1), { position: log.position, atMs: log.env.host.clock.monotonicMs() }]
    const cut: PartitionCut = {
      log: { from: entries.segment.startOffset, to: log.position },
      snapshot: log.snapshotAt === undefined || log.snapshotAt < log.position ? log.snapshotAt : undefined,
      base: base && {
        slot: state.base!.slot,
        id: state.base!.id,
        from: base.segment.startOffset,
        to: base.segment.length,
      },
      home: home && {
        id: String(home.id),
        length: home.segment.length,
        events: eventsIn(home.segment.attributes),
      },
      isFinal: log.isCopy || (this.follower.isSealed && state.open.size === 0),
    }
    await log.durable()
    return cut
  }

  refuseTransactions(ms: number): void {
    this.#refusesTransactionsUntilMs = this.log.env.host.clock.monotonicMs() + ms
  }

  // The steps of `append` in which the kinds differ, in their order. One that returns no promise has nothing to wait for.

  /** Makes `batchLog` ready for the batch's producer. */
  protected openFor?(incoming: Incoming): Promise<void> | undefined

  /** Rejects if the partition could not commit another transactional batch. */
  protected requireRoomToCommit?(): Promise<void>

  /** All that may wait before the batch takes its turn. */
  protected abstract prepare(incoming: Incoming): Checked | Promise<Checked>

  protected abstract takeTurn(incoming: Incoming, checked: Checked): Promise<Turn | undefined>

  /** What the batch must wait for. Throws if waiting would not help. */
  protected abstract obstacle(incoming: Incoming): Promise<void> | undefined

  /** Answers a batch with the sequences of a stored one. It must have the same records. */
  protected abstract repeat(
    incoming: Incoming,
    duplicate: Duplicate,
    checked: Checked,
  ): Appended | Promise<Appended>

  /** Checks the limits of the records, and stores the batch. Returns its offset, if it has one yet. */
  protected abstract write(incoming: Incoming, checked: Checked, nowMs: number): number | undefined

  /** What `appendCopy` must wait for. */
  protected obstacleToCopy?(batch: Buffer): Promise<void> | undefined

  /** Stores the entry that puts the values of a held batch into the stream. `offset` is the batch's, if it is of this partition. */
  protected abstract appendCopy(entry: NewEntry, batch: Buffer, offset?: number): void

  /** False if the transaction is not open here. */
  protected writeMarker(marker: Marker): boolean {
    const body = markerFor(this.log, marker)
    if (body !== undefined)
      this.log.append({ kind: Kind.held, count: 1, bytes: body.length, transaction: marker.number, body })
    return body !== undefined
  }

  /** Resolves when the values that a marker has released are durable in the stream. */
  protected release(_marker: Marker): Promise<unknown> {
    return this.copy()
  }

  /** The refusals with which each `obstacle` begins, once it has found the stream not to be sealed. */
  protected requireAvailable({ isTransactional }: BatchHeader): void {
    const { log, follower } = this
    if (follower.problem !== undefined) throw follower.problem
    if (isFenced(log.entries.segment))
      throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, `The stream of ${log.name} may be expiring. Retry`)
    if (isTransactional && log.env.host.clock.monotonicMs() < this.#refusesTransactionsUntilMs)
      throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, `${log.name} is moving to another site`)
  }

  protected diskObstacle(bytes: number, signal: AbortSignal): Promise<void> | undefined {
    const { store, host } = this.log.env
    const space = store.diskSpace(bytes)
    if (space === 'open') return undefined
    if (space === 'wait') return sleep(host.clock, POLL_MS, signal)
    throw new KafkaError(Code.KAFKA_STORAGE_ERROR, 'The disk is full. Truncate or delete streams or topics')
  }

  #receive(batch: Buffer, options: AppendOptions): Incoming {
    const { log } = this
    log.requireWritable()
    if (batch.length > log.limits.batchBytesMax)
      throw new KafkaError(
        Code.MESSAGE_TOO_LARGE,
        `The batch has ${batch.length} bytes, but max.message.bytes allows ${log.limits.batchBytesMax}`,
      )
    const header = checkBatch(batch)
    const { producerId } = header
    if (producerId === COMMITTER.producerId)
      throw new KafkaError(Code.INVALID_RECORD, `The producer id ${producerId} is reserved`)
    if (producerId >= (options.producerIdEnd ?? Infinity))
      throw new KafkaError(
        Code.CLUSTER_AUTHORIZATION_FAILED,
        `Permission denied: the producer id ${producerId} was not issued to a stream token. Create a new producer`,
      )
    return { batch, header, options, transaction: 0, ended: NONE_ENDED, turn: undefined, kept: undefined }
  }

  #validate({ batch, header, options: { signal } }: Incoming): Promise<unknown> | undefined {
    const { env, entries, memory } = this.log
    const validation = validationOf(entries.segment)
    if (validation === undefined || this.batchLog.state.checkSequence(header) !== undefined) return undefined
    return memory.decompressed.whenFree(signal, () => {
      const checking = checkRecords(env, validation, batch)
      if (checking !== undefined) memory.decompressed.hold(checking.bytes, checking.done)
      return checking && orAborted(checking.done, signal)
    })
  }

  /** Finds the number of the batch's transaction. */
  async #join(incoming: Incoming): Promise<void> {
    const {
      header,
      options: { join, signal },
    } = incoming
    const { state } = this.batchLog
    if (state.checkSequence(header) !== undefined) return
    if (join === undefined)
      throw new KafkaError(Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, 'The request has no transactional id')
    if (this.requireRoomToCommit !== undefined) await this.requireRoomToCommit()
    const open = state.open.get(header.producerId)
    const isSameEpoch = state.producers.get(header.producerId)?.epoch === header.producerEpoch
    const hasJoined = isSameEpoch && open !== undefined && !this.#isInherited(open)
    incoming.transaction = hasJoined ? open.number : await orAborted(join(header), signal)
  }

  /** Whether it began before the last promotion, so that no coordinator here knows it. Inboxes are not copied. */
  #isInherited({ firstOffset }: OpenTransaction): boolean {
    return this.batchLog === this.log && firstOffset < this.log.state.promoted.offset
  }

  /** The last checks and the write. It must stay synchronous: whatever happened between them could make a check wrong. */
  #checkAndWrite(
    incoming: Incoming,
    checked: Checked,
  ): Appended | Promise<Appended> | { readonly obstacle: Promise<void> } {
    const obstacle = this.obstacle(incoming)
    if (obstacle !== undefined) return { obstacle }
    const { batch, header, options, transaction } = incoming
    const { producerId } = header
    const { limits, env, topic } = this.log
    const { state } = this.batchLog
    options.signal.throwIfAborted()
    const duplicate = state.checkSequence(header)
    if (duplicate !== undefined) return this.repeat(incoming, duplicate, checked)
    // The transaction's coordinator knows why it has ended.
    if (incoming.ended.includes(transaction)) return this.append(batch, options)
    if ((state.open.get(producerId)?.number ?? transaction) !== transaction)
      throw new KafkaError(Code.INVALID_TXN_STATE, "The batch is not part of the producer's open transaction")
    this.#requireQuota(header)
    this.#requireMemory(header)
    const nowMs = env.store.time.wallNow()
    const appendTime = limits.usesAppendTime ? Math.floor(nowMs) : -1
    setBaseOffset(batch, state.end)
    if (limits.usesAppendTime) setAppendTime(batch, appendTime)
    const offset = this.write(incoming, checked, nowMs)
    if (producerId >= 0) this.#namesUsed.set(state.producers.get(producerId)!, options.name ?? topic.name)
    this.traffic.written(header.count, batch.length)
    return { offset, appendTime }
  }

  #isHeld(): boolean {
    for (const [token, untilMs] of this.#holds)
      if (untilMs < this.log.env.host.clock.monotonicMs()) this.#holds.delete(token)
    return this.#holds.size > 0
  }

  /** A producer counts its batches for each name. Those for a second name would be taken for duplicates, and be lost. */
  #requireOneName({ header: { producerId, producerEpoch }, options }: Incoming): void {
    const { name = this.log.topic.name } = options
    const producer = this.batchLog.state.producers.get(producerId)
    const used = producer?.epoch === producerEpoch ? this.#namesUsed.get(producer) : undefined
    if (used !== undefined && used !== name)
      throw new KafkaError(
        Code.POLICY_VIOLATION,
        `${name} and ${used} are the same stream, and an idempotent producer can use only one of its names. Use a second producer`,
      )
  }

  #requireQuota(header: BatchHeader): void {
    const { env, entries, state } = this.batchLog
    const refusal = env.tenants.refusalOf(entries.segment.name)
    // The producer must learn that a batch which it sends again is stored.
    if (refusal !== undefined && state.checkSequence(header) === undefined)
      throw new KafkaError(Code.POLICY_VIOLATION, refusal)
  }

  #requireMemory({ producerId, isTransactional }: BatchHeader): void {
    const { env, entries } = this.log
    const { producers, open } = this.batchLog.state
    const isNew = producerId >= 0 && !producers.has(producerId)
    // A transaction that aborts is remembered for as long as its records are kept.
    const grows = isNew || (isTransactional && !open.has(producerId))
    if (!grows) return
    const shortage = env.store.stateMemory.shortage(entries.segment.name, { isRunning: !isNew })
    if (shortage === undefined) return
    env.store.watchFullMemory(entries.segment.name)
    throw new KafkaError(Code.KAFKA_STORAGE_ERROR, shortage)
  }

  /** Not part of opening a partition, which may happen under the stream's lock. */
  async #leaveLostHistory(): Promise<void> {
    const { log } = this
    const { scope, stream, id } = log.topic
    const { era } = log.env.store
    await log.env
      .topics('open', { scope, stream, id, partition: log.index, isForWrite: true })
      .catch(log.closeIfGone)
    this.#writableEra = era
  }

  async #copy(): Promise<void> {
    const { log, follower } = this
    const { state } = log
    if (log.isCopy) return
    log.container.expedite()
    await log.durable()
    for (const until = Math.min(log.visible.stable, state.heldTo); state.copiedTo < until;) {
      const range = { from: state.copiedTo, until, bytesMax: COPY_BYTES, atLeastOne: true }
      const { entries, batches, end } = await readBatches(log, range, log.memory.commitReads)
      for (const [nth, batch] of batches.entries()) {
        const { kind, offset, count } = entries[nth]!
        const header = headerOf(batch)
        if (kind !== Kind.held || !state.isCommitted(header)) continue
        for (;;) {
          const obstacle = this.obstacleToCopy?.(batch)
          if (obstacle === undefined) break
          await obstacle
        }
        // The successor carries the rest over.
        if (follower.isSealed && follower.continuedIn !== undefined) return
        const copied = { kind: Kind.copied, copiedTo: offset + count, body: referenceTo(entries[nth]!) }
        this.appendCopy(copied, batch, offset)
      }
      if (state.copiedTo < end) log.append({ kind: Kind.copied, copiedTo: end })
      log.container.expedite()
      await log.durable()
    }
  }
}

/** The batch that ends the transaction in this log. Undefined if it is not open there. */
export function markerFor({ state, container }: BatchLog, marker: Marker): Buffer | undefined {
  if (state.open.get(marker.producerId)?.number !== marker.number) return undefined
  const body = encodeMarker({ ...marker, timestamp: container.time.wallNow() })
  setBaseOffset(body, state.end)
  return body
}

/** What the producer was told when it first sent the batch. */
export function appendTimeOf({ limits }: OrderLog, { timestamp }: Duplicate): number {
  return limits.usesAppendTime ? timestamp : -1
}

export function sealed({ name }: OrderLog): KafkaError {
  return new KafkaError(Code.POLICY_VIOLATION, `The stream of ${name} is sealed`)
}

/** KafkaJS uses the sequences of a failed request for other records. Taken for duplicates, those would be lost. */
export function reusedSequence({ name }: OrderLog, { baseSequence }: BatchHeader): KafkaError {
  return new KafkaError(
    Code.OUT_OF_ORDER_SEQUENCE_NUMBER,
    `Sequence ${baseSequence} of ${name} was used for other records. Create a new producer`,
  )
}
