/** The hashes of routing keys and segment names. They must match Pravega's clients and servers bit for bit. */
import { isUtf8 } from 'node:buffer'
import { assert } from '../base/assert.ts'
import { type Hash128, murmur3OfAscii, murmur3OfText } from './murmur3.ts'
import { primarySegmentName } from './names.ts'

const EVENT_ROUTER = javaHashCode('EventRouter')
const CONTAINER_MAPPER = javaHashCode('SegmentToContainerMapper')

/** The position of a routing key in the key space [0, 1). */
export function routingKeyHash(key: string): number {
  return fraction(murmur3OfText(key, EVENT_ROUTER))
}

/** The same for a stored key. Most are ASCII, and need no string. */
export function routingKeyHashOfBytes(data: Buffer, from = 0, to: number = data.length): number {
  const hash = murmur3OfAscii(data, from, to, EVENT_ROUTER)
  return hash === undefined ? routingKeyHash(routingKeyOf(data, from, to)) : fraction(hash)
}

/**
 * The routing key of a stored key. Decoding would make many binary keys equal, so a key that is not UTF-8 gets one character for
 * each byte. The lone surrogate before them is in no decoded text. See docs/formats/envelopes.md.
 */
export function routingKeyOf(key: string | Buffer, from = 0, to: number = key.length): string {
  if (typeof key === 'string') return key
  const text = key.toString('utf8', from, to)
  const isText = !text.includes('\ufffd') || isUtf8(key.subarray(from, to))
  return isText ? text : `\ud800${key.toString('latin1', from, to)}`
}

/** The container of a segment: a number from 0 up to, but not including, `containerCount`. */
export function containerOf(segmentName: string, containerCount: number): number {
  assert(Number.isInteger(containerCount) && containerCount > 0, 'There are containers')
  const { firstHigh, firstLow } = murmur3OfText(primarySegmentName(segmentName), CONTAINER_MAPPER)
  return consistentHash(firstHigh, firstLow, containerCount)
}

/** Java's `String.hashCode`. */
export function javaHashCode(text: string): number {
  let hash = 0
  for (let at = 0; at < text.length; at++) hash = (Math.imul(hash, 31) + text.charCodeAt(at)) | 0
  return hash
}

/** The upper 52 bits of the first half, as a fraction in [0, 1). */
function fraction({ firstHigh, firstLow }: Hash128): number {
  return ((firstHigh >>> 0) * 2 ** 20 + (firstLow >>> 12)) / 2 ** 52
}

/** Guava's consistent hash: when a bucket is added, inputs move only into the new one. */
function consistentHash(high: number, low: number, buckets: number): number {
  // A linear congruential generator draws the buckets to which the input moves as buckets are added. BigInt is fast enough:
  // the hash is computed once for each segment that is opened.
  let state = (BigInt(high) << 32n) | BigInt(low >>> 0)
  let bucket = 0
  for (;;) {
    state = BigInt.asUintN(64, state * 2862933555777941757n + 1n)
    const draw = (Number(state >> 33n) + 1) / 2 ** 31
    const next = Math.floor((bucket + 1) / draw)
    if (next >= buckets) return bucket
    bucket = next
  }
}
