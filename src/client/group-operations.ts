/** What the methods of a `Group` do. The handle in group-handle.ts loads this on first use. */
import { dateOf } from '../base/date.ts'
import { lazyModule } from '../base/lazy.ts'
import { mapInParallel } from '../base/concurrency/queues.ts'
import { anyOf, orAborted } from '../base/concurrency/waiting.ts'
import type { NameKind } from '../protocol/controller/admin.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import { DeleteReaderGroupStatus, DeleteStreamStatus } from '../protocol/controller/messages.ts'
import { groupStreamOf, parseScopedName } from '../protocol/names.ts'
import { looksLikePosition } from '../protocol/position.ts'
import type { GroupConfig } from '../protocol/reader-group/group-config.ts'
import type { Assignment, ResetPreview } from '../protocol/admin/resource-views.ts'
import { showUuid } from '../protocol/uuid.ts'
import { asMillraceError, groupNotFound, invalidArgument, isMillraceError } from './errors.ts'
import { SEGMENTS_AT_ONCE } from './metadata/segment-order.ts'
import { seek, type SeekOptions } from './read/seek.ts'
import { isExact, type Position } from './read/positions.ts'
import { MissedEvents } from './read/gaps.ts'
import type { EventForm } from './read/events.ts'
import { type EventSource, type ReadOptions, skipsCorrupt } from './read/reader.ts'
import { type Cuts, StreamMetadata } from './metadata/metadata.ts'
import { presentKind, resolve, unlessNotFound } from './metadata/resolve.ts'
import { namesOf, streamsInState } from './group/state/streams.ts'
import type { Wait } from './wire/segment-calls.ts'
import { checkStreams, configOf, failed, GroupAccess, type GroupIdentity } from './group/state/access.ts'
import {
  type Checkpoint,
  publishEnds,
  publishLastCheckpoint,
  publishRest,
  releaseEvents,
  removeDead,
  takeCheckpoint,
} from './group/checkpoint.ts'
import { type Kept, startingAt, startOf } from './group/state/configuration.ts'
import { consume, type ConsumeOptions, type ConsumeParts } from './group/consume.ts'
import { type Lag, lagOf, movementOf, strandedError, unreadAfter, unreadOfGroup } from './group/lag.ts'
import { passMissed } from './group/missed.ts'
import { markedReader, readerIdOf } from './group/reader/reader-id.ts'
import { type GroupSegment, handOut, type HandoutParts } from './group/handout.ts'
import { GroupSource, type GroupSourceParts } from './group/reader/source.ts'
import { boundsAtAll, type ReadingBounds } from './group/reader/reading-bounds.ts'
import { catchUp, finishAbandonedReset, resetGroup } from './group/reset.ts'
import { RejoiningSource } from './group/rejoining.ts'
import { isReplaced, progressOf } from './group/state/progress.ts'
import type { GroupSynchronizer } from './group/state/synchronizer.ts'
import { describeGroup, skipEvent, type SkipOptions } from './group/unfinished.ts'
import { TailStart } from './metadata/tail-start.ts'
import { checkOptions } from './options.ts'
import type { StoreContext } from './store-context.ts'
import type { HandlerEvent } from './time-limit.ts'
import { refusalOfReader, windowsOf } from './group/processed-offsets.ts'
import type { Step } from './steps/step.ts'
import type { ProcessParts } from './process/process.ts'
import type { ProcessOptions } from './process/types.ts'
import type { AnyWindowsOptions } from './windows/types.ts'

const loadProcess = lazyModule(() => import('./process/process.ts'))
const loadWindows = lazyModule(() => import('./windows/windows.ts'))

/** Options of `group.reader()`. */
export interface GroupReadOptions
  extends Omit<ReadOptions, 'from' | 'segments' | 'last' | 'key' | 'eventTime'> {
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
export type GroupSegmentsOptions = Pick<GroupReadOptions, 'id' | 'until' | 'onMissed' | 'signal'>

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

export type Hooks = Pick<GroupSourceParts, 'onHeld' | 'onSkipped' | 'onGap'> & {
  readonly takes?: 'polls'
  onOpen?(source: GroupSource): void
}

/** How long readers wait for an interrupted reset before they finish it themselves, and how often they retry. */
const RESET_MS = 1000
const RESET_RETRY_MS = 10_000
/** How often readers poll for a reset that reached the controller after they had cleared its flag. */
const LATE_RESET_MS = 30_000

export class GroupOperations<T> {
  readonly #parts: GroupParts<T>
  readonly #identity: GroupIdentity
  readonly #access: GroupAccess
  readonly #tail: TailStart
  /** The last number of segments on the diagnostics channel. */
  #reportedSegments: number | undefined

  /** `context` has the clock for readers. */
  constructor(parts: GroupParts<T>, context: StoreContext) {
    this.#parts = parts
    this.#identity = { ...parts.identity, context }
    this.#tail = new TailStart(context)
    this.#access = new GroupAccess(this.#identity, {
      startOfNew: () => this.#startOfNew(),
      startsAtTime: !isExact(parts.from ?? 'head'),
      keeps: parts.keeps,
    })
  }

  consume(
    read: ConsumeParts<T>['read'],
    handler: (event: HandlerEvent<T>) => unknown,
    options: ConsumeOptions,
  ): Promise<void> {
    const { identity, form, openOther } = this.#parts
    return consume({ identity, form, openOther, read }, handler, options)
  }

  async process<V>(
    handler: (event: HandlerEvent<T>, step: Step<V>) => unknown,
    options: ProcessOptions<V>,
  ): Promise<void> {
    const { processGroup } = await loadProcess(this.#parts.identity.context.host)
    return processGroup(this.#processParts(options), handler, options)
  }

  async windows<A>(options: AnyWindowsOptions<T, A>): Promise<void> {
    const { windowsOfGroup } = await loadWindows(this.#parts.identity.context.host)
    const startOfNew = (): Promise<Cuts | undefined> => this.#startOfNew()
    const call = { ...this.#processParts(options), keeps: this.#parts.keeps, startOfNew }
    return windowsOfGroup(call, options)
  }

  #processParts(options: Omit<ProcessOptions, 'table'>): ProcessParts<T> {
    const { form } = this.#parts
    // The steps create the group before they join it.
    let startsBefore: number | undefined = this.#access.starts
    const join = (signal: AbortSignal): Promise<GroupSource> => {
      const id = readerIdOf(this.#identity.context.host, options)
      const opening = this.#open(id, { ...options, takes: 'steps' }, signal, startsBefore)
      startsBefore = undefined
      return opening
    }
    return { identity: this.#identity, form, join, group: (wanted) => this.#caughtUp(wanted) }
  }

  async openReader(
    id: string,
    options: GroupReadOptions & Omit<Hooks, 'takes'> & Pick<GroupSourceParts, 'meter' | 'takes'>,
    signal: AbortSignal,
  ): Promise<EventSource> {
    const join = async (): Promise<GroupSource> => {
      const source = await this.#identity.context.known.inOneEra(() => this.#open(id, options, signal))
      options.onOpen?.(source)
      return source
    }
    return new RejoiningSource(this.#identity.name, await join(), join)
  }

  /** `left` aborts when the application leaves its loop. */
  segments(
    id: string,
    options: GroupSegmentsOptions,
    left: AbortSignal,
  ): AsyncGenerator<GroupSegment, undefined> {
    const open: HandoutParts['open'] = (whole, signal) =>
      this.#open(id, { ...options, whole, takes: 'batches' }, signal)
    return handOut(
      { identity: this.#identity, open },
      anyOf(this.#identity.context.closing, left, options.signal),
      left,
    )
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
      if (to === 'retained')
        return passMissed(this.#identity, (await this.#caughtUp({ create: false })).state)
      const position = await this.#positionOf(to)
      // Not `#caughtUp`: the configuration stored at the controller may be unusable, and this reset replaces it.
      const group = await this.#access.open({ create: false })
      // This handle may know the name as that of a stream, which an alias has replaced since.
      if (this.#identity.metadata.isStream) await presentKind(this.#identity.metadata, {})
      const names = await namesOf(this.#identity.metadata, group.state.config, {})
      const cuts = position === 'head' ? undefined : await this.#seek(names, position, {})
      await resetGroup(this.#identity, group, { names, to: cuts, isTime: !isExact(position) })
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
      const group = await this.#toDescribe()
      return lagOf(this.#identity, group, options)
    })
  }

  assignment(wait: Wait): Promise<Assignment> {
    return this.#call(wait.signal, async () => {
      const group = await this.#toDescribe()
      return describeGroup(this.#identity, group, wait)
    })
  }

  previewReset(to: Position, wait: Wait): Promise<ResetPreview> {
    return this.#call(wait.signal, async () => {
      const identity = this.#identity
      const { state } = await this.#access.open({ create: false })
      const before = await unreadOfGroup(identity, state, wait)
      if (to === 'retained') {
        const { lag } = await movementOf(identity, { before, after: before }, wait)
        return { lag, skipped: 0, repeated: 0 }
      }
      const cuts = await this.#seek(await namesOf(identity.metadata, state.config, wait), to, wait)
      const after = await unreadAfter(identity, { cuts, endSegments: state.endSegments }, wait)
      const { lag, skipped, repeated } = await movementOf(identity, { before, after }, wait)
      const windows = await windowsOf(identity, state.config, wait)
      return { lag, skipped, repeated, ...(windows && { discardsWindows: true }) }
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
      this.#tail.noteOpened()
      await catchUp(this.#identity, group)
      return group
    }
    // Finishing a killed process's work needs the stream, which may have been deleted since.
    return options.create ? this.#parts.orCreate(open) : open()
  }

  /** Like `#caughtUp`, and without dead readers. A caller who has only `view` gets the state as it is. */
  async #toDescribe(): Promise<GroupSynchronizer> {
    try {
      const group = await this.#caughtUp({ create: false })
      await removeDead(this.#identity, group)
      return group
    } catch (error) {
      const cause = asMillraceError(error, this.#identity.metadata.stream)
      if (!isMillraceError(cause) || cause.code !== 'unauthorized') throw error
      return this.#access.open({ create: false })
    }
  }

  async #open(
    reader: string,
    options: GroupReadOptions &
      Pick<GroupSourceParts, 'takes' | 'whole' | 'meter' | 'onHeld' | 'onSkipped' | 'onGap'>,
    signal: AbortSignal,
    startsBefore: number = this.#access.starts,
  ): Promise<GroupSource> {
    const { metadata } = this.#identity
    const { until, whole } = options
    const missed = new MissedEvents(options.onMissed)
    const group = await orAborted(this.#caughtUp({ create: true }), signal)
    // If this very call has created the group, a head that moves before its first read is no gap.
    if (this.#access.starts > startsBefore)
      missed.startAt([...group.state.positions().values()].flatMap((offsets) => [...offsets]))
    const findRefusal = async ({ isKnown = false } = {}): Promise<Error | undefined> =>
      (options.takes === 'steps'
        ? undefined
        : await refusalOfReader(this.#identity, group.state.config, {})) ??
      (isKnown || !metadata.isStream
        ? strandedError(this.#identity, group, { hasEnded: false, isKnown })
        : undefined)
    const kind = await this.#parts.orCreate(() => this.#kindNow({ signal }))
    const refusal = await orAborted(findRefusal({ isKnown: true }), signal)
    if (refusal !== undefined) throw refusal
    // The previous reader could not publish if it was killed or closed with its store, and short-lived readers never
    // reach a checkpoint.
    void publishRest(this.#identity, group)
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
        return boundsAtAll(cuts, { metadata, state, isSet: kind === 'set' }, { signal })
      }
      return kind === 'stream' ? metadata.ofOneHistory(find, { signal }) : find()
    }
    const bounds = until === undefined ? undefined : await findBounds(until)
    // The reader decides on the latest state whether there is anything to read.
    await orAborted(group.fetch(), signal)
    const run = this.#identity.context.host.processes.begin()
    return new GroupSource({
      takes: options.takes,
      meter: options.meter,
      onHeld: options.onHeld,
      onSkipped: options.onSkipped,
      onGap: options.onGap,
      missed,
      identity: this.#identity,
      group,
      reader: markedReader(reader, run.name, this.#identity.context.known.eraNumber),
      run,
      bounds,
      isSet: kind === 'set',
      skipCorrupt: skipsCorrupt(options),
      bytesMax: options.bytesMax,
      whole,
      afterRound: this.#maintenanceOf(group, findRefusal),
      onEnd: async ({ error }) => {
        // `windows()` must first close its windows, so the steps check for themselves.
        const isDue =
          error === undefined ? kind === 'alias' && options.takes !== 'steps' : mayMeanMoved(error)
        const stranded = isDue
          ? await strandedError(this.#identity, group, { hasEnded: true, signal })
          : undefined
        if (stranded !== undefined) throw stranded
      },
      onLeft: async () => {
        await publishRest(this.#identity, group)
        // Best effort, as `publishRest` is.
        await publishEnds(this.#identity, group).catch(() => undefined)
      },
    })
  }

  /** Rejects `stream-not-found`. */
  async #kindNow(wait: Wait): Promise<NameKind> {
    const { metadata } = this.#identity
    // `resolve` would trust an earlier answer. A sealed stream has no open segments, and neither have most sets.
    if (metadata.isStream && (await metadata.current(wait)).length === 0) await presentKind(metadata, wait)
    return (await resolve(metadata, wait)).kind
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
          // `process()` may have begun after this reader, and its alias may have been pointed elsewhere.
          .then(async () => {
            refusal = await findRefusal()
          })
          .catch((error: unknown) => {
            // The alias names a stream that this reader may not read.
            if (error instanceof ControllerError && error.code === 'permission-denied') refusal = error
          })
          .finally(() => {
            checkMs = clock.monotonicMs() + LATE_RESET_MS
          })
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
    const restoredMs = from === 'tail' ? this.#tail.restoredMs : undefined
    const start = restoredMs === undefined ? from : dateOf(restoredMs)
    const cuts = await orCreate(() => this.#seek([this.#identity.metadata.stream], start, {}))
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
    this.#tail.noteDeleted()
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

/** Whether a reader can fail in this way because its stream was deleted, or is no longer behind the group's name. */
function mayMeanMoved(error: unknown): boolean {
  if (error instanceof ControllerError) return error.code === 'invalid-argument'
  return (
    isMillraceError(error) && ['stream-not-found', 'invalid-argument', 'group-mismatch'].includes(error.code)
  )
}
