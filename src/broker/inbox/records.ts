/** Checks a producer's batch for a stream. */
import { routingKeyHashOfBytes } from '../../protocol/hash.ts'
import type { MeasuredBatch } from '../../protocol/kafka/batch-events.ts'
import { type BatchHeader, type Records, VALUE_BYTES_MAX } from '../../protocol/kafka/batch.ts'
import { badRecords, Code, InvalidRecordsError, KafkaError } from '../../protocol/kafka/errors.ts'
import { REFUSE_KEYS_CONFIG, type Topic } from '../../protocol/kafka/topics.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { writtenScopedName } from '../../protocol/names.ts'
import { ENVELOPE_BYTES, METADATA_BYTES_MAX, viewOf } from '../../protocol/segment/envelope.ts'
import { APPEND_BYTES_MAX } from '../../segment-store/limits.ts'
import { type Conversion, payloadBytesOf } from './parts.ts'

/** A delivery takes no further batch once its events have this size. With the last batch, they fit into one append. */
export const ROUND_BYTES: number = 4 * 1024 * 1024
const BATCH_EVENTS_BYTES_MAX = APPEND_BYTES_MAX - ROUND_BYTES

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
  /** Of the keys and values. It leaves out the timestamps, because a client may set new ones for a retry. 0 without a producer id. */
  readonly digest: number
  /** The distinct hashes of the first keys. Empty outside a transaction. */
  readonly hashes: readonly number[]
}

/** Checks every record of a batch that has passed `checkBatch`, and notes it in the `conversion`. Throws `KafkaError`. */
export function checkForStream(
  records: Records,
  { isTransactional, producerId }: BatchHeader,
  { topic, hasEnvelopes }: { readonly topic: KeyRule; readonly hasEnvelopes: boolean },
  conversion?: Conversion,
): CheckedBatch {
  const view = viewOf(records.input)
  const hashes = isTransactional ? new Set<number>() : undefined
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
    const payloadBytes = payloadBytesOf(records, hasEnvelopes)
    if (metadataBytes > METADATA_BYTES_MAX && hasEnvelopes)
      throw tooLarge('The key and headers of a record', METADATA_BYTES_MAX)
    if (payloadBytes > VALUE_BYTES_MAX) throw tooLarge('A record', VALUE_BYTES_MAX - ENVELOPE_BYTES)
    eventBytes += EVENT_HEADER_BYTES + payloadBytes
    if (producerId >= 0) digest = mixed(mixed(digest, view, keyAt, keyLength), view, valueAt, valueLength)
    if (hashes !== undefined && keyLength >= 0 && hashes.size < CLAIMED_KEYS.each)
      hashes.add(routingKeyHashOfBytes(records.input, keyAt, keyAt + keyLength))
    conversion?.note()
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
    hashes: [...(hashes ?? [])],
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
