/** A partition's order log, which assigns its offsets, and what it has in common with an inbox. */
import { assert } from '../../base/assert.ts'
import { CoalescedRuns } from '../../base/concurrency/queues.ts'
import type { Task } from '../../base/concurrency/tasks.ts'
import { GAP_OFFSETS, type Marks, NO_MARKS } from '../../protocol/era.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { BASE_ID_ATTRIBUTE, SNAPSHOT_ATTRIBUTE as SNAPSHOT } from '../../protocol/kafka/mirrors.ts'
import {
  mirrorProblem,
  type PartitionPart,
  type PartitionRange,
  partitionSegmentName,
  type Topic,
} from '../../protocol/kafka/topics.ts'
import type { Container } from '../../segment-store/container/container.ts'
import { isOfLine } from '../../segment-store/state/marks.ts'
import { readOnlySourceOf } from '../../segment-store/state/read-only.ts'
import type { AppendRequest, Refusal } from '../../segment-store/state/requests.ts'
import { answerOfIndex } from '../../segment-store/state/segment-index.ts'
import { Changes, type BrokerEnv, unknownTopic, isGone, isMoving, untilDurable } from '../env.ts'
import { PartitionRecovery, type Recovery } from '../loss/recovery.ts'
import { RecentBatches } from '../native/recent-batches.ts'
import {
  type Entry,
  type Place,
  EntryLog,
  hasPlace,
  Kind,
  type NewEntry,
  nextEntry,
  TruncatedError,
  untilLocalByte,
} from './entries.ts'
import { type Limits, limitsOf } from './limits.ts'
import type { LogState } from './log-state.ts'
import type { BatchMemory } from './memory.ts'
import { Source } from './source.ts'
import type { Base } from './snapshot.ts'
import { PartitionState } from './state.ts'

/** Bounds the replay when a partition is opened. */
const SNAPSHOT_EVERY_BYTES = 4 * 1024 * 1024
const REST_SNAPSHOT_BYTES = 16 * 1024
/** The time between snapshots for mirrors. `max` applies while a snapshot would be large beside the new entries. */
const MIRROR_SNAPSHOT_MS = { min: 60_000, max: 3_600_000 }

/** A segment of entries, with the state that follows from them. */
export abstract class BatchLog<State extends LogState = LogState> {
  readonly env: BrokerEnv
  readonly memory: BatchMemory
  readonly index: number
  readonly range: PartitionRange
  readonly container: Container
  readonly entries: EntryLog
  readonly source: Source
  readonly state: State
  /** Notified when consumers may see more, and when the log is closed. */
  readonly changes: Changes = new Changes()
  /** Aborts with the error that requests then get. */
  readonly signal: AbortSignal
  topic: Topic
  limits: Limits
  /** Whether it is a mirror's copy. The controller then writes it, and this only reads it. */
  readonly isCopy: boolean
  /** Where the entries end that `state` has. */
  position = 0
  /** Whether loading it has ended a transaction whose marker may be lost. */
  hasAborted = false
  readonly #closing = new AbortController()
  #snapshotDueAt = SNAPSHOT_EVERY_BYTES
  /** `atMs` is when it was written or loaded. */
  readonly #lastSnapshot: { end: number; atMs: number }
  #chargedBytes = 0

  /** The log must exist in a container of this node. */
  protected constructor(
    env: BrokerEnv,
    memory: BatchMemory,
    topic: Topic,
    index: number,
    which: 'log' | 'inbox',
    state: State,
  ) {
    this.env = env
    this.memory = memory
    this.topic = topic
    this.index = index
    this.state = state
    this.#lastSnapshot = { end: 0, atMs: env.host.clock.monotonicMs() }
    this.range = topic.partitions[index]!
    this.limits = limitsOf(topic)
    this.signal = this.#closing.signal
    this.source = new Source(env, topic, this.signal, memory.spares)
    const name = this.nameOf(which)
    this.container = env.store.containerOf(name)
    const segment = this.container.find(name)
    if (segment === undefined) throw this.failure()
    this.entries = new EntryLog(this.container, segment, memory)
    this.isCopy = readOnlySourceOf(segment) !== undefined
  }

  /** The position of the last complete snapshot. */
  get snapshotAt(): number | undefined {
    const position = this.entries.segment.attributes.get(SNAPSHOT)
    return position === undefined ? undefined : Number(position)
  }

  /** Throws POLICY_VIOLATION at a mirror, which is final for Kafka's clients. */
  requireWritable(): void {
    if (!this.isCopy) return
    if (this.isOver) throw this.signal.reason
    const site = readOnlySourceOf(this.entries.segment)!
    throw new KafkaError(Code.POLICY_VIOLATION, mirrorProblem(this.topic.name, site))
  }

  /** Whether the batches are the only copy of their events. */
  get isTopic(): boolean {
    return this.topic.kind === 'topic'
  }

  /** Whether the stream's segments store envelopes. */
  get hasEnvelopes(): boolean {
    return this.topic.kind === 'metadata'
  }

  /** For messages. */
  get name(): string {
    return `${this.topic.name}-${this.index}`
  }

  /** Whether the log is closed. It closes here if it was deleted, its container has failed, or the source has changed. */
  get isOver(): boolean {
    const { segment } = this.entries
    if (this.container.failure !== undefined || segment.deleted) this.close(this.failure())
    const isCurrent = this.isCopy ? this.isCurrentCopy() : segment.length === this.position
    if (!isCurrent || this.isCopy !== (readOnlySourceOf(segment) !== undefined))
      this.close(beingCopied(this.name))
    return this.signal.aborted
  }

  nameOf(which: PartitionPart): string {
    return partitionSegmentName(this.topic, this.range.home, which)
  }

  setTopic(topic: Topic, limits: Limits = limitsOf(topic)): void {
    // The controller's answers can arrive out of order.
    const { partitions, queues } = this.topic
    const isOlder =
      topic.partitions.length < partitions.length || (topic.queues?.version ?? 0) < (queues?.version ?? 0)
    if (isOlder && !this.isCopy && topic.mirrorOf === undefined) return
    // It may have been loaded without its snapshot or its base.
    if (this.topic.hasStopped && !topic.hasStopped) this.close(beingCopied(this.name))
    this.topic = topic
    this.limits = limits
  }

  /** Stores the entry and its events together, or neither. Returns its offset. */
  append(added: NewEntry, events?: AppendRequest): number {
    const { state, entries, container } = this
    if (this.isOver) throw this.signal.reason
    const tail = this.placeFor?.(added)
    const entry = nextEntry(state, added, {
      atMs: added.atMs ?? container.time.now(),
      segment: added.segment ?? tail?.segment,
      from: events?.segment.length ?? added.from ?? tail?.from,
      length: events?.length,
    })
    const request = entries.requestFor(entry)
    this.#requireAccepted(container.submitTogether(events === undefined ? [request] : [events, request]))
    this.position = entries.segment.length
    state.apply(entry)
    this.onAppended?.(entry, events)
    this.chargeProducers()
    if (entries.segment.length >= this.#snapshotDueAt && entry.kind !== Kind.snapshot) this.snapshot()
    return entry.offset
  }

  /** See `Container.inOneFrame`. A snapshot that becomes due waits, because it may not fit into the frame. */
  inOneFrame<T>(work: () => T): T {
    if (this.isOver) throw this.signal.reason
    const dueAt = this.#snapshotDueAt
    this.#snapshotDueAt = Infinity
    const result = this.container.inOneFrame(work)
    this.#snapshotDueAt = dueAt
    if (this.position >= dueAt) this.snapshot()
    return result
  }

  /** Afterwards the entries before it are no longer needed for the state. */
  snapshot(): void {
    const { segment } = this.entries
    const position = segment.length
    for (const [part, body] of this.state.snapshot().entries())
      this.append({ kind: Kind.snapshot, part, body })
    this.container.submit({ kind: 'policy', name: segment.name, values: [{ id: SNAPSHOT, value: position }] })
    this.#snapshotDueAt = segment.length + Math.max(SNAPSHOT_EVERY_BYTES, 8 * (segment.length - position))
    this.#lastSnapshot.end = segment.length
    this.#lastSnapshot.atMs = this.env.host.clock.monotonicMs()
  }

  /** Writes a snapshot if one is due. A mirror cannot write its own, and its retention frees no entry after the last one. */
  snapshotForMirror(): void {
    const { end, atMs } = this.#lastSnapshot
    if (this.isCopy || this.position === end || this.env.store.isDiskFull) return
    const isCheap = this.position - end >= 8 * (end - (this.snapshotAt ?? 0))
    if (this.env.host.clock.monotonicMs() - atMs >= MIRROR_SNAPSHOT_MS[isCheap ? 'min' : 'max'])
      this.snapshot()
  }

  /** Keeps the replay short when the partition opens again. One that `isUsed` always has a snapshot, which shows that it had clients. */
  snapshotBeforeRest({ isUsed = false }: { readonly isUsed?: boolean } = {}): void {
    const { end } = this.#lastSnapshot
    if (this.isCopy || !this.env.store.takesSmallChanges) return
    const isLong = this.position - end >= Math.max(REST_SNAPSHOT_BYTES, end - (this.snapshotAt ?? 0))
    if (isLong || (isUsed && this.state.end === 0 && this.snapshotAt === undefined)) this.snapshot()
  }

  durable(): Promise<void> {
    return untilDurable(this.container, Code.NOT_LEADER_OR_FOLLOWER)
  }

  /** Like `durable`, and proves that this node still is the leader. See `Shard.confirm`. */
  confirm(): Promise<void> {
    if (this.env.store.isNode) this.container.touch()
    return this.durable()
  }

  chargeProducers(): void {
    const bytes = this.signal.aborted ? 0 : this.state.heapBytes
    if (bytes !== this.#chargedBytes)
      this.env.store.stateMemory.add(this.entries.segment.name, bytes - this.#chargedBytes)
    this.#chargedBytes = bytes
  }

  /** Background work on this partition. Its failure ends when the log is closed. */
  task(part: string, name: Task['name'] = 'kafka-partition'): Task {
    const { scope, stream } = this.topic
    return {
      name,
      subject: `${scope}/${stream}`,
      part: `${this.index} ${part}`,
      isObsolete: () => this.isOver,
    }
  }

  /** Logs a failure that is not retried, unless the partition or the controller has ended or moved. */
  report(work: string, error: unknown): void {
    if (!this.isOver && !isMoving(error))
      this.env.onFailure({ rpc: `${work} ${this.topic.scope}/${this.name}`, error })
  }

  /** For the `catch` of a call to the controller. */
  readonly closeIfGone = (error: unknown): never => {
    if (isGone(error)) this.close(unknownTopic(this.name))
    throw this.signal.reason ?? error
  }

  close(reason: KafkaError): void {
    if (this.signal.aborted) return
    this.#closing.abort(reason)
    this.chargeProducers()
    this.changes.notify()
  }

  /** Loads the last snapshot, and applies the entries after it. Resolves with how it has found the segment. */
  protected async restore(
    newRecovery: () => Recovery<State>,
  ): Promise<{ length: number; marks: Marks | undefined }> {
    const { state, entries } = this
    await this.durable()
    const { startOffset, length, marks } = entries.segment
    const { snapshotAt = -1 } = this
    // A mirror that has skipped what its source had truncated lacks a snapshot until it has caught up.
    const hasSnapshot = snapshotAt >= startOffset
    if (this.isCopy && !this.topic.hasStopped && !hasSnapshot && startOffset > 0) throw beingCopied(this.name)
    const from = Math.max(snapshotAt, startOffset)
    let part = hasSnapshot ? 0 : -1
    this.position = from
    if (!hasSnapshot && startOffset > 0) {
      state.copiedTo =
        answerOfIndex(entries.segment, { about: 'offset', value: startOffset }, this.container.time) ?? 0
      state.end = state.copiedTo
      state.start = state.end
    }
    let recovery: Recovery<State> | undefined
    replaying: for await (const page of entries.pages(from))
      for (const entry of page) {
        if (entry.kind === Kind.lost) {
          recovery = newRecovery()
          break replaying
        }
        // A later snapshot was not complete when the log was last written.
        part = entry.kind === Kind.snapshot && entry.part === part ? part + 1 : -1
        if (part > 0) state.restore(entry.body)
        else state.apply(entry)
        // A mirror gets a snapshot's entries before the attribute that names it.
        if (this.isCopy && part < 0 && entry.kind === Kind.snapshot && entry.part === 0)
          this.followCleaner?.(entry.body)
        this.position = entry.end
        if (part > 0) this.#lastSnapshot.end = entry.end
      }
    this.#snapshotDueAt = from + SNAPSHOT_EVERY_BYTES
    if (recovery !== undefined) await this.#recover(recovery)
    this.chargeProducers()
    return { length, marks }
  }

  /** Whether a mirror still has all that the state rests on. */
  protected isCurrentCopy(): boolean {
    return this.entries.segment.startOffset <= this.position
  }

  /** The place of a new entry that names none. */
  protected placeFor?(added: NewEntry): Place | undefined

  protected onAppended?(entry: Entry, events: AppendRequest | undefined): void

  /** Gets the first part of each snapshot that a mirror passes. */
  protected followCleaner?(part: Buffer): void

  /** The snapshot makes the result final before any client sees it. */
  async #recover(recovery: Recovery<State>): Promise<void> {
    await recovery.run()
    Object.assign(this.state, recovery.state)
    this.position = recovery.position
    if (this.isCopy) return
    this.hasAborted = recovery.hasAborted
    this.snapshot()
    await this.durable()
  }

  #requireAccepted(refusal: Refusal | undefined): void {
    if (refusal === undefined) return
    if (this.isOver) throw this.signal.reason
    throw new KafkaError(
      Code.KAFKA_STORAGE_ERROR,
      `The store has refused an append to ${refusal.segment}: ${refusal.code}`,
    )
  }

  protected failure(): KafkaError {
    const { failure } = this.container
    if (failure === undefined) return unknownTopic(this.name)
    return new KafkaError(
      failure.code === 'damaged' ? Code.KAFKA_STORAGE_ERROR : Code.NOT_LEADER_OR_FOLLOWER,
      failure.message,
    )
  }
}

export class OrderLog extends BatchLog<PartitionState> {
  readonly recent: RecentBatches = new RecentBatches()
  /** What consumers may see: the high watermark and the last stable offset. */
  readonly visible: { end: number; stable: number } = { end: 0, stable: 0 }
  /** Undefined until the first compaction. */
  base: EntryLog | undefined
  /** Applies the entries that the controller has copied. */
  readonly replay: CoalescedRuns<void> = new CoalescedRuns(() => this.#replay())
  /** The last cuts that mirrors have taken. A mirror that keeps up has the entries before the older one. */
  cuts: { readonly position: number; readonly atMs: number }[] = []

  static async load(env: BrokerEnv, memory: BatchMemory, topic: Topic, index: number): Promise<OrderLog> {
    const empty = (): PartitionState => new PartitionState({ isTopic: topic.kind === 'topic' })
    const log = new OrderLog(env, memory, topic, index, 'log', empty())
    const { state } = log
    const { length, marks } = await log.restore(() => new PartitionRecovery(log, empty()))
    if (log.isCopy || topic.term !== undefined) await log.#fitToCopy()
    else log.base = state.base && log.openBase(state.base.slot)
    if (log.isCopy) void log.#followCopy()
    else if ((topic.term ?? 0) > state.promoted.term) {
      const count = (topic.forcedTerm ?? 0) > state.promoted.term ? GAP_OFFSETS : 0
      log.append({ kind: Kind.promoted, term: topic.term!, count })
      await log.durable()
    } else if (isBeforeRollback(env, length, marks)) {
      // A consumer that has read lost records would skip the new ones at their offsets.
      log.inOneFrame(() => {
        for (let left = env.store.lostHistories; left > 0; left--)
          log.append({ kind: Kind.promoted, term: 0, count: env.store.offsetGap })
      })
      await log.durable()
    }
    Object.assign(log.visible, { end: state.end, stable: state.stable })
    return log
  }

  findBase(slot: 0 | 1): EntryLog | undefined {
    const segment = this.container.find(this.nameOf(`base${slot}`))
    return segment && new EntryLog(this.container, segment, this.memory)
  }

  openBase(slot: 0 | 1): EntryLog {
    const base = this.findBase(slot)
    if (base === undefined) throw this.failure()
    return base
  }

  /** How many offsets are in the range, without the skipped ones. Across those, it counts up to a billion. */
  countBetween(from: number, to: number): number {
    const { promoted, gaps } = this.state
    const mayHaveGaps =
      (this.topic.forcedTerm !== undefined && from <= promoted.offset) || from <= (gaps.at(-1)?.[0] ?? -1)
    if (!mayHaveGaps) return Math.max(0, to - from)
    // An old snapshot may not list the gap of a forced promotion.
    return (Math.max(0, to - from) - this.state.skippedBetween(from, to)) % GAP_OFFSETS
  }

  override append(added: NewEntry, events?: AppendRequest): number {
    const { copiedTo, cursors } = this.state
    // Not in `apply`, because a replay that begins after a truncation or a hole knows neither position.
    if (added.kind === Kind.copied)
      assert(added.copiedTo > copiedTo, 'Held batches are copied once, in their order')
    if (added.kind === Kind.run)
      assert(added.from! >= (cursors.get(added.segment!)?.at ?? 0), 'Events get offsets once, in their order')
    return super.append(added, events)
  }

  protected override isCurrentCopy(): boolean {
    return super.isCurrentCopy() && this.base?.segment.deleted !== true
  }

  protected override placeFor(added: NewEntry): Place | undefined {
    return this.isTopic && hasPlace(added) ? this.state.tail : undefined
  }

  protected override onAppended(entry: Entry, events: AppendRequest | undefined): void {
    if (this.recent.isWanted && events !== undefined && entry.kind === Kind.whole) {
      const [home, end] = [events.segment, this.position]
      this.recent.add({ home, from: entry.from, to: home.length, position: end - entry.body.length, end })
    }
    if (entry.count > 0) this.#showWhenDurable()
  }

  /** The source's snapshot knows neither this site's retention, nor whether its base has arrived. */
  async #fitToCopy(): Promise<void> {
    const { state, entries } = this
    const { startOffset, durableLength } = entries.segment
    this.base = state.base && this.#copyOf(state.base)
    if (this.base === undefined && state.base !== undefined) {
      if (this.isCopy && !this.topic.hasStopped) throw beingCopied(this.name)
      state.start = Math.max(state.start, state.base.to)
      state.base = undefined
    }
    const [first] = 0 < startOffset && startOffset < durableLength ? await entries.read(startOffset, 0) : []
    if (first !== undefined && first.offset > (state.base?.to ?? 0))
      state.start = Math.max(state.start, first.offset)
  }

  #copyOf({ slot, id }: Base): EntryLog | undefined {
    const segment = this.container.find(this.nameOf(`base${slot}`))
    return segment && Number(segment.attributes.get(BASE_ID_ATTRIBUTE) ?? 0) === id
      ? this.openBase(slot)
      : undefined
  }

  async #followCopy(): Promise<void> {
    try {
      while (!this.isOver) {
        await this.replay.run()
        await untilLocalByte(this.container, this.entries.segment, () => this.position, this.signal)
      }
    } catch (error) {
      this.report('following', error)
      this.close(beingCopied(this.name))
    }
  }

  async #replay(): Promise<void> {
    const { state, entries } = this
    try {
      for await (const page of entries.pages(this.position)) {
        for (const entry of page) {
          if (entry.kind === Kind.lost) throw new TruncatedError(`${this.name} must be loaded again`)
          state.apply(entry)
          if (entry.kind === Kind.snapshot && entry.part === 0) this.followCleaner(entry.body)
          this.position = entry.end
        }
        Object.assign(this.visible, { end: state.end, stable: state.stable })
        this.chargeProducers()
        this.changes.notify()
      }
    } catch (error) {
      if (!(error instanceof TruncatedError)) throw error
      this.close(beingCopied(this.name))
      throw this.signal.reason
    }
  }

  /** Only a snapshot tells what the source's cleaner has done. */
  protected override followCleaner(part: Buffer): void {
    const { state } = this
    const source = new PartitionState(this)
    source.restore(part)
    state.start = Math.max(state.start, source.start)
    // After a loss, the source writes no markers for the transactions that it has ended or has never seen.
    const losses = source.losses.filter(({ to }) => state.losses.every((known) => known.to !== to))
    const { open, copiedTo, heldTo } = source
    if (losses.length > 0)
      Object.assign(state, { open, copiedTo, heldTo, losses: [...state.losses, ...losses] })
    const base = source.base?.id !== state.base?.id && source.base && this.#copyOf(source.base)
    if (!base) return
    ;[state.base, this.base] = [source.base, base]
  }

  #showWhenDurable(): void {
    const { end, stable } = this.state
    this.container.whenDurable({
      settle: (failure) => {
        if (failure !== undefined) return this.close(this.failure())
        assert(end >= this.visible.end && stable >= this.visible.stable, 'No consumer sees an offset go back')
        this.visible.end = end
        this.visible.stable = stable
        this.changes.notify()
      },
    })
  }
}

/** Whether the store has been restored or rolled back since a segment reached this offset. */
export function isBeforeRollback(
  { store, isRescue }: BrokerEnv,
  offset: number,
  marks: Marks = NO_MARKS,
): boolean {
  // `stream restore` skips offsets itself, in the store that gets the stream.
  return store.mayHaveLostWrites && isRescue !== true && !isOfLine(marks, offset, store.era)
}

function beingCopied(name: string): KafkaError {
  return new KafkaError(
    Code.NOT_LEADER_OR_FOLLOWER,
    `The mirror of ${name} is catching up or changing sides. Retry`,
  )
}
