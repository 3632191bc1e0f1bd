/** Converts between batches and stored events that may be envelopes. See docs/formats/envelopes.md. */
import { EVENT_HEADER_BYTES } from '../limits.ts'
import {
  ENVELOPE_BYTES,
  isEnvelope,
  isTombstone,
  keyBytesOf,
  TIME_MS_MAX,
  timestampOf,
  valueStartOf,
} from '../segment/envelope.ts'
import { eventBytesOf, type Growth } from './batch-events.ts'
import { BATCH_HEADER_BYTES, copy, type Producer, varintBytes, withHeader, writeVarint } from './batch.ts'

/** A record takes at most this much more than its event. */
const RECORD_EXTRA_BYTES = 16

/** A cursor over events, which allocates nothing. A malformed envelope is all value, like an event without one. */
export class Events {
  /** Where the current event ends. */
  end = 0
  isMalformed = false
  /** It has no envelope, or a malformed one. */
  isBare = false
  /** Each of these three is -1 if the event has none. */
  timestamp = -1
  keyLength = -1
  valueLength = -1
  /** The headers are between the key and the value. */
  keyAt = 0
  valueAt = 0
  readonly #data: Buffer

  constructor(data: Buffer) {
    this.#data = data
  }

  get metadataBytes(): number {
    return this.valueAt - this.keyAt
  }

  get headerCount(): number {
    let count = 0
    for (let at = this.keyAt + Math.max(0, this.keyLength); at < this.valueAt; at = headerEnd(this.#data, at))
      count++
    return count
  }

  /** False at the end of the data, and before bytes that are no whole event. */
  next(): boolean {
    const data = this.#data
    const start = this.end + EVENT_HEADER_BYTES
    if (start > data.length || data.readInt32BE(this.end) !== 0) return false
    const end = start + data.readUInt32BE(this.end + 4)
    if (end > data.length) return false
    this.moveTo(start, end)
    return true
  }

  /** Makes the payload between these positions the current event. */
  moveTo(start: number, end: number): void {
    const data = this.#data
    const hasMagic = isEnvelope(data, start, end)
    const valueAt = hasMagic ? valueStartOf(data, start, end) : -1
    const isPacked = valueAt >= 0 && Math.abs(timestampOf(data, start)) <= TIME_MS_MAX
    this.end = end
    this.isMalformed = hasMagic && !isPacked
    this.isBare = !isPacked
    this.timestamp = isPacked ? timestampOf(data, start) : -1
    this.keyLength = isPacked ? keyBytesOf(data, start) : -1
    this.keyAt = isPacked ? start + ENVELOPE_BYTES : start
    this.valueAt = isPacked ? valueAt : start
    this.valueLength = isPacked && isTombstone(data, start) ? -1 : end - this.valueAt
  }

  /** An envelope's -1 stays, as Kafka's NO_TIMESTAMP. Otherwise `windows()` would count an event without a time by its arrival. */
  timestampOr(arrivalMs: number): number {
    return this.isBare ? arrivalMs : this.timestamp
  }
}

export interface ConvertedBatch extends Growth {
  readonly batch: Buffer
  readonly maxTimestamp: number
}

/** An uncompressed batch with one record for each of these `count` whole events. Those without an envelope get `arrivalMs`. */
export function batchOfEnvelopes(
  data: Buffer,
  header: {
    readonly baseOffset: number
    readonly count: number
    readonly arrivalMs: number
  } & Partial<Producer>,
): ConvertedBatch {
  const { count, arrivalMs } = header
  const batch = Buffer.allocUnsafe(BATCH_HEADER_BYTES + data.length + RECORD_EXTRA_BYTES * count)
  const events = new Events(data)
  let [at, eventBytes, baseTimestamp, maxTimestamp] = [BATCH_HEADER_BYTES, 0, -1, -1]
  for (let nth = 0; events.next(); nth++) {
    const { keyAt, keyLength, valueAt, valueLength } = events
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
    for (let from = headersAt; from < valueAt; from = headerEnd(data, from), headerCount++)
      length += fieldBytes(data.readInt32BE(from)) + fieldBytes(data.readInt32BE(from + 4))
    at = batch.writeInt8(0, writeVarint(batch, length + varintBytes(headerCount), at))
    at = writeVarint(batch, nth, writeVarint(batch, timestamp - baseTimestamp, at))
    at = writeField(data, keyAt, keyLength, batch, at)
    at = writeVarint(batch, headerCount, writeField(data, valueAt, valueLength, batch, at))
    for (let from = headersAt; from < valueAt; from = headerEnd(data, from)) {
      const nameLength = data.readInt32BE(from)
      at = writeField(data, from + 8, nameLength, batch, at)
      at = writeField(data, from + 8 + nameLength, data.readInt32BE(from + 4), batch, at)
    }
  }
  return {
    batch: withHeader(batch.subarray(0, at), { ...header, records: count, baseTimestamp, maxTimestamp }),
    maxTimestamp,
    eventBytes,
    eventCount: count,
  }
}

function headerEnd(data: Buffer, from: number): number {
  return from + 8 + data.readInt32BE(from) + Math.max(0, data.readInt32BE(from + 4))
}

function fieldBytes(length: number): number {
  return varintBytes(length) + Math.max(0, length)
}

function writeField(source: Buffer, from: number, length: number, target: Buffer, at: number): number {
  return copy(source, from, from + length, target, writeVarint(target, length, at))
}
