/** Checks and encodes values, and pushes them into a sink with the hashes of their keys. */
import { isSignal } from '../../base/concurrency/waiting.ts'
import type { Completion } from './completion.ts'
import { invalidArgument } from '../errors.ts'
import type { EventSink, WaitingEvent } from './event-sink.ts'
import type { KeyHashes } from './key-hashes.ts'
import type { StreamCut } from '../read/cuts.ts'
import type { EventForm } from '../read/events.ts'
import type { Encoded } from '../values.ts'
import type { Wait } from '../wire/segment-calls.ts'

/** The option that every kind of write takes. */
export interface KeyOption {
  /**
   * The routing key. Events with the same key stay in order. It is allowed only on streams opened with `key: null`, and
   * is not stored, so readers see `event.key` as undefined.
   */
  readonly key?: string | undefined
}

/** Options of `stream.write()` and `stream.writeAll()`. */
export interface WriteOptions extends KeyOption {
  /**
   * Makes the call safe to repeat: if the stream has already stored these events under this key, the call succeeds and
   * stores nothing. Other events under the same key reject with `conflict`. A stream remembers a key of 1 to 1,024 bytes
   * for 24 hours, or until it has 100,000 newer ones. The write is atomic, and costs as much as a transaction.
   */
  readonly idempotencyKey?: string | undefined
  /**
   * Writes only if the segment of the events' key still ends at this stream cut, for optimistic concurrency. Otherwise
   * the call rejects with `conflict` and writes nothing. Events of other keys in that segment count too, and so does a
   * scale that seals it. All events must have the same key, and are written atomically, up to 8 MiB together. It
   * cannot be combined with `idempotencyKey`.
   */
  readonly ifTail?: StreamCut | undefined
}

/** An event that no longer depends on its value or its codec's buffer. */
export interface EncodedEvent {
  readonly bytes: Buffer
  readonly key: string | undefined
  /** The event time, if the stream has the `time` option. */
  readonly timeMs: number | undefined
}

interface PushOptions extends Wait, KeyOption {
  /** Whether to apply backpressure even without a signal, because the call has more events to push. */
  readonly waitsForCapacity?: boolean
}

export class EventPusher<T> {
  readonly #form: EventForm<T>
  readonly #hashes: KeyHashes
  readonly #keylessHash: () => number
  readonly #onTime: (ms: number) => void

  /**
   * `keylessHash` gives an event without a key the hash that routes it. `onTime` receives the time of each valid event
   * before it is pushed, if the stream has the `time` option.
   */
  constructor(
    form: EventForm<T>,
    hashes: KeyHashes,
    keylessHash: () => number,
    onTime: (ms: number) => void,
  ) {
    this.#onTime = onTime
    this.#form = form
    this.#hashes = hashes
    this.#keylessHash = keylessHash
  }

  /** Throws if the value or its key is not valid; then nothing was pushed. */
  push(sink: EventSink, value: T, options: KeyOption | undefined, completion: Completion): void {
    const { encoded, hash } = this.#encode(value, options)
    put(sink, encoded, hash, completion)
  }

  /**
   * Like `push`, but returns a promise if the event must wait for capacity. The value is encoded immediately, so the
   * caller can modify it. A waiting event is dropped if another event of the completion fails.
   */
  pushInOrder(
    sink: EventSink,
    value: T,
    options: PushOptions,
    completion: Completion,
  ): undefined | Promise<void> {
    const waiting = this.#pushOrDefer(sink, value, options, completion)
    return waiting && sink.enqueue([waiting], options.signal)
  }

  /**
   * Like `pushInOrder` for each value, without waiting in between. An invalid value rejects after earlier ones are
   * pushed.
   */
  async pushAllInOrder(
    sink: EventSink,
    values: Iterable<T>,
    { signal, key }: Wait & KeyOption,
    completion: Completion,
  ): Promise<void> {
    // A waiting event takes more memory than a queued one, so a call that finds capacity pushes all its events.
    const options = { key, waitsForCapacity: isSignal(signal) && sink.capacity !== undefined }
    const all: WaitingEvent[] = []
    try {
      for (const value of values) {
        const waiting = this.#pushOrDefer(sink, value, options, completion)
        if (waiting !== undefined) all.push(waiting)
      }
    } finally {
      if (all.length > 0) await sink.enqueue(all, signal)
    }
  }

  #pushOrDefer(
    sink: EventSink,
    value: T,
    options: PushOptions,
    completion: Completion,
  ): WaitingEvent | undefined {
    const { encoded, hash } = this.#encode(value, options)
    if (!sink.mustWait(hash, options)) {
      put(sink, encoded, hash, completion)
      return undefined
    }
    // Copy, because a codec may reuse its buffer.
    const kept = typeof encoded === 'string' ? encoded : Buffer.from(encoded)
    const push = (): void => {
      if (completion.error === undefined) put(sink, kept, hash, completion)
    }
    return { hash, push }
  }

  /** Encodes all values of an atomic write, so that an invalid one fails the call before anything is sent. */
  encodeAll(values: Iterable<T>, { key }: KeyOption): readonly EncodedEvent[] {
    return Array.from(values, (value) => {
      const checked = this.#form.values.check(value)
      return {
        bytes: Buffer.from(this.#form.values.encode(checked)),
        key: this.#keyOf(checked, key),
        timeMs: this.#form.timeOf?.(checked),
      }
    })
  }

  #encode(value: T, options: KeyOption | undefined): { readonly encoded: Encoded; readonly hash: number } {
    const { values, timeOf } = this.#form
    const checked = values.check(value)
    const event = { encoded: values.encode(checked), hash: this.#hashOf(checked, options?.key) }
    if (timeOf !== undefined) this.#onTime(timeOf(checked))
    return event
  }

  #hashOf(value: T, given: string | undefined): number {
    const key = this.#keyOf(value, given)
    return key === undefined ? this.#keylessHash() : this.#hashes.of(key)
  }

  #keyOf(value: T, given: string | undefined): string | undefined {
    const { keyOf, stream } = this.#form
    if (keyOf === null) return given === undefined ? undefined : checkedKey(given, stream)
    if (given !== undefined)
      throw invalidArgument(
        `Cannot pass \`key\` to a write: ${stream} has a key function. Open the stream with { key: null } instead`,
      )
    let key: unknown
    try {
      key = keyOf(value)
    } catch (error) {
      throw invalidArgument(`The key function of ${stream} threw: ${String(error)}`, error)
    }
    return checkedKey(key, stream)
  }
}

/**
 * Whether `writeAll` consumes all values during the call. A collection is in memory anyway, and the caller may modify
 * it or write later values next. Other iterables can be infinite.
 */
export function isCollection(values: Iterable<unknown>): boolean {
  return Array.isArray(values) || values instanceof Set
}

function put(sink: EventSink, encoded: Encoded, hash: number, completion: Completion): void {
  if (typeof encoded === 'string') sink.pushText(encoded, hash, completion)
  else sink.pushBytes(encoded, hash, completion)
}

function checkedKey(key: unknown, stream: string): string {
  if (typeof key === 'string') return key
  throw invalidArgument(
    `A routing key must be a string, not ${key === null ? 'null' : typeof key}. Check the \`key\` option for ${stream}`,
  )
}
