/** Decodes the events that programs receive, one by one, from the batches that segment readers deliver. */
import { EventPointers } from '../../protocol/event-pointer.ts'
import { decodeFailed } from '../errors.ts'
import { EVENT_HEADER_BYTES } from '../write/event-queue.ts'
import { isUnusableSchema } from '../schema.ts'
import type { ValueForm } from '../values.ts'

export interface Event<T> {
  readonly value: T
  /** The key that the stream's `key` function gives for the value; undefined if it has none, or fails for this value. */
  readonly key: string | undefined
  /**
   * Where the event is stored, as the text of Java's `EventPointer`. No other event of the store ever has the same, and this one keeps it if it
   * comes again.
   */
  readonly pointer: string
  /** Tells the reader group that this event is processed, along with all earlier events of its segment. */
  readonly ack: () => void
}

/** A segment that a reader of a group owns, until the group gives it to another reader. */
export interface Claim {
  /** Another reader may own the segment now: no more of its events are delivered, and `ack` has no effect. */
  readonly lost: boolean
  /** The program has processed all events before this offset. */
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
}

/** Decodes a batch event by event. */
export class EventCursor<T> {
  readonly #form: EventForm<T>
  readonly #batch: EventBatch
  readonly #pointers: EventPointers
  #position = 0

  constructor(form: EventForm<T>, batch: EventBatch) {
    this.#form = form
    this.#batch = batch
    this.#pointers = new EventPointers(batch.segment)
  }

  get done(): boolean {
    return this.#position >= this.#batch.data.length || this.#batch.claim?.lost === true
  }

  /** Call this only while not `done`. Throws `decode` for an event that cannot be decoded; the next call goes on after it. */
  next(): Event<T> {
    const { data } = this.#batch
    const start = this.#position
    const end = start + EVENT_HEADER_BYTES + data.readInt32BE(start + 4)
    this.#position = end
    let value: T
    try {
      value = this.#form.values.decode(data, start + EVENT_HEADER_BYTES, end)
    } catch (error) {
      if (isUnusableSchema(error)) throw error
      throw decodeFailed(this.#form.stream, this.pointerTo(start, end), error)
    }
    return new StoredEvent(value, this, start, end)
  }

  keyOf(value: T): string | undefined {
    try {
      return this.#form.keyOf?.(value)
    } catch {
      // It may not know what older programs wrote. That is no reason to withhold the event.
      return undefined
    }
  }

  pointerTo(start: number, end: number): string {
    return this.#pointers.show(this.#batch.offset + start, end - start)
  }

  /** The program has processed the batch up to `end`; by default, every event that `next` has returned or thrown. */
  ack(end: number = this.#position): void {
    this.#batch.claim?.ack(this.#batch.offset + end)
  }
}

class StoredEvent<T> implements Event<T> {
  readonly value: T
  readonly key: string | undefined
  readonly pointer: string
  readonly #cursor: EventCursor<T>
  readonly #end: number

  constructor(value: T, cursor: EventCursor<T>, start: number, end: number) {
    this.value = value
    this.key = cursor.keyOf(value)
    this.pointer = cursor.pointerTo(start, end)
    this.#cursor = cursor
    this.#end = end
  }

  /** Programs take it out of the event, like the value, so it cannot be a method. As a field, every event would keep a function. */
  get ack(): () => void {
    return () => this.#cursor.ack(this.#end)
  }
}
