/** Decodes events one at a time from the batches that segment readers deliver. */
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import type { Meter } from '../stats.ts'
import { EventPointers } from '../../protocol/event-pointer.ts'
import { streamOfSegment } from '../../protocol/names.ts'
import { decodeFailed } from '../errors.ts'
import { isUnusableSchema } from '../schema.ts'
import type { ValueForm } from '../values.ts'

/** An event, as delivered by a reader. */
export interface Event<T> {
  /** The decoded value, or the schema's output if the stream has a schema. */
  readonly value: T
  /** The result of the stream's `key` function for this value. Undefined if `key` is `null` or the function throws. */
  readonly key: string | undefined
  /** The `scope/stream` that stores the event. Through an alias or a set, it differs from the name that you read. */
  readonly stream: string
  /**
   * The event's address, in the string format of Pravega's `EventPointer`. It is unique within the store and stays the
   * same on redelivery, so it works as an idempotency key.
   */
  readonly pointer: string
  /**
   * Marks this event, and all earlier events of its segment, as processed. Asking for the next event does this
   * implicitly, so you need it only before you `commit()` or leave the loop. A reader group saves acknowledgements in
   * the background, within about 5 s. Safe to destructure.
   */
  readonly ack: () => void
}

/** A reader's ownership of a segment, until the group reassigns it. */
export interface Claim {
  /** Another reader may own the segment now: no more of its events are delivered, and `ack` has no effect. */
  readonly lost: boolean
  /** The application has processed all events before this offset. */
  ack(offset: number): void
}

/** Whole events of one segment, headers included. */
export interface EventBatch {
  readonly segment: string
  /** Where the data begins in the segment. */
  readonly offset: number
  readonly data: Buffer
  /** Only for readers of a group. */
  readonly claim?: Claim | undefined
}

export interface EventForm<T> {
  /** `scope/stream` */
  readonly stream: string
  readonly values: ValueForm<T>
  readonly keyOf: ((value: T) => string) | null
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
  readonly #form: EventForm<T>
  readonly #batch: EventBatch
  readonly #pointers: EventPointers
  readonly #meter: Meter
  #position = 0

  constructor(form: EventForm<T>, batch: EventBatch, meter: Meter) {
    this.#meter = meter
    this.#form = form
    this.#batch = batch
    this.stream = streamOfSegment(batch.segment)
    this.#pointers = new EventPointers(batch.segment)
  }

  get done(): boolean {
    return this.#position >= this.#batch.data.length || this.#batch.claim?.lost === true
  }

  /** Call only while not `done`. Throws `decode` for an undecodable event; the next call continues after it. */
  next(): Event<T> {
    const { data } = this.#batch
    const start = this.#position
    const end = start + EVENT_HEADER_BYTES + data.readInt32BE(start + 4)
    this.#position = end
    this.#meter.count(1, end - start)
    let value: T
    try {
      value = this.#form.values.decode(data, start + EVENT_HEADER_BYTES, end)
    } catch (error) {
      if (isUnusableSchema(error)) throw error
      throw decodeFailed(this.stream, this.pointerTo(start, end), error)
    }
    return new StoredEvent(value, this, start, end)
  }

  keyOf(value: T): string | undefined {
    return keyOfValue(this.#form, value)
  }

  pointerTo(start: number, end: number): string {
    return this.#pointers.show(this.#batch.offset + start, end - start)
  }

  /** Acknowledges the batch up to `end`: by default, every event that `next` has returned or thrown for. */
  ack(end: number = this.#position): void {
    this.#batch.claim?.ack(this.#batch.offset + end)
  }
}

class StoredEvent<T> implements Event<T> {
  readonly value: T
  readonly key: string | undefined
  readonly stream: string
  readonly pointer: string
  readonly #cursor: EventCursor<T>
  readonly #end: number

  constructor(value: T, cursor: EventCursor<T>, start: number, end: number) {
    this.value = value
    this.key = cursor.keyOf(value)
    this.stream = cursor.stream
    this.pointer = cursor.pointerTo(start, end)
    this.#cursor = cursor
    this.#end = end
  }

  /** A getter, because applications destructure it. A field would allocate a closure for every event. */
  get ack(): () => void {
    return () => this.#cursor.ack(this.#end)
  }
}
