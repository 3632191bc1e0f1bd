/** Checks and encodes values, and pushes them into a sink with the hashes of their keys. */
import { isUtf8 } from 'node:buffer'
import { isSignal } from '../../base/concurrency/waiting.ts'
import type { Clock } from '../../base/host.ts'
import type { Completion } from './completion.ts'
import { delayText, NOT_BEFORE_HEADER } from '../../protocol/admin/queues.ts'
import { invalidArgument } from '../errors.ts'
import type { EventSink, WaitingEvent } from './event-sink.ts'
import type { KeyHashes } from './key-hashes.ts'
import { keptValue } from './kept.ts'
import type { StreamCut } from '../metadata/cuts.ts'
import type { EventForm } from '../read/events.ts'
import type { Encoded } from '../values.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { checkedTime } from '../options.ts'
import {
  DEAD_LETTER_BYTES_MAX,
  encodeHeaders,
  type EventOptions,
  type EventMetadata,
  type FullMetadata,
  type Key,
  keyIn,
  refusalOf,
} from '../events/event-metadata.ts'
import { checkDelay, isBytes, pairsOf } from '../events/headers.ts'
import { SINGLE_ORDER } from './routing.ts'

export const EVENT_OPTIONS = { key: true, headers: true, time: true, notBefore: true, delayMs: true } as const

/** Written in place of a value. */
export const TOMBSTONE: unique symbol = Symbol('tombstone')

/** Options of `stream.write()` and `stream.writeAll()`. */
export interface WriteOptions extends EventOptions {
  /**
   * Makes the call safe to repeat: if the stream has already stored these events under this key, the call succeeds and
   * stores nothing. Other events, or another `delayMs` or `notBefore`, reject with `conflict`. A stream remembers a key of 1 to 1,024 bytes
   * for 24 hours or its `idempotencyMs`, also across the switch of an alias. While the server has no room for a new key, the call
   * rejects with `memory-full`. The write is atomic, and costs as much as a transaction.
   * It keeps its call order with the writes of the same routing key. Such writes without a routing key run concurrently.
   */
  readonly idempotencyKey?: string | undefined
  /**
   * Writes only if the events' key has no event or tombstone after this position, for optimistic concurrency. Otherwise
   * the call rejects with `conflict` and writes nothing. So it does if events after the position are truncated, compacted or
   * unreadable. In a plain stream, or without a key, any event in the same segment is a conflict, and so is a scale.
   *
   * All events must have the same key, and are written atomically, up to 8 MiB together. It cannot be combined with
   * `idempotencyKey`.
   */
  readonly ifTail?: StreamCut | undefined
}

/** An event that no longer depends on its value or its codec's buffer. */
export interface EncodedEvent {
  readonly bytes: Buffer
  readonly metadata: EventMetadata
  /** See `delayText`. */
  readonly delay?: string
  /** Undefined without a key. */
  readonly keyHash?: number | undefined
}

export interface Pushed {
  readonly encoded: Encoded
  readonly hash: number
  readonly metadata: EventMetadata
}

interface PushOptions extends Wait, EventOptions {
  /** Whether to apply backpressure even without a signal, because the call has more events to push. */
  readonly waitsForCapacity?: boolean
}

/** Stands in for the value of a write that waits. */
class Held {
  /** Throws if the value is not valid. */
  readonly event: () => Pushed
  readonly delay: string | undefined

  constructor(event: () => Pushed, delay: string | undefined) {
    this.event = event
    this.delay = delay
  }
}

export class EventPusher<T> {
  readonly #form: EventForm<T>
  readonly #hashes: KeyHashes
  readonly #clock: Clock
  readonly #keylessHash: () => number

  /** `keylessHash` gives an event without a key its hash, on a handle with `key: null`. */
  constructor(
    form: EventForm<T>,
    { keyHashes, host }: { readonly keyHashes: KeyHashes; readonly host: { readonly clock: Clock } },
    keylessHash: () => number,
  ) {
    this.#form = form
    this.#hashes = keyHashes
    this.#clock = host.clock
    this.#keylessHash = keylessHash
  }

  /** Throws if the value or its key is not valid; then nothing was pushed. */
  push(sink: EventSink, value: T, options: EventOptions | undefined, completion: Completion): void {
    const event = this.#encode(value, options)
    const refusal = sink.check(event.metadata, completion)
    if (refusal !== undefined) throw refusal
    put(sink, event, completion)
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
    given: Wait & EventOptions,
    completion: Completion,
  ): Promise<void> {
    const { signal, key, headers, time, notBefore, delayMs } = given
    // A waiting event takes more memory than a queued one, so a call that finds capacity pushes all its events.
    const options = {
      key,
      headers,
      time,
      notBefore,
      delayMs,
      waitsForCapacity: isSignal(signal) && sink.capacity !== undefined,
    }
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
    const event = this.#encode(value, options)
    const { encoded, hash, metadata } = event
    sink.check(metadata, completion)
    if (!sink.mustWait(hash, options, metadata)) {
      put(sink, event, completion)
      return undefined
    }
    // Copy, because a codec may reuse its buffer.
    const kept = { encoded: typeof encoded === 'string' ? encoded : Buffer.from(encoded), hash, metadata }
    const push = (): void => {
      if (completion.error === undefined) put(sink, kept, completion)
    }
    return { hash, metadata, push }
  }

  /** Encodes all values of an atomic write, so that an invalid one fails the call before anything is sent. */
  encodeAll(values: Iterable<T>, options: EventOptions): readonly EncodedEvent[] {
    return Array.from(values, (value) => {
      const { encoded, hash, metadata } = this.#encode(value, options)
      const keyHash = keyIn(metadata) === undefined ? undefined : hash
      const delay = (value instanceof Held ? value.delay : this.#form.delayOf?.(value)) ?? delayText(options)
      return { bytes: Buffer.from(encoded), metadata, delay, keyHash }
    })
  }

  /** Ends at an invalid value, as a write does. */
  keyHashesOf(values: Iterable<T>, options: EventOptions): readonly number[] {
    const hashes = new Set<number>()
    try {
      for (const value of values) {
        const { hash, metadata } = this.#encode(value, options)
        if (keyIn(metadata) !== undefined) hashes.add(hash)
      }
    } catch {
      // The write reports it.
    }
    return [...hashes]
  }

  /** Encodes an event for a later write. It no longer depends on the value or on the codec's buffer. */
  encode(value: T, options: EventOptions | undefined): Pushed {
    const event = this.#encode(value, options)
    return typeof event.encoded === 'string' ? event : { ...event, encoded: Buffer.from(event.encoded) }
  }

  /**
   * Returns a stand-in for a value whose write must wait, which all methods accept. The value is encoded now, or copied if
   * its codec is not prepared. An invalid one fails only in its turn. `options` must not change afterwards.
   */
  hold(value: T, options: EventOptions | undefined): T {
    if (value instanceof Held) return value
    const { values, delayOf } = this.#form
    const held = (event: () => Pushed): T => new Held(event, delayOf?.(value)) as T
    if (values.preparesCodec === true && values.preparation?.isDone === false) {
      const kept = keptValue(value, this.#form.stream)
      return held(() => this.#encode(kept(), options))
    }
    try {
      const event = this.encode(value, options)
      return held(() => event)
    } catch (error) {
      return held(() => {
        throw error
      })
    }
  }

  #encode(value: T, given: EventOptions | undefined): Pushed {
    if (value instanceof Held) return value.event()
    const { values, timeOf, optionsOf, metadataOf } = this.#form
    const own = optionsOf?.(value)
    const options = own ?? given
    if (value === TOMBSTONE || own?.deleted === true) return this.#tombstone(options)
    const checked = values.check(value)
    const encoded = values.encode(checked)
    const key = this.#keyOf(checked, options?.key)
    const timeMs = timeOf?.(checked)
    const isOnlyKey =
      typeof key !== 'object' &&
      timeMs === undefined &&
      options?.headers === undefined &&
      options?.time === undefined &&
      options?.notBefore === undefined &&
      options?.delayMs === undefined
    const metadata =
      metadataOf?.(checked) ??
      (isOnlyKey ? key : this.#metadata({ key, timeMs, isTombstone: false }, encoded.length, options))
    return { encoded, hash: this.#hashOf(keyIn(metadata)), metadata }
  }

  #tombstone(options: EventOptions | undefined): Pushed {
    const key = givenKey(options?.key, this.#form.stream)
    const metadata = this.#metadata({ key, timeMs: undefined, isTombstone: true }, 0, options)
    return { encoded: '', hash: this.#hashOf(key), metadata }
  }

  #metadata(
    { key, timeMs, isTombstone }: Pick<FullMetadata, 'key' | 'timeMs' | 'isTombstone'>,
    valueBytes: number,
    { headers: own, time, notBefore, delayMs }: EventOptions = {},
  ): FullMetadata {
    if (delayMs !== undefined) checkDelay(delayMs, notBefore)
    const fromNowMs = delayMs === undefined ? undefined : Math.ceil(this.#clock.now() + delayMs)
    const dueMs = notBefore === undefined ? fromNowMs : checkedTime(notBefore, 'notBefore')
    const given =
      dueMs === undefined ? own : [...pairsOf(own ?? {}), [NOT_BEFORE_HEADER, `${dueMs}`] as const]
    const headers = given === undefined ? undefined : encodeHeaders(given, this.#form.values.prefixHeader)
    const metadata = {
      key,
      headers,
      timeMs: time === undefined ? timeMs : checkedTime(time, 'The `time` of a write'),
      isTombstone,
      isRequired: isTombstone || headers !== undefined || time !== undefined,
      ...(this.#form.writesDeadLetters && { bytesMax: DEAD_LETTER_BYTES_MAX - valueBytes }),
    }
    const refusal = metadata.isRequired ? refusalOf(this.#form.stream, true, metadata) : undefined
    if (refusal !== undefined) throw refusal
    return metadata
  }

  #hashOf(key: Key | undefined): number {
    if (key !== undefined) return this.#hashes.of(key)
    return this.#form.keyOf === null ? this.#keylessHash() : SINGLE_ORDER
  }

  #keyOf(value: T, given: EventOptions['key']): Key | undefined {
    const { keyOf, stream } = this.#form
    if (keyOf === null || keyOf === undefined) return givenKey(given, stream)
    if (given !== undefined)
      throw invalidArgument(
        `Cannot pass \`key\` to a write: ${stream} has a key function. Open the stream without one`,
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

function put(sink: EventSink, { encoded, hash, metadata }: Pushed, completion: Completion): void {
  if (typeof encoded === 'string') sink.pushText(encoded, hash, completion, metadata)
  else sink.pushBytes(encoded, hash, completion, metadata)
}

/** A text and its UTF-8 bytes are the same key. */
function givenKey(key: unknown, stream: string): Key | undefined {
  if (typeof key === 'string') return key
  if (key === undefined || key === null) return undefined
  if (!isBytes(key)) return checkedKey(key, stream)
  const copy = Buffer.from(key)
  return isUtf8(copy) ? copy.toString() : copy
}

/** The options of the write behind `remove(key, options)`. */
export function removalOf<O extends object>(key: EventOptions['key'], options: O): O & EventOptions {
  if (key === undefined) throw invalidArgument('remove() needs the key to remove')
  return { ...options, key }
}

function checkedKey(key: unknown, stream: string): string {
  if (typeof key === 'string') return key
  throw invalidArgument(
    `A routing key must be a string, not ${key === null ? 'null' : typeof key}. Check the \`key\` option for ${stream}`,
  )
}
