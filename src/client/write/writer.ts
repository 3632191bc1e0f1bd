/** Writes many events without a promise for each. */
import { dateOf } from '../../base/date.ts'
import { orAborted } from '../../base/concurrency/waiting.ts'
import { Completion } from './completion.ts'
import { asMillraceError, invalidArgument, isMillraceError, storeClosed } from '../errors.ts'
import { checkOptions, hasPlainKey } from '../options.ts'
import type { DelayLimit } from './delay-limit.ts'
import { EVENT_OPTIONS } from './event-pusher.ts'
import type { EventOptions } from '../events/event-metadata.ts'
import type { EventSink } from './event-sink.ts'
import { keptOptions } from './kept.ts'
import type { Form, WriteQueue } from './write-queue.ts'
import type { KindGuard } from './kind-guard.ts'
import type { ValueForm } from '../values.ts'
import type { Meter, WriterStats } from '../stats.ts'
import type { Closeable } from '../context.ts'
import { checkedTime } from '../options.ts'
import type { WriterTime } from '../time/writer-time.ts'
import type { Wait } from '../wire/segment-calls.ts'

/**
 * A buffered writer for high throughput, returned by `stream.writer()`. Events are durable only once `flush()` or
 * `close()` resolves.
 *
 * After an event fails to be stored, every later `push` and `flush` rejects, so a gap cannot go unnoticed. Create a new
 * writer to continue. `close()` flushes, and rejects with the failure unless a flush has already reported it.
 *
 * If the server rejects an event with `invalid-value`, the events queued after it for the same segment fail too. The writer
 * is usable again once `flush()` has reported that.
 */
export interface Writer<T> extends Closeable {
  /**
   * Queues an event. Returns `undefined`, or a promise if the writer is over its `bytesMax`. Await the result to
   * respect backpressure; it does not mean that the event is durable.
   *
   * After an earlier failure, or once the writer is closed, it returns a rejected promise.
   *
   * It also returns a promise while the stream's schema is being registered or its codec prepares. Such an event
   * fails the writer if it cannot be encoded.
   *
   * @throws `invalid-value`, `encode`, `event-too-large` or `invalid-argument`, synchronously. The event is not queued,
   *   and the writer stays usable.
   * @throws `unsupported` in the same way, for headers or a time on a plain stream. Until the writer has reached the
   *   stream, `flush()` reports this instead.
   * @throws `conflict` like `unsupported`, if the stream has the wrong kind. See the stream's `create` option.
   */
  push(value: T, options?: EventOptions): undefined | Promise<void>
  /**
   * Resolves once every event pushed so far is durable. The signal ends only the wait, and withdraws no event.
   *
   * @throws The error of the first failed event, such as `stream-sealed`, `disk-full` or `unknown-outcome`.
   * @throws `closed` if the writer is closed.
   */
  flush(options?: Wait): Promise<void>
  /**
   * Promises that this writer's later events have no earlier event time, so that Pravega's watermark can advance to it. The time
   * is sent in the background, once all events pushed so far are durable. From then on the stream's watermark waits for
   * this writer, until it is closed or its process has been unreachable for 10 s.
   *
   * Only Pravega's readers use that watermark. The stream's `time` option does not move it.
   *
   * @throws `invalid-argument` if the time is not a valid `Date`, or is before the last one that this writer has noted.
   * @throws `closed` if the writer is closed.
   */
  noteTime(time: Date): void
  /** Returns a snapshot of this writer's metrics. It does no I/O, and also works after `close()`. */
  stats(): WriterStats
}

export interface EventWriterParts<T> {
  readonly stream: string
  readonly sink: EventSink
  readonly guard: KindGuard
  readonly meter: Meter
  readonly values: ValueForm<T>
  readonly delayLimit: DelayLimit
  readonly writeQueue: WriteQueue
  /** Pushes a value into the sink. Throws if the value is not valid. */
  readonly push: (value: T, options: EventOptions | undefined, completion: Completion) => void
  /** See `EventPusher.hold`. */
  readonly hold: (value: T, options: EventOptions) => T
  /** Creates the writer's time. `flush` resolves when the events pushed so far are durable. */
  readonly newTime: (flush: () => Promise<void>) => WriterTime
  readonly onClosed: () => void
}

export class EventWriter<T> implements Writer<T> {
  readonly #parts: EventWriterParts<T>
  /** The first failure. It is set immediately, so that no event is pushed after a failed one. */
  #failure: Error | undefined
  readonly #onFailed = (error: Error): void => {
    if (this.#failure === undefined || (isAboutEvent(this.#failure) && !isAboutEvent(error)))
      this.#failure = error
  }
  /** Covers the events pushed since the last flush. */
  #pushed: Completion
  /** The last flush. Each flush chains only to the previous one, because thousands can pile up during an outage. */
  #flushed: Promise<void> = Promise.resolve()
  /** Resolves when the events of all flushes are durable or have failed. */
  #settled: Promise<unknown> = Promise.resolve()
  /** `flush` has already reported the failure. */
  #reported = false
  #closed: Promise<void> | undefined
  #time: WriterTime | undefined

  constructor(parts: EventWriterParts<T>) {
    this.#parts = parts
    this.#pushed = new Completion(this.#onFailed, parts.guard)
  }

  push(value: T, options?: EventOptions): undefined | Promise<void> {
    // Make `close` reject too, for callers that do not await each push.
    if (this.#closed !== undefined) {
      this.#closed = quietly(storeClosed())
      return this.#closed
    }
    if (this.#failure !== undefined) return quietly(asMillraceError(this.#failure, this.#parts.stream))
    if (options !== undefined && !hasPlainKey(options)) checkOptions('push()', options, EVENT_OPTIONS)
    const { values, delayLimit } = this.#parts
    const form = options === undefined ? values : delayLimit.formFor(values, options)
    if (this.#parts.writeQueue.mustHold(this, form, this.#parts.stream))
      return this.#hold(form, value, keptOptions(options ?? {}))
    this.#parts.push(value, options, this.#pushed)
    return this.#parts.sink.capacity
  }

  #hold(form: Form, value: T, options: EventOptions): Promise<void> {
    const { writeQueue, values, sink, push, stream } = this.#parts
    values.check(value)
    const completion = this.#pushed
    const copy = this.#parts.hold(value, options)
    const held = writeQueue.add(this, { preparation: form.preparation, stream }, () => {
      if (this.#failure !== undefined || sink.closed) throw this.#failure ?? storeClosed()
      push(copy, options, completion)
    })
    completion.add()
    // A failure is recorded before the next held event starts, so that event is not pushed.
    held.then(
      () => completion.markMoved(),
      (error: unknown) => completion.fail(asMillraceError(error, stream) as Error, 1),
    )
    return held
  }

  async flush(options?: Wait): Promise<void> {
    if (this.#closed !== undefined) throw storeClosed()
    await this.#flush(options)
  }

  noteTime(time: Date): void {
    if (this.#closed !== undefined) throw storeClosed()
    const ms = checkedTime(time, 'The argument of noteTime()')
    const latestMs = this.#time?.latestMs ?? ms
    if (ms < latestMs)
      throw invalidArgument(
        `Cannot note ${time.toISOString()} for ${this.#parts.stream}: this writer has already reached ${dateOf(latestMs).toISOString()}, and its time cannot go backwards`,
      )
    this.#time ??= this.#parts.newTime(() => this.#durable())
    this.#time.advance(ms)
  }

  stats(): WriterStats {
    return this.#parts.meter.writerStats(this.#parts.sink.bytes)
  }

  close(): Promise<void> {
    this.#closed ??= this.#close()
    return this.#closed
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #flush({ signal }: Wait = {}): Promise<void> {
    signal?.throwIfAborted()
    try {
      await orAborted(this.#durable(), signal)
    } catch (error) {
      const failure = this.#failure
      if (failure === undefined) throw error
      if (isAboutEvent(failure)) await this.#recover(failure, signal)
      this.#reported = this.#failure === failure
      throw asMillraceError(failure, this.#parts.stream)
    }
  }

  /** Waits for the events of the other segments first, so that none of them fails after the writer has gone on. */
  async #recover(failure: Error, signal: Wait['signal']): Promise<void> {
    this.#durable().catch(() => undefined)
    await orAborted(this.#settled, signal)
    if (this.#failure !== failure) return
    this.#failure = undefined
    this.#flushed = Promise.resolve()
    // A failure ends the writer's time. The next `noteTime` begins a new one.
    this.#time?.close().catch(() => undefined)
    this.#time = undefined
  }

  #durable(): Promise<void> {
    this.#flushed = Promise.all([this.#flushed, this.#pushed.done()]).then(() => undefined)
    this.#settled = Promise.all([this.#settled, this.#pushed.stored()]).then(() => undefined)
    this.#pushed = new Completion(this.#onFailed, this.#parts.guard)
    return this.#flushed
  }

  async #close(): Promise<void> {
    try {
      if (!this.#reported) await this.#flush()
    } finally {
      if (this.#time !== undefined) await this.#time.close()
      this.#parts.sink.close()
      this.#parts.onClosed()
    }
  }
}

function isAboutEvent(error: Error): boolean {
  return isMillraceError(error) && ['invalid-value', 'unsupported', 'event-too-large'].includes(error.code)
}

/** A rejected promise that the caller may ignore. */
function quietly(error: unknown): Promise<never> {
  const rejection = Promise.reject(error)
  rejection.catch(() => undefined)
  return rejection
}
