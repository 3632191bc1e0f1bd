/** The public `Group` handle. */
import { elapsedClock } from '../base/elapsed-clock.ts'
import { Lazy, lazyModule } from '../base/lazy.ts'
import { untilLeft } from '../base/concurrency/waiting.ts'
import { scopedName, writtenNameProblem, storedName } from '../protocol/names.ts'
import type { Assignment, ResetPreview } from '../protocol/admin/resource-views.ts'
import { invalidArgument } from './errors.ts'
import type { Position } from './read/positions.ts'
import type { EventForm } from './read/events.ts'
import type { HandlerEvent } from './time-limit.ts'
import { type EventSource, GroupEventReader, type GroupReader, type TombstonesOption } from './read/reader.ts'
import type { Wait } from './wire/segment-calls.ts'
import type { Checkpoint } from './group/checkpoint.ts'
import type { Kept } from './group/state/configuration.ts'
import type { ConsumeOptions } from './group/consume.ts'
import type { Lag } from './group/lag.ts'
import { readerIdOf } from './group/reader/reader-id.ts'
import type { GroupSegment } from './group/handout.ts'
import type { SkipOptions } from './group/unfinished.ts'
import { checkOptions, untilStopped } from './options.ts'
import type { StoreContext } from './store-context.ts'
import type {
  GroupOperations,
  GroupParts,
  GroupReadOptions,
  GroupSegmentsOptions,
  Hooks,
} from './group-operations.ts'
import type { Meter } from './stats.ts'
import type { Step } from './steps/step.ts'
import type { ProcessOptions } from './process/types.ts'
import type { CalendarWindowsOptions, WindowsOptions } from './windows/types.ts'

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

export type { GroupReadOptions, GroupSegmentsOptions } from './group-operations.ts'

/**
 * A reader group, like a Kafka consumer group. Each segment is assigned to one reader at a time, segments are
 * rebalanced as readers come and go, and progress is saved in the store.
 *
 * `reader()`, `consume()`, `process()`, `windows()`, `segments()` and `create()` create a missing group. The other methods reject with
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
   * @throws `group-mismatch` if `process()` or `windows()` has used the group since its last reset. Or at the end of a stream that
   *   the group's alias no longer names.
   * @throws `decode` or `data-loss`, unless `onDecodeError` or `onDamage` is `'skip'`.
   * @throws `not-retained` if events were deleted before the group read them, unless `onMissed` is `'skip'`.
   * @example
   * ```ts
   * for await (const { value } of orders.group('billing').reader()) await bill(value)
   * ```
   */
  reader(options?: GroupReadOptions): GroupReader<T>
  /** Also calls `handler` for tombstones, whose `value` is null. */
  consume(
    handler: (event: HandlerEvent<T | null>) => unknown,
    options: ConsumeOptions & TombstonesOption,
  ): Promise<void>
  /**
   * Joins the group and calls `handler` for one event at a time, at least once each. If the handler throws or rejects,
   * it is called again after a delay that doubles from `backoffMs`. After the last attempt the event is written
   * to `deadLetter`, and then acknowledged. Resolves at `until`, or at the end of a sealed stream.
   *
   * @throws The handler's last error, or `decode`, if there is no `deadLetter`. The event is then redelivered.
   * @throws `handler-stuck` if a call has not ended after four times `timeoutMs`. The reader leaves, and the event is redelivered.
   * @throws The errors of {@link Group.reader}, and those of a write to `deadLetter`.
   * @example
   * ```ts
   * await orders.group('billing').consume(({ value }) => bill(value), { deadLetter: 'shop/failed-orders' })
   * ```
   */
  consume(handler: (event: HandlerEvent<T>) => unknown, options?: ConsumeOptions): Promise<void>
  /** Also calls `handler` for tombstones, whose `value` is null. */
  process<V = never>(
    handler: (event: HandlerEvent<T | null>, step: Step<V>) => unknown,
    options: ProcessOptions<V> & TombstonesOption,
  ): Promise<void>
  /**
   * Joins the group and processes each event exactly once: the group's progress, the changes to `table` and the writes to
   * streams take effect together. Run it in any number of processes. `handler` gets one event at a time, in order per key.
   * It may run again for the same event, so it must have no effects except through `step`. Resolves at `until`, or at the
   * end of a sealed stream. Calls overlap only if one hangs: after a skip, a reassignment, four times `timeoutMs`, or a conflict
   * and a wait of 30 s.
   *
   * @throws The handler's last error, `handler-stuck` or `decode`. The events before that one are committed.
   * @throws `conflict` if the group's progress is in another table, in a deleted one, or at another site. Reset the group.
   * On a promoted or restored stream, a new group needs that too, whatever its `from` is.
   * @throws `conflict` if the table has counted the next events already, also for another group, or if an output was restored alone.
   * The message says how to continue.
   * @throws `group-mismatch` if `windows()` uses the group. Or if another reader has taken events; the next call continues with them.
   * @throws `unsupported` on Pravega's server.
   * @throws The errors of {@link Group.reader}, and those of writes to the streams and the table.
   * @example
   * ```ts
   * await orders.group('copying').process(({ value }, step) => step.write(store.stream<Order>('shop/copies'), value))
   * ```
   */
  process<V = never>(
    handler: (event: HandlerEvent<T>, step: Step<V>) => unknown,
    options?: ProcessOptions<V>,
  ): Promise<void>
  /** With `tombstones`, the functions also get those, with `value: null`. A tombstone's time is its stored time. */
  windows<A>(
    options: (WindowsOptions<T | null, A> | CalendarWindowsOptions<T | null, A>) & TombstonesOption,
  ): Promise<void>
  /**
   * Totals the events by key and by windows of their time, exactly once. Run it in any number of processes, like
   * {@link Group.process}. An event's time is the result of the stream's `time` function, or else its stored time.
   *
   * Each event takes effect once: in one window, or in `onUncounted`. A window closes `graceMs` after its end, also in a quiet
   * stream, once all earlier arrivals are processed. The functions may run again, so they must have no effects except through
   * `step`. At the end of a sealed stream, all windows close. At `until`, the open ones stay for the next call.
   *
   * @throws The last error of one of the functions, `handler-stuck` or `decode`. Nothing is lost, and the next call continues there.
   * @throws `encode` or `event-too-large` if the value of a window is not plain JSON, or too large.
   * @throws `conflict` if the group has another `sizeMs`, and `group-mismatch` if `process()` uses it.
   * @throws `memory-full` or `quota-exceeded` if the server or the scope has no room for another window, and none can close.
   * @throws The errors of {@link Group.process}.
   * @example
   * ```ts
   * await orders.group('per-minute').windows({
   *   sizeMs: 60_000,
   *   graceMs: 10_000,
   *   initial: 0,
   *   add: (count) => count + 1,
   *   onClose: ({ key, value }, step) => step.write(store.stream<number>('shop/counts'), value, { key }),
   *   onUncounted: ({ value }, step) => step.write(store.stream<Order>('shop/uncounted'), value),
   * })
   * ```
   */
  windows<A>(options: WindowsOptions<T, A> | CalendarWindowsOptions<T, A>): Promise<void>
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
   * `'retained'` continues a group that fails with `not-retained`. It passes only deleted events, repeats none, and keeps open windows.
   *
   * @throws `invalid-argument` if the position does not belong to this stream.
   * @throws `unknown-outcome` if the disk filled up midway. The reset completes once there is free space.
   */
  reset(to: Checkpoint | Position | 'retained'): Promise<void>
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

const loadOperations = lazyModule(() => import('./group-operations.ts'))

export class GroupHandle<T> implements Group<T> {
  readonly #parts: GroupParts<T>
  readonly #context: StoreContext
  readonly #operations: Lazy<GroupOperations<T>>

  constructor(parts: GroupParts<T>) {
    this.#parts = parts
    const { context } = parts.identity
    this.#context = { ...context, host: { ...context.host, clock: elapsedClock(context.host.clock) } }
    this.#operations = new Lazy(async () => {
      const { GroupOperations } = await loadOperations(context.host)
      return new GroupOperations(parts, this.#context)
    })
  }

  /** `hooks` is not part of the public API. */
  reader(options: GroupReadOptions & Partial<TombstonesOption> = {}, hooks: Hooks = {}): GroupReader<T> {
    return this.#reader(this.#parts.form, options, hooks)
  }

  consume(handler: (event: HandlerEvent<T>) => unknown, options: ConsumeOptions = {}): Promise<void> {
    return untilStopped(
      options,
      this.#operations
        .get()
        .then((loaded) => loaded.consume((...call) => this.#reader(...call), handler, options)),
    )
  }

  process<V>(
    handler: (event: HandlerEvent<T>, step: Step<V>) => unknown,
    options: ProcessOptions<V> = {},
  ): Promise<void> {
    return untilStopped(
      options,
      this.#operations.get().then((loaded) => loaded.process(handler, options)),
    )
  }

  windows<A>(options: WindowsOptions<T, A> | CalendarWindowsOptions<T, A>): Promise<void> {
    return untilStopped(
      options,
      this.#operations.get().then((loaded) => loaded.windows(options)),
    )
  }

  #reader<V>(
    form: EventForm<V>,
    options: GroupReadOptions & Partial<TombstonesOption>,
    hooks: Hooks,
  ): GroupReader<V> {
    const context = this.#context
    context.closing.throwIfAborted()
    checkOptions('reader()', options, {
      id: true,
      until: true,
      onDecodeError: true,
      onDamage: true,
      onMissed: true,
      tombstones: true,
      bytesMax: true,
      signal: true,
    })
    const { bytesMax = 1 } = options
    if (!Number.isSafeInteger(bytesMax) || bytesMax < 1)
      throw invalidArgument(`bytesMax must be a positive integer, not ${bytesMax}`)
    const id = readerIdOf(context.host, options)
    const open = async (signal: AbortSignal, meter: Meter, isByEvent: boolean): Promise<EventSource> => {
      const takes = isByEvent ? 'events' : 'batches'
      return (await this.#operations.get()).openReader(id, { ...options, meter, takes, ...hooks }, signal)
    }
    return new GroupEventReader({ context, form, options, open })
  }

  segments(options: GroupSegmentsOptions = {}): AsyncIterable<GroupSegment> {
    this.#context.closing.throwIfAborted()
    checkOptions('segments()', options, { id: true, until: true, onMissed: true, signal: true })
    const id = readerIdOf(this.#context.host, options)
    const operations = this.#operations
    return untilLeft(async function* (left) {
      return yield* (await operations.get()).segments(id, options, left)
    })
  }

  create(options: Wait = {}): Promise<void> {
    return this.#operations.get().then((loaded) => loaded.create(options))
  }

  checkpoint(options: Wait & { name?: string | undefined } = {}): Promise<Checkpoint> {
    return this.#operations.get().then((loaded) => loaded.checkpoint(options))
  }

  reset(to: Checkpoint | Position): Promise<void> {
    return this.#operations.get().then((loaded) => loaded.reset(to))
  }

  skip(pointer: string, options: SkipOptions = {}): Promise<void> {
    return this.#operations.get().then((loaded) => loaded.skip(pointer, options))
  }

  lag(options: Wait = {}): Promise<Lag> {
    return this.#operations.get().then((loaded) => loaded.lag(options))
  }

  /** For front ends. Not part of the public API. */
  assignment(wait: Wait): Promise<Assignment> {
    return this.#operations.get().then((loaded) => loaded.assignment(wait))
  }

  /** What `reset` would do. For front ends. Not part of the public API. */
  previewReset(to: Position, wait: Wait): Promise<ResetPreview> {
    return this.#operations.get().then((loaded) => loaded.previewReset(to, wait))
  }

  release(before: Checkpoint | Position): Promise<void> {
    return this.#operations.get().then((loaded) => loaded.release(before))
  }

  delete(): Promise<void> {
    return this.#operations.get().then((loaded) => loaded.delete())
  }
}

/** Returns `scope/group`. Throws `invalid-argument` if no group can have this name. */
export function checkedGroupName(scope: string, group: string): string {
  if (typeof group !== 'string') throw invalidArgument(`A group name must be a string, not ${typeof group}`)
  const problem = writtenNameProblem('reader group', group)
  if (problem !== undefined) throw invalidArgument(problem)
  return scopedName(scope, storedName(group))
}
