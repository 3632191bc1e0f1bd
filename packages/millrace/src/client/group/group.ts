/** The public `Group` handle. */
import { elapsedClock } from '../../base/elapsed-clock.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { orAborted } from '../../base/concurrency/waiting.ts'
import { DeleteReaderGroupStatus, DeleteStreamStatus } from '../../protocol/controller/messages.ts'
import {
  groupStreamOf,
  parseScopedName,
  scopedName,
  spellingProblem,
  storedName,
  userNameProblem,
} from '../../protocol/names.ts'
import { looksLikePosition } from '../../protocol/position.ts'
import type { GroupConfig } from '../../protocol/reader-group/group-config.ts'
import type { Assignment, ResetPreview } from '../../protocol/admin/resource-views.ts'
import { randomUuid, showUuid } from '../../protocol/uuid.ts'
import { asMillraceError, groupNotFound, invalidArgument, isMillraceError } from '../errors.ts'
import { SEGMENTS_AT_ONCE } from '../read/segment-order.ts'
import { seek, type SeekOptions } from '../read/seek.ts'
import type { Position } from '../read/positions.ts'
import type { Event, EventForm } from '../read/events.ts'
import {
  type EventSource,
  GroupEventReader,
  type GroupReader,
  type ReadOptions,
  skipsCorrupt,
  type TombstonesOption,
} from '../read/reader.ts'
import { type Cuts, StreamMetadata } from '../metadata/metadata.ts'
import { resolve, unlessNotFound } from '../metadata/resolve.ts'
import { namesOf, streamsInState } from './state/streams.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { checkStreams, configOf, failed, GroupAccess, type GroupIdentity } from './state/access.ts'
import {
  type Checkpoint,
  publishEnds,
  publishLastCheckpoint,
  publishRest,
  releaseEvents,
  removeDead,
  takeCheckpoint,
} from './checkpoint.ts'
import { type Kept, startingAt, startOf } from './state/configuration.ts'
import { consume, type ConsumeOptions, type ConsumeParts } from './consume.ts'
import { type Lag, lagOf, movementOf, unreadAfter, unreadOfGroup } from './lag.ts'
import { markedReader } from './reader/reader-id.ts'
import { type GroupSegment, handOut, type HandoutParts } from './handout.ts'
import { GroupSource, type GroupSourceParts } from './reader/source.ts'
import { boundsAtAll, type ReadingBounds } from './reader/reading-bounds.ts'
import { catchUp, finishAbandonedReset, resetGroup } from './reset.ts'
import { RejoiningSource } from './rejoining.ts'
import { isReplaced, progressOf } from './state/progress.ts'
import type { GroupSynchronizer } from './state/synchronizer.ts'
import { describeGroup, skipEvent, type SkipOptions } from './unfinished.ts'
import { checkOptions, untilStopped } from '../options.ts'
import type { Meter } from '../stats.ts'
import { refusalOfReader } from '../process/offsets.ts'
import { processGroup } from '../process/process.ts'
import type { Step } from '../process/step.ts'
import type { ProcessOptions } from '../process/types.ts'
import { findSpelling } from '../metadata/stream-name.ts'

/** Options of `stream.group()`. They take effect when the group is created. */
export interface GroupOptions {
  /**
   * Where a new group starts. The default is `'head'`. An existing group continues from its saved position. `'tail'` is
   * resolved at creation; to get every event written from now on, `await group.create()` first.
   */
  readonly from?: Position | undefined
  /**
   * Makes the stream's retention wait for this group, up to the policy's `ageMsMax` or `bytesMax`. By default retention
   * ignores the group.
   * - `'unread'` keeps events after the group's last checkpoint. Readers take one every 30 s.
   * - `'unreleased'` keeps events until you call `group.release()`.
   *
   * It cannot be changed later: a different value for an existing group fails with `group-mismatch`.
   */
  readonly keeps?: Kept | undefined
}

/** Options of `group.reader()`. */
export interface GroupReadOptions extends Omit<ReadOptions, 'from' | 'segments' | 'last' | 'key'> {
  /**
   * The reader's name within the group: up to 250 ASCII letters, digits, `.` and `-`. The default is a random UUID.
   *
   * A new reader replaces one with the same id, so a restarted process resumes immediately, even on another machine. If
   * the old reader is still alive, both may deliver events for a few seconds before it fails with `reader-replaced`.
   */
  readonly id?: string | undefined
  /** The most bytes that the reader fetches ahead of the loop. The default is 32 MiB. A larger event is fetched alone. */
  readonly bytesMax?: number | undefined
}

/** Options of `group.segments()`. They mean the same as in {@link GroupReadOptions}. */
export type GroupSegmentsOptions = Pick<GroupReadOptions, 'id' | 'until' | 'signal'>

/**
 * A reader group, like a Kafka consumer group. Each segment is assigned to one reader at a time, segments are
 * rebalanced as readers come and go, and progress is saved in the store.
 *
 * `reader()`, `consume()`, `process()`, `segments()` and `create()` create a missing group. The other methods reject with
 * `group-not-found`. All reject with `group-mismatch` if the name belongs to a group that does not read this stream, and can fail
 * with the general codes listed on `Stream`.
 */
export interface Group<T> {
  /** Creates a reader that also delivers tombstones, whose `value` is null. */
  reader(options: GroupReadOptions & TombstonesOption): GroupReader<T | null>
  /**
   * Creates a reader, which joins the group when its loop starts. Delivery is at-least-once and in order per key. I/O
   * errors surface in the loop.
   *
   * @throws `reader-replaced` if another reader joins with the same `id`.
   * @throws `group-not-found` if the group is deleted.
   * @throws `group-mismatch` if `process()` has used the group since its last reset.
   * @throws `decode` or `data-loss`, unless `onDecodeError` or `onDamage` is `'skip'`.
   * @example
   * ```ts
   * for await (const { value } of orders.group('billing').reader()) await bill(value)
   * ```
   */
  reader(options?: GroupReadOptions): GroupReader<T>
  /** Also calls `handler` for tombstones, whose `value` is null. */
  consume(
    handler: (event: Event<T | null>) => unknown,
    options: ConsumeOptions & TombstonesOption,
  ): Promise<void>
  /**
   * Joins the group and calls `handler` for one event at a time, at least once each. If the handler throws or rejects,
   * it is called again after a delay that doubles from `backoffMs`. After the last attempt the event is written
   * to `deadLetter`, and then acknowledged. Resolves at `until`, or at the end of a sealed stream.
   *
   * @throws The handler's last error, or `decode`, if there is no `deadLetter`. The event is then redelivered.
   * @throws The errors of {@link Group.reader}, and those of a write to `deadLetter`.
   * @example
   * ```ts
   * await orders.group('billing').consume(({ value }) => bill(value), { deadLetter: 'shop/failed-orders' })
   * ```
   */
  consume(handler: (event: Event<T>) => unknown, options?: ConsumeOptions): Promise<void>
  /** Also calls `handler` for tombstones, whose `value` is null. */
  process<V = never>(
    handler: (event: Event<T | null>, step: Step<V>) => unknown,
    options: ProcessOptions<V> & TombstonesOption,
  ): Promise<void>
  /**
   * Joins the group and processes each event exactly once: the group's progress, the changes to `table` and the writes to
   * streams take effect together. Run it in any number of processes. `handler` gets one event at a time, in order per key.
   * It may run again for the same event, so it must have no effects except through `step`. Resolves at `until`, or at the
   * end of a sealed stream. Calls overlap only if one hangs: after a skip, a reassignment, or a conflict and a wait of 30 s.
   *
   * @throws The handler's last error, or `decode`. The events before that one are committed.
   * @throws `conflict` if the group's progress is in another table, in a deleted one, or at another site. Reset the group.
   * @throws `group-mismatch` if another reader has taken events. The next call continues with them.
   * @throws `unsupported` on Pravega's server.
   * @throws The errors of {@link Group.reader}, and those of writes to the streams and the table.
   * @example
   * ```ts
   * await orders.group('copying').process(({ value }, step) => step.write(store.stream<Order>('shop/copies'), value))
   * ```
   */
  process<V = never>(
    handler: (event: Event<T>, step: Step<V>) => unknown,
    options?: ProcessOptions<V>,
  ): Promise<void>
  /**
   * Yields whole segments instead of events, for applications that distribute the reading themselves. The loop is a
   * member of the group and shares segments with its other readers. Segments that are not acknowledged when the loop or
   * process ends are handed out again.
   *
   * @example
   * ```ts
   * for await (const segment of group.segments({ until: 'tail' })) {
   *   for await (const { value } of orders.read({ segments: [segment] })) await bill(value)
   *   await segment.ack()
   * }
   * ```
   */
  segments(options?: GroupSegmentsOptions): AsyncIterable<GroupSegment>
  /**
   * Creates the group if it does not exist, without reading. That fixes its start position and activates `keeps`.
   * Otherwise the first reader creates it.
   */
  create(options?: Wait): Promise<void>
  /**
   * Takes a consistent snapshot: all acknowledged events are before the checkpoint, and all others after it. It waits
   * for every live reader to report.
   *
   * @param options `name` defaults to a random UUID. Use a name only once, even if the call was aborted.
   * @throws `invalid-argument` if the group already has a checkpoint with this name.
   */
  checkpoint(options?: Wait & { name?: string | undefined }): Promise<Checkpoint>
  /**
   * Moves the group to a checkpoint or position, forwards or backwards. Running readers continue from there.
   *
   * @throws `invalid-argument` if the position does not belong to this stream.
   * @throws `unknown-outcome` if the disk filled up midway. The reset completes once there is free space.
   */
  reset(to: Checkpoint | Position): Promise<void>
  /**
   * Gives up on one event, which must be the first unfinished one of its segment. The event stays in the stream. A reader
   * that hangs on it hands its segments to the others, and `consume()` stops waiting for its handler.
   *
   * @param pointer The event's `pointer`. `millrace group describe` shows it too.
   * @throws `conflict` if the group has passed the event, or has not reached it. Nothing is skipped then.
   * @throws `invalid-argument` if there is no such event.
   */
  skip(pointer: string, options?: SkipOptions): Promise<void>
  /** Returns how far the group is behind the tail, and its current readers. */
  lag(options?: Wait): Promise<Lag>
  /**
   * For a group with `keeps: 'unreleased'`: allows retention to delete the events before this position.
   *
   * @throws `invalid-argument` for any other group.
   * @throws `group-mismatch` if the group was reset during the call.
   */
  release(before: Checkpoint | Position): Promise<void>
  /** Deletes the group and its saved position, but no events. Its readers fail with `group-not-found`. */
  delete(): Promise<void>
}

/** What a group needs from the handle of its stream. */
export interface GroupParts<T> {
  readonly identity: GroupIdentity
  readonly form: EventForm<T>
  readonly from: Position | undefined
  readonly keeps: Kept | undefined
  /** Runs a call. If the stream is missing and the options allow it, creates the stream and retries. */
  orCreate<R>(call: () => Promise<R>): Promise<R>
  readonly openOther: ConsumeParts<T>['openOther']
}

type Hooks = Pick<GroupSourceParts, 'onHeld' | 'onSkipped' | 'onMissed'> & {
  onOpen?(source: GroupSource): void
}

/** How long readers wait for an interrupted reset before they finish it themselves, and how often they retry. */
const RESET_MS = 1000
const RESET_RETRY_MS = 10_000
/** How often readers poll for a reset that reached the controller after they had cleared its flag. */
const LATE_RESET_MS = 30_000

export class GroupHandle<T> implements Group<T> {
  readonly #parts: GroupParts<T>
  readonly #identity: GroupIdentity
  readonly #access: GroupAccess
  /** The last number of segments on the diagnostics channel. */
  #reportedSegments: number | undefined

  constructor(parts: GroupParts<T>) {
    this.#parts = parts
    const { context } = parts.identity
    const host = { ...context.host, clock: elapsedClock(context.host.clock) }
    this.#identity = { ...parts.identity, context: { ...context, host } }
    this.#access = new GroupAccess(this.#identity, {
      startOfNew: () => this.#startOfNew(),
      keeps: parts.keeps,
    })
  }

  /** `hooks` is not part of the public API. */
  reader(options: GroupReadOptions & Partial<TombstonesOption> = {}, hooks: Hooks = {}): GroupReader<T> {
    return this.#reader(this.#parts.form, options, hooks)
  }

  consume(handler: (event: Event<T>) => unknown, options: ConsumeOptions = {}): Promise<void> {
    const { identity, form, openOther } = this.#parts
    return untilStopped(
      options,
      consume({ identity, form, openOther, read: (...call) => this.#reader(...call) }, handler, options),
    )
  }

  process<V>(
    handler: (event: Event<T>, step: Step<V>) => unknown,
    options: ProcessOptions<V> = {},
  ): Promise<void> {
    const { form, from } = this.#parts
    const join = (signal: AbortSignal): Promise<GroupSource> =>
      this.#open(this.#checkedId(options), { ...options, isProcess: true }, signal)
    const parts = { identity: this.#identity, form, isFromHead: from === 'head', join }
    return untilStopped(
      options,
      processGroup({ ...parts, group: (wanted) => this.#caughtUp(wanted) }, handler, options),
    )
  }

  #reader<V>(
    form: EventForm<V>,
    options: GroupReadOptions & Partial<TombstonesOption>,
    hooks: Hooks,
  ): GroupReader<V> {
    const { context } = this.#identity
    context.closing.throwIfAborted()
    checkOptions('reader()', options, {
      id: true,
      until: true,
      onDecodeError: true,
      onDamage: true,
      tombstones: true,
      bytesMax: true,
      signal: true,
    })
    const { bytesMax = 1 } = options
    if (!Number.isSafeInteger(bytesMax) || bytesMax < 1)
      throw invalidArgument(`bytesMax must be a positive integer, not ${bytesMax}`)
    const id = this.#checkedId(options)
    const open = async (signal: AbortSignal, meter: Meter): Promise<EventSource> => {
      const join = async (): Promise<GroupSource> => {
        const source = await context.known.inOneEra(() =>
          this.#open(id, { ...options, meter, ...hooks }, signal),
        )
        hooks.onOpen?.(source)
        return source
      }
      return new RejoiningSource(this.#identity.name, await join(), join)
    }
    return new GroupEventReader({ context, form, options, open })
  }

  segments(options: GroupSegmentsOptions = {}): AsyncIterable<GroupSegment> {
    this.#identity.context.closing.throwIfAborted()
    checkOptions('segments()', options, { id: true, until: true, signal: true })
    const id = this.#checkedId(options)
    const open: HandoutParts['open'] = (whole, signal) => this.#open(id, { ...options, whole }, signal)
    return handOut({ identity: this.#identity, open }, options)
  }

  create({ signal }: Wait = {}): Promise<void> {
    return this.#call(signal, async () => void (await this.#caughtUp({ create: true })))
  }

  checkpoint(options: Wait & { name?: string | undefined } = {}): Promise<Checkpoint> {
    return this.#call(options.signal, async () => {
      const group = await this.#caughtUp({ create: false })
      return takeCheckpoint(this.#identity, group, options)
    })
  }

  reset(to: Checkpoint | Position): Promise<void> {
    return this.#call(undefined, async () => {
      const position = await this.#positionOf(to)
      // Not `#caughtUp`: the configuration stored at the controller may be unusable, and this reset replaces it.
      const group = await this.#access.open({ create: false })
      const names = await namesOf(this.#identity.metadata, group.state.config, {})
      const cuts = position === 'head' ? undefined : await this.#seek(names, position, {})
      await resetGroup(this.#identity, group, { names, to: cuts })
    })
  }

  skip(pointer: string, options: SkipOptions = {}): Promise<void> {
    return this.#call(options.signal, async () => {
      checkOptions('skip()', options, { andEarlier: true, signal: true })
      await skipEvent(this.#identity, await this.#caughtUp({ create: false }), pointer, options)
    })
  }

  lag(options: Wait = {}): Promise<Lag> {
    return this.#call(options.signal, async () => {
      const group = await this.#caughtUp({ create: false })
      await removeDead(this.#identity, group)
      return lagOf(this.#identity, group.state, options)
    })
  }

  /** For front ends. Not part of the public API. */
  assignment(wait: Wait): Promise<Assignment> {
    return this.#call(wait.signal, async () => {
      const group = await this.#caughtUp({ create: false })
      await removeDead(this.#identity, group)
      return describeGroup(this.#identity, group, wait)
    })
  }

  /** What `reset` would do. For front ends. Not part of the public API. */
  previewReset(to: Position, wait: Wait): Promise<ResetPreview> {
    return this.#call(wait.signal, async () => {
      const identity = this.#identity
      const { state } = await this.#access.open({ create: false })
      const before = await unreadOfGroup(identity, state, wait)
      const cuts = await this.#seek(await namesOf(identity.metadata, state.config, wait), to, wait)
      const after = await unreadAfter(identity, { cuts, endSegments: state.endSegments }, wait)
      const { lag, skipped, repeated } = await movementOf(identity, { before, after }, wait)
      return { lag, skipped, repeated }
    })
  }

  release(before: Checkpoint | Position): Promise<void> {
    return this.#call(undefined, async () => {
      const position = await this.#positionOf(before)
      const group = await this.#caughtUp({ create: false })
      const names = await namesOf(this.#identity.metadata, group.state.config, {})
      await releaseEvents(this.#identity, group, await this.#seek(names, position, { deletes: true }))
    })
  }

  delete(): Promise<void> {
    return this.#call(undefined, () => this.#delete())
  }

  /**
   * Opens the group, and finishes any reset that the controller has stored. A short-lived process would otherwise leave
   * the reset to a later one, which would redeliver the events it had read.
   */
  async #caughtUp(options: { create: boolean }): Promise<GroupSynchronizer> {
    const open = async (): Promise<GroupSynchronizer> => {
      const group = await this.#access.open(options)
      await catchUp(this.#identity, group)
      return group
    }
    // Finishing a killed process's work needs the stream, which may have been deleted since.
    return options.create ? this.#parts.orCreate(open) : open()
  }

  #checkedId({ id = showUuid(randomUuid(this.#identity.context.host.random)) }: GroupReadOptions): string {
    const problem = userNameProblem('reader', id)
    if (problem !== undefined) throw invalidArgument(problem)
    return id
  }

  async #open(
    reader: string,
    options: GroupReadOptions &
      Pick<GroupSourceParts, 'whole' | 'meter' | 'onHeld' | 'onSkipped' | 'onMissed'> & { isProcess?: true },
    signal: AbortSignal,
  ): Promise<GroupSource> {
    const { metadata } = this.#identity
    const { until, whole } = options
    const group = await orAborted(this.#caughtUp({ create: true }), signal)
    const findRefusal = async (): Promise<Error | undefined> =>
      options.isProcess ? undefined : refusalOfReader(this.#identity, group.state.config, {})
    const refusal = await orAborted(findRefusal(), signal)
    if (refusal !== undefined) throw refusal
    // The previous reader could not publish if it was killed or closed with its store, and short-lived readers never
    // reach a checkpoint.
    void publishRest(this.#identity, group)
    const { kind } = await this.#parts.orCreate(() => resolve(metadata, { signal }))
    while (kind === 'stream' && !(await orAborted(this.#restartIfDone(group, signal), signal)));
    if (whole !== undefined && kind === 'stream')
      whole.isOfTopic = (await metadata.config({ signal })).kind === 'topic'
    const breaks = whole?.breaks ?? new Map<bigint, number>()
    const findBounds = async (position: Position): Promise<ReadingBounds> => {
      const { state } = group
      // The group may be on a stream that its alias no longer names, or that has left its set.
      const isCut = typeof position === 'string' && looksLikePosition(position)
      const names = await (isCut
        ? namesOf(metadata, state.config, { signal })
        : streamsInState(metadata, state, { signal }))
      const find = async (): Promise<ReadingBounds> => {
        const cuts = await this.#seek(
          names,
          position,
          { signal, breaks },
          { skipsDeleted: kind === 'set' && !isCut },
        )
        return boundsAtAll(cuts, { metadata, state }, { signal })
      }
      return kind === 'stream' ? metadata.ofOneHistory(find, { signal }) : find()
    }
    const bounds = until === undefined ? undefined : await findBounds(until)
    // The reader decides on the latest state whether there is anything to read.
    await orAborted(group.fetch(), signal)
    const run = this.#identity.context.host.processes.begin()
    return new GroupSource({
      meter: options.meter,
      onHeld: options.onHeld,
      onSkipped: options.onSkipped,
      onMissed: options.onMissed,
      identity: this.#identity,
      group,
      reader: markedReader(reader, run.name),
      run,
      bounds,
      isSet: kind === 'set',
      skipCorrupt: skipsCorrupt(options),
      bytesMax: options.bytesMax,
      whole,
      afterRound: this.#maintenanceOf(group, findRefusal),
      onLeft: async () => {
        await publishRest(this.#identity, group)
        // Best effort, as `publishRest` is.
        await publishEnds(this.#identity, group).catch(() => undefined)
      },
    })
  }

  /** Group housekeeping that a reader runs after each round. */
  #maintenanceOf(
    group: GroupSynchronizer,
    findRefusal: () => Promise<Error | undefined>,
  ): (round: { readonly reported: boolean }) => Promise<void> {
    const { clock } = this.#identity.context.host
    let finishResetMs: number | undefined
    let publishing: Promise<void> | undefined
    let checkMs = clock.monotonicMs() + LATE_RESET_MS
    let refusal: Error | undefined
    return async ({ reported }) => {
      if (refusal !== undefined) throw refusal
      this.#reportSegments(group)
      // The reader must not wait for the controller. If this fails, the next checkpoint will do.
      if (reported)
        publishing ??= publishLastCheckpoint(this.#identity, group)
          .catch(() => undefined)
          .finally(() => {
            publishing = undefined
          })
      if (clock.monotonicMs() >= checkMs) {
        checkMs = Number.POSITIVE_INFINITY
        void catchUp(this.#identity, group)
          // `process()` may have begun after this reader.
          .then(async () => (refusal = await findRefusal()))
          .catch(() => undefined)
          .finally(() => (checkMs = clock.monotonicMs() + LATE_RESET_MS))
      }
      if (!group.state.updatingConfig) {
        finishResetMs = undefined
        return
      }
      finishResetMs ??= clock.monotonicMs() + RESET_MS
      if (clock.monotonicMs() < finishResetMs) return
      finishResetMs = clock.monotonicMs() + RESET_RETRY_MS
      await finishAbandonedReset(this.#identity, group)
      // Rejects if the group now reads other streams.
      await this.#access.open({ create: false })
    }
  }

  /** Reports each change once, however many readers this handle has. */
  #reportSegments({ state }: GroupSynchronizer): void {
    const segments = state.segmentCount
    if (segments === this.#reportedSegments) return
    this.#reportedSegments = segments
    const { context, name } = this.#identity
    context.report({ kind: 'segments-changed', group: name, segments, readers: state.readers.length })
  }

  /**
   * Restarts a group that finished its stream if the stream has since been recreated. Resolves with false if the group
   * changed meanwhile, because it may then have read the new stream too.
   */
  async #restartIfDone(group: GroupSynchronizer, signal: AbortSignal): Promise<boolean> {
    const { metadata } = this.#identity
    const { revision, state } = group
    const isDone =
      state.isEndOfData && state.endSegments.size === 0 && state.config.startingStreamCuts.size === 1
    await this.#parts.orCreate(() => metadata.current({ signal }))
    if (!isDone || !(await isReplaced(metadata, progressOf(state, metadata.stream), { signal }))) return true
    const unbounded = { ...state.config, startingStreamCuts: new Map([[metadata.stream, undefined]]) }
    // From the head, readers would not report what the new stream has already truncated.
    const first = new Map((await metadata.firstKnown({ signal })).segments.map(({ id }) => [id, 0]))
    const cuts = startingAt([metadata.stream], new Map([[metadata.stream, first]]))
    const start = { ...(await startOf({ ...unbounded, ...cuts }, metadata, { signal })), config: unbounded }
    return group.update(() => {
      const result = group.revision === revision
      return { updates: result ? [start] : [], result }
    })
  }

  /** Undefined for the head, which may still move until the group's first state is written. */
  async #startOfNew(): Promise<Cuts | undefined> {
    const { from = 'head', orCreate } = this.#parts
    const cuts = await orCreate(() => this.#seek([this.#identity.metadata.stream], from, {}))
    return from === 'head' ? undefined : cuts
  }

  /** The cuts of a position in each of these streams, aliases or sets. */
  async #seek(
    names: readonly string[],
    position: Position,
    options: SeekOptions,
    { skipsDeleted = false } = {},
  ): Promise<Cuts> {
    const { context, metadata } = this.#parts.identity
    const found = await mapInParallel(names, SEGMENTS_AT_ONCE, (name) => {
      const seeking = seek({ context, metadata: metadata.of(name) }, position, { ...options, follows: true })
      return skipsDeleted ? unlessNotFound(seeking) : seeking
    })
    return new Map(found.flatMap((cuts) => [...(cuts ?? [])]))
  }

  async #positionOf(to: Checkpoint | Position): Promise<Position> {
    if (typeof to !== 'object' || to === null || !('cuts' in to)) return to
    const { metadata } = this.#identity
    const cuts = Object.values(to.cuts)
    if (cuts.length > 0) return cuts.join(',')
    // The set had no members yet.
    if ((await resolve(metadata, {})).kind === 'set') return 'head'
    throw invalidArgument(`The checkpoint ${to.name} has no cut of ${metadata.stream}`)
  }

  async #delete(): Promise<void> {
    const { context, name } = this.#identity
    const config = (await configOf(this.#identity)) ?? (await this.#deleteUnregistered())
    if (config === undefined) return
    checkStreams(this.#identity, config)
    const { scope, name: readerGroup } = parseScopedName(name)
    const request = { scope, readerGroup, readerGroupId: showUuid(config.groupId), generation: 0n }
    const { status } = await context.controller.deleteReaderGroup(request)
    // "Not found" now means a lost response or a concurrent delete, so it is success.
    const { SUCCESS, RG_NOT_FOUND } = DeleteReaderGroupStatus
    if (status !== SUCCESS && status !== RG_NOT_FOUND) throw failed(name, 'delete')
  }

  /**
   * Deletes a group of a client before Pravega 0.9, which exists only as its state stream (pravega.md 68). Returns the
   * configuration of a concurrently created group, which the caller must still delete.
   */
  async #deleteUnregistered(): Promise<GroupConfig | undefined> {
    const { context, name } = this.#identity
    const { controller } = context
    const { scope, name: readerGroup } = parseScopedName(name)
    const info = { scope, stream: groupStreamOf(readerGroup) }
    // The state may belong to a registered group of another spelling.
    if ((await findSpelling(controller, info)) !== undefined)
      return (await configOf(this.#identity)) ?? Promise.reject(groupNotFound(name))
    const meant = await new StreamMetadata(controller, info).presentStream().catch((error: unknown) => {
      throw isMillraceError(error) && error.code === 'stream-not-found' ? groupNotFound(name) : error
    })
    const inState = await this.#access.configInState()
    if (inState !== undefined) checkStreams(this.#identity, inState)
    // Do not seal the state of a group that was just created: a crash after the seal would leave it unusable.
    const created = await configOf(this.#identity)
    if (created !== undefined) return created
    await controller.sealStream(info, meant)
    const { status } = await controller.deleteStream(info, meant)
    if (status !== DeleteStreamStatus.SUCCESS) throw groupNotFound(name)
    // A group created even later has now lost its state, and must be deleted too.
    return configOf(this.#identity)
  }

  async #call<R>(signal: AbortSignal | undefined, call: () => Promise<R>): Promise<R> {
    try {
      signal?.throwIfAborted()
      return await orAborted(call(), signal)
    } catch (error) {
      throw asMillraceError(error, this.#identity.metadata.stream)
    }
  }
}

/** Returns `scope/group`. Throws `invalid-argument` if no group can have this name. */
export function checkedGroupName(scope: string, group: string): string {
  if (typeof group !== 'string') throw invalidArgument(`A group name must be a string, not ${typeof group}`)
  const problem = spellingProblem('reader group', group)
  if (problem !== undefined) throw invalidArgument(problem)
  return scopedName(scope, storedName(group))
}
