/** The async iterators over events. Batches come from an `EventSource`, and each event is decoded on delivery. */
import type { StreamCut } from '../metadata/cuts.ts'
import type { Position } from './positions.ts'
import type { Clock } from '../../base/host.ts'
import { anyOf, nextLoopIteration, orAborted } from '../../base/concurrency/waiting.ts'
import {
  asMillraceError,
  invalidArgument,
  isMillraceError,
  type MillraceError,
  storeClosed,
  withCallerStack,
} from '../errors.ts'
import { type Event, type EventBatch, EventCursor, type EventForm, type StreamEvent } from './events.ts'
import { Meter, type ReaderStats } from '../stats.ts'
import type { Closeable, ClientContext } from '../context.ts'
import type { Wait } from '../wire/segment-calls.ts'
import type { WantedKey } from './key.ts'
import type { EventPeriod } from './event-period.ts'

/**
 * An async iterable of events, in order per key. A reader supports one loop, and closes when that loop ends. A second
 * loop throws `invalid-argument`. Calling `close()` ends a waiting loop without an error.
 */
export interface Reader<T, E extends Event<T> = Event<T>> extends AsyncIterable<E>, Closeable {
  /**
   * Iterates over non-empty arrays of events instead of single events, which is faster. Asking for the next batch
   * acknowledges the previous one.
   */
  batches(): AsyncIterable<readonly E[]>
  /** Returns a snapshot of this reader's metrics. It does no I/O, and also works after the reader has closed. */
  stats(): ReaderStats
}

/** A reader without a group, returned by `stream.read()`. */
export interface StreamReader<T> extends Reader<T, StreamEvent<T>> {
  /**
   * Returns the position after the last delivered event. Store it atomically with your results and pass it as `from` to
   * resume, for exactly-once processing. Before the first event it returns `from` as a string, with `agoMs` resolved by
   * this machine's clock.
   *
   * @throws `invalid-argument` for a reader of `segments`, or one that has not yet resolved `last` or a start at `'tail'`.
   */
  cut(): StreamCut
}

/**
 * A member of a reader group, returned by `group.reader()`. Delivery is at-least-once: after a crash, events since the
 * last saved position are redelivered.
 *
 * Asking for the next event acknowledges the previous one. So Node's streams, which read ahead, get `invalid-argument`. `close()` saves the position and leaves the group. It
 * rejects with `unavailable` if the position could not be saved within 5 s, or acknowledgements came too late.
 */
export interface GroupReader<T> extends Reader<T> {
  /**
   * Saves all acknowledgements now. Once it resolves, those events are not redelivered, even if the process is killed.
   * The current event is included only if you called its `ack()`.
   *
   * @throws `unavailable` if events were acknowledged too late, after their segments were reassigned or the reader was
   *   closed. They may be redelivered.
   */
  commit(options?: Wait): Promise<void>
}

/**
 * A byte range of one segment, for `stream.read({ segments })`. Offsets must be event boundaries, so take them from
 * `stream.segments()`.
 */
export interface SegmentPart {
  /** The segment id, such as `0.#epoch.0`. */
  readonly id: string
  /** The stream that stores the segment, as `scope/name`. Required to read through an alias. */
  readonly stream?: string | undefined
  /** The start offset in bytes. The default is the first retained event. */
  readonly from?: number | undefined
  /** The end offset in bytes. By default the reader waits for new events until the segment is sealed. */
  readonly until?: number | undefined
}

/** Options of `stream.read()`. If the `signal` aborts, the loop rejects with its reason. */
export interface ReadOptions extends Wait {
  /**
   * Where to start. The default is `'head'`. `'tail'` is looked up by the call of `read()`, and comes before this store's
   * later writes. To get every event that another process writes from now on, pass `await stream.cut('tail')`.
   */
  readonly from?: Position | undefined
  /**
   * Where to stop. `'tail'` is resolved when reading starts. By default the reader waits for new events.
   *
   * If a topic's compaction reaches `'tail'` during the read, the reader goes on to the new tail, so that it gets every key.
   * The end never moves for a group, with `last`, or with another position. Such a read lacks the events that later ones have replaced.
   */
  readonly until?: Position | undefined
  /**
   * Starts with the last events between `from` and `until`, at most this many. Without `until`, the reader then waits for
   * new events. Arrival times decide between segments, to about a second. Skipped tombstones do not count. With `key`, only
   * that key's events count. A set refuses it with `invalid-argument`.
   */
  readonly last?: number | undefined
  /**
   * Delivers only the events with this key, and reads only the segments that can hold it. In a topic, and in any stream that
   * Kafka's clients use, that is all of them. If the stream stores no keys, the handle needs the same `key` function as the
   * writers; without one the loop rejects with `unsupported`. The reader's positions are exact only for this key.
   */
  readonly key?: string | Uint8Array | undefined
  /**
   * Delivers only the events whose own time is from `start` on, and before `end`. That time is the result of the handle's `time`
   * function, or else the stored one. An event without one is a `decode` error. Events arrive in any order of their times, so the
   * reader scans all between `from` and `until`. The option cannot be combined with `last`.
   */
  readonly eventTime?: { readonly start?: Date | undefined; readonly end?: Date | undefined } | undefined
  /**
   * Reads exactly these segments (by id) or byte ranges, without following their successors. Segments that share keys
   * are read oldest first. Ranges must not overlap, and the option cannot be combined with `from`, `until`, `last` or `key`.
   */
  readonly segments?: readonly (string | SegmentPart)[] | undefined
  /**
   * What to do with an event that cannot be decoded or fails the schema. `'throw'`, the default, ends the loop with a
   * `decode` error. `'skip'` publishes an `event-skipped` diagnostic and continues.
   */
  readonly onDecodeError?: 'throw' | 'skip' | undefined
  /**
   * What to do when stored data is corrupt. `'throw'`, the default, ends the loop with a `data-loss` error. `'skip'`
   * publishes an `events-missed` diagnostic and continues at the next readable event.
   */
  readonly onDamage?: 'throw' | 'skip' | undefined
  /**
   * What to do when events were deleted before the reader reached them. `'fail'`, the default, ends the loop with a
   * `not-retained` error. `'skip'` publishes an `events-missed` diagnostic and continues at the oldest retained event. A start
   * at the head or at a time misses nothing. A reader of `segments` always fails.
   */
  readonly onMissed?: 'fail' | 'skip' | undefined
}

/** The option of `stream.read()`, `group.reader()` and `group.consume()` that adds null to the type of values. */
export interface TombstonesOption {
  /**
   * Delivers tombstones, with `deleted: true` and `value: null`. By default a reader skips them. In a compacted topic
   * that would keep deleted keys alive, so there a tombstone is a `decode` error by default.
   */
  readonly tombstones: boolean | undefined
}

export function skipsCorrupt({
  onDecodeError,
  onDamage,
}: Pick<ReadOptions, 'onDecodeError' | 'onDamage'>): boolean {
  for (const [name, value] of Object.entries({ onDecodeError, onDamage }))
    if (value !== undefined && value !== 'throw' && value !== 'skip')
      throw invalidArgument(`${name} must be 'throw' or 'skip', not '${String(value)}'`)
  return onDamage === 'skip'
}

export interface EventSource {
  /** Undefined after the last batch. Rejects with the signal's reason when that aborts. */
  next(signal: AbortSignal): Promise<EventBatch | undefined>
  /** Called periodically while a batch is being delivered. Resolves once the batch's claim is known to be current. */
  confirm?(signal: AbortSignal): Promise<void>
  /** For a loop over single events: takes back the rest of the last batch if its segment has had its turn. Returns whether it did. */
  endTurn?(cursor: { readonly rest: EventBatch }): boolean
  /** Resolves when all earlier acknowledgements are saved. Group readers only. */
  commit?(signal: AbortSignal): Promise<void>
  /** Rejects if the group could not record which events were processed. */
  close(): Promise<void>
}

export interface EventReaderParts<T> {
  readonly context: Pick<ClientContext, 'host' | 'report' | 'closing' | 'open' | 'reads'>
  readonly form: EventForm<T>
  readonly options: Pick<ReadOptions, 'signal' | 'onDecodeError'> & Partial<TombstonesOption>
  readonly key?: WantedKey | undefined
  readonly period?: EventPeriod | undefined
  /** Called when the application asks for the first event. `isByEvent` is false for `batches()`. */
  readonly open: (signal: AbortSignal, meter: Meter, isByEvent: boolean) => Promise<EventSource>
}

type Result<V> = IteratorResult<V, undefined>

const DONE: Result<never> = { done: true, value: undefined }

/**
 * Buffered events are delivered through microtasks alone, which would starve timers, heartbeats and signals. The reader
 * yields to the event loop at this interval.
 */
const YIELD_MS = 50

/** The abort reason when the application closes the reader. The loop then ends without an error. */
const CLOSED = new Error('The reader was closed')

export class EventReader<T, E extends Event<T> = Event<T>> implements Reader<T, E> {
  readonly #parts: EventReaderParts<T>
  readonly #clock: Clock
  readonly #meter: Meter
  /** Aborted when the reader or the store closes, or the caller's signal aborts. */
  readonly #ended: AbortController = new AbortController()
  readonly #onAbort = (): void => this.#ended.abort(this.#parts.options.signal?.reason)
  readonly #onStoreClosing = (): void => this.#ended.abort(storeClosed())
  #source: Promise<EventSource> | undefined
  #opened: EventSource | undefined
  #cursor: EventCursor<T> | undefined
  /** The last delivered event. It is acknowledged when the application asks for the next one. */
  #last: E | undefined
  readonly #delivered = (): E | undefined => this.#last
  /** Thrown after the events before it have been delivered. */
  #failure: { readonly error: unknown } | undefined
  /** Settles when all queued steps are done. Undefined if there are none. */
  #queue: Promise<unknown> | undefined
  #hasLoop = false
  #isByEvent = false
  #hasReturned = false
  #closed: Promise<void> | undefined
  /** When the reader last yielded. Wall-clock time, because the monotonic clock stops while the machine sleeps. */
  #yieldedMs: number

  constructor(parts: EventReaderParts<T>) {
    const { context, options } = parts
    this.#parts = parts
    this.#clock = context.host.clock
    this.#meter = new Meter(context.reads)
    this.#yieldedMs = this.#clock.now()
    if (options.signal?.aborted === true) this.#onAbort()
    if (context.closing.aborted) this.#onStoreClosing()
    options.signal?.addEventListener('abort', this.#onAbort)
    context.closing.addEventListener('abort', this.#onStoreClosing)
    context.open.add(this)
  }

  [Symbol.asyncIterator](): AsyncIterator<E, undefined> {
    const iterator = this.#loop(() => this.#nextEvent())
    this.#isByEvent = true
    return iterator
  }

  batches(): AsyncIterable<readonly E[]> {
    const next = (): Promise<Result<readonly E[]>> => this.#enqueue(() => this.#nextBatch())
    return { [Symbol.asyncIterator]: () => this.#loop(next) }
  }

  stats(): ReaderStats {
    return this.#meter.readerStats()
  }

  /**
   * Allows one loop only. A concurrent loop would acknowledge the event that the first is still processing, and a later
   * loop would see an apparently empty stream.
   */
  #loop<V>(next: () => Promise<Result<V>>): AsyncIterator<V, undefined> {
    if (this instanceof GroupEventReader && isCalledByNodeStream())
      throw invalidArgument(
        `A Node stream would read ahead in ${this.#parts.form.stream}, and the group would skip its buffered events after a crash. Use a for await loop, or stream.read()`,
      )
    if (this.#hasLoop)
      throw invalidArgument(
        `This reader of ${this.#parts.form.stream} has already been iterated. Create a new reader for each loop`,
      )
    this.#hasLoop = true
    return { next, return: () => this.#return() }
  }

  /** Acknowledges the last delivered event without waiting for the next request. */
  protected ackLast(): void {
    this.#last?.ack()
  }

  /** Runs `use` on the source, if one has been opened. */
  protected async withSource(
    use: (source: EventSource, signal: AbortSignal) => Promise<void>,
  ): Promise<void> {
    const { signal } = this.#ended
    try {
      const source = await this.#source?.catch((error: unknown) => {
        // The reader was closed before its source opened.
        if (error !== CLOSED) throw error
      })
      if (source === undefined) return
      try {
        await orAborted(use(source, signal), signal)
      } catch (error) {
        if (signal.reason !== CLOSED) throw error
        // Closing the reader records everything that was acknowledged by then.
        await this.close()
        await use(source, signal)
      }
    } catch (error) {
      throw asMillraceError(error, this.#parts.form.stream)
    }
  }

  close(): Promise<void> {
    this.#closed ??= this.#close()
    return this.#closed
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  /** Rejects only once. Otherwise `Array.fromAsync` in Node 26 calls it forever and starves the event loop. */
  async #return(): Promise<Result<never>> {
    const isFirst = !this.#hasReturned
    this.#hasReturned = true
    await this.close().catch((error: unknown) => {
      if (isFirst) throw error
    })
    return DONE
  }

  /** Bypasses the step queue while the batch has more events. */
  #nextEvent(): Promise<Result<E>> {
    if (this.#queue === undefined && !this.#ended.signal.aborted && !this.#isYieldDue) {
      this.#last?.ack()
      this.#last = this.#takeEvent()
      if (this.#last !== undefined) return Promise.resolve({ done: false, value: this.#last })
    }
    return this.#enqueue<E>(async () => {
      if (this.#cursor?.done === false && this.#opened!.endTurn?.(this.#cursor)) this.#cursor = undefined
      do {
        this.#last = this.#takeEvent()
      } while (this.#last === undefined && (await this.#fill()))
      return this.#last === undefined ? DONE : { done: false, value: this.#last }
    })
  }

  async #nextBatch(): Promise<Result<readonly E[]>> {
    const events: E[] = []
    const ends: number[] | undefined = this instanceof GroupEventReader ? [] : undefined
    do {
      for (let event = this.#takeEvent(); event !== undefined; event = this.#takeEvent(false)) {
        events.push(event)
        ends?.push(this.#cursor!.endOffset)
      }
    } while (events.length === 0 && (await this.#fill()))
    this.#cursor?.expectAcks(ends)
    this.#last = events.at(-1)
    return this.#last === undefined ? DONE : { done: false, value: events }
  }

  /** Undefined if the batch has no more events, or none before a failure. */
  #takeEvent(isAllAcked = true): E | undefined {
    const cursor = this.#cursor
    while (cursor !== undefined && !cursor.done && this.#failure === undefined) {
      try {
        const event = cursor.next()
        if (event !== undefined) return event as E
      } catch (error) {
        const mayBeSkipped = isMillraceError(error) && error.code === 'decode'
        if (mayBeSkipped && this.#parts.options.onDecodeError === 'skip') this.#skip(error)
        else this.#failure = { error }
      }
      // A group's position must name the event that the application has, and not a skipped one before it.
      if (isAllAcked && this.#failure === undefined && this.#opened?.commit !== undefined) cursor.ack()
    }
    return undefined
  }

  #skip(error: MillraceError): void {
    const { context, form } = this.#parts
    const { stream } = form
    context.report({ kind: 'event-skipped', stream, pointer: error.pointer ?? '', error })
  }

  /** Fetches the next batch. Returns false when there is none. */
  async #fill(): Promise<boolean> {
    if (this.#failure !== undefined) throw this.#failure.error
    const { signal } = this.#ended
    this.#source ??= this.#parts.open(signal, this.#meter, this.#isByEvent)
    const source = await this.#source
    this.#opened = source
    // Everything delivered has been processed. This also acknowledges events skipped after the last one.
    this.#cursor?.ack()
    const batch = await source.next(signal)
    if (batch === undefined) {
      await this.close()
      return false
    }
    const { form, options, key, period } = this.#parts
    const { prepareBatch } = form.values
    if (prepareBatch !== undefined) {
      await prepareBatch(batch, signal)
      // The group may have reassigned the segment meanwhile.
      if (this.#isYieldDue) await source.confirm?.(signal)
    }
    if (batch.claim !== undefined && this.#isByEvent) batch.claim.delivered = this.#delivered
    this.#cursor = new EventCursor(form, batch, this.#meter, options, { key, period })
    return true
  }

  get #isYieldDue(): boolean {
    return Math.abs(this.#clock.now() - this.#yieldedMs) >= YIELD_MS
  }

  /** Yields to the event loop, then confirms that the buffered events can still be delivered. */
  async #yieldToEventLoop(): Promise<void> {
    // Yield twice. The first iteration finishes the I/O that was already polled, and the second sees what arrived
    // since.
    for (let yields = 0; yields < 2; yields++) await nextLoopIteration(this.#clock)
    const { signal } = this.#ended
    signal.throwIfAborted()
    if (this.#cursor !== undefined) await (await this.#source)?.confirm?.(signal)
    this.#yieldedMs = this.#clock.now()
  }

  /** Serializes steps, even if the application calls `next` concurrently. The first failure closes the reader. */
  #enqueue<V>(step: () => Promise<Result<V>>): Promise<Result<V>> {
    const before = this.#queue
    const result = (async () => {
      await before
      try {
        // Without a cursor, the reader is closed.
        this.#cursor?.expectAcks(undefined)
        if (this.#cursor !== undefined) this.#last?.ack()
        this.#ended.signal.throwIfAborted()
        if (this.#isYieldDue) await this.#yieldToEventLoop()
        return await step()
      } catch (error) {
        const { signal } = this.#ended
        const shown: unknown = signal.aborted
          ? signal.reason
          : asMillraceError(error, this.#parts.form.stream)
        // A second failure, of `close`, would hide this one.
        await this.close().catch(() => undefined)
        if (shown === CLOSED) return DONE
        throw shown
      }
    })()
    const settled = result.then(
      () => undefined,
      () => undefined,
    )
    const last = settled.then(() => {
      if (this.#queue === last) this.#queue = undefined
    })
    this.#queue = last
    return withCallerStack(result)
  }

  async #close(): Promise<void> {
    const { context, options } = this.#parts
    this.#ended.abort(CLOSED)
    options.signal?.removeEventListener('abort', this.#onAbort)
    context.closing.removeEventListener('abort', this.#onStoreClosing)
    this.#cursor = undefined
    try {
      // If `open` failed, the call that asked for the first event has already reported it.
      const source = await this.#source?.catch(() => undefined)
      await source?.close()
    } catch (error) {
      throw asMillraceError(error, this.#parts.form.stream)
    } finally {
      context.open.delete(this)
    }
  }
}

/** Whether `Readable.from()`, `pipeline()` or a web stream has asked for the iterator. They reveal themselves in no other way. */
function isCalledByNodeStream(): boolean {
  // The first frames are this function, `#loop` and `[Symbol.asyncIterator]`.
  const caller = new Error().stack?.split('\n', 5)[4]
  return /node:internal\/(web)?streams\//.test(caller ?? '')
}

/** A reader without a group. `position` returns the cut after all acknowledged events. */
export class StreamEventReader<T> extends EventReader<T, StreamEvent<T>> implements StreamReader<T> {
  readonly #position: () => StreamCut

  constructor(parts: EventReaderParts<T>, position: () => StreamCut) {
    super(parts)
    this.#position = position
  }

  cut(): StreamCut {
    this.ackLast()
    return this.#position()
  }
}

export class GroupEventReader<T> extends EventReader<T> implements GroupReader<T> {
  commit({ signal }: Wait = {}): Promise<void> {
    const committed = this.withSource(async (source, ended) => {
      await source.commit?.(anyOf(ended, signal))
    })
    return withCallerStack(orAborted(committed, signal))
  }
}
