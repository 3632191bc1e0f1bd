/** Writes many events without a promise for each. */
import { orAborted } from '../../base/waiting.ts'
import { Completion } from './completion.ts'
import { asMillraceError, storeClosed } from '../errors.ts'
import { checkOptions } from '../options.ts'
import type { WriteOptions } from './event-pusher.ts'
import type { EventSink } from './event-sink.ts'
import type { Closeable } from '../store-context.ts'
import type { Wait } from '../wire/segment-calls.ts'

/**
 * `flush` and `close` tell whether the pushed events have become durable. Once an event has failed, every later push and flush
 * rejects, so that a program cannot go on as if nothing were missing. `close` rejects unless a flush has reported the failure.
 */
export interface Writer<T> extends Closeable {
  /** Returns a promise when too many bytes are not durable yet. Await it before the next push: it resolves when there is room. */
  push(value: T, options?: WriteOptions): undefined | Promise<void>
  /** Resolves when every event pushed before is durable. */
  flush(options?: Wait): Promise<void>
}

export interface EventWriterParts<T> {
  readonly stream: string
  readonly sink: EventSink
  /** Pushes a value into the sink. Throws if the value is not valid. */
  readonly push: (value: T, options: WriteOptions | undefined, completion: Completion) => void
  readonly onClosed: () => void
}

export class EventWriter<T> implements Writer<T> {
  readonly #parts: EventWriterParts<T>
  /** The first one. Known at once, so that no event is pushed after one that has failed. */
  #failure: Error | undefined
  readonly #onFailed = (error: Error): void => {
    this.#failure ??= error
  }
  /** Covers the events pushed since the last flush. */
  #pushed: Completion = new Completion(this.#onFailed)
  /** The last flush. It waits for the one before, not for each: there may be thousands while no server answers. */
  #flushed: Promise<void> = Promise.resolve()
  /** `flush` has already reported the failure. */
  #reported = false
  #closed: Promise<void> | undefined

  constructor(parts: EventWriterParts<T>) {
    this.#parts = parts
  }

  push(value: T, options?: WriteOptions): undefined | Promise<void> {
    // Closing the writer tells it, too, to a program that does not await each push.
    if (this.#closed !== undefined) return (this.#closed = quietly(storeClosed()))
    if (this.#failure !== undefined) return quietly(this.#failure)
    if (options !== undefined && options.key === undefined) checkOptions('push()', options, { key: true })
    this.#parts.push(value, options, this.#pushed)
    return this.#parts.sink.capacity
  }

  async flush(options?: Wait): Promise<void> {
    if (this.#closed !== undefined) throw storeClosed()
    await this.#flush(options)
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
    this.#flushed = Promise.all([this.#flushed, this.#pushed.done()]).then(() => undefined)
    this.#pushed = new Completion(this.#onFailed)
    try {
      await orAborted(this.#flushed, signal)
    } catch (error) {
      if (this.#failure === undefined) throw error
      this.#reported = true
      throw asMillraceError(this.#failure, this.#parts.stream)
    }
  }

  async #close(): Promise<void> {
    try {
      if (!this.#reported) await this.#flush()
    } finally {
      this.#parts.sink.close()
      this.#parts.onClosed()
    }
  }
}

/** A rejected promise that the caller may ignore. */
function quietly(error: Error): Promise<never> {
  const rejection = Promise.reject(error)
  rejection.catch(() => undefined)
  return rejection
}
