/** Computes the events of a topic from its batches, in one pass and without an object per record. See docs/formats/kafka.md. */
import { EVENT_HEADER_BYTES } from '../limits.ts'
import {
  ENVELOPE_BYTES,
  isTombstone,
  METADATA_BYTES_MAX,
  valueStartOf,
  viewOf,
  writeEnvelopeHead,
} from '../segment/envelope.ts'
import { copy, Records, VALUE_BYTES_MAX } from './batch.ts'
import { Code, KafkaError } from './errors.ts'

/** A tombstone's value for Pravega's readers. An empty event at the tail would stall Java's for 30 seconds. */
const TOMBSTONE = Buffer.from('null')
/** With its key and headers. Only compression fits a larger record into a batch, and that could not become a dead letter. */
const RECORD_BYTES_MAX = VALUE_BYTES_MAX + 2 * METADATA_BYTES_MAX
/** Before each envelope: the bytes of the home that compaction has removed before it, and its length. */
export const RECORD_HEAD_BYTES = 8

/** What a batch adds to its home. */
export interface Growth {
  readonly eventBytes: number
  readonly eventCount: number
}

export type MeasuredBatch = Growth &
  Pick<Records, 'minTimestamp' | 'maxTimestamp' | 'hasNullKey' | 'maxRecordBytes'>

/** The bytes that a record takes in its home. The length of a tombstone's value is -1. */
export function eventBytesOf(valueLength: number): number {
  return EVENT_HEADER_BYTES + (valueLength < 0 ? TOMBSTONE.length : valueLength)
}

/** The same for an envelope that `envelopesOf` has made. */
export function eventBytesOfEnvelope(data: Buffer, start: number, end: number): number {
  return eventBytesOf(isTombstone(data, start) ? -1 : end - valueStartOf(data, start, end))
}

/** For a stored batch. It checks no limit, because that would hold up the partition for good. */
export function growthOfBatch(batch: Buffer): Growth {
  const records = Records.borrowing(batch)
  let eventBytes = 0
  while (records.next()) eventBytes += eventBytesOf(records.valueLength)
  return { eventBytes, eventCount: records.count }
}

/** Checks every record of a batch that has passed `checkBatch`. It copies nothing. */
export function measureBatch(batch: Buffer): MeasuredBatch {
  const records = Records.borrowing(batch)
  let [eventBytes, eventCount] = [0, 0]
  while (records.next()) {
    records.check(eventCount++, true)
    eventBytes += eventBytesOf(records.valueLength)
  }
  const { minTimestamp, maxTimestamp, hasNullKey, maxRecordBytes } = records
  if (maxRecordBytes > RECORD_BYTES_MAX)
    throw new KafkaError(Code.MESSAGE_TOO_LARGE, `A record has more than ${RECORD_BYTES_MAX} bytes`)
  return { eventBytes, eventCount, minTimestamp, maxTimestamp, hasNullKey, maxRecordBytes }
}

export interface ComputedEvents {
  readonly bytes: Buffer
  /** The bytes of the home that they stand for, with any gaps. */
  readonly eventBytes: number
}

/** The events that Pravega's readers get. With `toValidate`, it checks the records of a new batch, and leaves out the tombstones. */
export function eventsOf(
  batch: Buffer,
  { toValidate = false }: { toValidate?: boolean } = {},
): ComputedEvents {
  const records = Records.borrowing(batch)
  const { input } = records
  // A record has at least 7 bytes besides its value.
  const countMax = Math.min(records.count, Math.floor(input.length / 7))
  const bytes = Buffer.allocUnsafe(input.length + countMax * (eventBytesOf(-1) - 7))
  let at = 0
  for (let nth = 0; records.next(); nth++) {
    const { valueAt, valueLength } = records
    if (toValidate) records.check(nth)
    if (toValidate && valueLength < 0) continue
    at = bytes.writeInt32BE(eventBytesOf(valueLength) - EVENT_HEADER_BYTES, bytes.writeInt32BE(0, at))
    at =
      valueLength < 0
        ? copy(TOMBSTONE, 0, TOMBSTONE.length, bytes, at)
        : copy(input, valueAt, valueAt + valueLength, bytes, at)
  }
  return { bytes: bytes.subarray(0, at), eventBytes: at }
}

/** Each record as a gap, a length and an envelope. Only a compacted batch has gaps. */
export function envelopesOf(batch: Buffer, gapBefore?: (nth: number) => number): ComputedEvents {
  const records = Records.borrowing(batch)
  let bytes = Buffer.allocUnsafe(records.input.length + records.count * (RECORD_HEAD_BYTES + ENVELOPE_BYTES))
  let view = viewOf(bytes)
  const headers: number[] = []
  let [at, eventBytes] = [0, 0]
  for (let nth = 0; records.next(headers); nth++) {
    const length = envelopeBytesOf(records)
    const end = at + RECORD_HEAD_BYTES + length
    // Headers take more bytes in an envelope than in a batch.
    if (end > bytes.length) {
      bytes = Buffer.concat([bytes.subarray(0, at)], Math.ceil(1.25 * end))
      view = viewOf(bytes)
    }
    const gap = gapBefore?.(nth) ?? 0
    eventBytes += gap + eventBytesOf(records.valueLength)
    view.setUint32(at, gap)
    view.setUint32(at + 4, length)
    at = writeEnvelope(records, headers, bytes, view, at + RECORD_HEAD_BYTES)
  }
  return { bytes: bytes.subarray(0, at), eventBytes }
}

/** The size of the current record as an envelope. */
export function envelopeBytesOf({ metadataBytes, valueLength }: Records): number {
  return ENVELOPE_BYTES + metadataBytes + Math.max(0, valueLength)
}

/** Writes the current record, with the `headers` that `next` has filled. `view` shows `target`. Returns the position after it. */
export function writeEnvelope(
  records: Records,
  headers: readonly number[],
  target: Buffer,
  view: DataView,
  start: number,
): number {
  const { input, timestamp, keyAt, keyLength, valueAt, valueLength, headerCount, metadataBytes } = records
  const headersBytes = metadataBytes - Math.max(0, keyLength)
  writeEnvelopeHead(view, start, {
    timestamp,
    keyBytes: keyLength,
    headersBytes,
    isTombstone: valueLength < 0,
  })
  let at = copy(input, keyAt, keyAt + keyLength, target, start + ENVELOPE_BYTES)
  for (let field = 0; field < 4 * headerCount; field += 4) {
    view.setUint32(at, headers[field + 1]!)
    view.setInt32(at + 4, headers[field + 3]!)
    at = copy(input, headers[field]!, headers[field]! + headers[field + 1]!, target, at + 8)
    at = copy(input, headers[field + 2]!, headers[field + 2]! + headers[field + 3]!, target, at)
  }
  return copy(input, valueAt, valueAt + valueLength, target, at)
}
