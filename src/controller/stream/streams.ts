/** Creates, changes and lists streams. A stream's record, stored in its scope's table, determines its pending work. */
import { assert } from '../../base/assert.ts'
import type { Clock } from '../../base/host.ts'
import { DEAD_LETTER_TAG } from '../../protocol/admin/queues.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { INT32_MAX } from '../../protocol/limits.ts'
import { type CutMap, ScaleType, type ScalingPolicy } from '../../protocol/controller/messages.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import {
  hasPrefix,
  isInternalName,
  scopedName,
  type StreamName,
  SUBSCRIBERS_SUFFIX,
  splitSegmentId,
  writtenName,
} from '../../protocol/names.ts'
import { tagOf } from '../../protocol/position.ts'
import { FirstError } from '../../base/concurrency/tasks.ts'
import { unlessCorrupt } from '../records/fallback-tables.ts'
import { firstNames } from '../records/listing.ts'
import { TAG_ENTRY_BYTES, TEXT_BYTES_PER_SEGMENT } from '../limits.ts'
import { idOf, type RecordKey } from '../records/records.ts'
import {
  type ChangeKind,
  intermediateCount,
  haveSameRetention,
  headOf,
  type IncarnationGuard,
  matchesIncarnation,
  newStream,
  type Permit,
  retentionInForce,
  type Scale,
  type StreamChange,
  type StreamEnd,
  type StreamEvent,
  type StreamRecord,
  type StreamSettings,
  type StreamUpdate,
  withFirstLayout,
} from './lifecycle.ts'
import { drainFor, type DrainHooks, refusalOfGrowth } from './draining.ts'
import { keyOf, type ScopeTable, STREAM_PREFIX, type StreamSelection } from './records.ts'
import { cutOf, frontierOf, withEndsOf } from './cut.ts'
import { currentEpoch, currentSegments } from './history.ts'
import { refuse, type Refused, rejectionOf } from './refusal.ts'
import { changesOf, decideChange, type NamedRoles, refusalOf, type Subject } from './rules.ts'
import type { StreamSegment } from './segment.ts'
import { type Reserve, type ScopeMemory, SegmentBudget, type Volume } from './segment-budget.ts'
import { SegmentWorker } from './segment-worker.ts'
import type { StreamSubscribers } from './subscribers.ts'
import type { Change, ChangeHints } from '../records/workflow.ts'
import { type ExecutorParts, StreamExecutor } from './executor.ts'
import type { FirstWrite } from './lost-history.ts'
import { TransactionMerger } from './merger.ts'
import { StreamWriter, type WriterParts } from './writer.ts'

export type { ScopeTable }

/** The scaling policy of the server's own streams. */
export const ONE_SEGMENT: ScalingPolicy = {
  scaleType: ScaleType.FIXED_NUM_SEGMENTS,
  targetRate: 0,
  scaleFactor: 0,
  minNumSegments: 1,
}

/** `missing` if there is no such stream. */
export type StreamOutcome = 'done' | 'missing' | Refused

/** Result of a scale. */
export interface Scaled {
  /** The epoch before the scale. */
  readonly epoch: number
  readonly created: readonly StreamSegment[]
}

interface Dependencies extends ExecutorParts, WriterParts {
  readonly containers: number
  readonly clock: Clock
  readonly volume: Volume
  /** See `ControllerOptions`. */
  readonly mayHaveCorruption?: (() => boolean) | undefined
  readonly memory: ScopeMemory
  /** Whether an alias or a set has the name. */
  readonly isNameTaken?: (scope: ScopeTable, name: string) => Promise<boolean>
  /** Called under the stream's lock, so it must take no lock. */
  readonly namedRoles: (scope: ScopeTable, stream: string, record: StreamRecord) => Promise<NamedRoles>
  readonly topics: DrainHooks
}

const KEPT = refuse('kept', 'The events are still needed')

export class Streams {
  readonly executor: StreamExecutor
  readonly merger: TransactionMerger
  readonly #parts: Dependencies
  readonly #segments: SegmentWorker
  readonly #mayHaveCorruption: () => boolean
  readonly #budget: SegmentBudget
  readonly #writer: StreamWriter
  #awaitedFrom: ((name: StreamName) => string | undefined) | undefined

  constructor(parts: Dependencies) {
    const { segments, memory, volume, tenants, mayHaveCorruption = (): boolean => true } = parts
    this.#parts = parts
    this.#segments = new SegmentWorker(segments)
    this.#mayHaveCorruption = mayHaveCorruption
    this.#budget = new SegmentBudget(memory, volume, (scope, kind) => tenants().requireRoom(scope, kind))
    const executor = new StreamExecutor(parts, this.#budget, this)
    this.executor = executor
    this.#writer = new StreamWriter(parts, this.#budget, executor)
    this.merger = new TransactionMerger({ ...parts, mayHaveCorruption, writer: this.#writer, executor })
  }

  /** Returns the stored record without waiting for its pending work. */
  peek(scope: ScopeTable, stream: string): Promise<StreamRecord | undefined> {
    return this.#writer.workflow.peek(keyOf(scope, stream))
  }

  /**
   * Returns the record once its pending work is done, or undefined if there is no such stream. Run history queries
   * through `ask`, or they will fail once the stream has history pages.
   */
  read(scope: ScopeTable, stream: string): Promise<StreamRecord | undefined> {
    return this.#writer.workflow.read(keyOf(scope, stream))
  }

  /** Rejects with `not-found` if there is no such stream, or no such scope. */
  async describe(
    open: ScopeTable | undefined,
    { scope, stream }: { scope: string; stream: string },
  ): Promise<StreamRecord> {
    const record = open === undefined ? undefined : await this.read(open, stream)
    if (record === undefined)
      throw new ControllerError('not-found', `There is no stream ${scopedName(scope, stream)}`)
    return record
  }

  /** Runs a query on a stream, loading history pages as needed. */
  ask<T>(
    scope: ScopeTable,
    stream: string,
    asked: { readonly record: StreamRecord; readonly question: (record: StreamRecord) => T },
  ): Promise<T> {
    return this.#parts.records.ask<T>(keyOf(scope, stream), asked.record, asked.question)
  }

  /** A page of sorted names. See `hasPrefix`. */
  list(
    scope: ScopeTable,
    selection: StreamSelection,
    isSelected = (name: string): boolean => hasPrefix(name, selection.prefix ?? ''),
  ): Promise<readonly string[]> {
    return firstNames(this.#parts.records.list(scope.table, selection), STREAM_PREFIX, isSelected)
  }

  /** Throws if there is no capacity for what readers in this scope need: a larger cut, or a mark stream. */
  requireForCut(scope: string): void {
    this.#budget.requireForCut(scope)
  }

  /** Throws `quota-exceeded` if the scope may store no more metadata. */
  requireMetadataQuota(scope: string): void {
    this.#parts.tenants().requireRoom(scope, 'metadata')
  }

  /** Keeps clients, which create streams on first use, from taking the names of waiting mirrors. `siteOf` returns the source's site. */
  reserveForMirrors(siteOf: (name: StreamName) => string | undefined): void {
    this.#awaitedFrom = siteOf
  }

  /** A full disk accepts no new streams, so new scopes are rejected too. */
  refuseIfFull(what: 'scope' | 'stream' | 'key-value table'): void {
    if (this.#parts.volume.isDiskFull)
      throw new ControllerError(
        'resource-exhausted',
        `Cannot create a ${what}: the disk is full. Truncate or delete streams to free space`,
      )
  }

  /** Reserves capacity for other growth in a scope, measured in segments. See `SegmentBudget`. */
  reserveWhile<R>(key: RecordKey & { scope: string }, grow: (reserve: Reserve) => Promise<R>): Promise<R> {
    return this.#budget.reserveWhile({ scope: key.scope, id: idOf(key) }, grow)
  }

  create(
    scope: ScopeTable,
    stream: string,
    settings: StreamSettings,
    /** `isPart` is true if the stream is part of a larger creation that has already reserved memory for it. */
    {
      isPart = false,
      wasMissing,
      ...more
    }: { readonly isPart?: boolean } & ChangeHints & Partial<StreamRecord> = {},
  ): Promise<'created' | 'exists'> {
    const decide = async (
      reserve: Reserve,
      record?: StreamRecord,
    ): Promise<Change<StreamRecord, 'created' | 'exists'>> => {
      if (record !== undefined || (await this.#parts.isNameTaken?.(scope, stream)))
        return { answer: 'exists' }
      const site = more.mirror ? undefined : this.#awaitedFrom?.({ scope: scope.scope, stream })
      if (site !== undefined)
        throw rejection(
          'conflict',
          `${scope.scope}/${stream} is reserved for a mirror, which waits for its source. Create the stream at site ${site}, or delete the mirror`,
          'reserved-for-mirror',
        )
      if (!isInternalName(stream)) this.refuseIfFull('stream')
      if (!isPart) reserve(settings.scalingPolicy.minNumSegments + tagsAsSegments(settings))
      const afterDeleted = await this.#parts.tombstones.firstNumber(
        { scope: scope.scope, stream },
        async (to) => {
          if ((await this.peek(scope, to)) === undefined) return
          throw rejection(
            'conflict',
            `${scope.scope}/${stream} is now called ${scope.scope}/${writtenName(to)}. Use that name`,
          )
        },
      )
      const unused =
        (!more.mirror && this.#parts.lostHistory?.firstNumber(stream, afterDeleted)) || afterDeleted
      const firstNumber =
        isInternalName(stream) || !this.#mayHaveCorruption()
          ? unused
          : await this.#parts.subscribers.healthyNumber(keyOf(scope, stream), unused)
      if (firstNumber + settings.scalingPolicy.minNumSegments > INT32_MAX)
        throw new ControllerError(
          'out-of-range',
          `Streams named ${scope.scope}/${stream} have used all 2^31 segment numbers`,
        )
      const made = newStream({
        settings,
        firstNumber,
        nowMs: this.#parts.clock.now(),
      })
      // The first append then shares an fsync with the record's last write.
      const takesWrites = wasMissing === true && !this.#mayHaveCorruption()
      const place = { stream: scopedName(scope.scope, stream), containers: this.#parts.containers }
      const next = await this.#writer.withPolicy(scope, stream, {
        record: withFirstLayout(
          { ...made, ...(takesWrites && { state: { kind: 'creating', takesWrites } }), ...more },
          place,
        ),
        before: undefined,
      })
      if (retentionInForce(next) !== undefined)
        await this.#parts.retention?.remember({ scope: scope.scope, stream })
      return takesWrites ? { next, earlyAnswer: 'created' } : { next, answerFor: () => 'created' }
    }
    return this.#writer.grow(scope, stream, decide, { wasMissing })
  }

  /** For a stream that a client creates without naming an expiry. Mirrors, restores and forks get no default. */
  async withDefaultExpiry(
    scope: ScopeTable,
    stream: string,
    settings: StreamSettings,
  ): Promise<StreamSettings> {
    if (isInternalName(stream) || settings.tags.includes(DEAD_LETTER_TAG)) return settings
    const expireAfterMs = await this.#parts.sets?.defaultExpiry(scope, stream, settings)
    return expireAfterMs === undefined ? settings : { ...settings, expireAfterMs }
  }

  /** The deleted streams that a position identifies by these hashes. */
  async deletedAmong(open: ScopeTable, hashes: ReadonlySet<string>): Promise<string[]> {
    const deleted: string[] = []
    for await (const name of this.#parts.tombstones.namesIn(open.scope))
      if (hashes.has(tagOf(scopedName(open.scope, name))) && !(await this.peek(open, name)))
        deleted.push(name)
    return deleted
  }

  /** See `getDeletedLength`. */
  async deletedLength(
    open: ScopeTable | undefined,
    name: StreamName,
    id: bigint,
  ): Promise<number | undefined> {
    const record = open && (await this.read(open, name.stream))
    const isOwn =
      record !== undefined && matchesIncarnation(record, { segmentNumber: splitSegmentId(id).number })
    return isOwn ? record.deletedLengths?.get(id) : this.#parts.tombstones.lengthOf(name, id)
  }

  /** See `Tombstones.lastIncarnation`. */
  lastIncarnation({ scope }: ScopeTable, stream: string): Promise<number | undefined> {
    return this.#parts.tombstones.lastIncarnation({ scope, stream })
  }

  /**
   * Creates an internal single-segment stream unless it exists. Old clients create such streams themselves for their
   * reader groups (pravega.md 68). If the existing stream is sealed it is unusable, and is replaced.
   */
  async createInternal(
    scope: ScopeTable,
    stream: string,
    { rolloverSizeBytes }: { rolloverSizeBytes: bigint },
  ): Promise<void> {
    const settings = {
      scalingPolicy: ONE_SEGMENT,
      retentionPolicy: undefined,
      tags: [],
      timestampAggregationTimeout: 0n,
      rolloverSizeBytes,
    }
    const create = (): Promise<string> => this.create(scope, stream, settings, { isPart: true })
    // Try to create first. Most are new, so this saves a read.
    if ((await create()) === 'created') return
    const found = await this.read(scope, stream)
    if (found?.state.kind === 'sealed')
      await this.end(scope, stream, { kind: 'delete', force: true, permit: 'deletion' })
    await create()
  }

  /** Changes a stream and resolves when the change is complete. */
  apply(
    scope: ScopeTable,
    stream: string,
    event: Exclude<StreamUpdate, { kind: 'truncate' }> & IncarnationGuard,
  ): Promise<StreamOutcome> {
    const change = (): Promise<StreamOutcome> => this.#change(scope, stream, () => event)
    const grows = event.kind === 'change' && event.as === 'addPartitions'
    if (!grows) return change()
    const name = { scope: scope.scope, stream }
    return this.read(scope, stream).then(
      async (record) =>
        (await refusalOfGrowth(this.#parts.topics, name, record)) ??
        this.#parts.topics.pauseForGrowth(name, change),
    )
  }

  /**
   * `inUseSince` returns the first epoch with unfinished transactions. `isOutdated` returns whether the reason
   * for the truncation has gone. Both are called under the stream's lock.
   */
  async truncate(
    scope: ScopeTable,
    stream: string,
    asked: {
      readonly cut: CutMap
      readonly inUseSince: () => number
      readonly permit: Permit
      readonly isOutdated?: ((record: StreamRecord) => boolean) | undefined
    } & IncarnationGuard,
  ): Promise<StreamOutcome> {
    const { inUseSince, isOutdated, ...event } = asked
    const eventNow = (): StreamEvent => ({
      ...event,
      kind: 'truncate',
      inUseSince: inUseSince(),
      pagesKept: this.#parts.records.limits.pagesKept,
    })
    const problemOf = async (record: StreamRecord): Promise<Refused | undefined> => {
      // Validate under the lock, because a queued scale may have created the segments that the cut names.
      if ('refused' in frontierOf(record, event.cut)) return undefined
      const head = cutOf(headOf(record))
      const moved = new Map(
        [...withEndsOf(head, event.cut)].filter(([id, offset]) => head.get(id) !== offset),
      )
      return isOutdated?.(record) ? KEPT : this.#segments.checkOffsets({ scope: scope.scope, stream }, moved)
    }
    const present = await this.peek(scope, stream)
    if (present?.queues?.all.length || present?.topic?.layout) {
      const deletesSegments = headOf(present).some(({ id }) => !event.cut.has(id))
      if (deletesSegments || present.queues?.all.length || present.settings.kind !== 'topic')
        await this.#parts.topics.countJobs({ scope: scope.scope, stream }, present, { deletesSegments })
    }
    return this.#change(scope, stream, eventNow, problemOf)
  }

  /** Use `TransactionBarrier.endStream` if the stream can have transactions, or the segments of open ones will leak. */
  end(scope: ScopeTable, stream: string, event: StreamEnd): Promise<StreamOutcome> {
    return this.#change(scope, stream, () => event)
  }

  /** Asks the rules in advance, for a change with steps that cannot be undone. Its own write asks again. */
  async refusalOf(
    scope: ScopeTable,
    stream: string,
    asked: StreamEvent | ChangeKind,
  ): Promise<Refused | undefined> {
    const changes = typeof asked === 'string' ? [asked] : changesOf(asked)
    const record = changes.length === 0 ? undefined : await this.read(scope, stream)
    return record && refusalOf(this.#subject(scope, stream), record, changes)
  }

  /** Like `refusalOf`, but rejects. */
  async requireAllowed(scope: ScopeTable, stream: string, change: ChangeKind): Promise<void> {
    const refusal = await this.refusalOf(scope, stream, change)
    if (refusal !== undefined) throw rejectionOf(refusal)
  }

  #subject(scope: ScopeTable, stream: string): Subject {
    return {
      name: scopedName(scope.scope, stream),
      namedRoles: (record) => this.#parts.namedRoles(scope, stream, record),
    }
  }

  #change(
    scope: ScopeTable,
    stream: string,
    eventNow: () => StreamEvent,
    problemOf?: (record: StreamRecord) => Promise<Refused | undefined>,
  ): Promise<StreamOutcome> {
    return this.#writer.grow<StreamOutcome>(scope, stream, async (reserve, record, interrupted) => {
      const event = eventNow()
      if (record === undefined || !matchesIncarnation(record, event)) {
        const wasDeleting = interrupted?.state.kind === 'deleting' && matchesIncarnation(interrupted, event)
        return { answer: event.kind === 'delete' && wasDeleting ? 'done' : 'missing' }
      }
      const change =
        (await problemOf?.(record)) ?? (await decideChange(this.#subject(scope, stream), record, event))
      if ('refused' in change) return { answer: change }
      if (change.record === record) return { answer: 'done' }
      if (!(await isPermitted(record, change))) return { answer: KEPT }
      // Reserve only for growth. A scope that is out of memory must still be able to seal, truncate, delete and change
      // its retention.
      const created = change.record.state.kind === 'scaling' ? currentSegments(change.record).length : 0
      const tagged = tagsAsSegments(change.record.settings, record.settings)
      if (created + tagged > 0) reserve(created + tagged + (change.record.nextScale?.into.length ?? 0))
      const next = await this.#writer.withPolicy(scope, stream, { record: change.record, before: record })
      const { isDiskFull } = this.#parts.volume
      const refusal = await drainFor(
        this.#parts.topics,
        { scope: scope.scope, stream },
        { record, next, isDiskFull },
      )
      if (refusal !== undefined) return { answer: refusal }
      if (changesRetention(record, next))
        await this.#parts.retention?.remember({ scope: scope.scope, stream })
      // Notify retention again after the write, because a check that ran before it saw the old policy.
      return {
        next,
        answerFor: () => {
          if (changesRetention(record, next)) this.#parts.retention?.onChange(keyOf(scope, stream), 'policy')
          return 'done'
        },
      }
    })
  }

  /** Takes no lock. `read` runs again if it needs history pages that are not loaded. */
  readSubscribers<T>(
    at: ScopeTable & StreamName,
    record: StreamRecord,
    read: (all: Pick<StreamSubscribers, 'positions' | 'names'>, known: StreamRecord) => Promise<T>,
  ): Promise<T> {
    const key = keyOf(at, at.stream)
    return this.#parts.records.ask(key, record, (known) =>
      read(this.#parts.subscribers.of(key, known), known),
    )
  }

  /** False if there is no such stream. Rejects if its subscriber table is corrupt. */
  async takesSubscribers(scope: ScopeTable, stream: string): Promise<boolean> {
    const record = await this.read(scope, stream)
    if (record !== undefined) await this.#parts.subscribers.of(keyOf(scope, stream), record).requireHealthy()
    return record !== undefined
  }

  /**
   * Runs `use` on the subscribers of a stream, which cannot be deleted meanwhile. If there is no such stream, these are
   * the groups waiting for its next incarnation. `groupScope` is the scope of the group being changed, if any.
   */
  async subscribers<T>(
    scope: ScopeTable,
    { stream, groupScope = '' }: { readonly stream: string; readonly groupScope?: string | undefined },
    use: (subscribers: StreamSubscribers, exists: boolean) => Promise<T>,
  ): Promise<T> {
    const key = keyOf(scope, stream)
    const all = `${idOf(key)}${SUBSCRIBERS_SUFFIX}`
    // A client with read access can issue thousands of these. Nested queues give each scope one slot among subscriber
    // calls, and all subscriber calls one slot in the stream's queue.
    const result = await this.#parts.queue.run(`${all}/${groupScope}`, () =>
      this.#parts.queue.run(all, () =>
        this.hold(scope, stream, (record) =>
          use(this.#parts.subscribers.of(key, record), record !== undefined),
        ),
      ),
    )
    this.#parts.retention?.onChange(key, 'subscribers')
    return result
  }

  /** Runs `use` under the stream's lock. The record is undefined if there is no such stream. */
  hold<T>(
    scope: ScopeTable,
    stream: string,
    use: (record: StreamRecord | undefined) => Promise<T>,
  ): Promise<T> {
    return this.#writer.decide<T>(keyOf(scope, stream), async (record) => ({ answer: await use(record) }))
  }

  /** Concurrent scales are serialized, and each is validated against the result of the previous one. */
  scale(
    scope: ScopeTable,
    stream: string,
    asked: Scale & IncarnationGuard,
  ): Promise<Scaled | 'missing' | Refused> {
    type Outcome = Scaled | 'missing' | Refused
    const decide = async (
      reserve: Reserve,
      record?: StreamRecord,
    ): Promise<Change<StreamRecord, Outcome>> => {
      if (record === undefined || !matchesIncarnation(record, asked)) return { answer: 'missing' }
      const change = await decideChange(this.#subject(scope, stream), record, {
        ...asked,
        kind: 'scale',
        nowMs: this.#parts.clock.now(),
      })
      if ('refused' in change) return { answer: change }
      reserve(asked.into.length + intermediateCount(change.record))
      const epoch = currentEpoch(record)
      return {
        next: change.record,
        answerFor: (scaled = change.record) => ({
          epoch,
          created: currentSegments(scaled).filter((segment) => segment.epoch > epoch),
        }),
      }
    }
    return this.#writer.grow(scope, stream, decide, { isOptional: asked.isOptional })
  }

  /**
   * Call before a write, without the stream's lock. When it resolves, no segment that a lost history has written to takes
   * events. It reserves nothing, because a scope at its limit must stay writable.
   */
  async leaveLostHistory(scope: ScopeTable, stream: string, write: FirstWrite): Promise<void> {
    const { lostHistory } = this.#parts
    if (lostHistory?.isPossible !== true) return
    const found = await this.read(scope, stream)
    if (found === undefined || !lostHistory.isIn(stream, found)) return
    await this.#writer.grow<void>(scope, stream, async (_, record) => {
      if (record === undefined || !lostHistory.isIn(stream, record)) return { answer: undefined }
      const next = await lostHistory.leave({ scope: scope.scope, stream }, record, write)
      return { next, answerFor: () => undefined }
    })
  }

  /** Finishes the changes that an earlier controller began in the scope. */
  async finishAll(scope: ScopeTable, signal: AbortSignal): Promise<void> {
    const errors = new FirstError()
    await this.#parts.records.work.resume(scope.table, async (key) => {
      signal.throwIfAborted()
      const finished = this.hold(scope, key.slice(STREAM_PREFIX.length), async () => true)
      return (await unlessCorrupt(finished).catch(errors.keep)) === true
    })
    errors.throwIfAny()
  }

  /** The sorted names of all streams in the scope, including streams that are being deleted. */
  async *everyName(scope: ScopeTable): AsyncGenerator<string> {
    for await (const page of this.everyRecord(scope)) for (const { stream } of page) yield stream
  }

  /** The selected records, sorted by name, without waiting for pending work. */
  async *everyRecord(
    scope: ScopeTable,
    selection?: StreamSelection,
  ): AsyncGenerator<readonly { readonly stream: string; readonly record: StreamRecord }[]> {
    for await (const page of this.#parts.records.list(scope.table, selection))
      yield page.map(({ key, record }) => ({ stream: key.slice(STREAM_PREFIX.length), record }))
  }

  /** See `StreamRecords.removeIndexes`. */
  removeIndexes(scope: ScopeTable): Promise<void> {
    return this.#parts.records.removeIndexes(scope.table)
  }
}

/** Call under the stream's lock. */
async function isPermitted(
  before: StreamRecord,
  { record, permit }: Exclude<StreamChange, Refused>,
): Promise<boolean> {
  const { kind } = record.state
  if (kind !== 'truncating' && kind !== 'deleting') return true
  assert(permit !== undefined, 'A change that deletes events has a permit')
  return (
    typeof permit === 'string' || permit.allows(before, kind === 'truncating' ? headOf(record) : undefined)
  )
}

function changesRetention(before: StreamRecord, after: StreamRecord): boolean {
  // Retention has forgotten a stream that is sealed and empty. One that rejoins its source gets events again.
  const restarts = after.mirror?.restart !== undefined
  return retentionInForce(after) !== undefined && (restarts || !haveSameRetention(before, after))
}

/** The growth of the tags, measured in segments. Uses their stored size, where a character can take six bytes. */
function tagsAsSegments(settings: StreamSettings, before?: StreamSettings): number {
  const bytesOf = (tags: readonly string[] = []): number =>
    Buffer.byteLength(JSON.stringify(tags)) + tags.length * TAG_ENTRY_BYTES
  return Math.ceil(Math.max(0, bytesOf(settings.tags) - bytesOf(before?.tags)) / TEXT_BYTES_PER_SEGMENT)
}
