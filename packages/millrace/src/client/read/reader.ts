/** Lets programs iterate over events. Batches come from an `EventSource`, and each event is decoded when it is delivered. */
import type { StreamCut } from './cuts.ts'
import type { Position } from './positions.ts'
import type { Clock, Host } from '../../base/host.ts'
import { anyOf, nextLoopIteration, orAborted } from '../../base/waiting.ts'
import {
  asMillraceError,
  invalidArgument,
  isMillraceError,
  type MillraceError,
  storeClosed,
} from '../errors.ts'
import { type Event, type EventBatch, EventCursor, type EventForm } from './events.ts'
import type { Closeable, StoreContext } from '../store-context.ts'
import type { Wait } from '../wire/segment-calls.ts'

/** For a single loop, which closes the reader when it ends. Another one is refused. */
export interface Reader<T> extends AsyncIterable<Event<T>>, Closeable {
  /** Delivers many events at a time. */
  batches(): AsyncIterable<readonly Event<T>[]>
}

export interface StreamReader<T> extends Reader<T> {
  /**
   * The place behind the last event that was delivered; before the first one, what `from` says, an age by the clock of this machine. Keep it
   * in a database of your own, together with what the program made of the events, and go on there with `from`. A reader of single `segments` has no such place,
   * nor has one from the `tail` until it has found that.
   */
  cut(): StreamCut
}

export interface GroupReader<T> extends Reader<T> {
  /**
   * Resolves when the group has recorded all acknowledged events: they do not come again, even if the process is killed. The last event
   * delivered is acknowledged only if `ack()` was called. Rejects `unavailable` if events were acknowledged too late: other readers had
   * taken over their segments, or this one was closed.
   */
  commit(options?: Wait): Promise<void>
}

/** A part of a segment. `stream.segments()` has such parts, and events begin only at the offsets that it returns. */
export interface SegmentPart {
  readonly id: string
  /** By default where the segment begins. */
  readonly from?: number | undefined
  /** By default the end that the segment has once it is sealed: until then the reader waits for new events. */
  readonly until?: number | undefined
}

export interface ReadOptions extends Wait {
  /**
   * Where reading starts; `head` by default. The `tail` is looked up a moment after the loop has begun: to get all that is written from now
   * on, pass `await stream.cut('tail')`.
   */
  readonly from?: Position | undefined
  /** Where reading ends; `tail` is the tail at the time when reading starts. Without it, the reader waits for new events. */
  readonly until?: Position | undefined
  /**
   * Reads exactly these segments, or parts of them, and nothing that follows them. Takes the place of `from` and `until`. Of segments that
   * share keys, the earlier one is read first.
   */
  readonly segments?: readonly (string | SegmentPart)[] | undefined
  /**
   * What to do with an event that cannot be decoded or that the schema rejects. With `throw`, the default, the reader ends with a
   * `decode` error; with `skip` it goes on with the next event.
   */
  readonly onDecodeError?: 'throw' | 'skip' | undefined
  /**
   * What to do when stored data is damaged. With `throw` the reader ends with a `data-loss` error; with `skip` it goes on with the next
   * event that can be read, and publishes what it has missed as a diagnostic. By default the same as `onDecodeError`.
   */
  readonly onDamage?: 'throw' | 'skip' | undefined
}

export function skipsCorrupt({
  onDecodeError,
  onDamage = onDecodeError,
}: Pick<ReadOptions, 'onDecodeError' | 'onDamage'>): boolean {
  for (const [name, value] of Object.entries({ onDecodeError, onDamage }))
    if (value !== undefined && value !== 'throw' && value !== 'skip')
      throw invalidArgument(`${name} is 'throw' or 'skip', not '${String(value)}'`)
  return onDamage === 'skip'
}

export interface EventSource {
  /** Undefined after the last batch. Rejects with the signal's reason when that aborts. */
  next(signal: AbortSignal): Promise<EventBatch | undefined>
  /**
   * Called from time to time while events of the last batch are delivered. Resolves when the batch's claim tells again whether the
   * segment still belongs to the reader.
   */
  confirm?(signal: AbortSignal): Promise<void>
  /** Resolves when everything is recorded that was acknowledged before the call. Only readers of a group have it. */
  commit?(signal: AbortSignal): Promise<void>
  /** Rejects if the group could not record which events were processed. */
  close(): Promise<void>
}

export interface EventReaderParts<T> {
  readonly context: Pick<StoreContext, 'report' | 'closing' | 'open'> & { readonly host: Pick<Host, 'clock'> }
  readonly form: EventForm<T>
  readonly options: Pick<ReadOptions, 'signal' | 'onDecodeError'>
  /** Called when the program asks for the first event. */
  readonly open: (signal: AbortSignal) => Promise<EventSource>
}

type Result<V> = IteratorResult<V, undefined>

const DONE: Result<never> = { done: true, value: undefined }

/**
 * Events at hand are delivered without a turn of the event loop in between. A program that waits for nothing else would keep timers,
 * heartbeats and signals from running, so the reader lets them run this often.
 */
const STRETCH_MS_MAX = 50

/** The abort reason when the program closes the reader. Its loop then ends without an error. */
const CLOSED = new Error('The reader was closed')

export class EventReader<T> implements Reader<T> {
  readonly #parts: EventReaderParts<T>
  readonly #clock: Clock
  /** Aborted when the reader or the store closes, or when the program's signal aborts. */
  readonly #ended: AbortController = new AbortController()
  readonly #onAbort = (): void => this.#ended.abort(this.#parts.options.signal?.reason)
  readonly #onStoreClosing = (): void => this.#ended.abort(storeClosed())
  #source: Promise<EventSource> | undefined
  #cursor: EventCursor<T> | undefined
  /** The last event delivered. It counts as processed when the program asks for the next one. */
  #last: Event<T> | undefined
  /** Thrown after the events before it have been delivered. */
  #failure: { readonly error: unknown } | undefined
  /** Settles when all steps that have been asked for are done; undefined if there are none. */
  #turn: Promise<unknown> | undefined
  #hasLoop = false
  #hasReturned = false
  #closed: Promise<void> | undefined
  /** When the event loop last had a turn, on the wall clock: unlike the monotonic one, it goes on while the machine sleeps. */
  #turnMs: number

  constructor(parts: EventReaderParts<T>) {
    const { context, options } = parts
    this.#parts = parts
    this.#clock = context.host.clock
    this.#turnMs = this.#clock.now()
    if (options.signal?.aborted === true) this.#onAbort()
    if (context.closing.aborted) this.#onStoreClosing()
    options.signal?.addEventListener('abort', this.#onAbort)
    context.closing.addEventListener('abort', this.#onStoreClosing)
    context.open.add(this)
  }

  [Symbol.asyncIterator](): AsyncIterator<Event<T>, undefined> {
    return this.#loop(() => this.#nextEvent())
  }

  batches(): AsyncIterable<readonly Event<T>[]> {
    const next = (): Promise<Result<readonly Event<T>[]>> => this.#inTurn(() => this.#nextBatch())
    return { [Symbol.asyncIterator]: () => this.#loop(next) }
  }

  /** Beside the first loop, another one would acknowledge the event on which that is working. After it, it would seem that nothing is left to read. */
  #loop<V>(next: () => Promise<Result<V>>): AsyncIterator<V, undefined> {
    if (this.#hasLoop)
      throw invalidArgument(
        `This reader of ${this.#parts.form.stream} has been used by a loop. Make a new reader for each loop`,
      )
    this.#hasLoop = true
    return { next, return: () => this.#return() }
  }

  /** Counts the last event delivered as processed, before the program asks for the next one. */
  protected ackLast(): void {
    this.#last?.ack()
  }

  /** Uses what the events come from, if the program has asked for any. */
  protected async withSource(
    use: (source: EventSource, signal: AbortSignal) => Promise<void>,
  ): Promise<void> {
    const { signal } = this.#ended
    try {
      const source = await this.#source?.catch((error: unknown) => {
        // Closed before there was anything to read.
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

  /** Rejects only once: `Array.fromAsync` of Node 22 to 26 would call it again and again, and never let anything else run. */
  async #return(): Promise<Result<never>> {
    const isFirst = !this.#hasReturned
    this.#hasReturned = true
    await this.close().catch((error: unknown) => {
      if (isFirst) throw error
    })
    return DONE
  }

  /** Takes a short cut, without a turn, while the batch has more events. */
  #nextEvent(): Promise<Result<Event<T>>> {
    if (this.#turn === undefined && !this.#ended.signal.aborted && !this.#isTurnDue) {
      this.#last?.ack()
      this.#last = this.#takeEvent()
      if (this.#last !== undefined) return Promise.resolve({ done: false, value: this.#last })
    }
    return this.#inTurn<Event<T>>(async () => {
      do {
        this.#last = this.#takeEvent()
      } while (this.#last === undefined && (await this.#fill()))
      return this.#last === undefined ? DONE : { done: false, value: this.#last }
    })
  }

  async #nextBatch(): Promise<Result<readonly Event<T>[]>> {
    const events: Event<T>[] = []
    do {
      for (let event = this.#takeEvent(); event !== undefined; event = this.#takeEvent()) events.push(event)
    } while (events.length === 0 && (await this.#fill()))
    this.#last = events.at(-1)
    return this.#last === undefined ? DONE : { done: false, value: events }
  }

  /** Undefined if the batch has no more events, or none before a failure. */
  #takeEvent(): Event<T> | undefined {
    const cursor = this.#cursor
    while (cursor !== undefined && !cursor.done && this.#failure === undefined) {
      try {
        return cursor.next()
      } catch (error) {
        const mayBeSkipped = isMillraceError(error) && error.code === 'decode'
        if (mayBeSkipped && this.#parts.options.onDecodeError === 'skip') this.#skip(error)
        else this.#failure = { error }
      }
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
    this.#source ??= this.#parts.open(signal)
    const source = await this.#source
    // The program has processed everything delivered. This also passes events that were skipped after the last one.
    this.#cursor?.ack()
    const batch = await source.next(signal)
    if (batch === undefined) {
      await this.close()
      return false
    }
    this.#cursor = new EventCursor(this.#parts.form, batch)
    return true
  }

  get #isTurnDue(): boolean {
    return Math.abs(this.#clock.now() - this.#turnMs) >= STRETCH_MS_MAX
  }

  /** Lets everything else run, and asks whether the events at hand may still be delivered. */
  async #whenWritable(): Promise<void> {
    // Twice, since the program may have gone on in the middle of what had arrived: the rest comes first, and then what has arrived since.
    for (let turns = 0; turns < 2; turns++) await nextLoopIteration(this.#clock)
    const { signal } = this.#ended
    signal.throwIfAborted()
    if (this.#cursor !== undefined) await (await this.#source)?.confirm?.(signal)
    this.#turnMs = this.#clock.now()
  }

  /** Runs one step at a time, even if the program asks for several at once. The first failure closes the reader. */
  #inTurn<V>(step: () => Promise<Result<V>>): Promise<Result<V>> {
    const before = this.#turn
    const turn = (async () => {
      await before
      try {
        this.#last?.ack()
        this.#ended.signal.throwIfAborted()
        if (this.#isTurnDue) await this.#whenWritable()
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
    const settled = turn.then(
      () => undefined,
      () => undefined,
    )
    const last = settled.then(() => {
      if (this.#turn === last) this.#turn = undefined
    })
    this.#turn = last
    return turn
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

/** Reads a stream outside any group. `place` returns the cut behind all acknowledged events. */
export class StreamEventReader<T> extends EventReader<T> implements StreamReader<T> {
  readonly #place: () => StreamCut

  constructor(parts: EventReaderParts<T>, place: () => StreamCut) {
    super(parts)
    this.#place = place
  }

  cut(): StreamCut {
    this.ackLast()
    return this.#place()
  }
}

export class GroupEventReader<T> extends EventReader<T> implements GroupReader<T> {
  commit({ signal }: Wait = {}): Promise<void> {
    const committed = this.withSource(async (source, ended) => {
      await source.commit?.(anyOf(ended, signal))
    })
    return orAborted(committed, signal)
  }
}
