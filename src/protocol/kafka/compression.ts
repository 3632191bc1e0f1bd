/**
 * Decompresses the records of a batch, with a bound on the output. Millrace never compresses them. All codecs write to one buffer,
 * so a batch leaves nothing large to the garbage collector.
 */
import { gunzipSync, zstdDecompressSync } from 'node:zlib'
import { freeUnlessPooled } from '../../base/offload.ts'
import { viewOf } from '../segment/envelope.ts'
import { Code, KafkaError } from './errors.ts'

/** The values of one batch are one append. */
export const RECORDS_BYTES_MAX: number = 12 * 1024 * 1024

/** zlib's code for output beyond the limit. */
const TOO_LARGE = 'ERR_BUFFER_TOO_LARGE'
/** Java wraps Snappy's blocks in the framing of snappy-java. Other clients send one bare block. */
const SNAPPY_JAVA = Buffer.from('\x82SNAPPY\0', 'latin1')
const LZ4_MAGIC = 0x184d2204
/** A native copy takes longer to start than a loop takes for this many bytes. */
const LOOP_BYTES_MAX = 256
/** A loop copies this many bytes in each step, so it reads and writes beyond its end. */
const STEP_BYTES = 16
const INPUT_AT = RECORDS_BYTES_MAX + STEP_BYTES

/**
 * The output, and behind it the input of Snappy and LZ4. Their loops are several times faster in one buffer that is a constant.
 * Its pages take memory only once a batch has filled them.
 */
const WORK = Buffer.allocUnsafeSlow(2 * INPUT_AT)
const VIEW = viewOf(WORK)

/** Each returns the length of its output. */
const CODECS: readonly (((input: Buffer) => number) | undefined)[] = [
  undefined,
  (input) => unzip(gunzipSync, input),
  unsnappy,
  unlz4,
  (input) => unzip(zstdDecompressSync, input),
]

/** Counts the calls of `decompress`. */
let turn = 0

/** The bytes from `decompress` are valid while this returns what it did right after that call. */
export function decompressionTurn(): number {
  return turn
}

/** The next call overwrites the result. Throws `KafkaError`. */
export function decompress(codec: number, input: Buffer): Buffer {
  const decode = CODECS[codec]
  if (decode === undefined)
    throw new KafkaError(Code.UNSUPPORTED_COMPRESSION_TYPE, `There is no compression type ${codec}`)
  turn++
  try {
    return WORK.subarray(0, decode(input))
  } catch (cause) {
    const { code, message } = cause as Error & { code?: unknown }
    // Java's producer splits the batch when it gets this code.
    if (code === TOO_LARGE)
      throw new KafkaError(
        Code.MESSAGE_TOO_LARGE,
        `A batch decompresses to more than ${RECORDS_BYTES_MAX} bytes`,
      )
    throw new KafkaError(Code.INVALID_RECORD, `A batch cannot be decompressed: ${message}`, { cause })
  }
}

/** zlib cannot write to a given buffer. Output that fits into one chunk leaves no other behind. */
function unzip(decode: typeof zstdDecompressSync, input: Buffer): number {
  const chunkSize = Math.min(32 * 1024 + 16 * input.length, 2 * 1024 * 1024)
  const bytes = decode(input, { maxOutputLength: RECORDS_BYTES_MAX, chunkSize })
  const length = bytes.copy(WORK)
  freeUnlessPooled(bytes)
  return length
}

/** Copies input to `INPUT_AT`, and returns its end there. A decoder that reads beyond that finds nothing of an earlier batch. */
function load(input: Buffer, at: number, length: number): number {
  if (length > input.length - at) throw new Error('A block exceeds the frame')
  if (length > RECORDS_BYTES_MAX) throw tooLarge()
  const end = INPUT_AT + input.copy(WORK, INPUT_AT, at, at + length)
  VIEW.setBigInt64(end, 0n)
  return end
}

/** Snappy and LZ4 both consist of literals and of matches in the earlier output. Returns the new end of the output. */
function literals(at: number, end: number, to: number, length: number): number {
  if (length > end - at) throw new Error('Literals exceed their block')
  if (length > RECORDS_BYTES_MAX - to) throw tooLarge()
  if (length > LOOP_BYTES_MAX) WORK.copyWithin(to, at, at + length)
  else copySteps(at, to, length)
  return to + length
}

/** A match may overlap its own output. */
function match(distance: number, to: number, length: number): number {
  if (distance === 0 || distance > to) throw new Error('A match is out of range')
  if (length > RECORDS_BYTES_MAX - to) throw tooLarge()
  if (distance >= 8) copySteps(to - distance, to, length)
  else for (let at = to; at < to + length; at++) WORK[at] = WORK[at - distance]!
  return to + length
}

/** Most copies take one step, so the processor foresees their end. Optimized code allocates no BigInt. */
function copySteps(from: number, to: number, length: number): void {
  const end = to + length
  do {
    VIEW.setBigInt64(to, VIEW.getBigInt64(from, true), true)
    VIEW.setBigInt64(to + 8, VIEW.getBigInt64(from + 8, true), true)
    from += STEP_BYTES
    to += STEP_BYTES
  } while (to < end)
}

function tooLarge(): Error {
  return Object.assign(new Error('Too large'), { code: TOO_LARGE })
}

function unsnappy(input: Buffer): number {
  if (!input.subarray(0, SNAPPY_JAVA.length).equals(SNAPPY_JAVA))
    return input.length === 0 ? 0 : snappyBlock(load(input, 0, input.length), 0)
  let to = 0
  for (let at = SNAPPY_JAVA.length + 8; at < input.length;) {
    const length = input.readUInt32BE(at)
    to = snappyBlock(load(input, at + 4, length), to)
    at += 4 + length
  }
  return to
}

/** See https://github.com/google/snappy/blob/main/format_description.txt. */
function snappyBlock(end: number, to: number): number {
  let at = INPUT_AT
  let expected = to
  for (let byte = 0x80, factor = 1; byte >= 0x80; factor *= 128) {
    byte = VIEW.getUint8(at++)
    expected += (byte & 0x7f) * factor
  }
  while (at < end) {
    const tag = VIEW.getUint8(at++)
    const kind = tag & 3
    const high = tag >> 2
    if (kind === 0) {
      const length = 1 + (high < 60 ? high : WORK.readUIntLE(at, high - 59))
      if (high >= 60) at += high - 59
      to = literals(at, end, to, length)
      at += length
      continue
    }
    const near = kind === 1 ? ((high >> 3) << 8) | WORK[at]! : VIEW.getUint16(at, true)
    to = match(kind === 3 ? WORK.readUInt32LE(at) : near, to, kind === 1 ? (high & 7) + 4 : high + 1)
    at += 1 << (kind - 1)
  }
  if (at !== end || to !== expected) throw new Error('The length of a block is wrong')
  return to
}

/** See https://github.com/lz4/lz4/blob/dev/doc/lz4_Frame_format.md. The batch's CRC already covers what its checksums do. */
function unlz4(input: Buffer): number {
  const flags = input.readUInt8(4)
  if (input.readUInt32LE(0) !== LZ4_MAGIC || (flags & 0xc1) !== 0x40)
    throw new Error('It is not an LZ4 frame')
  for (let at = flags & 0x08 ? 15 : 7, to = 0; ; at += flags & 0x10 ? 4 : 0) {
    const header = input.readInt32LE(at)
    if (header === 0) return to
    const length = header & 0x7fffffff
    const end = load(input, at + 4, length)
    to = header < 0 ? literals(INPUT_AT, end, to, length) : lz4Block(end, to)
    at += 4 + length
  }
}

function lz4Block(end: number, to: number): number {
  for (let at = INPUT_AT; at < end;) {
    const token = VIEW.getUint8(at++)
    let length = token >> 4
    if (length === 15) for (let byte = 255; byte === 255; length += byte) byte = VIEW.getUint8(at++)
    to = literals(at, end, to, length)
    at += length
    if (at === end) break
    const distance = VIEW.getUint16(at, true)
    at += 2
    length = token & 15
    if (length === 15) for (let byte = 255; byte === 255; length += byte) byte = VIEW.getUint8(at++)
    if (at > end) throw new Error('A match exceeds its block')
    to = match(distance, to, 4 + length)
  }
  return to
}
