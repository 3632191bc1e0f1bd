/** Checks and encodes values, and pushes them into a sink with the hashes of their keys. */
import { isSignal } from '../../base/waiting.ts'
import type { Completion } from './completion.ts'
import { invalidArgument } from '../errors.ts'
import type { EventSink, WaitingEvent } from './event-sink.ts'
import type { KeyHashes } from './key-hashes.ts'
import type { EventForm } from '../read/events.ts'
import type { Encoded } from '../values.ts'
import type { Wait } from '../wire/segment-calls.ts'

export interface WriteOptions {
  /** Only for streams with `key: null`, whose values have no keys of their own. Events of one key stay in order. */
  readonly key?: string | undefined
}

interface PushOptions extends Wait, WriteOptions {
  /** Whether the call waits for room although it cannot give up: it has more events to push. */
  readonly waitsForDiskSpace?: boolean
}

export class EventPusher<T> {
  readonly #form: EventForm<T>
  readonly #hashes: KeyHashes
  readonly #keylessHash: () => number

  /** `keylessHash` gives an event without a key the hash that routes it. */
  constructor(form: EventForm<T>, hashes: KeyHashes, keylessHash: () => number) {
    this.#form = form
    this.#hashes = hashes
    this.#keylessHash = keylessHash
  }

  /** Throws if the value or its key is not valid; then nothing was pushed. */
  push(sink: EventSink, value: T, options: WriteOptions | undefined, completion: Completion): void {
    const { encoded, hash } = this.#encode(value, options)
    put(sink, encoded, hash, completion)
  }

  /**
   * Like `push`, but returns a promise if it has to wait for its turn. The value may change meanwhile. It is not pushed any more once another
   * event of the completion has failed.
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

  /** Like `pushInTurn` for each value, without waiting in between. If one is not valid, it rejects when those before it are pushed. */
  async pushAllInOrder(
    sink: EventSink,
    values: Iterable<T>,
    { signal }: Wait,
    completion: Completion,
  ): Promise<void> {
    // Events take more memory while they wait than in their queues, so a call that finds room has it for all.
    const options = { waitsForDiskSpace: isSignal(signal) && sink.capacity !== undefined }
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
    // A codec may use its memory again.
    const kept = typeof encoded === 'string' ? encoded : Buffer.from(encoded)
    const push = (): void => {
      if (completion.error === undefined) put(sink, kept, hash, completion)
    }
    return { hash, push }
  }

  #encode(value: T, options: WriteOptions | undefined): { readonly encoded: Encoded; readonly hash: number } {
    const { values } = this.#form
    const checked = values.check(value)
    return { encoded: values.encode(checked), hash: this.#hashOf(checked, options?.key) }
  }

  #hashOf(value: T, given: string | undefined): number {
    const { keyOf, stream } = this.#form
    if (keyOf === null)
      return given === undefined ? this.#keylessHash() : this.#hashes.of(checkedKey(given, stream))
    if (given !== undefined)
      throw invalidArgument(`Events of ${stream} have keys of their own, so a write cannot give another key`)
    let key: unknown
    try {
      key = keyOf(value)
    } catch (error) {
      throw invalidArgument(
        `The option \`key\` for ${stream} has failed for a value: ${String(error)}`,
        error,
      )
    }
    return this.#hashes.of(checkedKey(key, stream))
  }
}

/**
 * Whether `writeAll` takes all values during the call. The program has them in memory anyway, and may go on to change them, or to write later
 * ones. Other iterables may be endless.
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
    `A key must be a string, not ${key === null ? 'null' : typeof key}: see the option \`key\` for ${stream}`,
  )
}
