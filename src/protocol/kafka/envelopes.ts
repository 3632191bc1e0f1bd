/** Converts between batches and stored events that may be envelopes. See docs/formats/envelopes.md. */
import { assert } from '../../base/assert.ts'
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { EVENT_HEADER_BYTES } from '../limits.ts'
import {
  ENVELOPE_BYTES,
  isEnvelope,
  isTombstone,
  keyBytesIn,
  TIME_MS_MAX,
  timestampIn,
  usualValueStartOf,
  valueStartOf,
  viewOf,
} from '../segment/envelope.ts'
import { eventBytesOf, type Growth } from './batch-events.ts'
import { BATCH_HEADER_BYTES, copy, type Producer, varintBytes, withHeader, writeVarint } from './batch.ts'

/** A record takes at most this much more than its event. */
const RECORD_EXTRA_BYTES = 16
const NO_BYTES = Buffer.alloc(0)

/**
 * A cursor over events, which may be in several pieces of memory. It copies only an event that is in more than one. A malformed
 * envelope is all value, like an event without one.
 */
export class Events {
  /** The bytes of all pieces. */
  readonly length: number = 0
  /** Where the current event ends among them. Set it to where an event begins to make that the next one. */
  end = 0
  isMalformed = false
  /** It has no envelope, or a malformed one. */
  isBare = false
  /** Each of these three is -1 if the event has none. */
  timestamp = -1
  keyLength = -1
  valueLength = -1
  /** It has the current event. */
  data: Buffer
  view: DataView
  /** Positions in `data`. The headers are between the key and the value. */
  keyAt = 0
  valueAt = 0
  readonly #hasEnvelopes: boolean
  readonly #pieces: readonly Buffer[]
  /** Where each piece begins, and where `data` does. */
  readonly #starts: number[] = []
  #start = 0

  /** Without `hasEnvelopes`, each event is all value. */
  constructor(data: Buffer | readonly Buffer[], hasEnvelopes = true) {
    this.#pieces = Buffer.isBuffer(data) ? [data] : data
    this.#hasEnvelopes = hasEnvelopes
    this.data = this.#pieces[0] ?? NO_BYTES
    this.view = viewOf(this.data)
    for (const { length } of this.#pieces) {
      this.#starts.push(this.length)
      this.length += length
    }
  }

  get metadataBytes(): number {
    return this.valueAt - this.keyAt
  }

  get headerCount(): number {
    let count = 0
    for (let at = this.keyAt + Math.max(0, this.keyLength); at < this.valueAt; at = headerEnd(this.view, at))
      count++
    return count
  }

  /** The size of the event that begins here, with its header. It may end after the pieces. -1 if these bytes are no header. */
  bytesAt(position: number): number {
    if (position + EVENT_HEADER_BYTES > this.length) return -1
    const at = this.#reach(position, EVENT_HEADER_BYTES)
    return this.view.getInt32(at) === 0 ? EVENT_HEADER_BYTES + this.view.getUint32(at + 4) : -1
  }

  /** False at the end of the data, and before bytes that are no whole event. */
  next(): boolean {
    const bytes = this.bytesAt(this.end)
    if (bytes < 0 || this.end + bytes > this.length) return false
    this.take(bytes)
    return true
  }

  /** Makes so many bytes at `end` the current event. */
  take(bytes: number): void {
    const at = this.#reach(this.end, bytes)
    const { data, view } = this
    const start = at + EVENT_HEADER_BYTES
    const end = at + bytes
    const usual = this.#hasEnvelopes ? usualValueStartOf(view, start, end) : -1
    const hasMagic = usual >= 0 || (this.#hasEnvelopes && isEnvelope(data, start, end))
    const valueAt = usual < 0 && hasMagic ? valueStartOf(data, start, end) : usual
    const timestamp = valueAt < 0 ? -1 : timestampIn(view, start)
    const isPacked = valueAt >= 0 && Math.abs(timestamp) <= TIME_MS_MAX
    this.end += bytes
    this.isMalformed = hasMagic && !isPacked
    this.isBare = !isPacked
    this.timestamp = isPacked ? timestamp : -1
    this.keyLength = isPacked ? keyBytesIn(view, start) : -1
    this.keyAt = isPacked ? start + ENVELOPE_BYTES : start
    this.valueAt = isPacked ? valueAt : start
    this.valueLength = isPacked && isTombstone(data, start) ? -1 : end - this.valueAt
  }

  /** An envelope's -1 stays, as Kafka's NO_TIMESTAMP. Otherwise `windows()` would count an event without a time by its arrival. */
  timestampOr(arrivalMs: number): number {
    return this.isBare ? arrivalMs : this.timestamp
  }

  /** Makes `data` have these bytes, and returns where they begin in it. */
  #reach(position: number, bytes: number): number {
    if (position < this.#start || position + bytes > this.#start + this.data.length)
      this.#turnTo(position, bytes)
    return position - this.#start
  }

  #turnTo(position: number, bytes: number): void {
    const starts = this.#starts
    const first = firstIndexWhere(starts.length, (nth) => starts[nth]! > position) - 1
    const piece = this.#pieces[first]!
    const from = position - starts[first]!
    const isWhole = from + bytes <= piece.length
    this.data = isWhole ? piece : Buffer.allocUnsafe(bytes)
    this.view = viewOf(this.data)
    this.#start = isWhole ? starts[first]! : position
    if (isWhole) return
    for (let nth = first, at = 0; at < bytes; nth++)
      at += this.#pieces[nth]!.copy(this.data, at, nth === first ? from : 0)
  }
}

export interface ConvertedBatch extends Growth {
  readonly batch: Buffer
  readonly maxTimestamp: number
}

/** Events without an envelope get `arrivalMs`. */
type NewBatch = Readonly<Record<'baseOffset' | 'count' | 'arrivalMs', number>> & Partial<Producer>

/** The most that a batch takes, if its `count` events take `eventBytes`. */
export function batchBytesMaxOf(eventBytes: number, count: number): number {
  return BATCH_HEADER_BYTES + eventBytes + RECORD_EXTRA_BYTES * count
}

/** An uncompressed batch with one record for each of these `count` whole events. */
export function batchOfEnvelopes(data: Buffer, header: NewBatch): ConvertedBatch {
  return writeBatch(Buffer.allocUnsafe(batchBytesMaxOf(data.length, header.count)), new Events(data), header)
}

/**
 * Like `batchOfEnvelopes`, for the next events of a cursor, or for those at the positions `starts`. The batch is the start of
 * `target`, which must have `batchBytesMaxOf`.
 */
export function writeBatch(
  target: Buffer,
  events: Events,
  header: NewBatch,
  starts?: readonly number[],
): ConvertedBatch {
  const { count, arrivalMs } = header
  let [at, eventBytes, baseTimestamp, maxTimestamp] = [BATCH_HEADER_BYTES, 0, -1, -1]
  for (let nth = 0; nth < count; nth++) {
    if (starts !== undefined) events.end = starts[nth]!
    assert(events.next(), 'A batch has a whole event for each record')
    const { data, view, keyAt, keyLength, valueAt, valueLength } = events
    const timestamp = events.timestampOr(arrivalMs)
    if (nth === 0) baseTimestamp = timestamp
    if (timestamp > maxTimestamp) maxTimestamp = timestamp
    eventBytes += eventBytesOf(valueLength)
    const headersAt = keyAt + Math.max(0, keyLength)
    let length =
      1 +
      varintBytes(timestamp - baseTimestamp) +
      varintBytes(nth) +
      fieldBytes(keyLength) +
      fieldBytes(valueLength)
    let headerCount = 0
    for (let from = headersAt; from < valueAt; from = headerEnd(view, from), headerCount++)
      length += fieldBytes(view.getInt32(from)) + fieldBytes(view.getInt32(from + 4))
    at = writeVarint(target, length + varintBytes(headerCount), at)
    target[at++] = 0
    at = writeVarint(target, nth, writeVarint(target, timestamp - baseTimestamp, at))
    at = writeField(data, keyAt, keyLength, target, at)
    at = writeVarint(target, headerCount, writeField(data, valueAt, valueLength, target, at))
    for (let from = headersAt; from < valueAt; from = headerEnd(view, from)) {
      const nameLength = view.getInt32(from)
      at = writeField(data, from + 8, nameLength, target, at)
      at = writeField(data, from + 8 + nameLength, view.getInt32(from + 4), target, at)
    }
  }
  return {
    batch: withHeader(target.subarray(0, at), { ...header, records: count, baseTimestamp, maxTimestamp }),
    maxTimestamp,
    eventBytes,
    eventCount: count,
  }
}

function headerEnd(view: DataView, from: number): number {
  return from + 8 + view.getInt32(from) + Math.max(0, view.getInt32(from + 4))
}

function fieldBytes(length: number): number {
  return varintBytes(length) + Math.max(0, length)
}

function writeField(source: Buffer, from: number, length: number, target: Buffer, at: number): number {
  return copy(source, from, from + length, target, writeVarint(target, length, at))
}
