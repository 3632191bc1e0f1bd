/** Decodes events one at a time from the batches that segment readers deliver. */
import { streamOfSegment, writtenName } from '../../protocol/names.ts'
import { dateOf } from '../../base/date.ts'
import type { Marks } from '../../protocol/era.ts'
import {
  ENVELOPE_BYTES,
  headerTextsOf,
  isTombstone,
  keyBytesOf,
  timestampOf,
  unpack,
} from '../../protocol/segment/envelope.ts'
import { Form } from '../../protocol/segment/segment-attributes.ts'
import type { Meter } from '../stats.ts'
import { EventPointers } from '../../protocol/event-pointer.ts'
import { decodeFailed, invalidArgument } from '../errors.ts'
import { isUnusableSchema } from '../schema.ts'
import { decodeEvent, type ValueForm } from '../values.ts'
import type { EventMetadata, EventOptions } from '../events/event-metadata.ts'
import { EventWalker, type StoredEvents } from '../events/event-walker.ts'
import type { WantedKey } from './key.ts'
import type { StreamCut } from '../metadata/cuts.ts'
import { type EventPeriod, isInPeriod, NO_EVENT_TIME } from './event-period.ts'

/** An event, as delivered by a reader. `{ ...event }` copies all but `raw`, `ack` and a handler's `signal`. */
export interface Event<T> {
  /** The decoded value, or the schema's output if the stream has a schema. */
  readonly value: T
  /** The stored key as UTF-8, or else the result of the stream's `key` function. Undefined without either, or if that throws. */
  readonly key: string | undefined
  /** The stored headers as UTF-8. A repeated name has its last value, and a null value is empty. */
  readonly headers: Readonly<Record<string, string>>
  /** The time that the writer stored. Undefined in a plain stream. */
  readonly time: Date | undefined
  /** Whether the event is a tombstone. Only readers with `tombstones: true` get those. */
  readonly deleted: boolean
  /** The stored key and headers without loss. A write accepts them as its options. The bytes are read-only views of the event's batch. */
  readonly raw: {
    /** Null if no key is stored. */
    readonly key: Uint8Array | null
    /** In the order in which they were written. */
    readonly headers: readonly { readonly name: string; readonly value: Uint8Array | null }[]
  }
  /** The `scope/stream` that stores the event. Through an alias or a set, it differs from the name that you read. */
  readonly stream: string
  /**
   * The event's address, which works as an idempotency key. It stays the same on redelivery, in mirrors and after a
   * restore, and no other event gets it. The part before `@` is the string format of Pravega's `EventPointer`.
   */
  readonly pointer: string
  /**
   * Marks this event as processed. Asking for the next event does this implicitly, so you need it only before you
   * `commit()` or leave the loop. A reader group saves acknowledgements in the background, within about 5 s. Safe to destructure.
   *
   * @throws `invalid-argument` if an earlier event of the same batch of a group is not acknowledged.
   */
  readonly ack: () => void
}

/** An event of `stream.read()`. The readers of a group share a stream, so their events have no position. */
export interface StreamEvent<T> extends Event<T> {
  /**
   * The position after this event, and after all that the reader delivered before it. Pass it as `from` to continue there.
   * It is computed when you ask for it, which may be after the loop has ended.
   *
   * @throws `invalid-argument` for a reader of `segments`.
   */
  readonly position: StreamCut
}

/** A reader's ownership of a segment, until the group reassigns it. */
export interface Claim {
  /** Another reader may own the segment now: no more of its events are delivered, and `ack` has no effect. */
  readonly lost: boolean
  /** The application has processed all events before this offset. */
  ack(offset: number): void
  /** A loop over single events sets this, so that the group can name one that takes too long. */
  delivered?: (() => { readonly pointer: string } | undefined) | undefined
}

export interface EventBatch extends StoredEvents {
  readonly segment: string
  readonly marks?: Marks | undefined
  /** Only for readers of a group. */
  readonly claim?: Claim | undefined
  /** Only for `process()`: the source of each event's `signal`. */
  readonly timeLimit?: { signalOf(pointer: string): AbortSignal } | undefined
  /** The reader's position at an offset of this batch. Absent for readers of a group or of `segments`. */
  readonly positionAt?: (offset: number) => StreamCut
  /** See `PositionLog.isCheapFor`. */
  readonly hasCheapPositions?: boolean
}

export interface EventForm<T> {
  /** `scope/stream` */
  readonly stream: string
  readonly values: ValueForm<T>
  /** See `StreamOptions.key`. */
  readonly keyOf: ((value: T) => string) | null | undefined
  /** Gives each value its own options, in place of those of the call. With `deleted`, the value is not encoded. */
  readonly optionsOf?: ((value: T) => EventOptions & { readonly deleted?: boolean | undefined }) | undefined
  /** For values that have their delay as a header. See `delayText`. */
  readonly delayOf?: ((value: T) => string) | undefined
  /** The events are copies of stored ones, so their keys and headers may be larger than those of a new event. */
  readonly writesDeadLetters?: boolean | undefined
  /** For values whose metadata is already encoded. */
  readonly metadataOf?: (value: T) => EventMetadata
  /** Turns a malformed envelope into a value, in place of its `decode` error. */
  readonly onMalformed?: ((payload: Buffer, error: Error) => T) | undefined
  /** The event time in milliseconds, if the stream has the `time` option. */
  readonly timeOf?: ((value: T) => number) | undefined
}

export function keyOfValue<T>({ keyOf }: EventForm<T>, value: T): string | undefined {
  try {
    return keyOf?.(value)
  } catch {
    // The key function may not handle values from older producers. Deliver the event anyway.
    return undefined
  }
}

/** Decodes a batch event by event. */
export class EventCursor<T> {
  readonly stream: string
  readonly data: Buffer
  readonly #form: EventForm<T>
  readonly #batch: EventBatch
  readonly #walker: EventWalker
  readonly #pointers: EventPointers
  readonly #meter: Meter
  readonly #hasTombstones: boolean
  readonly #key: WantedKey | undefined
  readonly #period: EventPeriod | undefined
  /** Where the unacknowledged events end that a group has delivered together, the last one first. */
  #unacked: number[] | undefined

  constructor(
    form: EventForm<T>,
    batch: EventBatch,
    meter: Meter,
    options: { readonly tombstones?: boolean | undefined },
    wanted?: { readonly key: WantedKey | undefined; readonly period: EventPeriod | undefined },
  ) {
    this.#key = wanted?.key
    this.#period = wanted?.period
    this.#meter = meter
    this.#form = form
    this.#batch = batch
    this.#walker = new EventWalker(batch)
    this.#hasTombstones = options.tombstones === true
    this.data = batch.data
    this.stream = writtenName(streamOfSegment(batch.segment))
    this.#pointers = new EventPointers(batch.segment, batch.marks)
  }

  /** Where the last event that `next` has passed ends in the segment. */
  get endOffset(): number {
    return this.#walker.endOffset
  }

  /** The events that `next` has not passed. */
  get rest(): EventBatch {
    return { ...this.#batch, offset: this.#walker.endOffset, data: this.data.subarray(this.#walker.end) }
  }

  signalOf(pointer: string): AbortSignal | undefined {
    return this.#batch.timeLimit?.signalOf(pointer)
  }

  get done(): boolean {
    return this.#walker.done || this.#batch.claim?.lost === true
  }

  /**
   * Call only while not `done`. Undefined for an event that is skipped. Throws `decode` for an undecodable event; the next
   * call continues after it.
   */
  next(): Event<T> | undefined {
    const walker = this.#walker
    walker.next()
    const { valueStart, offset, endOffset } = walker
    this.#meter.count(1, endOffset - offset)
    const matches = this.#key === undefined || this.#key.matches(this.data, walker)
    if (matches === false) return undefined
    const pointer = this.#pointers.show(offset, endOffset - offset)
    if (valueStart < 0) return this.#malformed(pointer)
    // A tombstone has no value to take a time from.
    const timeIn = walker.isTombstone ? undefined : this.#form.timeOf
    if (
      this.#period !== undefined &&
      timeIn === undefined &&
      !isInPeriod(this.#period, this.#storedMs(pointer))
    )
      return undefined
    if (walker.isTombstone) return this.#tombstone(pointer)
    let value: T
    try {
      value = decodeEvent(this.#form.values, this.data, walker)
      if (this.#period !== undefined && timeIn !== undefined && !isInPeriod(this.#period, timeIn(value)))
        return undefined
    } catch (error) {
      if (isUnusableSchema(error)) throw error
      throw decodeFailed(this.stream, pointer, error)
    }
    if (matches === undefined && this.keyOf(value) !== this.#key!.text) return undefined
    return this.#event(value, pointer)
  }

  #storedMs(pointer: string): number {
    const { start, valueStart } = this.#walker
    const ms = valueStart > start ? timestampOf(this.data, start) : -1
    if (ms === -1) throw decodeFailed(this.stream, pointer, new Error(NO_EVENT_TIME))
    return ms
  }

  #event(value: T, pointer: string): Event<T> {
    const { positionAt, hasCheapPositions } = this.#batch
    if (hasCheapPositions === true) return new PositionedEvent(value, this, pointer, this.#walker)
    const event = new ReadEvent(value, this, pointer, this.#walker)
    return positionAt === undefined ? event : Object.defineProperty(event, 'position', OWN_POSITION)
  }

  #malformed(pointer: string): Event<T> {
    const { onMalformed } = this.#form
    const { start, end } = this.#walker
    const error = decodeFailed(
      this.stream,
      pointer,
      new Error('the envelope with its key and headers is malformed'),
    )
    if (onMalformed === undefined) throw error
    return this.#event(onMalformed(this.data.subarray(start, end), error), pointer)
  }

  #tombstone(pointer: string): Event<T> | undefined {
    if (this.#hasTombstones) return this.#event(null as T, pointer)
    if (this.#batch.form !== Form.compacted) return undefined
    const problem = 'it is a tombstone, which deletes its key. Read a compacted topic with `tombstones: true`'
    throw decodeFailed(this.stream, pointer, new Error(problem))
  }

  keyOf(value: T): string | undefined {
    return keyOfValue(this.#form, value)
  }

  positionAt(offset: number): StreamCut | undefined {
    const { claim, positionAt } = this.#batch
    if (claim === undefined)
      throw invalidArgument('The events of a reader of `segments` have no position. Use their pointer')
    return positionAt?.(offset)
  }

  /** Until the next call, the events that end at these offsets must be acknowledged in order. */
  expectAcks(endOffsets: readonly number[] | undefined): void {
    this.#unacked = endOffsets?.toReversed()
  }

  /** A group stores one offset for each segment, so an acknowledgement out of order would skip events after a crash. */
  ackEvent(endOffset: number, pointer: string): void {
    const next = this.#unacked?.at(-1)
    if (next !== undefined && endOffset > next)
      throw invalidArgument(
        `Cannot acknowledge ${pointer} before the earlier events of its batch. Acknowledge the events in order, or leave out ack(): asking for the next batch acknowledges all of them`,
      )
    if (endOffset === next) this.#unacked!.pop()
    this.ack(endOffset)
  }

  /** Acknowledges the segment up to an offset: by default, every event that `next` has passed. */
  ack(endOffset: number = this.#walker.endOffset): void {
    this.#batch.claim?.ack(endOffset)
  }
}

const NO_HEADERS: Event<unknown>['headers'] = Object.freeze({})
const NOTHING_STORED: Event<unknown>['raw'] = Object.freeze({ key: null, headers: Object.freeze([]) })

/** What an application may copy or log is an own property. */
class ReadEvent<T> implements Event<T> {
  // Not an accessor of the class, because TypeScript lets no field override one.
  static {
    Object.defineProperty(this.prototype, 'position', {
      get(this: ReadEvent<unknown>): StreamCut | undefined {
        return this.#cursor.positionAt(this.#endOffset)
      },
    })
  }

  readonly value: T
  readonly key: string | undefined
  readonly headers: Event<T>['headers']
  readonly time: Date | undefined
  readonly deleted: boolean
  readonly stream: string
  readonly pointer: string
  readonly #cursor: EventCursor<T>
  readonly #endOffset: number
  /** Where the envelope and its value begin in the batch. */
  readonly #start: number
  readonly #valueStart: number

  constructor(value: T, cursor: EventCursor<T>, pointer: string, walker: EventWalker) {
    const { data } = cursor
    const { start, valueStart } = walker
    const hasEnvelope = valueStart > start
    const keyBytes = hasEnvelope ? keyBytesOf(data, start) : -1
    const keyStart = start + ENVELOPE_BYTES
    this.#cursor = cursor
    this.#endOffset = walker.endOffset
    this.#start = start
    this.#valueStart = valueStart
    this.value = value
    this.deleted = hasEnvelope && isTombstone(data, start)
    if (keyBytes >= 0) this.key = data.toString('utf8', keyStart, keyStart + keyBytes)
    else this.key = this.deleted ? undefined : cursor.keyOf(value)
    const headersStart = keyStart + Math.max(0, keyBytes)
    this.headers = headersStart < valueStart ? headerTextsOf(data, headersStart, valueStart) : NO_HEADERS
    this.time = hasEnvelope ? timeOf(timestampOf(data, start)) : undefined
    this.stream = cursor.stream
    this.pointer = pointer
  }

  get signal(): AbortSignal | undefined {
    return this.#cursor.signalOf(this.pointer)
  }

  get raw(): Event<T>['raw'] {
    if (this.#valueStart <= this.#start) return NOTHING_STORED
    const { key, headers } = unpack(this.#cursor.data, this.#start, this.#valueStart)
    return { key, headers: headers.map((header) => ({ name: header.key.toString(), value: header.value })) }
  }

  /** A getter, because applications destructure it. A field would allocate a closure for every event. */
  get ack(): () => void {
    return () => this.#cursor.ackEvent(this.#endOffset, this.pointer)
  }

  /** Otherwise `console.log` shows the position as `[Getter]`. */
  [Symbol.for('nodejs.util.inspect.custom')](): object {
    return Object.fromEntries(Object.entries(this))
  }
}

const OWN_POSITION = { ...Object.getOwnPropertyDescriptor(ReadEvent.prototype, 'position'), enumerable: true }

class PositionedEvent<T> extends ReadEvent<T> {
  readonly position: StreamCut | undefined

  constructor(value: T, cursor: EventCursor<T>, pointer: string, walker: EventWalker) {
    super(value, cursor, pointer, walker)
    this.position = cursor.positionAt(walker.endOffset)
  }
}

function timeOf(ms: number): Date | undefined {
  const time = dateOf(ms)
  return ms === -1 || Number.isNaN(time.getTime()) ? undefined : time
}
