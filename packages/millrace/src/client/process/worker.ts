/**
 * Runs the steps of one member of a group. The group only distributes the segments: the table says what is processed, and
 * events are acknowledged once their outputs are readable.
 *
 * An event that fails, hangs or kills the process ends up first in its step, with all earlier ones committed. So the
 * group's position shows an operator exactly that event.
 */
import { Backoff, orAborted, type Pauses } from '../../base/concurrency/waiting.ts'
import { type ErrorCode, isMillraceError, type MillraceError } from '../errors.ts'
import type { GroupSource } from '../group/reader/source.ts'
import type { Event, EventForm } from '../read/events.ts'
import type { TombstonesOption } from '../read/reader.ts'
import type { StoreContext } from '../store-context.ts'
import type { Committer, Snapshot } from './commit.ts'
import { Effects } from './effects.ts'
import type { TableParts } from './handles.ts'
import { type Input, Inputs } from './inputs.ts'
import type { ProcessOptions, Step } from './types.ts'

const EVENTS_MAX = 32_768
const BATCHES_MAX = 256
const INPUT_BYTES_TARGET = 4 * 1024 * 1024
/** Steps grow by this factor after a commit, and shrink by it after a conflict. */
const GROWTH = 8
/** A step takes no further event after this time. */
const HANDLING_MS = 500
/** After this time, the events before a running handler are committed without it. */
const HANGING_MS = 2000
const AFTER_CONFLICT: Pauses = { delayMsMin: 1, delayMsMax: 500, growth: 2 }
const BETWEEN_ATTEMPTS: Pauses = { delayMsMin: 100, delayMsMax: 30_000, growth: 2 }
/** Refusals of a commit that a single event can cause. */
const OF_ONE_EVENT: readonly ErrorCode[] = [
  'invalid-value',
  'event-too-large',
  'unsupported',
  'stream-not-found',
  'stream-sealed',
  'read-only',
  'unauthorized',
]

export interface WorkerParts<T, V> {
  readonly context: StoreContext
  readonly form: EventForm<T>
  readonly table: TableParts<V> | undefined
  readonly source: GroupSource
  readonly committer: Committer
  readonly handler: (event: Event<T>, step: Step<V>) => unknown
  readonly options: ProcessOptions<V> & Partial<TombstonesOption>
  readonly attempts: number
  readonly signal: AbortSignal
  /** Whether the group is still in the generation of this run. */
  isCurrent(): boolean
}

/** `count` events were handled before it ended. */
type Handled = { readonly count: number } & (
  | { readonly kind: 'done' | 'abandoned' }
  | { readonly kind: 'failed'; readonly error: unknown }
)

export class Worker<T, V> {
  readonly #parts: WorkerParts<T, V>
  /** The most events in the next step. It starts low, so that each restart gets closer to an event that kills the process. */
  #limit = 1
  #keysRead: readonly string[] = []
  #conflicts: Backoff | undefined
  #failing: { readonly pointer: string; readonly backoff: Backoff; attempts: number } | undefined

  constructor(parts: WorkerParts<T, V>) {
    this.#parts = parts
  }

  /** `fenced` means that the group was reset or deleted, or its table dropped. */
  async run(): Promise<'finished' | 'fenced'> {
    const { source, committer, signal } = this.#parts
    for (let inputs = await this.#fetch(); inputs !== undefined; inputs = await this.#fetch())
      for (let segments = inputs.ownedSegments(); segments.length > 0; segments = inputs.ownedSegments()) {
        source.stalls.workOn(segments[0]!)
        await source.confirm(signal)
        const snapshot = await committer.load(segments)
        if (snapshot === undefined || !this.#parts.isCurrent()) return 'fenced'
        if (inputs.advance(snapshot.progress)) await this.#savePosition()
        else await this.#step(inputs, snapshot)
      }
    return 'finished'
  }

  async #fetch(): Promise<Inputs | undefined> {
    const { context, source, form, signal } = this.#parts
    const first = await source.next(signal)
    if (first === undefined) return undefined
    const batches = [first]
    for (let bytes = first.data.length; bytes < INPUT_BYTES_TARGET && batches.length < BATCHES_MAX; ) {
      const batch = source.takeReady()
      if (batch === undefined) break
      batches.push(batch)
      bytes += batch.data.length
    }
    for (const batch of batches) await form.values.prepareBatch?.(batch, signal)
    return new Inputs(batches, context)
  }

  async #step(inputs: Inputs, snapshot: Snapshot): Promise<void> {
    const { context, form, table, options, signal } = this.#parts
    const events = inputs.decode(form, this.#limit, options)
    const effects = new Effects(context, table, { signal })
    if (this.#keysRead.length > 0)
      await effects.prefetch(new Set([...this.#keysRead, ...events.map(({ event }) => event?.key)]))
    const handled = await this.#handle(inputs, events, effects)
    if (effects.failure !== undefined) throw effects.failure.error
    this.#keysRead = effects.keysRead
    if (inputs.hasLostSegment) return
    const { count } = handled
    if (handled.kind === 'failed' && count === 0) return this.#retry(events[0]!, effects, handled.error)
    // The step has some effects of the unfinished event, so the earlier ones are handled again.
    if (handled.kind !== 'done') this.#limit = count
    else if (await this.#commit(inputs, snapshot, { events: events.slice(0, count), effects })) {
      if (this.#limit < EVENTS_MAX) await this.#savePosition()
      this.#limit = Math.min(count < events.length ? 2 * count : GROWTH * this.#limit, EVENTS_MAX)
      this.#conflicts = undefined
      await this.#parts.committer.prune()
    } else {
      this.#limit = Math.ceil(count / GROWTH)
      await this.#afterConflict()
    }
  }

  async #handle(inputs: Inputs, events: readonly Input<T>[], effects: Effects<V>): Promise<Handled> {
    const { context, handler, options, signal } = this.#parts
    const { clock } = context.host
    let resolve: (handled: Handled) => void
    const promise = new Promise<Handled>((settle) => (resolve = settle))
    const endMs = clock.monotonicMs() + HANDLING_MS
    let count = 0
    const watch = (): void => {
      if (count > 0 || inputs.hasLostSegment) resolve({ kind: 'abandoned', count })
      else timer = clock.setTimer(HANDLING_MS, watch)
    }
    let timer = clock.setTimer(HANGING_MS, watch)
    const handleAll = async (): Promise<void> => {
      for (const { event, error } of events) {
        if (event !== undefined) await handler(event, effects.step)
        else if (
          error !== undefined &&
          !(options.onDecodeError === 'skip' && isMillraceError(error) && error.code === 'decode')
        )
          throw error
        if (!effects.isSettled) await effects.settle()
        count++
        if (effects.isClosed || effects.isFull || signal.aborted || clock.monotonicMs() >= endMs) return
      }
    }
    handleAll().then(
      () => resolve({ kind: 'done', count }),
      (error: unknown) => resolve({ kind: 'failed', count, error }),
    )
    try {
      return await orAborted(promise, signal)
    } finally {
      timer.cancel()
      effects.isClosed = true
    }
  }

  async #commit(
    inputs: Inputs,
    snapshot: Snapshot,
    { events, effects }: { events: readonly Input<T>[]; effects: Effects<V> },
  ): Promise<boolean> {
    const { context, committer, form } = this.#parts
    const lasts = events.filter(({ segment }, index) => events[index + 1]?.segment !== segment)
    const ends = new Map(lasts.map(({ segment, endOffset }) => [segment, { offset: endOffset }]))
    try {
      if (
        !(await committer.commit(snapshot, {
          ends,
          outputs: effects.outputs.values(),
          change: effects.tableChange(),
        }))
      )
        return false
    } catch (error) {
      if (events.length > 1 && isMillraceError(error) && OF_ONE_EVENT.includes(error.code)) return false
      throw error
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
  async #retry({ event }: Input<T>, effects: Effects<V>, error: unknown): Promise<void> {
    const { context, committer, attempts, signal } = this.#parts
    if (event === undefined) throw error
    if (!(await committer.isCurrent(effects.tableChange()))) return this.#afterConflict()
    const { pointer } = event
    if (this.#failing?.pointer !== pointer)
      this.#failing = { pointer, backoff: new Backoff(context.host, BETWEEN_ATTEMPTS), attempts: 0 }
    if (++this.#failing.attempts >= attempts) throw error
    await this.#failing.backoff.wait(signal)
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
