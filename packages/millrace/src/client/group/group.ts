/** A reader group, as programs use it: its readers share the events of a stream, and it remembers what they have read. */
import { elapsedClock } from '../../base/elapsed-clock.ts'
import { orAborted } from '../../base/waiting.ts'
import { DeleteReaderGroupStatus, DeleteStreamStatus } from '../../protocol/controller/messages.ts'
import { groupStreamOf, parseScopedName, scopedName, userNameProblem } from '../../protocol/names.ts'
import type { GroupConfig } from '../../protocol/reader-group/group-config.ts'
import { randomUuid, showUuid } from '../../protocol/uuid.ts'
import { asMillraceError, groupMismatch, groupNotFound, invalidArgument, isMillraceError } from '../errors.ts'
import type { CutOptions } from '../read/cuts.ts'
import type { Position } from '../read/positions.ts'
import type { EventForm } from '../read/events.ts'
import {
  type EventSource,
  GroupEventReader,
  type GroupReader,
  type ReadOptions,
  skipsCorrupt,
} from '../read/reader.ts'
import { type Cut, StreamMetadata } from '../metadata/metadata.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { configOf, failed, GroupAccess, type GroupIdentity } from './state/access.ts'
import {
  type Checkpoint,
  publishLastCheckpoint,
  publishRest,
  releaseEvents,
  removeDead,
  takeCheckpoint,
} from './checkpoint.ts'
import { type Kept, startOf } from './state/configuration.ts'
import { type Lag, lagOf } from './lag.ts'
import { markedReader } from './reader/reader-id.ts'
import { type GroupSegment, handOut, type HandoutParts } from './handout.ts'
import { GroupSource, type GroupSourceParts } from './reader/source.ts'
import { boundsAt, type ReadingBounds } from './reader/reading-bounds.ts'
import { catchUp, finishAbandonedReset, resetGroup } from './reset.ts'
import { isReplaced, progressOf } from './state/progress.ts'
import type { GroupSynchronizer } from './state/synchronizer.ts'
import { checkOptions } from '../options.ts'

export interface GroupOptions {
  /**
   * Where a new group starts; the head by default. An existing group continues where it stopped. The `tail` is looked up when the group is
   * made: to get all that is written from now on, `await group.create()` first.
   */
  readonly from?: Position | undefined
  /**
   * Whether the retention of the stream waits for a new group: with `unread` it keeps what the group had not read at its last checkpoint, which
   * is taken every 30 s, and with `unreleased` what the program has not released. Neither keeps more than the maximum of the policy. This
   * cannot be changed for an existing group (`group-mismatch`).
   */
  readonly keeps?: Kept | undefined
}

export interface GroupReadOptions extends Omit<ReadOptions, 'from' | 'segments'> {
  /**
   * Identifies the reader within the group; random by default. A new reader replaces one with the same id, so that a program that
   * is started again continues at once, even on another machine. If the old one still lives, both may deliver events for some seconds.
   */
  readonly id?: string | undefined
}

export type GroupSegmentsOptions = Pick<GroupReadOptions, 'id' | 'until' | 'signal'>

export interface Group<T> {
  /** All readers of the group share the events. An event that one of them has acknowledged is delivered to no other. */
  reader(options?: GroupReadOptions): GroupReader<T>
  /**
   * Hands out whole segments, for a program that decides itself who reads them. The group remembers which of them are acknowledged, and hands
   * out the others again when the program has ended. An iteration shares the segments with the readers of the group.
   */
  segments(options?: GroupSegmentsOptions): AsyncIterable<GroupSegment>
  /** Creates the group unless it exists, which otherwise its first reader does. Only then does it have its place, and retention waits for it. */
  create(options?: Wait): Promise<void>
  /**
   * A position in the stream with all acknowledged events before it and all others after it. Waits for all readers to report.
   * A name can be used once, also if the call is given up.
   */
  checkpoint(options?: Wait & { name?: string | undefined }): Promise<Checkpoint>
  /** Moves the group to another position, from which all its readers continue. */
  reset(to: Checkpoint | Position): Promise<void>
  lag(options?: Wait): Promise<Lag>
  /** For a group that keeps `unreleased` events: those before this place may be deleted, as the policy of the stream says. */
  release(before: Checkpoint | Position): Promise<void>
  /** Deletes the group and what it remembers. Its readers fail with `group-not-found`. Rejects `group-mismatch` if it does not read this stream. */
  delete(): Promise<void>
}

/** What a group needs from the handle of its stream. */
export interface GroupParts<T> {
  readonly identity: GroupIdentity
  readonly form: EventForm<T>
  readonly from: Position
  readonly keeps: Kept | undefined
  cutOf(position: Position, options: CutOptions, purpose?: { deletes: boolean }): Promise<Cut>
  /** Makes a call. If the stream does not exist, creates it and makes the call again. */
  orCreate<R>(call: () => Promise<R>): Promise<R>
}

/** How long a process that has begun a reset may take before readers finish it, and how often they try. */
const RESET_MS = 1000
const RESET_RETRY_MS = 10_000
/** How often they look for one that has arrived after they had given it up. */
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

  reader(options: GroupReadOptions = {}): GroupReader<T> {
    const { context } = this.#identity
    context.closing.throwIfAborted()
    checkOptions('reader()', options, {
      id: true,
      until: true,
      onDecodeError: true,
      onDamage: true,
      signal: true,
    })
    const id = this.#checkedId(options)
    const open = (signal: AbortSignal): Promise<EventSource> => this.#open(id, options, signal)
    return new GroupEventReader({ context, form: this.#parts.form, options, open })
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
      const cut = await this.#cutOf(to)
      // Not `#caughtUp`: what the controller has stored may be of no use, and is to be replaced.
      await resetGroup(this.#identity, await this.#access.open({ create: false }), cut)
    })
  }

  lag(options: Wait = {}): Promise<Lag> {
    return this.#call(options.signal, async () => {
      const group = await this.#caughtUp({ create: false })
      await removeDead(this.#identity, group)
      return lagOf(this.#identity, group.state, options)
    })
  }

  release(before: Checkpoint | Position): Promise<void> {
    return this.#call(undefined, async () => {
      const cut = (await this.#cutOf(before, { deletes: true })) ?? (await this.#parts.cutOf('head', {}))
      await releaseEvents(this.#identity, await this.#caughtUp({ create: false }), cut)
    })
  }

  delete(): Promise<void> {
    return this.#call(undefined, () => this.#delete())
  }

  /** Finishes a reset that the controller has stored. Programs that end within a second would leave it to a later one, which would read their events again. */
  async #caughtUp(options: { create: boolean }): Promise<GroupSynchronizer> {
    const open = async (): Promise<GroupSynchronizer> => {
      const group = await this.#access.open(options)
      await catchUp(this.#identity, group)
      return group
    }
    // To finish what a killed program has begun takes the stream, which may have been deleted since.
    return options.create ? this.#parts.orCreate(open) : open()
  }

  #checkedId({ id = showUuid(randomUuid(this.#identity.context.host.random)) }: GroupReadOptions): string {
    const problem = userNameProblem('reader', id)
    if (problem !== undefined) throw invalidArgument(problem)
    return id
  }

  async #open(
    reader: string,
    options: GroupReadOptions & Pick<GroupSourceParts, 'whole'>,
    signal: AbortSignal,
  ): Promise<GroupSource> {
    const { metadata } = this.#identity
    const { until, whole } = options
    const group = await orAborted(this.#caughtUp({ create: true }), signal)
    // The last reader could not if it was killed, or ended with its store. If all run only briefly, no checkpoint does.
    void publishRest(this.#identity, group)
    while (!(await orAborted(this.#restartIfDone(group, signal), signal)));
    const breaks = whole?.breaks ?? new Map<bigint, number>()
    const findBounds = async (position: Position): Promise<ReadingBounds> => {
      const cut = await this.#parts.cutOf(position, { signal, breaks })
      return boundsAt(cut, { metadata, state: group.state }, { signal })
    }
    const bounds =
      until === undefined ? undefined : await metadata.ofOneHistory(() => findBounds(until), { signal })
    // The reader decides on the latest state whether there is anything to read.
    await orAborted(group.fetch(), signal)
    const run = this.#identity.context.host.processes.begin()
    return new GroupSource({
      identity: this.#identity,
      group,
      reader: markedReader(reader, run.name),
      run,
      bounds,
      skipCorrupt: skipsCorrupt(options),
      whole,
      afterRound: this.#maintenanceOf(group),
      onLeft: () => publishRest(this.#identity, group),
    })
  }

  /** What a reader does for the whole group after each of its rounds. */
  #maintenanceOf(group: GroupSynchronizer): (round: { readonly reported: boolean }) => Promise<void> {
    const { clock } = this.#identity.context.host
    let finishResetMs: number | undefined
    let publishing: Promise<void> | undefined
    let checkMs = clock.monotonicMs() + LATE_RESET_MS
    return async ({ reported }) => {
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
   * Starts the group over if the stream that it has finished was deleted, and there is another one. False if the group has changed
   * meanwhile: then it may have read this one as well.
   */
  async #restartIfDone(group: GroupSynchronizer, signal: AbortSignal): Promise<boolean> {
    const { metadata } = this.#identity
    const { revision, state } = group
    const isDone = state.isEndOfData && state.endSegments.size === 0
    await this.#parts.orCreate(() => metadata.current({ signal }))
    if (!isDone || !(await isReplaced(metadata, progressOf(state, metadata.stream), { signal }))) return true
    const unbounded = { ...state.config, startingStreamCuts: new Map([[metadata.stream, undefined]]) }
    const start = await startOf(unbounded, metadata, { signal })
    return group.update(() => {
      const result = group.revision === revision
      return { updates: result ? [start] : [], result }
    })
  }

  /** Undefined for the head, which may still move until the group's first state is written. */
  async #startOfNew(): Promise<Cut | undefined> {
    const { from, cutOf, orCreate } = this.#parts
    const cut = await orCreate(() => cutOf(from, {}))
    return from === 'head' ? undefined : cut
  }

  /** Undefined for the head. */
  async #cutOf(to: Checkpoint | Position, purpose?: { deletes: boolean }): Promise<Cut | undefined> {
    if (to === 'head') return undefined
    if (typeof to !== 'object' || to === null || !('cuts' in to)) return this.#parts.cutOf(to, {}, purpose)
    const { metadata } = this.#identity
    const cut = to.cuts[metadata.stream]
    if (cut === undefined) throw invalidArgument(`The checkpoint ${to.name} has no cut of ${metadata.stream}`)
    return this.#parts.cutOf(cut, {})
  }

  async #delete(): Promise<void> {
    const { context, name } = this.#identity
    const config = (await configOf(this.#identity)) ?? (await this.#deleteUnregistered())
    if (config === undefined) return
    this.#checkReadsStream(config)
    const { scope, name: readerGroup } = parseScopedName(name)
    const request = { scope, readerGroup, readerGroupId: showUuid(config.groupId), generation: 0n }
    const { status } = await context.controller.deleteReaderGroup(request)
    // If it is not found now, an earlier attempt has deleted it, whose answer was lost, or another program has.
    const { SUCCESS, RG_NOT_FOUND } = DeleteReaderGroupStatus
    if (status !== SUCCESS && status !== RG_NOT_FOUND) throw failed(name, 'delete')
  }

  /**
   * The controller does not know groups of clients before Pravega 0.9 (pravega.md 68): they consist of their stream only. Returns the
   * configuration of a group that another program has created meanwhile, which remains to be deleted.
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
    if (inState !== undefined) this.#checkReadsStream(inState)
    // If this program ended after the seal, nobody could use a group that has just been created.
    const created = await configOf(this.#identity)
    if (created !== undefined) return created
    await controller.sealStream(info, meant)
    const { status } = await controller.deleteStream(info, meant)
    if (status !== DeleteStreamStatus.SUCCESS) throw groupNotFound(name)
    // Without its state, one that was created even later is useless.
    return configOf(this.#identity)
  }

  /** Names of groups belong to the scope, so another stream may have one of this name. */
  #checkReadsStream({ startingStreamCuts }: GroupConfig): void {
    const { metadata, name } = this.#identity
    if (!startingStreamCuts.has(metadata.stream))
      throw groupMismatch(name, metadata.stream, [...startingStreamCuts.keys()])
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
  if (typeof group !== 'string') throw invalidArgument(`The name of a group is a string, not ${typeof group}`)
  const problem = userNameProblem('reader group', group)
  if (problem !== undefined) throw invalidArgument(problem)
  return scopedName(scope, group)
}
