/**
 * Removes records from a partition. The controller owns the stream's head, and the order log follows it. DeleteRecords and
 * `retention.bytes` ask the controller to move the head. The log start only hides records: no truncation is derived from it.
 */
import { assert } from '../../base/assert.ts'
import { Mutex } from '../../base/concurrency/mutex.ts'
import { sleep } from '../../base/concurrency/waiting.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { eventBytesOf } from '../../protocol/kafka/batch-events.ts'
import { decodeRecords } from '../../protocol/kafka/batch.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { type Excess, partitionCounts } from '../../protocol/kafka/topics.ts'
import { HIDDEN_TO } from '../../protocol/segment/segment-attributes.ts'
import type { Segment } from '../../segment-store/state/segment.ts'
import { unlessMoving } from '../env.ts'
import {
  batchBytesOf,
  type EntryLog,
  firstEntry,
  hasPlace,
  type StoredEntry,
  TruncatedError,
} from '../partition/entries.ts'
import type { Limits } from '../partition/limits.ts'
import type { OrderLog } from '../partition/order-log.ts'
import { baseBytesOf, Compactor } from './compactor.ts'
import { HeadCursor } from './head-cursor.ts'
import { findHidden } from './hidden-records.ts'
import { findDeleted, findMoved, findRemoved } from './leftovers.ts'
import { cutBefore, headIn } from './places.ts'

/** A mirror that takes no cut for this long is not waited for. */
const MIRROR_MS = 10_000
/** A mirror that misses an entry stops, or loses its earlier offsets. So this many bytes without events wait for the next events to go. */
const TRAILING_BYTES_MAX = 16 * 1024 * 1024
/** Fewer are not worth the snapshot that dropping them takes. */
const TRAILING_BYTES_MIN = 4096
/** A deletion that has waited for this long is reported as failing. */
const PENDING_MS_MAX = 10 * 60_000
const PENDING =
  'If a mirror is behind, let it catch up or delete it. If a mirrored, compacted topic has gained partitions, delete the records from before that, with DeleteRecords or retention.ms'
export const UNFINISHED = 'a transaction or a delivery is unfinished. Purge again when it has ended'
const RETRY = { delayMsMin: 100, delayMsMax: 60_000, growth: 2 }

export class Cleaner {
  /** No queue moves back while another holds this. */
  readonly holdLock: Mutex = new Mutex()
  readonly #log: OrderLog
  readonly #turns = new Mutex()
  /** Keeps a purge and the periodic work apart. */
  readonly #rounds = new Mutex()
  readonly #compactor: Compactor
  #inLog: HeadCursor
  #inBase: HeadCursor | undefined
  /** The log start in the last snapshot. */
  #storedStart: number
  /** What the last search for entries to drop, and that for too many bytes, depended on. An idle partition repeats neither. */
  readonly #checked = { drop: '', size: '' }
  /** The controller was asked to truncate the events of all records before this offset. */
  #requestedTo = 0
  /** Since when the controller has had a cut that it cannot apply yet. */
  #pendingSinceMs: number | undefined
  /** What is beyond `retention.bytes`, until the controller has deleted it. Finding it again would read more in each round. */
  #excess: (Excess & { readonly offset: number; readonly inputs: string }) | undefined
  /** The events before this offset were beyond `retention.bytes`, and are gone. */
  #excessTo = 0
  /** What keeps the partition above `retention.bytes`, and since when the log start has not moved. */
  #held: { readonly by: string | undefined; readonly start: number; readonly sinceMs: number } | undefined
  #isCompacting = false
  /** Only the current round of a mirror may still need the entries before this position. */
  #unneededTo = 0
  /** What the last round has left for the next one. */
  readonly #left = { drop: false, expiry: false, compaction: false }
  #hasPurge = false

  constructor(log: OrderLog) {
    this.#log = log
    this.#compactor = new Compactor(log)
    this.#inLog = new HeadCursor(log, log.entries)
    this.#storedStart = log.state.start
    if (log.topic.hasPendingCut) this.#pendingSinceMs = log.env.host.clock.monotonicMs()
  }

  /** Call after `run`. Whether the next one would do nothing unless the partition, its topic or the stream's head changes. */
  get isSettled(): boolean {
    const { env, limits, state, topic, isCopy } = this.#log
    if (env.isRescue || env.store.isDiskFull || Object.values(this.#left).includes(true)) return false
    if (this.#isReplica) return true
    const waiting =
      this.#pendingSinceMs ?? this.#held ?? topic.hasPendingCut ?? (isCopy ? undefined : state.deletedTo)
    return !(limits.isDeleting && waiting !== undefined) && (isCopy || !this.#compactor.isDueSoon)
  }

  /** Whether only memory may know of a purge that the next `erase` continues. */
  get isPurging(): boolean {
    const { state, limits } = this.#log
    return this.#hasPurge && state.purgeTo !== undefined && limits.compaction !== undefined
  }

  /** After `trim`, the log start stays until the stream's head passes this event. */
  get first(): HeadCursor['first'] {
    return this.#inBase?.first ?? this.#inLog.first
  }

  /** Moves the log start to the stream's head, and drops the entries that nothing needs. Resolves when that is durable. */
  trim({ isErasing = false }: { readonly isErasing?: boolean } = {}): Promise<void> {
    return this.#turns.run(() =>
      this.#trim(isErasing).catch((error: unknown) => {
        // The controller truncates the copy of a compacted topic.
        if (!this.#log.isCopy || !(error instanceof TruncatedError)) throw error
      }),
    )
  }

  /** Trims, and then drops no entry until `read` has ended. */
  whileTrimmed<T>(read: () => Promise<T>): Promise<T> {
    return this.#turns.run(() => this.#trim().then(read))
  }

  /** After a promotion, lowers the log start to this site's head. Never rejects. */
  async restoreStart(): Promise<void> {
    const log = this.#log
    const { state } = log
    const restore = async (): Promise<void> => {
      const to = state.start
      const { start, aborted } = await findHidden(log, to)
      await this.#turns.run(async () => {
        // The mirror of a compacted topic has its source's head.
        const isDue = state.hasForeignStart && start < to && log.limits.compaction === undefined
        // Retention may have dropped entries during the scan.
        const [first] = isDue ? await log.entries.read(log.entries.segment.startOffset, 0) : []
        if (first !== undefined && state.hasForeignStart && state.start === to) {
          state.aborted = [...aborted, ...state.aborted.filter(([, , marker]) => marker >= to)]
          state.start = Math.max(start, first.offset)
          this.#inLog = new HeadCursor(log, log.entries)
          this.#storedStart = -1
        }
        state.hasForeignStart = undefined
        await this.#trim()
      })
    }
    await log.env.tasks.retry(log.task('log start'), RETRY, () => restore().catch(unlessMoving))
  }

  /**
   * For a pass of erasure. Drops all deleted records that nothing needs, also if that is not worth the writing. Resolves with why
   * some are still stored, and what to do. Work with a table of keys holds `alone`.
   */
  async erase(signal: AbortSignal, alone: Mutex): Promise<string[]> {
    const log = this.#log
    const { state, container } = log
    if (log.env.isRescue) return []
    const { purgeTo } = state
    const isPurging = purgeTo !== undefined && log.limits.compaction !== undefined
    if (isPurging && !log.isCopy && (state.base?.cleanTo ?? 0) < purgeTo)
      await alone.run(() => this.#rounds.run(() => this.#compactBefore(purgeTo, signal)))
    // The head may move between an erasure and its check.
    const deleted = (await this.#eraseDeleted()) && (await this.#eraseDeleted())
    const removed = isPurging ? await alone.run(() => this.#whyRemovedStay(purgeTo)) : []
    const reasons = deleted === undefined ? removed : [deleted, ...removed]
    if (reasons.length === 0 && state.purgeTo === purgeTo) state.purgeTo = undefined
    else if (reasons.length > 0) {
      if (container.markedMs === undefined) container.markForErasure()
      if (purgeTo !== undefined) await this.#turns.run(() => this.#commit([]))
    }
    return reasons
  }

  async #eraseDeleted(): Promise<string | undefined> {
    const log = this.#log
    const { state, env } = log
    if (log.limits.isDeleting) await this.#repeatDeletion()
    await this.#trimBehindMirrors()
    const mayRewrite = log.isTopic && !log.isCopy && !log.topic.refusesCompaction && !env.store.isDiskFull
    // A mirror that is not compacted would lose its earlier records to a base.
    const isAllowed = async (): Promise<boolean> =>
      (await this.#currentLimits()).compaction !== undefined || !(await this.#mayBeMirrored(false))
    if (mayRewrite && state.start > 0) {
      const write: Compactor['compact'] = async () =>
        (await this.#compactor.cutFirstBatch(isAllowed)) ?? this.#compactor.dropAborted(isAllowed)
      await this.#rebase(write, isAllowed)
      await this.#trimBehindMirrors()
    }
    if (!log.isCopy && state.deletedTo !== undefined) return UNFINISHED
    if (log.limits.isDeleting && this.#pendingSinceMs !== undefined)
      return `they wait for a mirror. ${PENDING}`
    const found = await this.#turns.run(() => findDeleted(log))
    if (found === undefined) return undefined
    if (!log.isCopy && state.copiedTo < state.start) return UNFINISHED
    const remedy =
      found.until === undefined
        ? `write a record to partition ${log.index}, and delete that too`
        : `delete all records before offset ${found.until} of partition ${log.index}`
    if (log.isCopy)
      return `a mirror drops only whole batches, up to an hour after they arrive. Purge again then. If they still stay, ${remedy}`
    return env.store.format.allows('cutBatches')
      ? `a mirrored, promoted or migrated topic keeps their batch whole. To erase them, ${remedy}`
      : `format 11 keeps their batch whole. Run \`millrace upgrade --finish\`, or ${remedy}`
  }

  async #whyRemovedStay(until: number): Promise<string[]> {
    const log = this.#log
    const { state, index, topic, isCopy, entries } = log
    const reasons: string[] = []
    const moved = index === 0 && partitionCounts(topic).length > 1 ? await findMoved(log) : undefined
    if (moved !== undefined)
      reasons.push(
        `removed keys have values from before the topic gained partitions, such as at offset ${moved.offset} of partition ${moved.partition}. Send the tombstone of each such key to its old partition with a Kafka producer, or copy the current values to a new topic and delete this one${isCopy ? '. Do that at the source' : ''}`,
      )
    const tombstone = await findRemoved(log, until)
    if (tombstone === undefined) return reasons
    if (isCopy)
      return [...reasons, 'a mirror has removed keys until its source is compacted. Purge the source first']
    if (tombstone >= Math.min(log.visible.stable, state.copiedTo)) return [...reasons, UNFINISHED]
    const entry = await firstEntry(
      entries,
      entries.positionOf(tombstone),
      (one) => one.offset + one.count > tombstone,
    )
    const isYoung = entry && log.container.time.ageOf(entry.atMs) < (log.limits.compaction?.lagMs.min ?? 0)
    return [
      ...reasons,
      isYoung
        ? 'a key was removed less than min.compaction.lag.ms ago. Purge again after that time, or lower it'
        : `the last batch of partition ${index} has a value with its tombstone, and is never compacted. Remove the key once more`,
    ]
  }

  async #trimBehindMirrors(): Promise<void> {
    const { env, entries, signal } = this.#log
    const untilMs = env.host.clock.monotonicMs() + 2 * MIRROR_MS
    await this.trim({ isErasing: true })
    const position = this.#unneededTo
    while (entries.segment.startOffset < position) {
      if (env.host.clock.monotonicMs() > untilMs)
        throw new Error('a mirror is still copying them. Purge again when it has caught up')
      await sleep(env.host.clock, RETRY.delayMsMin, signal)
      await this.trim({ isErasing: true })
    }
  }

  /** For DeleteRecords. Records that are still held have no events to truncate, so a later round repeats it. */
  async deleteBefore(offset: number): Promise<void> {
    const log = this.#log
    log.requireWritable()
    const { state } = log
    state.hasForeignStart = undefined
    // Records that are only hidden cause no truncation, which would set the mark.
    if (offset > state.start) log.container.markForErasure()
    while (Math.min(offset, state.copiedTo) > this.#requestedTo) {
      const copied = Math.min(offset, state.copiedTo)
      await log.durable()
      await this.#request(await this.whileTrimmed(() => cutBefore(log, copied)))
      this.#requestedTo = Math.max(this.#requestedTo, copied)
    }
    state.start = Math.max(state.start, offset)
    if (offset >= (state.deletedTo ?? 0)) state.deletedTo = offset > state.copiedTo ? offset : undefined
    await this.trim()
  }

  /** Call in the frame that adds the events of a held batch to the home. No client may get those that were deleted meanwhile. */
  hideDeleted(batch: Buffer, { name, length }: Segment): void {
    const { state, container } = this.#log
    const kept = decodeRecords(batch).filter(({ offset }) => offset >= state.deletedTo!)
    const value = kept.reduce((from, record) => from - eventBytesOf(record.value?.length ?? -1), length)
    container.submit({ kind: 'policy', name, values: [{ id: HIDDEN_TO, value }] })
  }

  /** Call periodically. After its work, it also rejects if a deletion has waited for long. */
  run(): Promise<void> {
    return this.#rounds.run(() => this.#run())
  }

  async #run(): Promise<void> {
    const log = this.#log
    if (log.env.isRescue) return
    log.state.expire((atMs) => log.container.time.ageOf(atMs))
    log.chargeProducers()
    await this.trim()
    if (this.#isReplica) return
    if (log.limits.isDeleting) {
      await this.#repeatDeletion()
      await this.#limitSize()
    }
    const mayCompact = !log.isCopy && !log.env.store.isDiskFull
    this.#left.compaction = mayCompact && (await this.#turns.run(() => this.#compactor.isDue()))
    if (this.#left.compaction) await this.#compact()
    const waitedMs = log.env.host.clock.monotonicMs() - (this.#pendingSinceMs ?? Infinity)
    if (log.limits.isDeleting && waitedMs > PENDING_MS_MAX)
      throw new ControllerError('failed-precondition', `Deleted records still take space. ${PENDING}`)
    if (
      log.limits.isDeleting &&
      log.env.host.clock.monotonicMs() - (this.#held?.sinceMs ?? Infinity) > PENDING_MS_MAX
    )
      throw new ControllerError(
        'failed-precondition',
        this.#held!.by === undefined
          ? `${log.name} exceeds retention.bytes, because records from before it was added must go first. Delete those with DeleteRecords or retention.ms`
          : `${log.name} exceeds retention.bytes, because ${this.#held!.by} still needs its oldest records. Let that catch up, or delete it`,
      )
  }

  /** For a purge. Like `run`, but it compacts however few records are new. The next `erase` checks what is left. */
  async deleteDue(signal: AbortSignal): Promise<void> {
    const log = this.#log
    if (log.env.isRescue) return
    log.state.purgeTo = log.visible.end
    this.#hasPurge = true
    if (log.isCopy) return
    await this.#rounds.run(async () => {
      const end = log.visible.stable
      if ((await this.#currentLimits()).isDeleting) await this.#limitSize()
      await this.#compactBefore(end, signal)
    })
  }

  async #compactBefore(end: number, signal: AbortSignal): Promise<void> {
    const log = this.#log
    const isDue = (): Promise<boolean> => this.#turns.run(() => this.#compactor.isDue({ isUrgent: true }))
    // The keys of one compaction must fit in memory, so there may be several.
    for (let before = -1; await isDue();) {
      signal.throwIfAborted()
      if (log.env.store.isDiskFull) throw new Error('The disk is too full for a compaction')
      await this.#compact()
      const { cleanTo = end } = log.state.base ?? {}
      if (cleanTo >= end || cleanTo === before) break
      before = cleanTo
    }
  }

  /** About the bytes of the batches that are retained. */
  size(): Promise<number> {
    const { entries, state } = this.#log
    return this.#turns.run(async () => {
      for await (const page of entries.pages(entries.segment.startOffset)) {
        const first = page.find(({ count }) => count > 0)
        if (first !== undefined) return baseBytesOf(this.#log) + state.size - first.size + batchBytesOf(first)
      }
      return baseBytesOf(this.#log)
    })
  }

  /** The mirror of a compacted topic removes nothing by itself. */
  get #isReplica(): boolean {
    return this.#log.isCopy && this.#log.limits.compaction !== undefined
  }

  async #repeatDeletion(): Promise<void> {
    const { state, isCopy } = this.#log
    if (state.deletedTo !== undefined && !isCopy) await this.deleteBefore(state.deletedTo)
    if (this.#pendingSinceMs !== undefined) await this.#request(new Map())
  }

  async #request(offsets: ReadonlyMap<bigint, number>): Promise<void> {
    const { scope, stream, id } = this.#log.topic
    // The controller may store the request, and its answer be lost.
    this.#pendingSinceMs ??= this.#log.env.host.clock.monotonicMs()
    const { isDone } = await this.#log.env
      .topics('truncate', { scope, stream, id, offsets })
      .catch((error: unknown) => {
        const isRefused = error instanceof ControllerError && error.code === 'failed-precondition'
        throw isRefused ? new KafkaError(Code.POLICY_VIOLATION, error.message) : error
      })
    this.#pendingSinceMs = isDone
      ? undefined
      : (this.#pendingSinceMs ?? this.#log.env.host.clock.monotonicMs())
  }

  /** It holds no lock while the controller decides, because the controller asks this partition's queues. */
  async #limitSize(): Promise<void> {
    const log = this.#log
    const { state, visible, env } = log
    const { bytes } = log.limits.retention
    const inputs = [bytes, state.size, state.copiedTo, visible.stable].join()
    const before = this.#held
    this.#held = undefined
    if (state.size < bytes || inputs === this.#checked.size) return
    const isEarlier = this.#excess?.bytes === bytes
    if (!isEarlier) {
      const wanted = await this.#turns.run(() => this.#offsetKeeping(Math.max(bytes, 1)))
      const offset = Math.min(wanted, visible.stable, state.copiedTo)
      if (offset <= this.#excessTo) {
        this.#checked.size = inputs
        return
      }
      this.#excess = { bytes, offset, inputs, offsets: await this.whileTrimmed(() => cutBefore(log, offset)) }
    }
    const asked = this.#excess!
    const { scope, stream, id } = log.topic
    const { excess } = await env.topics('truncate', {
      scope,
      stream,
      id,
      offsets: new Map(),
      excess: { bytes, offsets: asked.offsets },
    })
    if (excess?.isGone) {
      this.#excess = undefined
      this.#excessTo = Math.max(this.#excessTo, asked.offset)
      this.#checked.size = asked.inputs
    }
    await this.trim()
    if (excess?.isGone === false)
      this.#held = {
        by: excess.heldBy,
        start: state.start,
        sinceMs: before?.start === state.start ? before.sinceMs : env.host.clock.monotonicMs(),
      }
    else if (excess !== undefined && isEarlier) await this.#limitSize()
  }

  /** The offset of the last batch from which on the partition has that many bytes. */
  async #offsetKeeping(bytes: number): Promise<number> {
    const { state, base, entries } = this.#log
    const { size } = state
    const inLog = size - (state.base?.size ?? 0)
    const stored = base !== undefined && inLog < bytes ? base : entries
    const isKept = (entry: StoredEntry): boolean =>
      (stored === base ? inLog + base.segment.length - entry.end : size - entry.size) < bytes
    await this.#log.durable()
    return (await firstEntry(stored, await stored.positionBefore(isKept), isKept))?.offset ?? 0
  }

  async #trim(isErasing = false): Promise<void> {
    const log = this.#log
    const { state, base } = log
    if (this.#inBase?.entries !== base) this.#inBase = base && new HeadCursor(log, base)
    const { copiedTo } = state
    this.#left.expiry = false
    const isInBase = (await this.#inBase?.advance()) === true
    const hasEvents = isInBase || (await this.#inLog.advance())
    if (!hasEvents) {
      // The cursor sees only durable entries, and must have seen each one that has copied a batch before `copiedTo`.
      await log.durable()
      if (!(await this.#inLog.advance())) await this.#hideExpired(state.beforeGaps(copiedTo))
    }
    if (this.#excessTo > state.start && !isInBase) await this.#hideExcess()
    if (!this.#isCompacting && !this.#isReplica)
      await this.#drop(isInBase ? 0 : Math.min(state.start, copiedTo, log.visible.stable), isErasing)
    if (state.start > this.#storedStart) await this.#commit([])
  }

  /** Records without events, such as aborted ones, do not follow the head. */
  async #hideExcess(): Promise<void> {
    const { state, entries } = this.#log
    const { neededFrom } = this.#inLog
    const [first] = neededFrom < entries.segment.durableLength ? await entries.read(neededFrom, 0) : []
    state.start = Math.max(state.start, Math.min(this.#excessTo, first?.offset ?? Infinity))
  }

  /** The stream's policy cannot expire records without events, such as aborted ones. */
  async #hideExpired(until: number): Promise<void> {
    const { state, entries, container, limits } = this.#log
    if (this.#log.env.isRescue) return
    if (limits.retention.ms === Infinity || state.start >= until || this.#isReplica) return
    const isKept = ({ offset, count, atMs }: StoredEntry): boolean =>
      offset + count > until ||
      (count > 0 && offset + count > state.start && container.time.ageOf(atMs) <= limits.retention.ms)
    const kept = await firstEntry(entries, entries.positionOf(state.start), isKept)
    state.start = Math.max(state.start, Math.min(kept?.offset ?? until, until))
    this.#left.expiry = state.start < until
  }

  /** Drops the entries that the base replaces, and those before the offset whose events are before the head. */
  async #drop(offset: number, isErasing: boolean): Promise<void> {
    const log = this.#log
    const { state, entries } = log
    const [{ passedTo, neededFrom }, inBase] = [this.#inLog, this.#inBase]
    const isOverQuota = log.env.tenants.refusalOf(entries.segment.name) !== undefined
    const inputs = [
      isOverQuota,
      isErasing,
      offset,
      passedTo,
      inBase?.passedTo,
      state.base?.id,
      log.isCopy && log.snapshotAt,
    ].join()
    this.#left.drop = inputs !== this.#checked.drop
    if (!this.#left.drop) return
    let unused = neededFrom
    if (unused > entries.segment.startOffset) {
      const kept = await firstEntry(
        entries,
        Math.min(unused, entries.positionOf(offset)),
        (entry) => entry.position >= neededFrom || entry.offset + entry.count > offset,
      )
      unused = kept?.position ?? neededFrom
    }
    const trailing = unused - Math.max(passedTo, entries.segment.startOffset)
    const trailingMin = log.isTopic && !isErasing ? TRAILING_BYTES_MIN : 1
    const isForMirror =
      trailing >= trailingMin && trailing < TRAILING_BYTES_MAX && (await this.#mayBeMirrored(isOverQuota))
    if (isForMirror || (log.isTopic && trailing < trailingMin)) unused = Math.min(unused, passedTo)
    // A copy is loaded from its source's last snapshot.
    const wanted = Math.min(
      Math.max(unused, state.base?.position ?? 0),
      log.isCopy ? (log.snapshotAt ?? 0) : Infinity,
    )
    this.#unneededTo = wanted
    const [mirrored] = log.cuts.filter(({ atMs }) => log.env.host.clock.monotonicMs() - atMs < MIRROR_MS)
    const position = Math.min(wanted, mirrored?.position ?? wanted)
    const cuts = [
      { entries, position },
      ...(inBase ? [{ entries: inBase.entries, position: inBase.passedTo }] : []),
    ].filter((cut) => cut.position > cut.entries.segment.startOffset)
    if (position > Math.max(entries.segment.startOffset, state.base?.position ?? 0))
      await this.#assertUnused(position)
    if (cuts.length > 0) await this.#commit(cuts)
    // Over the quota, no write will change the inputs after the mirror is deleted.
    this.#left.drop = position !== wanted || (isForMirror && isOverQuota)
    if (!this.#left.drop) this.#checked.drop = inputs
  }

  /** After a promotion, other sites have no hold until they rejoin. That chance is not worth refusing a scope's writes. */
  async #mayBeMirrored(isOverQuota: boolean): Promise<boolean> {
    const { env, topic, isCopy } = this.#log
    const { scope, stream, id, term = 0 } = topic
    if ((isCopy || term > 0) && !isOverQuota) return true
    return (await env.topics('mirrors', { scope, stream, id })).hasHold
  }

  /** A topic has no other copy of its events. The first entry that stays tells where those of the earlier ones end. */
  async #assertUnused(position: number): Promise<void> {
    const log = this.#log
    const { state, entries } = log
    const [next] = position < entries.segment.durableLength ? await entries.read(position, 0) : []
    assert(position <= this.#inLog.neededFrom, 'A held batch stays until its events are before the head')
    if (next === undefined) return
    assert(next.offset <= Math.min(state.start, state.copiedTo), 'A dropped entry is before the log start')
    if (log.isTopic && hasPlace(next) && next.from > 0)
      assert(
        next.from <= (await headIn(log, next.segment)),
        'The events of a dropped entry are before the head',
      )
  }

  /** The snapshot comes first, because the entries before it are needed until it is stored. */
  async #commit(cuts: readonly { entries: EntryLog; position: number }[]): Promise<void> {
    const log = this.#log
    if (!log.isCopy) log.snapshot()
    this.#storedStart = log.state.start
    for (const { entries, position: offset } of cuts)
      log.container.submit({ kind: 'truncate', name: entries.segment.name, offset })
    await log.durable()
  }

  /** Ask before removing records. Another protocol or node may have changed the configs since the last round. */
  async #currentLimits(): Promise<Limits> {
    const log = this.#log
    const { scope, stream, id } = log.topic
    const request = { scope, stream, id, partition: log.index, afterEpoch: log.state.epoch }
    log.setTopic((await log.env.topics('segments', request)).topic)
    return log.limits
  }

  #deleteBase({ segment: { name } }: EntryLog): void {
    this.#log.container.submit({ kind: 'delete', name, type: 'stream', mustBeEmpty: false })
  }

  async #compact(): Promise<void> {
    if (this.#isCompacting) return
    const isAllowed = async (): Promise<boolean> => (await this.#currentLimits()).compaction !== undefined
    await this.#rebase(() => this.#compactor.compact(), isAllowed)
  }

  /** Replaces the base. No entry is dropped meanwhile, because the compactor may still have to read it. */
  async #rebase(write: Compactor['compact'], isAllowed: () => Promise<boolean>): Promise<void> {
    const log = this.#log
    while (this.#isCompacting) await sleep(log.env.host.clock, RETRY.delayMsMin, log.signal)
    this.#isCompacting = true
    try {
      await this.trim()
      const written = await write()
      if (written === undefined) return
      if (!(await isAllowed())) return this.#deleteBase(written.entries)
      await this.#turns.run(async () => {
        const old = log.base
        ;[log.state.base, log.base] = [written.base, written.entries]
        log.snapshot()
        if (old !== undefined) this.#deleteBase(old)
        await log.durable()
      })
    } finally {
      this.#isCompacting = false
    }
    await this.trim()
  }
}
