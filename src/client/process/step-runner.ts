/**
 * Runs the steps of one member of a group. The group only distributes the segments: the table says what is processed, and
 * events are acknowledged once their outputs are readable.
 *
 * An event that fails, hangs or kills the process ends up first in its step, with all earlier ones committed. So the
 * group's position shows an operator exactly that event.
 */
import { Backoff, orAborted, type Pauses, sleep } from '../../base/concurrency/waiting.ts'
import { streamOfSegment } from '../../protocol/names.ts'
import { type ErrorCode, isMillraceError, type MillraceError } from '../errors.ts'
import type { GroupSource } from '../group/reader/source.ts'
import type { Retries } from '../group/retries.ts'
import { type HandlerEvent, TimeLimit } from '../time-limit.ts'
import type { Claim, EventForm } from '../read/events.ts'
import type { TombstonesOption } from '../read/reader.ts'
import type { StoreContext } from '../store-context.ts'
import { isSegmentError, type TableChange } from '../wire/segment-calls.ts'
import type { Snapshot } from '../steps/commit.ts'
import type { GroupCommitter } from './group-commit.ts'
import { CrashSearch, EVENTS_MAX } from './crash-search.ts'
import { Effects } from '../steps/effects.ts'
import type { TableParts } from '../steps/handles.ts'
import { type Input, Inputs } from './inputs.ts'
import type { Skips } from './skips.ts'
import { StepPace } from './step-pace.ts'
import type { ProcessOptions } from './types.ts'

const BATCHES_MAX = 256
const INPUT_BYTES_TARGET = 4 * 1024 * 1024
/** Steps grow by this factor after a commit, and shrink by it after a conflict. */
const GROWTH = 8
/** A step takes no further event after this time. Its segments have then had their turn. */
export const HANDLING_MS = 500
/** After this time, the events before a running handler are committed without it. */
const HANGING_MS = 2000
/** If that commit conflicts, they wait this long for the handler before they are handled again. */
const OVERLAP_MS = 30_000
/** Reading the clock costs about as much as preparing an event. */
const PREPARED_PER_CHECK = 16
/** A worker of `windows()` that has lost a slow step leaves the windows to the other for so many times as long. */
const TURN_FACTOR = 4
const POLL_MS = 100
const WHILE_FULL_MS = 500
/** Together they outlast the 10 s in which a quota notices that there is room again. */
const OVER_QUOTA_WAITS = 24
const AFTER_CONFLICT: Pauses = { delayMsMin: 1, delayMsMax: 500, growth: 2 }
/** Refusals of a commit that a single event can cause. */
const OF_ONE_EVENT: readonly ErrorCode[] = [
  'invalid-value',
  'encode',
  'event-too-large',
  'unsupported',
  'stream-not-found',
  'stream-sealed',
  'read-only',
  'unauthorized',
]

/** `fenced` means that the group was reset or deleted, that its table was deleted, or that another reader has taken events. */
export type Outcome = 'finished' | 'fenced'

/** What one step does with its events. */
export interface StepState<T, V = never> {
  /** How many of them it may take. */
  readonly count: number
  /** Gets the events in their order. */
  readonly handler: (event: HandlerEvent<T>, effects: Pick<Effects<V>, 'stepAt'>) => unknown
  /**
   * The change to the table for the first `count` events, in place of what the handler does through `step`. A call for the next
   * one may still be running. Undefined if the step must be repeated.
   */
  readonly change?: (count: number) => Promise<TableChange | undefined>
  /** With it, the handler only prepares the events, and has no effects. This gives the state that takes the first `count` of them. */
  readonly next?: (count: number) => Promise<StepState<T, V>>
}

export interface StepRunnerParts<T, V> {
  readonly context: StoreContext
  readonly group: string
  readonly form: EventForm<T>
  readonly table: TableParts<V> | undefined
  readonly source: GroupSource
  readonly committer: GroupCommitter
  readonly begin: (events: readonly Input<T>[]) => StepState<T, V> | Promise<StepState<T, V>>
  /** Called when the worker has no fetched events left. `bytes` is what it had. */
  readonly afterFetch?: (bytes: number) => Promise<void>
  /** Set for `process()`. */
  readonly skips?: Skips<T>
  /** Frees what it can of a full table. Resolves with true if waiting frees more. Otherwise `memory-full` counts as a failed attempt at the next event. */
  readonly makeRoom?: () => Promise<boolean>
  readonly options: Omit<ProcessOptions, 'table'> & Partial<TombstonesOption>
  readonly retries: Retries
  readonly timeoutMs: number
  readonly signal: AbortSignal
  /** Whether the group is still in the generation of this run. */
  isCurrent(): boolean
  /** Rejects if one of these streams, or of all, has changed sites during the run. False if the run has ended. */
  mayProcess(streams: readonly string[] | undefined): Promise<boolean>
  /** Whether another reader has taken events before these positions. */
  hasTaken(positions: ReadonlyMap<string, number>): Promise<boolean>
}

/** `count` events were handled before it ended. */
type Handled = { readonly count: number } & (
  | { readonly kind: 'done' | 'abandoned' }
  | { readonly kind: 'failed'; readonly error: unknown }
)

/** A call of the handler whose step was committed without it. */
interface SlowCall<T> {
  readonly input: Input<T>
  isRunning: boolean
  /** Set if the time limit has ended it. */
  error?: MillraceError
}

export class StepRunner<T, V> {
  readonly #parts: StepRunnerParts<T, V>
  readonly #search: CrashSearch
  readonly #pace: StepPace
  readonly #checked = new WeakSet<Claim>()
  /** The most events in the next step. */
  #limit = 1
  #keysRead: readonly string[] = []
  #conflicts: Backoff | undefined
  /** Since the last commit. */
  #overQuotaWaits = 0
  #failing: { readonly pointer: string; readonly backoff: Backoff; attempts: number } | undefined
  /** The event of an abandoned call of the handler. It is handled again once that call has ended, first in its step. */
  #slow: SlowCall<T> | undefined
  /** That of the last call of the handler. */
  #timeLimit: TimeLimit | undefined
  /** When the inputs were fetched. */
  #fetchedMs = 0
  /** The event for whose handler or next attempt the worker waits. */
  #unfinished: HandlerEvent<T> | undefined

  constructor(parts: StepRunnerParts<T, V>) {
    this.#parts = parts
    this.#search = new CrashSearch(parts.source.stalls)
    this.#pace = new StepPace(parts.context.host.clock)
  }

  async run(): Promise<Outcome> {
    const { signal } = this.#parts
    try {
      return await this.#runSteps()
    } finally {
      this.#timeLimit?.close(signal.reason)
    }
  }

  async #runSteps(): Promise<Outcome> {
    const { source, committer, signal } = this.#parts
    for (let inputs = await this.#fetch(); inputs !== undefined; inputs = await this.#fetch()) {
      // After the fetch, because a stream steps down before it gets the first event of another site.
      if (!(await this.#parts.mayProcess([...new Set(inputs.ownedSegments().map(streamOfSegment))])))
        return 'fenced'
      for (let segments = inputs.ownedSegments(); segments.length > 0; segments = inputs.ownedSegments()) {
        const current = segments[0]!
        source.takeBackUnless(current, inputs)
        source.stalls.workOn(current, () => this.#unfinished)
        await source.confirm(signal)
        const snapshot = await orAborted(committer.load(segments), signal)
        if (snapshot === undefined || !this.#parts.isCurrent()) return 'fenced'
        for (const [segment, { offset }] of snapshot.progress)
          if (offset === Infinity) await source.failIfMissed(segment, signal)
        const ahead = inputs.aheadOf(snapshot.progress, this.#checked)
        if (ahead.size > 0 && (await orAborted(this.#parts.hasTaken(ahead), signal))) return 'fenced'
        if (ahead.size > 0) await this.#parts.skips?.reportMissed(ahead)
        if (inputs.advance(snapshot.progress)) await this.#savePosition()
        else await this.#step(inputs, snapshot)
      }
      if (this.#parts.afterFetch !== undefined) await this.#parts.afterFetch(inputs.bytes)
    }
    return 'finished'
  }

  async #fetch(): Promise<Inputs | undefined> {
    const { context, source, form, signal } = this.#parts
    const first = await source.next(signal)
    if (first === undefined) return undefined
    const batches = [first]
    let bytes = first.data.length
    const gather = (): number => {
      while (bytes < INPUT_BYTES_TARGET && batches.length < BATCHES_MAX) {
        const batch = source.takeReady()
        if (batch === undefined) return bytes
        batches.push(batch)
        bytes += batch.data.length
      }
      return Infinity
    }
    await this.#pace.wait(gather, signal)
    for (const batch of batches) await form.values.prepareBatch?.(batch, signal)
    this.#fetchedMs = context.host.clock.monotonicMs()
    return new Inputs(batches, context)
  }

  async #step(inputs: Inputs, snapshot: Snapshot): Promise<void> {
    const { context, source, table, signal, group, timeoutMs } = this.#parts
    const { clock } = context.host
    const timeLimit = new TimeLimit({ clock, group, timeoutMs, weak: true })
    const next = await this.#nextEvents(inputs, timeLimit)
    if (next.length === 0) return
    const state = await this.#begin(inputs, next, timeLimit)
    if (state === undefined) return
    const events = state.count < next.length ? next.slice(0, state.count) : next
    const effects = new Effects(context, table, { signal })
    if (this.#keysRead.length > 0)
      await effects.prefetch(new Set([...this.#keysRead, ...events.map(({ event }) => event?.key)]))
    this.#unfinished = events[0]!.event
    const startMs = clock.monotonicMs()
    const handled = await this.#handle(inputs, events, { effects, timeLimit, state })
    const handlingMs = clock.monotonicMs() - startMs
    if (handled.count > 0) this.#unfinished = undefined
    if (effects.failure !== undefined) throw effects.failure.error
    this.#keysRead = effects.keysRead
    if (inputs.hasLostSegment) return
    const { count } = handled
    if (handled.kind === 'failed' && count === 0)
      return this.#retry(inputs, events[0]!, { effects, error: handled.error })
    const isLate = handled.kind === 'done' && clock.monotonicMs() >= this.#fetchedMs + HANDLING_MS
    // A worker with a backlog is busy during its commits too. Otherwise it would never look saturated on a slow log.
    if (isLate && count < events.length) source.workload!.start(events[count - 1]!.segment)
    // The step has some effects of the unfinished event, so the earlier ones are handled again.
    if (handled.kind === 'failed') this.#limit = count
    else if (await this.#commit(inputs, snapshot, { events: events.slice(0, count), effects, state })) {
      await orAborted(this.#search.afterCommit(events.slice(0, count)), signal)
      if (this.#limit < EVENTS_MAX) await this.#savePosition()
      this.#limit = Math.min(count < events.length ? 2 * count : GROWTH * this.#limit, EVENTS_MAX)
      this.#conflicts = undefined
      this.#overQuotaWaits = 0
      await this.#parts.committer.prune()
      const served = new Set(isLate ? events.slice(0, count).map(({ segment }) => segment) : [])
      if (isLate) source.putBack(inputs.takeAllBut(undefined), [...served])
    } else {
      this.#limit = Math.ceil(count / GROWTH)
      if (handled.kind === 'abandoned') {
        // The group's position is at a healthy event, which must not be reported as stuck.
        source.stalls.resumed()
        await this.#wait(inputs, OVERLAP_MS, () => this.#slow!.isRunning)
      } else if (state.change !== undefined && handlingMs >= POLL_MS) {
        // Its next step would be short, and would make the other worker repeat a long one at once.
        await this.#wait(inputs, TURN_FACTOR * Math.min(handlingMs, HANDLING_MS))
      }
      await this.#afterConflict()
    }
  }

  /** Undefined if the step has to start again from a new snapshot. */
  async #begin(
    inputs: Inputs,
    events: readonly Input<T>[],
    timeLimit: TimeLimit,
  ): Promise<StepState<T, V> | undefined> {
    const { context, table, signal } = this.#parts
    const state = await this.#parts.begin(events)
    if (state.next === undefined) return state
    const effects = new Effects(context, table, { signal })
    this.#unfinished = events[0]!.event
    const handled = await this.#handle(inputs, events, { effects, timeLimit, state })
    if (inputs.hasLostSegment) return undefined
    if (handled.kind === 'done') return state.next(handled.count)
    // The time limit may still watch the unfinished call, so the earlier events need another step.
    if (handled.count > 0) this.#limit = handled.count
    else if (handled.kind === 'failed')
      await this.#retry(inputs, events[0]!, { effects, error: handled.error })
    return undefined
  }

  /** Empty if the step has to start again from a new snapshot. */
  async #nextEvents(inputs: Inputs, timeLimit: TimeLimit): Promise<readonly Input<T>[]> {
    const { form, options, signal } = this.#parts
    const [first] = inputs.ownedSegments()
    if (first === undefined) return []
    const events = inputs.decode(form, Math.min(this.#limit, this.#search.sizeIn(first)), options, timeLimit)
    const slow = this.#slow
    const slowAt = slow
      ? events.findIndex(
          (one) => one.endOffset === slow.input.endOffset && one.segment === slow.input.segment,
        )
      : -1
    if (slowAt === 0) {
      this.#unfinished = slow!.input.event
      await this.#wait(inputs, Infinity, () => slow!.isRunning)
      this.#slow = undefined
      this.#timeLimit?.close()
      if (slow!.error !== undefined) await this.#countFailure(inputs, slow!.input, slow!.error)
      return []
    }
    const count = await orAborted(this.#search.beforeStep(events), signal)
    return events.slice(0, slowAt < 0 ? count : Math.min(count, slowAt))
  }

  /** Ends early when a segment is lost, as by an operator's skip. */
  async #wait(inputs: Inputs, ms: number, isNeeded = (): boolean => true): Promise<void> {
    const { context, source, signal } = this.#parts
    const current = inputs.firstSegment!
    // The handler's retries and slow calls keep the worker busy.
    source.workload!.start(current)
    for (let leftMs = ms; leftMs > 0 && isNeeded() && !inputs.hasLostSegment; leftMs -= POLL_MS) {
      source.takeBackUnless(current, inputs)
      await sleep(context.host.clock, Math.min(leftMs, POLL_MS), signal)
    }
    source.workload!.stop()
  }

  async #handle(
    inputs: Inputs,
    events: readonly Input<T>[],
    { effects, timeLimit, state }: { effects: Effects<V>; timeLimit: TimeLimit; state: StepState<T, V> },
  ): Promise<Handled> {
    const { context, options, signal, source } = this.#parts
    const { handler } = state
    const isPreparing = state.next !== undefined
    // The handlers of `windows()` return a promise whenever they have unfinished work.
    const isOwn = isPreparing || state.change !== undefined
    const workload = source.workload!
    const { clock } = context.host
    const { promise, resolve } = Promise.withResolvers<Handled>()
    let nowMs = clock.monotonicMs()
    const endMs = nowMs + HANDLING_MS
    let count = 0
    let slow: SlowCall<T> | undefined
    this.#timeLimit = timeLimit
    const onStuck = (error: MillraceError): void => {
      if (slow !== undefined) Object.assign(slow, { isRunning: false, error })
      resolve({ kind: 'failed', count, error })
    }
    // V8 puts a function literal that is assigned to a property in the old generation, where it would keep the events alive.
    timeLimit.onStuck = onStuck
    const watch = (): void => {
      if (count === events.length) return
      if (count === 0 && !inputs.hasLostSegment) {
        source.takeBackUnless(events[0]!.segment, inputs)
        timer = clock.setTimer(HANDLING_MS, watch)
        return
      }
      effects.abandonEvent()
      if (inputs.hasLostSegment) timeLimit.close()
      else slow = { input: events[count]!, isRunning: true }
      this.#slow = slow
      resolve({ kind: 'abandoned', count })
    }
    let timer = clock.setTimer(HANGING_MS, watch)
    const handleAll = async (): Promise<void> => {
      let current: string | undefined
      for (const { event, error, segment, bytes } of events) {
        if (segment !== current) workload.start(segment)
        current = segment
        let result: unknown
        if (event !== undefined) {
          const call = timeLimit.start(event.pointer, nowMs)
          try {
            result = handler(event, effects)
            if (result !== undefined || !isOwn) await result
          } finally {
            call.isRunning = false
          }
        } else if (
          error !== undefined &&
          !(options.onDecodeError === 'skip' && isMillraceError(error) && error.code === 'decode')
        )
          throw error
        if (!effects.isSettled) await effects.settle()
        effects.finishEvent()
        count++
        if (effects.isClosed) return
        if (!isPreparing) workload.meter.count(1, bytes)
        if (!isPreparing || result !== undefined || count % PREPARED_PER_CHECK === 0)
          nowMs = clock.monotonicMs()
        if (effects.isFull || signal.aborted || nowMs >= endMs) return
      }
    }
    handleAll()
      .finally(() => {
        timeLimit.close()
        // The callback would keep this step's events in memory during the next step.
        timeLimit.onStuck = undefined
        if (slow !== undefined) slow.isRunning = false
      })
      .then(
        () => resolve({ kind: 'done', count }),
        (error: unknown) => resolve({ kind: 'failed', count, error }),
      )
    try {
      return await orAborted(promise, signal)
    } finally {
      timer.cancel()
      workload.stop()
      effects.isClosed = true
    }
  }

  async #commit(
    inputs: Inputs,
    snapshot: Snapshot,
    { events, effects, state }: { events: readonly Input<T>[]; effects: Effects<V>; state: StepState<T, V> },
  ): Promise<boolean> {
    const { context, committer, form, makeRoom, skips } = this.#parts
    const lasts = events.filter(({ segment }, index) => events[index + 1]?.segment !== segment)
    const ends = new Map(
      lasts.map(({ segment, endOffset, event }) => [
        segment,
        { offset: endOffset, timeMs: event && skips?.timeOf(event) },
      ]),
    )
    if (skips?.isDue === true) await skips.report()
    try {
      const change = state.change === undefined ? effects.tableChange() : await state.change(events.length)
      if (change === undefined) return false
      const prepared = { starts: inputs.starts(), ends, outputs: effects.outputs.values(), change }
      if (!(await committer.commit(snapshot, prepared))) return false
    } catch (error) {
      if (makeRoom !== undefined && isSegmentError(error, 'memory-full')) {
        if (await makeRoom()) await this.#wait(inputs, WHILE_FULL_MS)
        else if (events.length === 1) await this.#countFailure(inputs, events[0]!, error)
        return false
      }
      if (makeRoom !== undefined && isSegmentError(error, 'quota-exceeded')) {
        if (this.#overQuotaWaits++ === OVER_QUOTA_WAITS) throw error
        await makeRoom()
        await this.#wait(inputs, WHILE_FULL_MS)
        return false
      }
      if (!isMillraceError(error) || !OF_ONE_EVENT.includes(error.code)) throw error
      return events.length > 1 ? false : this.#fail(events[0]!, error)
    }
    inputs.advance(ends)
    for (const { error } of events)
      if (error !== undefined)
        context.report({
          kind: 'event-skipped',
          stream: form.stream,
          pointer: (error as MillraceError).pointer ?? '',
          error,
        })
    return true
  }

  /** Waits for the next attempt at an event, or throws its error. */
  async #retry(
    inputs: Inputs,
    input: Input<T>,
    { effects, error }: { effects: Effects<V>; error: unknown },
  ): Promise<void> {
    if (input.event === undefined) return this.#fail(input, error)
    if (!(await this.#parts.committer.isCurrent(effects.tableChange()))) return this.#afterConflict()
    return this.#countFailure(inputs, input, error)
  }

  async #countFailure(inputs: Inputs, input: Input<T>, error: unknown): Promise<void> {
    const { context, retries } = this.#parts
    const pointer = input.event?.pointer ?? ''
    if (this.#failing?.pointer !== pointer)
      this.#failing = { pointer, backoff: new Backoff(context.host, retries.pauses), attempts: 0 }
    if (++this.#failing.attempts >= retries.attempts) return this.#fail(input, error)
    await this.#wait(inputs, this.#failing.backoff.nextDelayMs())
  }

  async #fail({ event }: Input<T>, error: unknown): Promise<never> {
    const pointer = event?.pointer ?? (isMillraceError(error) ? error.pointer : undefined)
    if (pointer !== undefined) await this.#parts.source.stalls.failed(pointer, error)
    throw error
  }

  #afterConflict(): Promise<void> {
    this.#conflicts ??= new Backoff(this.#parts.context.host, AFTER_CONFLICT)
    return this.#conflicts.wait(this.#parts.signal)
  }

  /** Only operators need this. The table makes up for a position that is not saved. */
  async #savePosition(): Promise<void> {
    const { source, signal } = this.#parts
    await orAborted(
      source.commit(signal).catch(() => undefined),
      signal,
    )
  }
}
