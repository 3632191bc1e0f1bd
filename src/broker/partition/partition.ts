/**
 * A partition on its leader. A topic stores a batch whole in the order log, and its home grows by the size of the events in the same
 * frame. Batches behind an open transaction are held in the order log, and reach the home once they are committed. Any other stream
 * takes batches into the partition's inbox, and its order log only numbers the events of its segments.
 */
import type { Flow } from '../../admission/flow.ts'
import type { Turn } from '../../admission/tenants.ts'
import { CoalescedRuns } from '../../base/concurrency/queues.ts'
import { nextLoopIteration, orAborted, sleep } from '../../base/concurrency/waiting.ts'
import { type Growth, growthOfBatch, measureBatch } from '../../protocol/kafka/batch-events.ts'
import {
  type BatchHeader,
  checkBatch,
  decodeRecords,
  encodeMarker,
  headerOf,
  setAppendTime,
  setBaseOffset,
  uncompressed,
} from '../../protocol/kafka/batch.ts'
import { Code, isKafkaError, KafkaError } from '../../protocol/kafka/errors.ts'
import type { PartitionCut } from '../../protocol/kafka/mirrors.ts'
import { eventsIn } from '../../segment-store/state/attributes.ts'
import { isFenced } from '../../segment-store/state/segment.ts'
import { restartExpiry } from '../../segment-store/wire/confirmation.ts'
import { validationOf } from '../../segment-store/wire/validation.ts'
import { unlessMoving } from '../env.ts'
import { Inbox } from '../inbox/inbox.ts'
import { type CheckedBatch, checkForStream, type KeyClaim, refusesKeys } from '../inbox/records.ts'
import { COMMITTER, NativeWrites } from '../native/writes.ts'
import { TopicTraffic } from '../traffic.ts'
import { Cleaner } from '../cleaner/cleaner.ts'
import { growthOf, Kind, referenceTo } from './entries.ts'
import { Follower } from './follower.ts'
import { KeyOrder } from './key-order.ts'
import { checkRecordLimits } from './limits.ts'
import type { NewEntry, OrderLog } from './order-log.ts'
import { readBatches } from './reader.ts'
import { checkRecords } from './validation.ts'
import type { Producer } from './state.ts'

const COPY_BYTES = 4 * 1024 * 1024
const COPY_RETRIES = { delayMsMin: 100, delayMsMax: 10_000, growth: 2 }
/** Waits for the log's next file, or for a scale to finish. */
const POLL_MS = 5
/** Limits `holdMarkers`, because the controller may fail before it takes its cut. */
const HOLD_MS = 1000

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

export class Partition {
  readonly log: OrderLog
  readonly follower: Follower
  readonly cleaner: Cleaner
  readonly keyOrder: KeyOrder
  readonly native: NativeWrites
  /** `Partitions` replaces it with that of the topic. */
  traffic: TopicTraffic = new TopicTraffic()
  #inbox: Inbox | undefined
  readonly #openingInbox = new CoalescedRuns(() => this.#openInbox())
  readonly #leavingLostHistory = new CoalescedRuns(() => this.#leaveLostHistory())
  /** The era in which the stream is known to have left the lost history. */
  #writableEra: number | undefined
  readonly #copying = new CoalescedRuns(() => this.#copy())
  /** Transactional batches that are waiting. A marker may overtake them. */
  readonly #waiting = new Set<{ readonly producerId: number; readonly ended: number[] }>()
  readonly #namesUsed = new WeakMap<Producer, string>()
  /** By token, until when markers wait for a mirror's cut. */
  readonly #holds = new Map<number, number>()
  #refusesTransactionsUntilMs = -Infinity
  #isRetryingCopy = false

  constructor(log: OrderLog) {
    this.log = log
    this.follower = new Follower(log)
    this.cleaner = new Cleaner(log)
    this.keyOrder = new KeyOrder(log, this.follower)
    this.native = new NativeWrites(this)
  }

  /** Undefined in a topic and in a mirror, and until a producer writes to the partition. */
  get inbox(): Inbox | undefined {
    return this.#inbox
  }

  /** The log that takes the producers' batches, and so has their sequences and transactions. */
  get batchLog(): OrderLog {
    return this.#inbox?.log ?? this.log
  }

  /** Call once, after the follower's first `refresh`. */
  async loadInbox(): Promise<void> {
    if (!this.log.isTopic && !this.log.isCopy) this.#inbox = await Inbox.load(this, { creates: false })
  }

  /** Resolves when the batch has its place among the others. Wait for `untilStored` then. It changes the batch. Rejects with `KafkaError`. */
  async append(batch: Buffer, options: AppendOptions): Promise<Appended> {
    const { log } = this
    const { signal, join, name = log.topic.name } = options
    log.requireWritable()
    if (batch.length > log.limits.batchBytesMax)
      throw new KafkaError(
        Code.MESSAGE_TOO_LARGE,
        `The batch has ${batch.length} bytes, but max.message.bytes allows ${log.limits.batchBytesMax}`,
      )
    const header = checkBatch(batch)
    const { producerId, producerEpoch, isTransactional } = header
    if (producerId === COMMITTER.producerId)
      throw new KafkaError(Code.INVALID_RECORD, `The producer id ${producerId} is reserved`)
    if (producerId >= (options.producerIdEnd ?? Infinity))
      throw new KafkaError(
        Code.CLUSTER_AUTHORIZATION_FAILED,
        `Permission denied: the producer id ${producerId} was not issued to a stream token. Create a new producer`,
      )
    if (log.env.store.mayHaveLostWrites && this.#writableEra !== log.env.store.era)
      await orAborted(this.#leavingLostHistory.run(), signal)
    const hasInbox = this.#inbox !== undefined && log.topic.hasInboxes
    if (!log.isTopic && !hasInbox) await orAborted(this.#openingInbox.run(), signal)
    this.#inbox?.inherit(producerId)
    const { state } = this.batchLog
    const waiting = { producerId, ended: [] as number[] }
    let number = 0
    let turn: Turn | undefined
    this.#requireOneName(header, name)
    const { tenants } = log.env
    this.#requireQuota(header)
    const validation = validationOf(log.entries.segment)
    if (validation !== undefined && state.checkSequence(header) === undefined)
      await log.memory.decompressed.whenFree(signal, () => {
        const checking = checkRecords(log.env, validation, batch)
        if (checking !== undefined) log.memory.decompressed.hold(checking.bytes, checking.done)
        return checking && orAborted(checking.done, signal)
      })
    if (isTransactional) this.#waiting.add(waiting)
    try {
      if (isTransactional && state.checkSequence(header) === undefined) {
        if (join === undefined)
          throw new KafkaError(
            Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            'The request has no transactional id',
          )
        if (this.#inbox !== undefined) await this.#inbox.requireRoomToCommit()
        const open = state.open.get(producerId)
        const isSameEpoch = state.producers.get(producerId)?.epoch === producerEpoch
        const hasJoined = isSameEpoch && open !== undefined && open.firstOffset >= state.promoted.offset
        number = hasJoined ? open.number : await orAborted(join(header), signal)
      }
      if (log.isTopic && !this.follower.isLevel) await this.follower.catchUp(signal)
      if (tenants.limitsWrites(log.entries.segment.name)) options.onLimited?.()
      const checked = log.isTopic ? undefined : await this.#checkForStream(batch, header, signal)
      if (number > 0 && checked?.hashes.length) {
        const claim = {
          producerId,
          number,
          topic: log.topic.name,
          partition: log.index,
          hashes: checked.hashes,
        }
        await orAborted(options.claimKeys!(claim), signal)
      }
      // Deliveries need turns too, so a batch must not keep one while it waits for them.
      while (this.#inbox !== undefined) {
        const obstacle = this.#obstacle(batch.length, header, number, signal) ?? this.#inbox.obstacle(signal)
        if (obstacle === undefined) break
        await obstacle
      }
      // A stream stores the events, and its guarantee is for each segment.
      const charged = (checked && this.follower.firstSegment) ?? log.entries.segment.name
      if (tenants.isActive) turn = await tenants.turn(charged, checked?.eventBytes ?? batch.length, signal)
      if (options.flow !== undefined) options.flow.backlog = turn?.backlog
      for (;;) {
        const obstacle =
          this.#obstacle(batch.length, header, number, signal) ?? this.keyOrder.claimFor(batch, signal)
        if (obstacle === undefined) break
        // A drain may have begun, which waits for deliveries.
        if (checked !== undefined) turn?.end()
        await obstacle
      }
      signal.throwIfAborted()
      const duplicate = state.checkSequence(header)
      if (duplicate !== undefined) {
        const written = this.follower.home?.segment ?? this.#inbox?.log.entries.segment
        if (written !== undefined) restartExpiry(log.container, written)
        if (checked === undefined) await orAborted(this.#requireSameRecords(batch, duplicate.offset), signal)
        else if (checked.digest !== (duplicate.digest ?? checked.digest)) throw reusedSequence(log, header)
        const appendTime = log.limits.usesAppendTime ? duplicate.timestamp : -1
        return { offset: log.isTopic ? duplicate.offset : undefined, appendTime }
      }
      // The transaction's coordinator knows why it has ended.
      if (waiting.ended.includes(number)) return this.append(batch, options)
      if ((state.open.get(producerId)?.number ?? number) !== number)
        throw new KafkaError(
          Code.INVALID_TXN_STATE,
          "The batch is not part of the producer's open transaction",
        )
      this.#requireQuota(header)
      const appended = this.#append(batch, header, { number, checked, namedMax: options.namedMax ?? 1 })
      if (producerId >= 0) this.#namesUsed.set(state.producers.get(producerId)!, name)
      this.traffic.written(header.count, batch.length)
      return appended
    } finally {
      this.#waiting.delete(waiting)
      if (turn !== undefined) log.durable().then(turn.end, turn.end)
    }
  }

  /** Resolves when the appended batches are durable. In a stream, those outside a transaction are in their segments by then. */
  async untilStored(signal: AbortSignal): Promise<void> {
    await Promise.all([this.log.durable(), this.#inbox?.untilDelivered(signal)])
    if (this.#inbox?.isCutOff) throw sealed(this.log)
  }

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
    for (const waiting of this.#waiting) if (waiting.producerId === producerId) waiting.ended.push(number)
    // A promoted mirror may have got the transaction with its order log.
    const inbox = log.state.open.has(producerId) ? undefined : this.#inbox
    const { state } = inbox?.log ?? log
    if (state.open.get(producerId)?.number === number) {
      const body = encodeMarker({ ...marker, timestamp: log.container.time.wallNow() })
      setBaseOffset(body, state.end)
      if (inbox !== undefined) inbox.add(body, { transaction: number })
      else log.append({ kind: Kind.held, count: 1, bytes: body.length, mark: number, body })
    } else await log.confirm()
    await Promise.all([this.copy(), marker.commits && this.#inbox?.untilDelivered()])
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
      const obstacle = this.#obstacleToCopy(batch)
      if (obstacle === undefined) break
      await obstacle
    }
    // The next stream carries it over instead.
    if (this.follower.isSealed) return
    // A drain skips a corrupt partition, which still holds its batches after a repair. That topic may be deleted, so this one
    // needs the batch itself.
    this.#appendWithEvents({ kind: Kind.carried, mark: end, body: batch }, batch, growthOfBatch(batch))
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

  #isHeld(): boolean {
    for (const [token, untilMs] of this.#holds)
      if (untilMs < this.log.env.host.clock.monotonicMs()) this.#holds.delete(token)
    return this.#holds.size > 0
  }

  /** A producer counts its batches for each name. Those for a second name would be taken for duplicates, and be lost. */
  #requireOneName({ producerId, producerEpoch }: BatchHeader, name: string): void {
    const producer = this.batchLog.state.producers.get(producerId)
    const used = producer?.epoch === producerEpoch ? this.#namesUsed.get(producer) : undefined
    if (used !== undefined && used !== name)
      throw new KafkaError(
        Code.POLICY_VIOLATION,
        `${name} and ${used} are the same stream, and an idempotent producer can use only one of its names. Use a second producer`,
      )
  }

  async #openInbox(): Promise<void> {
    const { log, follower } = this
    const { scope, stream, id } = log.topic
    // A plain stream may be a byte stream, which only its follower can tell.
    if (this.#inbox === undefined && !log.hasEnvelopes) await follower.catchUp()
    if (!log.topic.hasInboxes) {
      await log.env.topics('allowInboxes', { scope, stream, id }).catch(log.closeIfGone)
      await follower.refresh.run()
    }
    this.#requireOpen()
    if (!log.topic.hasInboxes)
      throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, `${log.name} is changing. Retry`)
    this.#inbox ??= await Inbox.load(this, { creates: true })
  }

  async #checkForStream(batch: Buffer, header: BatchHeader, signal: AbortSignal): Promise<CheckedBatch> {
    const { log } = this
    const { decompressed } = log.memory
    const check = (): CheckedBatch | Promise<CheckedBatch> => {
      if (!header.isCompressed) return checkForStream(batch, log)
      return decompressed.whenFree(signal, () => {
        const checked = checkForStream(batch, log)
        // This limits how long it decompresses without a pause.
        decompressed.hold(checked.eventBytes, nextLoopIteration(log.env.host.clock))
        return checked
      })
    }
    if (log.hasEnvelopes || !refusesKeys(log.topic)) return check()
    try {
      return await check()
    } catch (error) {
      // The refusal is final for a producer, and the owner may just have allowed keys.
      await orAborted(this.follower.refresh.run(), signal)
      if (refusesKeys(log.topic)) throw error
      return check()
    }
  }

  #requireOpen(): void {
    const { log, follower } = this
    if (log.isTopic ? follower.isSealed : follower.isStreamSealed) throw sealed(log)
    if (follower.problem !== undefined) throw follower.problem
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

  #requireQuota(header: BatchHeader): void {
    const { env, entries, state } = this.batchLog
    const refusal = env.tenants.refusalOf(entries.segment.name)
    // The producer must learn that a batch which it sends again is stored.
    if (refusal !== undefined && state.checkSequence(header) === undefined)
      throw new KafkaError(Code.POLICY_VIOLATION, refusal)
  }

  /** What an append must wait for. Throws if waiting would not help. */
  #obstacle(
    bytes: number,
    { isTransactional, isCompressed, producerId }: BatchHeader,
    transaction: number,
    signal: AbortSignal,
  ): Promise<void> | undefined {
    const { log, follower } = this
    const { state, env } = log
    this.#requireOpen()
    if (isFenced(log.entries.segment))
      throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, `The stream of ${log.name} may be expiring. Retry`)
    if (isTransactional && env.host.clock.monotonicMs() < this.#refusesTransactionsUntilMs)
      throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, `${log.name} is moving to another site`)
    const mayBeFenced = !log.isTopic || (isTransactional && !state.open.has(producerId))
    const fence = mayBeFenced && this.native.fenceObstacle(producerId, transaction, signal)
    if (fence) return fence
    const growth = log.isTopic && this.keyOrder.obstacle(signal)
    if (growth) return growth
    const space = env.store.diskSpace(log.isTopic ? bytes : 2 * bytes)
    if (space === 'wait') return sleep(env.host.clock, POLL_MS, signal)
    if (space !== 'open')
      throw new KafkaError(Code.KAFKA_STORAGE_ERROR, 'The disk is full. Truncate or delete streams or topics')
    if (this.#inbox !== undefined || isTransactional || state.open.size > 0) return undefined
    if (state.copiedTo < state.end) return orAborted(this.copy(), signal)
    if (follower.home === undefined) return this.nextHome(signal)
    return isCompressed ? this.log.memory.decompressed.obstacle(signal) : undefined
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

  /** Waits a while for the home that replaces a sealed one. */
  async nextHome(signal: AbortSignal): Promise<void> {
    const { log, follower } = this
    await log.durable()
    await follower.catchUp(signal)
    if (follower.home !== undefined || follower.isSealed) return
    await orAborted(follower.refresh.run(), signal)
    await sleep(log.env.host.clock, 20 * POLL_MS, signal)
  }

  #append(
    batch: Buffer,
    header: BatchHeader,
    {
      number: mark,
      checked,
      namedMax,
    }: { number: number; checked: CheckedBatch | undefined; namedMax: number },
  ): Appended {
    const { log } = this
    const { limits, env } = log
    const { state } = this.batchLog
    const isNew = header.producerId >= 0 && !state.producers.has(header.producerId)
    // A transaction that aborts is remembered for as long as its records are kept.
    const grows = isNew || (header.isTransactional && !state.open.has(header.producerId))
    const shortage = grows
      ? env.store.stateMemory.shortage(log.entries.segment.name, { isRunning: !isNew })
      : undefined
    if (shortage !== undefined) {
      env.store.watchFullMemory(log.entries.segment.name)
      throw new KafkaError(Code.KAFKA_STORAGE_ERROR, shortage)
    }
    const nowMs = env.store.time.wallNow()
    const appendTime = limits.usesAppendTime ? Math.floor(nowMs) : -1
    setBaseOffset(batch, state.end)
    if (limits.usesAppendTime) setAppendTime(batch, appendTime)
    const measured = checked ?? measureBatch(batch)
    checkRecordLimits(limits, batch, measured, { nowMs, namedMax })
    if (checked !== undefined) {
      // A commit cannot be refused, so its records count towards the quota from the start, at their full size.
      const stored = header.isTransactional ? uncompressed(batch) : batch
      this.#inbox!.add(stored, { transaction: mark, digest: checked.digest })
      return { offset: undefined, appendTime }
    }
    this.keyOrder.check(batch)
    const entry = {
      count: header.count,
      bytes: batch.length,
      timestamp: measured.maxTimestamp,
      mark,
      body: batch,
    }
    if (header.isTransactional || state.copiedTo < state.end) {
      const offset = log.append({ ...entry, kind: Kind.held })
      if (state.open.size === 0) this.copyInBackground()
      return { offset, appendTime }
    }
    return { offset: this.#appendWithEvents({ ...entry, kind: Kind.whole }, batch, measured), appendTime }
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

  #obstacleToCopy(batch: Buffer): Promise<void> | undefined {
    const { env, signal } = this.log
    // A sealed stream gets no more events, and only a topic has a home.
    if (this.follower.isSealed || !this.log.isTopic) return undefined
    if (this.follower.home === undefined) return this.nextHome(signal)
    // A topic only notes that the batch is readable.
    if (!env.store.takesSmallChanges) return sleep(env.host.clock, 20 * POLL_MS, signal)
    return headerOf(batch).isCompressed ? this.log.memory.decompressed.obstacle(signal) : undefined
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
          const obstacle = this.#obstacleToCopy(batch)
          if (obstacle === undefined) break
          await obstacle
        }
        // The successor carries the rest over.
        if (follower.isSealed && follower.continuedIn !== undefined) return
        const copied = { kind: Kind.copied, mark: offset + count, body: referenceTo(entries[nth]!) }
        const append = (): number => this.#appendWithEvents(copied, batch, growthOfBatch(batch))
        const { home } = follower
        if (home === undefined || offset >= (state.deletedTo ?? 0)) append()
        else
          log.inOneFrame(() => {
            append()
            this.cleaner.hideDeleted(batch, home.segment)
          })
      }
      if (state.copiedTo < end) log.append({ kind: Kind.copied, mark: end })
      log.container.expedite()
      await log.durable()
    }
  }
}

function sealed({ name }: OrderLog): KafkaError {
  return new KafkaError(Code.POLICY_VIOLATION, `The stream of ${name} is sealed`)
}

/** KafkaJS uses the sequences of a failed request for other records. Taken for duplicates, those would be lost. */
function reusedSequence({ name }: OrderLog, { baseSequence }: BatchHeader): KafkaError {
  return new KafkaError(
    Code.OUT_OF_ORDER_SEQUENCE_NUMBER,
    `Sequence ${baseSequence} of ${name} was used for other records. Create a new producer`,
  )
}

function isSame(one: Buffer | null, other: Buffer | null): boolean {
  return one === null || other === null ? one === other : one.equals(other)
}
