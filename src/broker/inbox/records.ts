/** Checks a producer's batch for a stream, and turns its records into the events that each segment gets. */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { routingKeyHash, routingKeyOf } from '../../protocol/hash.ts'
import { envelopesOf, eventsOf, type MeasuredBatch } from '../../protocol/kafka/batch-events.ts'
import { copy, headerOf, Records, uncompressed, VALUE_BYTES_MAX } from '../../protocol/kafka/batch.ts'
import { badRecords, Code, InvalidRecordsError, KafkaError } from '../../protocol/kafka/errors.ts'
import { REFUSE_KEYS_CONFIG, type Topic } from '../../protocol/kafka/topics.ts'
import type { KeyRange } from '../../protocol/key-range.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { writtenScopedName } from '../../protocol/names.ts'
import { ENVELOPE_BYTES, METADATA_BYTES_MAX, viewOf } from '../../protocol/segment/envelope.ts'
import { APPEND_BYTES_MAX } from '../../segment-store/limits.ts'
import type { OrderLog } from '../partition/order-log.ts'

/** A delivery takes no further batch once its events have this size. With the last batch, they fit into one append. */
export const ROUND_BYTES: number = 4 * 1024 * 1024
const BATCH_EVENTS_BYTES_MAX = APPEND_BYTES_MAX - ROUND_BYTES
/** Less than the key range of any segment. */
const JUST_ABOVE = 1e-13

type Stream = Pick<OrderLog, 'topic' | 'hasEnvelopes' | 'range'>
type KeyRule = Pick<Topic, 'scope' | 'stream' | 'name' | 'configs' | 'keysOnlyRoute'>

/** How many keys are checked in one transaction, and in all of a broker. Each takes about 70 bytes. */
export const CLAIMED_KEYS = { each: 10_000, all: 120_000 } as const

/** The hashes of the keys that a batch of a transaction sends to a partition of a stream. */
export interface KeyClaim {
  /** These three name the transaction. */
  readonly id: string
  readonly producerId: number
  readonly number: number
  readonly topic: string
  readonly partition: number
  readonly hashes: readonly number[]
}

export interface CheckedBatch extends MeasuredBatch {
  /** Of the keys and values. It leaves out the timestamps, because a client may set new ones for a retry. */
  readonly digest: number
  /** The distinct hashes of the first keys. Empty outside a transaction. */
  readonly hashes: readonly number[]
}

/** Some events of one batch, in their order. `number` is the batch's event number in every segment. */
export interface Part {
  readonly number: number
  readonly events: Buffer
  /** The hash that routes each event. */
  readonly hashes: readonly number[]
}

/** Checks every record of a batch that has passed `checkBatch`. Throws `KafkaError`. */
export function checkForStream(
  batch: Buffer,
  { topic, hasEnvelopes }: { readonly topic: KeyRule; readonly hasEnvelopes: boolean },
): CheckedBatch {
  const records = Records.borrowing(batch)
  const view = viewOf(records.input)
  const hashes = new Set<number>()
  const hashesMax = headerOf(batch).isTransactional ? CLAIMED_KEYS.each : 0
  let [eventBytes, eventCount, digest] = [0, 0, 0]
  for (; records.next(); eventCount++) {
    const { keyAt, keyLength, valueAt, valueLength, metadataBytes } = records
    records.check(eventCount)
    if (!hasEnvelopes && (records.headerCount > 0 || valueLength < 0))
      throw badRecords([
        [
          eventCount,
          `has ${valueLength < 0 ? 'no value' : 'headers'}, but ${topic.name} is a plain stream, which stores only values. Use a topic, which keeps keys, headers and tombstones, and which Pravega's clients can read`,
        ],
      ])
    if (!hasEnvelopes && keyLength >= 0 && refusesKeys(topic)) throw new KeyRefusedError(topic, eventCount)
    const payloadBytes = Math.max(0, valueLength) + (hasEnvelopes ? ENVELOPE_BYTES + metadataBytes : 0)
    if (metadataBytes > METADATA_BYTES_MAX && hasEnvelopes)
      throw tooLarge('The key and headers of a record', METADATA_BYTES_MAX)
    if (payloadBytes > VALUE_BYTES_MAX) throw tooLarge('A record', VALUE_BYTES_MAX - ENVELOPE_BYTES)
    eventBytes += EVENT_HEADER_BYTES + payloadBytes
    digest = mixed(mixed(digest, view, keyAt, keyLength), view, valueAt, valueLength)
    if (keyLength >= 0 && hashes.size < hashesMax)
      hashes.add(routingKeyHash(routingKeyOf(records.input, keyAt, keyAt + keyLength)))
  }
  if (eventBytes > BATCH_EVENTS_BYTES_MAX) throw tooLarge('The events of a batch', BATCH_EVENTS_BYTES_MAX)
  const { minTimestamp, maxTimestamp, hasNullKey, maxRecordBytes } = records
  digest >>>= 0
  return {
    eventBytes,
    eventCount,
    minTimestamp,
    maxTimestamp,
    hasNullKey,
    maxRecordBytes,
    digest,
    hashes: [...hashes],
  }
}

export class KeyRefusedError extends InvalidRecordsError {
  constructor(topic: KeyRule, index: number) {
    const reason = `has a key, but ${topic.name} is a plain stream, which stores only values. ${keyRemedyOf(topic)}`
    const { message, recordErrors } = badRecords([[index, reason]])
    super(message, recordErrors)
  }
}

export function keyRemedyOf(topic: KeyRule): string {
  return `Write to a topic or a stream with metadata. If no consumer needs the keys, run \`millrace stream update ${writtenScopedName(topic)} --keys-only-route\``
}

/** For a plain stream. */
export function refusesKeys({ configs, keysOnlyRoute }: KeyRule): boolean {
  return keysOnlyRoute === false || configs[REFUSE_KEYS_CONFIG] === 'true'
}

function mixed(digest: number, view: DataView, from: number, length: number): number {
  const end = from + length
  let [hash, at] = [digest ^ length, from]
  for (; at + 4 <= end; at += 4)
    hash = Math.imul((hash ^ (hash >>> 15)) + view.getInt32(at, true), 0x9e3779b1)
  for (; at < end; at++) hash = Math.imul((hash ^ (hash >>> 15)) + view.getUint8(at), 0x9e3779b1)
  return Math.imul(hash ^ (hash >>> 16), 0x85ebca6b)
}

function tooLarge(what: string, bytesMax: number): KafkaError {
  return new KafkaError(Code.MESSAGE_TOO_LARGE, `${what} may have at most ${bytesMax} bytes in a stream`)
}

/** All events of a batch. Records without a key go to the partition's first segment, and so keep their order. */
export function partOf(stored: Buffer, number: number, { hasEnvelopes, range }: Stream): Part {
  const batch = uncompressed(stored)
  const hashes: number[] = []
  for (const records = new Records(batch); records.next();) {
    const { keyAt, keyLength } = records
    hashes.push(
      keyLength < 0 ? range.low + JUST_ABOVE : routingKeyHash(routingKeyOf(batch, keyAt, keyAt + keyLength)),
    )
  }
  return { number, hashes, events: (hasEnvelopes ? envelopesOf(batch) : eventsOf(batch)).bytes }
}

/** How many of a part's events have no key, and their size. */
export function keylessIn({ events, hashes }: Part, { range }: Stream): [events: number, bytes: number] {
  const last = hashes.lastIndexOf(range.low + JUST_ABOVE)
  let [count, bytes] = [0, 0]
  for (let [nth, at] = [0, 0]; nth <= last; nth++) {
    const length = EVENT_HEADER_BYTES + events.readUInt32BE(at + 4)
    at += length
    if (hashes[nth] !== hashes[last]) continue
    count++
    bytes += length
  }
  return [count, bytes]
}

/** Divides a part among segments that are sorted by key. The events that none of them takes have the index -1. */
export function divide(part: Part, segments: readonly KeyRange[]): Map<number, Part> {
  const { number, events, hashes } = part
  const shares = new Map<number, { hashes: number[]; starts: number[]; bytes: number }>()
  let start = 0
  for (const hash of hashes) {
    // See `Route`.
    const next = firstIndexWhere(segments.length, (nth) => segments[nth]!.high >= hash)
    const low = segments[next]?.low ?? Infinity
    const index = low < hash || low === 0 ? next : -1
    const share = shares.get(index) ?? { hashes: [], starts: [], bytes: 0 }
    if (share.bytes === 0) shares.set(index, share)
    const bytes = EVENT_HEADER_BYTES + events.readUInt32BE(start + 4)
    share.hashes.push(hash)
    share.starts.push(start, start + bytes)
    share.bytes += bytes
    start += bytes
  }
  const parts = new Map<number, Part>()
  for (const [index, { hashes: own, starts, bytes }] of shares) {
    const target = shares.size === 1 ? events : Buffer.allocUnsafe(bytes)
    for (let [nth, at] = [0, 0]; target !== events && nth < starts.length; nth += 2)
      at = copy(events, starts[nth]!, starts[nth + 1]!, target, at)
    parts.set(index, { number, events: target, hashes: own })
  }
  return parts
}
