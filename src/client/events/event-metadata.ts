/**
 * The key, headers and time of an event that is being written. They stay apart from the value until the event is queued
 * for a segment, because only the segment's stream decides whether they are stored.
 */
import { ENVELOPE_BYTES, METADATA_BYTES_MAX, writeEnvelopeHead } from '../../protocol/segment/envelope.ts'
import { MillraceError } from '../millrace-error.ts'
import type { EventHeaders } from '../value-types.ts'
import { pairsOf } from './headers.ts'

export type { EventHeaders }

/**
 * The options that every kind of write takes. Topics and streams with metadata store them with the event. Key
 * and headers may have 64 KiB together there, including 8 bytes for each header.
 */
export interface EventOptions {
  /**
   * The routing key. Events with the same key stay in order. `null` means no key. The option is not allowed if the
   * stream was opened with a key function. A plain stream does not store the key.
   */
  readonly key?: string | Uint8Array | null | undefined
  /** Named values that travel with the event, such as a trace id. A plain stream rejects them with `unsupported`. */
  readonly headers?: EventHeaders | undefined
  /**
   * The time to store. The default is the result of the stream's `time` function, or else this machine's clock when the
   * event is queued for its segment. A plain stream rejects it with `unsupported`.
   */
  readonly time?: Date | undefined
  /**
   * Queues deliver the event no earlier than this, by the server's clock. Readers and groups get it at once. It is stored as the
   * header `millrace-not-before`, so a plain stream rejects it with `unsupported`.
   */
  readonly notBefore?: Date | undefined
  /** Sets `notBefore` to this many milliseconds from now, by this machine's clock, or that of a `testStore()`. Pass only one of the two. */
  readonly delayMs?: number | undefined
}

/** Bytes only if they are not UTF-8. */
export type Key = string | Buffer

export interface FullMetadata {
  readonly key: Key | undefined
  /** Encoded as in an envelope. */
  readonly headers: Buffer | undefined
  readonly timeMs: number | undefined
  readonly isTombstone: boolean
  /** The application asked for something that a plain stream cannot store. */
  readonly isRequired: boolean
  /** The limit for the key and the headers together. Default: `METADATA_BYTES_MAX`. */
  readonly bytesMax?: number
}

/** A dead letter keeps all that a topic's record can have. With its value, that must fit into one append to a topic. */
export const DEAD_LETTER_BYTES_MAX: number = 10 * 1024 * 1024

/** Most events have only a text key or nothing, and need no object. */
export type EventMetadata = FullMetadata | string | undefined

export function keyIn(metadata: EventMetadata): Key | undefined {
  return typeof metadata === 'object' ? metadata.key : metadata
}

export function isSameKey(one: Key | undefined, other: Key | undefined): boolean {
  return typeof one === 'object' && typeof other === 'object' ? one.equals(other) : one === other
}

export function needsEnvelope(metadata: EventMetadata): boolean {
  return typeof metadata === 'object' && metadata.isRequired
}

/** False for the common events that every stream takes. */
export function mayBeRefused(metadata: EventMetadata): boolean {
  return typeof metadata === 'string' ? 3 * metadata.length > METADATA_BYTES_MAX : metadata !== undefined
}

/** Why a stream with or without envelopes cannot take the event. Undefined if it can. */
export function refusalOf(
  stream: string,
  hasEnvelopes: boolean,
  metadata: EventMetadata,
): MillraceError | undefined {
  if (!hasEnvelopes) return needsEnvelope(metadata) ? metadataUnsupported(stream) : undefined
  if (envelopeBytesMax(metadata) <= METADATA_BYTES_MAX) return undefined
  const bytes = Buffer.byteLength(keyIn(metadata) ?? '') + headersBytesIn(metadata)
  const bytesMax = (typeof metadata === 'object' ? metadata.bytesMax : undefined) ?? METADATA_BYTES_MAX
  if (bytes <= bytesMax) return undefined
  const problem = `Key and headers too large for ${stream}: ${bytes} bytes, and the limit is ${bytesMax}`
  return new MillraceError('event-too-large', problem, { stream, bytesMax })
}

export function metadataUnsupported(stream: string): MillraceError {
  const problem = `${stream} stores only values, so it cannot take headers, a time, notBefore, delayMs or a tombstone. A stream's kind is fixed at creation. On a Millrace server, create a topic, or a new stream with the policy \`metadata: true\`. That is the default, unless the server has --default-kind plain, or the store still needs \`millrace upgrade --finish\``
  return new MillraceError('unsupported', problem, { stream })
}

function headersBytesIn(metadata: EventMetadata): number {
  return typeof metadata === 'object' ? (metadata.headers?.length ?? 0) : 0
}

/** An upper bound for the bytes before the value. A UTF-16 unit takes at most three. */
export function envelopeBytesMax(metadata: EventMetadata): number {
  return ENVELOPE_BYTES + 3 * (keyIn(metadata)?.length ?? 0) + headersBytesIn(metadata)
}

/** Writes an envelope up to its value, and returns where that begins. */
export function beginEnvelope(
  { bytes: target, view }: { readonly bytes: Buffer; readonly view: DataView },
  start: number,
  metadata: EventMetadata,
  nowMs: number,
): number {
  const full = typeof metadata === 'object' ? metadata : undefined
  const key = keyIn(metadata)
  const keyBytes = key === undefined ? -1 : writePart(target, start + ENVELOPE_BYTES, key)
  const at = start + ENVELOPE_BYTES + Math.max(0, keyBytes)
  const headersBytes = full?.headers === undefined ? 0 : writePart(target, at, full.headers)
  const timestamp = full?.timeMs ?? Math.floor(nowMs)
  writeEnvelopeHead(view, start, {
    timestamp,
    keyBytes,
    headersBytes,
    isTombstone: full?.isTombstone === true,
  })
  return at + headersBytes
}

/** Up to this length, a loop copies ASCII faster than a call into Node does. */
const SHORT_TEXT_MAX = 24

/** Returns the number of bytes written. */
export function writePart(target: Buffer, start: number, part: string | Uint8Array): number {
  const { length } = part
  if (typeof part !== 'string') target.set(part, start)
  else if (length > SHORT_TEXT_MAX) return target.write(part, start)
  else
    for (let at = 0; at < length; at++) {
      const code = part.charCodeAt(at)
      if (code > 0x7f) return target.write(part, start)
      target[start + at] = code
    }
  return length
}

/** Undefined if there are none. Throws `invalid-argument`. */
export function encodeHeaders(headers: EventHeaders, omitted?: string): Buffer | undefined {
  const pairs = pairsOf(headers).filter(([name]) => name !== omitted)
  let bytes = 0
  for (const [name, value] of pairs) bytes += 8 + Buffer.byteLength(name) + Buffer.byteLength(value ?? '')
  if (bytes === 0) return undefined
  const encoded = Buffer.allocUnsafe(bytes)
  let at = 0
  for (const [name, value] of pairs) {
    const nameBytes = writePart(encoded, at + 8, name)
    const valueBytes = writePart(encoded, at + 8 + nameBytes, value ?? '')
    encoded.writeInt32BE(value === null ? -1 : valueBytes, encoded.writeUInt32BE(nameBytes, at))
    at += 8 + nameBytes + valueBytes
  }
  return encoded
}

/** Takes the result of `encodeHeaders`. Undefined if no header is left. */
export function withoutHeader(encoded: Buffer, name: Buffer): Buffer | undefined {
  if (!encoded.includes(name)) return encoded
  const kept: Buffer[] = []
  for (let at = 0; at < encoded.length;) {
    const nameEnd = at + 8 + encoded.readUInt32BE(at)
    const end = nameEnd + Math.max(0, encoded.readInt32BE(at + 4))
    if (!encoded.subarray(at + 8, nameEnd).equals(name)) kept.push(encoded.subarray(at, end))
    at = end
  }
  return kept.length === 0 ? undefined : Buffer.concat(kept)
}
