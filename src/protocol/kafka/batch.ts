/**
 * Record batches of format 2 (KIP-98), and their conversion to and from the events of a stream. See
 * https://kafka.apache.org/documentation/#recordbatch. Functions that get a client's bytes throw `KafkaError`.
 */
import { gzipSync } from 'node:zlib'
import { assert } from '../../base/assert.ts'
import { EVENT_HEADER_BYTES } from '../limits.ts'
import { decompress, decompressionTurn } from './compression.ts'
import { crc32c } from './crc32c.ts'
import { badRecords, Code, KafkaError } from './errors.ts'

export const BATCH_HEADER_BYTES = 61
/** Pravega's readers accept no larger event, unless it was written in parts. */
export const VALUE_BYTES_MAX: number = 8 * 1024 * 1024
/** A record or a header can take a few bits when compressed, and hundreds of bytes when decoded. */
const ELEMENTS_MAX = 250_000
/** A topic's record of up to this size may have any number of headers. It is above the default `max.message.bytes`, by a dead letter's headers. */
const ANY_HEADERS_BYTES = 1024 * 1024 + 16 * 1024
/** More headers are decoded each time that they are read. Otherwise every request that waits with such a record would keep 60 MB. */
const KEPT_HEADERS_MAX = 8192

const AT = {
  length: 8,
  leaderEpoch: 12,
  magic: 16,
  crc: 17,
  attributes: 21,
  lastOffsetDelta: 23,
  baseTimestamp: 27,
  maxTimestamp: 35,
  producerId: 43,
  producerEpoch: 51,
  baseSequence: 53,
  records: 57,
} as const
const BIT = { codec: 0x07, appendTime: 0x08, transactional: 0x10, control: 0x20 } as const
const GZIP = 1
const NO_HEADERS: KafkaRecord['headers'] = []
const EMPTY = Buffer.alloc(0)

export interface BatchHeader {
  readonly baseOffset: number
  /** The offsets that the batch covers. After compaction it has fewer records. */
  readonly count: number
  readonly isCompressed: boolean
  readonly isTransactional: boolean
  readonly isControl: boolean
  /** -1 if the client has set none. */
  readonly maxTimestamp: number
  /** -1 unless the producer is idempotent. */
  readonly producerId: number
  readonly producerEpoch: number
  readonly baseSequence: number
}

export interface KafkaRecord {
  readonly offset: number
  /** In milliseconds since 1970, or -1. */
  readonly timestamp: number
  readonly key: Buffer | null
  readonly value: Buffer | null
  readonly headers: readonly { readonly key: Buffer; readonly value: Buffer | null }[]
}

export function headerOf(batch: Buffer): BatchHeader {
  const attributes = batch.readInt16BE(AT.attributes)
  return {
    baseOffset: readLong(batch, 0),
    count: batch.readInt32BE(AT.lastOffsetDelta) + 1,
    isCompressed: (attributes & BIT.codec) !== 0,
    isTransactional: (attributes & BIT.transactional) !== 0,
    isControl: (attributes & BIT.control) !== 0,
    maxTimestamp: readLong(batch, AT.maxTimestamp),
    producerId: readLong(batch, AT.producerId),
    producerEpoch: batch.readInt16BE(AT.producerEpoch),
    baseSequence: batch.readInt32BE(AT.baseSequence),
  }
}

/** `recordBytes` is the size of the batch's only record. Its headers are then mostly empty, and those decode to little. */
export function hasTooManyElements(recordsAndHeaders: number, recordBytes: number): boolean {
  return recordsAndHeaders > ELEMENTS_MAX && recordBytes > ANY_HEADERS_BYTES
}

/** Checks the header and the CRC of what a producer has sent for one partition. */
export function checkBatch(batch: Buffer): BatchHeader {
  if (batch.length > AT.magic && batch[AT.magic]! > 2)
    throw new KafkaError(Code.CORRUPT_MESSAGE, `There is no message format ${batch[AT.magic]}`)
  if (batch.length < BATCH_HEADER_BYTES || batch.readInt32BE(AT.length) !== batch.length - AT.leaderEpoch)
    throw invalid('A partition must have exactly one batch in each request')
  if (batch[AT.magic] !== 2) throw invalid('Only message format 2 is supported')
  if (crcOf(batch) !== batch.readUInt32BE(AT.crc))
    throw new KafkaError(Code.CORRUPT_MESSAGE, 'The CRC of the batch is wrong')
  const header = headerOf(batch)
  const { baseOffset, count, isControl, isTransactional, producerId, producerEpoch, baseSequence } = header
  if (baseOffset !== 0 || count < 1 || count !== batch.readInt32BE(AT.records))
    throw invalid('The offsets of a batch must count its records from 0')
  if (isControl) throw invalid('Clients cannot write control batches')
  if (producerId >= 0 ? baseSequence < 0 || producerEpoch < 0 : isTransactional)
    throw invalid('A producer id, an epoch and a sequence go together, and a transaction needs them')
  if ((batch.readInt16BE(AT.attributes) & BIT.appendTime) !== 0)
    throw new KafkaError(Code.INVALID_TIMESTAMP, 'Only the broker can set the append time')
  return header
}

/** The CRC does not cover these two fields. Millrace states no leader epochs, because its log is never truncated at the end. */
export function setBaseOffset(batch: Buffer, offset: number): void {
  writeLong(batch, offset, 0)
  batch.writeInt32BE(-1, AT.leaderEpoch)
}

export function setAppendTime(batch: Buffer, ms: number): void {
  batch.writeInt16BE(batch.readInt16BE(AT.attributes) | BIT.appendTime, AT.attributes)
  writeLong(batch, ms, AT.maxTimestamp)
  batch.writeUInt32BE(crcOf(batch), AT.crc)
}

/** The same batch with its records decompressed, and without a valid CRC. */
export function uncompressed(batch: Buffer): Buffer {
  const { input } = Records.borrowing(batch)
  if (input === batch) return batch
  const whole = Buffer.concat([batch.subarray(0, BATCH_HEADER_BYTES), input])
  whole.writeInt32BE(whole.length - AT.leaderEpoch, AT.length)
  whole.writeInt16BE(whole.readInt16BE(AT.attributes) & ~BIT.codec, AT.attributes)
  return whole
}

/** An uncompressed batch with one record for each of these whole events. */
export function batchOfEvents(events: Buffer, baseOffset: number, count: number, timestamp: number): Buffer {
  // A record takes at most 16 bytes besides its value.
  const batch = Buffer.allocUnsafe(BATCH_HEADER_BYTES + events.length + 8 * count)
  let at = BATCH_HEADER_BYTES
  for (let nth = 0, from = 0; nth < count; nth++) {
    const length = events.readInt32BE(from + 4)
    at = writeVarint(batch, 4 + varintBytes(nth) + varintBytes(length) + length, at)
    // The attributes and the timestamp's delta.
    at = writeVarint(batch, nth, batch.writeInt16BE(0, at))
    at = writeVarint(batch, length, writeVarint(batch, -1, at))
    from += EVENT_HEADER_BYTES
    at = writeVarint(batch, 0, copy(events, from, from + length, batch, at))
    from += length
  }
  return withHeader(batch.subarray(0, at), {
    baseOffset,
    count,
    records: count,
    baseTimestamp: timestamp,
    maxTimestamp: timestamp,
  })
}

/** The buffers are views of the batch, unless it is compressed. */
export function decodeRecords(batch: Buffer): KafkaRecord[] {
  const records = new Records(batch)
  const baseOffset = readLong(batch, 0)
  const decoded: KafkaRecord[] = []
  for (const headers: number[] = []; records.next(headers);) decoded.push(records.decode(baseOffset, headers))
  return decoded
}

export type Producer = Pick<
  BatchHeader,
  'producerId' | 'producerEpoch' | 'baseSequence' | 'isTransactional' | 'isControl'
>

/** An uncompressed batch that covers `count` offsets. The records must be among those, and ascending. */
export function encodeBatch(
  records: readonly KafkaRecord[],
  header: Pick<BatchHeader, 'baseOffset' | 'count'> & Partial<Producer>,
): Buffer {
  const baseTimestamp = records[0]?.timestamp ?? -1
  const bytesOf = (field: Buffer | null): number => varintBytes(field?.length ?? -1) + (field?.length ?? 0)
  const lengths = records.map(({ offset, timestamp, key, value, headers }) =>
    headers.reduce(
      (sum, one) => sum + bytesOf(one.key) + bytesOf(one.value),
      1 +
        varintBytes(timestamp - baseTimestamp) +
        varintBytes(offset - header.baseOffset) +
        bytesOf(key) +
        bytesOf(value) +
        varintBytes(headers.length),
    ),
  )
  const batch = Buffer.allocUnsafe(
    lengths.reduce((sum, one) => sum + varintBytes(one) + one, BATCH_HEADER_BYTES),
  )
  let [at, maxTimestamp] = [BATCH_HEADER_BYTES, -1]
  const write = (field: Buffer | null): void => {
    at = writeVarint(batch, field?.length ?? -1, at)
    if (field === null) return
    batch.set(field, at)
    at += field.length
  }
  for (let nth = 0; nth < records.length; nth++) {
    const { offset, timestamp, key, value, headers } = records[nth]!
    maxTimestamp = Math.max(maxTimestamp, timestamp)
    at = batch.writeInt8(0, writeVarint(batch, lengths[nth]!, at))
    at = writeVarint(batch, offset - header.baseOffset, writeVarint(batch, timestamp - baseTimestamp, at))
    write(key)
    write(value)
    at = writeVarint(batch, headers.length, at)
    for (const one of headers) [one.key, one.value].forEach(write)
  }
  return withHeader(batch, { ...header, records: records.length, baseTimestamp, maxTimestamp })
}

/** The batch without its records before the offset. It keeps its offsets and its producer. */
export function withoutRecordsBefore(batch: Buffer, first: number): Buffer {
  const header = headerOf(batch)
  const kept = encodeBatch(
    decodeRecords(batch).filter(({ offset }) => offset >= first),
    header,
  )
  if ((batch.readInt16BE(AT.attributes) & BIT.appendTime) !== 0) setAppendTime(kept, header.maxTimestamp)
  return header.isCompressed ? gzipBatch(kept) : kept
}

/** The same batch with its records compressed. It must be uncompressed. */
export function gzipBatch(batch: Buffer): Buffer {
  const packed = Buffer.concat([
    batch.subarray(0, BATCH_HEADER_BYTES),
    gzipSync(batch.subarray(BATCH_HEADER_BYTES)),
  ])
  packed.writeInt32BE(packed.length - AT.leaderEpoch, AT.length)
  packed.writeInt16BE(packed.readInt16BE(AT.attributes) | GZIP, AT.attributes)
  packed.writeUInt32BE(crcOf(packed), AT.crc)
  return packed
}

/** The control batch that ends a transaction in a partition. */
export function encodeMarker(
  marker: Pick<BatchHeader, 'producerId' | 'producerEpoch'> & { commits: boolean; timestamp: number },
): Buffer {
  const { producerId, producerEpoch, commits, timestamp } = marker
  const key = Buffer.of(0, 0, 0, commits ? 1 : 0)
  return encodeBatch([{ offset: 0, timestamp, key, value: Buffer.alloc(6), headers: [] }], {
    baseOffset: 0,
    count: 1,
    producerId,
    producerEpoch,
    isTransactional: true,
    isControl: true,
  })
}

export function isCommitMarker(marker: Buffer): boolean {
  return decodeRecords(marker)[0]!.key![3] === 1
}

export function withHeader(
  batch: Buffer,
  header: Pick<BatchHeader, 'baseOffset' | 'count' | 'maxTimestamp'> &
    Partial<Producer> & { records: number; baseTimestamp: number },
): Buffer {
  const { producerId = -1, producerEpoch = -1, baseSequence = -1, isTransactional, isControl } = header
  setBaseOffset(batch, header.baseOffset)
  batch.writeInt32BE(batch.length - AT.leaderEpoch, AT.length)
  batch.writeInt8(2, AT.magic)
  batch.writeInt16BE((isTransactional ? BIT.transactional : 0) | (isControl ? BIT.control : 0), AT.attributes)
  batch.writeInt32BE(header.count - 1, AT.lastOffsetDelta)
  writeLong(batch, header.baseTimestamp, AT.baseTimestamp)
  writeLong(batch, header.maxTimestamp, AT.maxTimestamp)
  writeLong(batch, producerId, AT.producerId)
  batch.writeInt16BE(producerEpoch, AT.producerEpoch)
  batch.writeInt32BE(baseSequence, AT.baseSequence)
  batch.writeInt32BE(header.records, AT.records)
  batch.writeUInt32BE(crcOf(batch), AT.crc)
  return batch
}

/** A cursor over the records of a batch, which checks their lengths and allocates nothing. */
export class Records {
  readonly input: Buffer
  readonly count: number
  timestamp = 0
  offsetDelta = 0
  recordBytes = 0
  keyAt = 0
  keyLength = 0
  valueAt = 0
  valueLength = 0
  headerCount = 0
  /** What the key and the headers take in an envelope. */
  metadataBytes = 0
  /** Of the records that were checked. */
  minTimestamp: number = Infinity
  maxTimestamp = -1
  hasNullKey = false
  maxRecordBytes = 0
  readonly #baseTimestamp: number
  readonly #appendTime: number | undefined
  /** 0 unless `input` is borrowed. */
  readonly #turn: number
  readonly #firstAt: number
  #at: number
  #left: number
  /** The records and headers so far. */
  elements = 0

  /** For a walk that is synchronous, and keeps no view of `input`. The next compressed batch overwrites that. */
  static borrowing(batch: Buffer): Records {
    return new Records(batch, true)
  }

  constructor(batch: Buffer, borrows = false) {
    const attributes = batch.readInt16BE(AT.attributes)
    const codec = attributes & BIT.codec
    const input = codec === 0 ? batch : decompress(codec, batch.subarray(BATCH_HEADER_BYTES))
    this.input = codec === 0 || borrows ? input : Buffer.from(input)
    this.#turn = codec !== 0 && borrows ? decompressionTurn() : 0
    this.#firstAt = codec === 0 ? BATCH_HEADER_BYTES : 0
    this.#at = this.#firstAt
    this.count = batch.readInt32BE(AT.records)
    this.#left = this.count
    this.#baseTimestamp = readLong(batch, AT.baseTimestamp)
    this.#appendTime = attributes & BIT.appendTime ? readLong(batch, AT.maxTimestamp) : undefined
  }

  /** Goes back before the first record. */
  rewind(): void {
    this.#at = this.#firstAt
    this.#left = this.count
    this.elements = 0
  }

  /** `headers` gets the position and the length of each header's key and value, from its start on. */
  next(headers?: number[]): boolean {
    assert(
      this.#turn === 0 || this.#turn === decompressionTurn(),
      'No other batch has overwritten the records',
    )
    if (this.#left-- === 0) {
      if (this.#at === this.input.length) return false
      throw invalid('A batch has bytes after its last record')
    }
    this.recordBytes = this.#varint()
    let end = this.recordBytes
    end += this.#at++
    const timestamp = this.#baseTimestamp + this.#varint()
    this.timestamp = this.#appendTime ?? timestamp
    this.offsetDelta = this.#varint()
    this.keyLength = this.#length()
    this.keyAt = this.#skip(this.keyLength)
    this.valueLength = this.#length()
    this.valueAt = this.#skip(this.valueLength)
    this.headerCount = this.#varint()
    const count = this.headerCount
    this.elements += 1 + count
    this.metadataBytes = Math.max(0, this.keyLength)
    for (let field = 0; field < 2 * count; field++) {
      const length = this.#length()
      if (length < 0 && field % 2 === 0) throw invalid('A header has no key')
      const at = this.#skip(length)
      this.metadataBytes += 4 + this.#at - at
      if (headers === undefined) continue
      headers[2 * field] = at
      headers[2 * field + 1] = length
    }
    if (count < 0 || this.#at !== end || end > this.input.length)
      throw invalid('The length of a record is wrong')
    if (!Number.isSafeInteger(timestamp))
      throw badRecords(
        [[this.count - this.#left - 1, `has the timestamp ${timestamp}, which is out of range`]],
        Code.INVALID_TIMESTAMP,
      )
    return true
  }

  /** The current record, with the `headers` that `next` has filled. Its buffers are views of `input`. */
  decode(baseOffset: number, headers: readonly number[]): KafkaRecord {
    const { headerCount } = this
    const record = {
      offset: baseOffset + this.offsetDelta,
      timestamp: this.timestamp,
      key: this.#slice(this.keyAt, this.keyLength),
      value: this.#slice(this.valueAt, this.valueLength),
      headers:
        headerCount === 0 || headerCount > KEPT_HEADERS_MAX
          ? NO_HEADERS
          : this.#headersAt(headers, headerCount),
    }
    return headerCount > KEPT_HEADERS_MAX ? this.#withLazyHeaders(record, Int32Array.from(headers)) : record
  }

  #withLazyHeaders(record: KafkaRecord, places: Int32Array): KafkaRecord {
    const { headerCount } = this
    return Object.defineProperty(record, 'headers', { get: () => this.#headersAt(places, headerCount) })
  }

  #headersAt(places: ArrayLike<number>, length: number): KafkaRecord['headers'] {
    return Array.from({ length }, (_, nth) => ({
      key: this.#slice(places[4 * nth]!, places[4 * nth + 1]!)!,
      value: this.#slice(places[4 * nth + 2]!, places[4 * nth + 3]!),
    }))
  }

  /** Checks the current record, which is the `nth` that a producer has sent. */
  check(nth: number, isForTopic = false): void {
    const { timestamp } = this
    if (this.offsetDelta !== nth)
      throw badRecords([[nth, 'has a wrong offset. The offsets of a batch must count its records from 0']])
    if (this.valueLength > VALUE_BYTES_MAX)
      throw new KafkaError(Code.MESSAGE_TOO_LARGE, `A value has more than ${VALUE_BYTES_MAX} bytes`)
    if (hasTooManyElements(this.elements, isForTopic && this.count === 1 ? this.recordBytes : Infinity))
      throw new KafkaError(
        Code.MESSAGE_TOO_LARGE,
        `A batch has more than ${ELEMENTS_MAX} records and headers`,
      )
    if (timestamp < this.minTimestamp && timestamp !== -1) this.minTimestamp = timestamp
    if (timestamp > this.maxTimestamp) this.maxTimestamp = timestamp
    if (this.recordBytes > this.maxRecordBytes) this.maxRecordBytes = this.recordBytes
    this.hasNullKey ||= this.keyLength < 0
  }

  #slice(at: number, length: number): Buffer | null {
    if (length <= 0) return length < 0 ? null : EMPTY
    return this.input.subarray(at, at + length)
  }

  #length(): number {
    return Math.max(-1, this.#varint())
  }

  #skip(length: number): number {
    const at = this.#at
    if (length > 0) this.#at += length
    return at
  }

  /** Zigzag-encoded. Most have one or two bytes, and need no floating-point number. */
  #varint(): number {
    const first = this.input[this.#at++]!
    if (first < 0x80) return (first >> 1) ^ -(first & 1)
    const second = this.input[this.#at]!
    if (!(second < 0x80)) return this.#longVarint(first)
    this.#at++
    return (((first & 0x7f) >> 1) | (second << 6)) ^ -(first & 1)
  }

  #longVarint(first: number): number {
    const { input } = this
    let value = (first & 0x7f) >>> 1
    for (let byte = first, factor = 64; !(byte < 0x80); factor *= 128) {
      if (this.#at >= input.length || factor > 2 ** 62) throw invalid('The length of a record is wrong')
      byte = input[this.#at++]!
      value += (byte & 0x7f) * factor
    }
    return first & 1 ? -value - 1 : value
  }
}

export function varintBytes(value: number): number {
  let bytes = 1
  for (let limit = 64; value >= limit || value < -limit; limit *= 128) bytes++
  return bytes
}

export function writeVarint(target: Buffer, value: number, position: number): number {
  // Lengths and deltas mostly fit into one or two bytes, and then need no floating-point division.
  if (value >= -8192 && value < 8192) {
    const zigzag = (value << 1) ^ (value >> 31)
    target[position] = zigzag < 0x80 ? zigzag : zigzag | 0x80
    if (zigzag < 0x80) return position + 1
    target[position + 1] = zigzag >> 7
    return position + 2
  }
  const magnitude = value < 0 ? -value - 1 : value
  let [at, byte, rest] = [position, ((magnitude % 64) << 1) | (value < 0 ? 1 : 0), Math.floor(magnitude / 64)]
  for (; rest > 0; rest = Math.floor(rest / 128)) {
    target[at++] = byte | 0x80
    byte = rest % 128
  }
  target[at] = byte
  return at + 1
}

/** Returns the position after the copy. A call into Node costs more than a short loop. */
export function copy(source: Buffer, from: number, to: number, target: Buffer, position: number): number {
  if (to - from > 48) return position + source.copy(target, position, from, to)
  let at = position
  for (let nth = from; nth < to; nth++) target[at++] = source[nth]!
  return at
}

function crcOf(batch: Buffer): number {
  return crc32c(batch.subarray(AT.attributes))
}

function readLong(bytes: Buffer, at: number): number {
  return bytes.readInt32BE(at) * 2 ** 32 + bytes.readUInt32BE(at + 4)
}

function writeLong(bytes: Buffer, value: number, at: number): void {
  const high = Math.floor(value / 2 ** 32)
  bytes.writeInt32BE(high, at)
  bytes.writeUInt32BE(value - high * 2 ** 32, at + 4)
}

function invalid(message: string): KafkaError {
  return new KafkaError(Code.INVALID_RECORD, message)
}
