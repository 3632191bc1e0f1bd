/** An envelope is an event's payload that holds a key, a time and headers before the value. See docs/formats/envelopes.md. */
import { NOT_BEFORE_HEADER } from '../admin/queues.ts'
import { ProtocolError } from '../protocol-error.ts'

/** No UTF-8 text, Java object or value with a schema id begins with 0xFF. The last byte is the version. */
const MAGIC = { first: 0xff4d5245, last: 0xfe01 }
const AT = { flags: 6, time: 7, keyBytes: 15, headersBytes: 19 }
const TOMBSTONE = 1
const ABSENT = -1
const EMPTY = Buffer.alloc(0)

/** The size of an envelope without its key, headers and value. */
export const ENVELOPE_BYTES = 23
/** The limit for the key and the encoded headers of a new event together. A Kafka record in a topic can have more, and so can its copies. */
export const METADATA_BYTES_MAX: number = 64 * 1024
/** The limit in a topic. A batch stores the differences between its timestamps, and those must be exact. */
export const TIME_MS_MAX: number = 2 ** 52 - 1

export interface Header {
  readonly key: Buffer
  readonly value: Buffer | null
}

/** The fields are those of a Kafka record. */
export interface Envelope {
  readonly key: Buffer | null
  /** In milliseconds since 1970, or -1. */
  readonly timestamp: number
  readonly headers: readonly Header[]
  /** Null for a tombstone. */
  readonly value: Buffer | null
}

/** Whether the payload between the two positions begins with the magic number. It may still be malformed. */
export function isEnvelope(data: Buffer, start: number, end: number): boolean {
  return (
    end - start >= AT.flags &&
    data.readUInt32BE(start) === MAGIC.first &&
    data.readUInt16BE(start + 4) === MAGIC.last
  )
}

/** Like `valueStartOf`, but it does not check the headers. So `data` needs only the first `ENVELOPE_BYTES`. */
export function statedValueStartOf(data: Buffer, start: number, end: number): number {
  if (end - start < ENVELOPE_BYTES || data[start + AT.flags]! > TOMBSTONE) return -1
  const keyBytes = keyBytesOf(data, start)
  const valueStart =
    start + ENVELOPE_BYTES + Math.max(0, keyBytes) + data.readUInt32BE(start + AT.headersBytes)
  if (keyBytes < ABSENT || valueStart > end || !Number.isInteger(timestampOf(data, start))) return -1
  return isTombstone(data, start) && valueStart < end ? -1 : valueStart
}

/** Checks the whole envelope without allocating. Returns where its value begins, or -1 if it is malformed. */
export function valueStartOf(data: Buffer, start: number, end: number): number {
  const valueStart = statedValueStartOf(data, start, end)
  if (valueStart < 0) return -1
  let at = start + ENVELOPE_BYTES + Math.max(0, keyBytesOf(data, start))
  while (at + 8 <= valueStart) {
    const valueBytes = data.readInt32BE(at + 4)
    if (valueBytes < ABSENT) return -1
    at += 8 + data.readUInt32BE(at) + Math.max(0, valueBytes)
  }
  return at === valueStart ? at : -1
}

/**
 * A faster `valueStartOf` for the usual payload: a valid envelope without headers that is no tombstone. Returns -1 for any
 * other payload.
 */
export function usualValueStartOf(data: DataView, start: number, end: number): number {
  if (end - start < ENVELOPE_BYTES) return -1
  if (data.getUint32(start) !== MAGIC.first || data.getUint16(start + 4) !== MAGIC.last) return -1
  if (data.getUint8(start + AT.flags) !== 0 || data.getUint32(start + AT.headersBytes) !== 0) return -1
  const keyBytes = data.getInt32(start + AT.keyBytes)
  const valueStart = start + ENVELOPE_BYTES + Math.max(0, keyBytes)
  if (keyBytes < ABSENT || valueStart > end) return -1
  return Number.isInteger(data.getFloat64(start + AT.time)) ? valueStart : -1
}

export function isTombstone(data: Buffer, start: number): boolean {
  return data[start + AT.flags] === TOMBSTONE
}

export function timestampOf(data: Buffer, start: number): number {
  return data.readDoubleBE(start + AT.time)
}

/** Like `timestampOf` and `keyBytesOf`, and several times faster. */
export function timestampIn(data: DataView, start: number): number {
  return data.getFloat64(start + AT.time)
}

export function keyBytesIn(data: DataView, start: number): number {
  return data.getInt32(start + AT.keyBytes)
}

/** The key begins at `start + ENVELOPE_BYTES`. -1 if there is none. */
export function keyBytesOf(data: Buffer, start: number): number {
  return data.readInt32BE(start + AT.keyBytes)
}

/** The result has views of `data`. A payload that is no envelope is all value. Throws `ProtocolError` for a malformed one. */
export function unpack(data: Buffer, start = 0, end: number = data.length): Envelope {
  if (!isEnvelope(data, start, end))
    return { key: null, timestamp: ABSENT, headers: [], value: data.subarray(start, end) }
  const valueStart = valueStartOf(data, start, end)
  if (valueStart < 0)
    throw new ProtocolError('malformed', 'The envelope with its key and headers is malformed')
  let at = start + ENVELOPE_BYTES
  const take = (bytes: number): Buffer | null => {
    if (bytes === ABSENT) return null
    if (bytes === 0) return EMPTY
    at += bytes
    return data.subarray(at - bytes, at)
  }
  const key = take(keyBytesOf(data, start))
  const headers: Header[] = []
  while (at < valueStart) {
    const [nameBytes, valueBytes] = [data.readUInt32BE(at), data.readInt32BE(at + 4)]
    at += 8
    headers.push({ key: take(nameBytes)!, value: take(valueBytes) })
  }
  const value = isTombstone(data, start) ? null : data.subarray(at, end)
  return { key, timestamp: timestampOf(data, start), headers, value }
}

/** The headers between two offsets of a valid envelope, as UTF-8. It is several times faster than `unpack`. */
export function headerTextsOf(data: Buffer, start: number, end: number): Record<string, string> {
  let texts: Record<string, string> = {}
  for (let at = start; at < end;) {
    const nameEnd = at + 8 + data.readUInt32BE(at)
    const valueEnd = nameEnd + Math.max(0, data.readInt32BE(at + 4))
    const name = nameAt(data, at + 8, nameEnd)
    const text = data.toString('utf8', nameEnd, valueEnd)
    // An assignment would not create this field.
    if (name === '__proto__' && !Object.hasOwn(texts, name)) texts = { ...texts, [name]: text }
    else texts[name] = text
    at = valueEnd
  }
  return texts
}

/** Recent names of headers, by their length and last byte. Decoding a name, and making it a property key, costs more than comparing it. */
const NAMES: string[] = Array.from({ length: 64 }, () => '')
const NAME_BYTES_MAX = 64

function nameAt(data: Buffer, start: number, end: number): string {
  const length = end - start
  const slot = (7 * length + data[end - 1]!) % NAMES.length
  const known = NAMES[slot]!
  let same = 0
  while (same < known.length && data[start + same]! < 0x80 && data[start + same] === known.charCodeAt(same))
    same++
  if (same === length && known.length === length) return known
  const name = data.toString('utf8', start, end)
  if (length <= NAME_BYTES_MAX) NAMES[slot] = name
  return name
}

export function headersBytesOf(headers: readonly Header[]): number {
  let bytes = 0
  for (const { key, value } of headers) bytes += 8 + key.length + (value?.length ?? 0)
  return bytes
}

export function packedBytesOf({ key, headers, value }: Envelope): number {
  return ENVELOPE_BYTES + (key?.length ?? 0) + headersBytesOf(headers) + (value?.length ?? 0)
}

export interface EnvelopeHead {
  readonly timestamp: number
  /** -1 without a key. */
  readonly keyBytes: number
  readonly headersBytes: number
  readonly isTombstone: boolean
}

/** A `DataView` reads and writes numbers faster than a `Buffer`, which checks their ranges. */
export function viewOf({ buffer, byteOffset, length }: Buffer): DataView {
  return new DataView(buffer, byteOffset, length)
}

/** Writes the first `ENVELOPE_BYTES`, for a caller that writes the rest in place. */
export function writeEnvelopeHead(target: DataView, start: number, head: EnvelopeHead): void {
  target.setUint32(start, MAGIC.first)
  target.setUint16(start + 4, MAGIC.last)
  target.setUint8(start + AT.flags, head.isTombstone ? TOMBSTONE : 0)
  target.setFloat64(start + AT.time, head.timestamp)
  target.setInt32(start + AT.keyBytes, head.keyBytes)
  target.setUint32(start + AT.headersBytes, head.headersBytes)
}

/** Returns the position after them. */
export function writeHeaders(target: Buffer, start: number, headers: readonly Header[]): number {
  let at = start
  for (const { key, value } of headers) {
    at = target.writeInt32BE(value?.length ?? ABSENT, target.writeUInt32BE(key.length, at))
    at += key.copy(target, at)
    at += value?.copy(target, at) ?? 0
  }
  return at
}

/** Writes `packedBytesOf(envelope)` bytes, and returns the position after them. */
export function packInto(
  target: Buffer,
  start: number,
  { key, timestamp, headers, value }: Envelope,
): number {
  writeEnvelopeHead(viewOf(target), start, {
    timestamp,
    keyBytes: key?.length ?? ABSENT,
    headersBytes: headersBytesOf(headers),
    isTombstone: value === null,
  })
  const keyStart = start + ENVELOPE_BYTES
  const at = writeHeaders(target, keyStart + (key?.copy(target, keyStart) ?? 0), headers)
  return at + (value?.copy(target, at) ?? 0)
}

export function pack(envelope: Envelope): Buffer {
  const packed = Buffer.allocUnsafe(packedBytesOf(envelope))
  packInto(packed, 0, envelope)
  return packed
}

const NOT_BEFORE = Buffer.from(NOT_BEFORE_HEADER)

/** The time before which no queue delivers the event. 0 without a valid header. */
export function notBeforeOf({ headers }: Pick<Envelope, 'headers'>): number {
  if (headers.length === 0) return 0
  const text = headers.findLast(({ key }) => key.equals(NOT_BEFORE))?.value?.toString()
  return text !== undefined && /^\d{1,16}$/.test(text) ? Number(text) : 0
}
