/** Decompresses the records of a batch, with a bound on the output. Millrace never compresses them. */
import { gunzipSync, zstdDecompressSync } from 'node:zlib'
// @ts-expect-error The package has no types.
import snappy from 'snappyjs'
import { Code, KafkaError } from './errors.ts'

/** The values of one batch are one append. */
export const RECORDS_BYTES_MAX: number = 12 * 1024 * 1024

const { uncompress } = snappy as { uncompress: (block: Buffer, bytesMax: number) => Uint8Array }
/** Java wraps Snappy's blocks in the framing of snappy-java. Other clients send one bare block. */
const SNAPPY_JAVA = Buffer.from('\x82SNAPPY\0', 'latin1')
const LZ4_MAGIC = 0x184d2204

const CODECS: readonly (((input: Buffer) => Buffer) | undefined)[] = [
  (input) => input,
  (input) => gunzipSync(input, { maxOutputLength: RECORDS_BYTES_MAX }),
  unsnappy,
  unlz4,
  (input) => zstdDecompressSync(input, { maxOutputLength: RECORDS_BYTES_MAX }),
]

/** Throws `KafkaError`. */
export function decompress(codec: number, input: Buffer): Buffer {
  const decode = CODECS[codec]
  if (decode === undefined)
    throw new KafkaError(Code.UNSUPPORTED_COMPRESSION_TYPE, `There is no compression type ${codec}`)
  try {
    return decode(input)
  } catch (cause) {
    const { code, message } = cause as Error & { code?: unknown }
    // Java's producer splits the batch when it gets this code.
    if (code === 'ERR_BUFFER_TOO_LARGE' || message.includes('too big'))
      throw new KafkaError(
        Code.MESSAGE_TOO_LARGE,
        `A batch decompresses to more than ${RECORDS_BYTES_MAX} bytes`,
      )
    throw new KafkaError(Code.INVALID_RECORD, `A batch cannot be decompressed: ${message}`, { cause })
  }
}

function unsnappy(input: Buffer): Buffer {
  const blocks: Uint8Array[] = []
  let left = RECORDS_BYTES_MAX
  const add = (block: Buffer): void => void (left -= blocks[blocks.push(uncompress(block, left)) - 1]!.length)
  if (!input.subarray(0, SNAPPY_JAVA.length).equals(SNAPPY_JAVA)) add(input)
  else
    for (let at = SNAPPY_JAVA.length + 8; at < input.length; )
      add(input.subarray(at + 4, (at += 4 + input.readUInt32BE(at))))
  return Buffer.concat(blocks)
}

/** See https://github.com/lz4/lz4/blob/dev/doc/lz4_Frame_format.md. The batch's CRC already covers what its checksums do. */
function unlz4(input: Buffer): Buffer {
  const flags = input.readUInt8(4)
  if (input.readUInt32LE(0) !== LZ4_MAGIC || (flags & 0xc1) !== 0x40)
    throw new Error('It is not an LZ4 frame')
  let output = Buffer.allocUnsafe(Math.min(4 * input.length, RECORDS_BYTES_MAX))
  let written = 0
  let at = flags & 0x08 ? 15 : 7
  const reserve = (bytes: number): void => {
    if (written + bytes <= output.length) return
    if (written + bytes > RECORDS_BYTES_MAX) throw new Error('The output is too big')
    const larger = Buffer.allocUnsafe(Math.min(2 * (written + bytes), RECORDS_BYTES_MAX))
    output.copy(larger, 0, 0, written)
    output = larger
  }
  const lengthOf = (nibble: number): number => {
    let length = nibble
    for (let byte = nibble === 15 ? 255 : 0; byte === 255; length += byte) byte = input.readUInt8(at++)
    return length
  }
  const copyLiterals = (length: number, end: number): void => {
    if (at + length > end) throw new Error('Literals exceed their block')
    reserve(length)
    if (length > 32) input.copy(output, written, at, at + length)
    else for (let nth = 0; nth < length; nth++) output[written + nth] = input[at + nth]!
    written += length
    at += length
  }
  for (let header; (header = input.readUInt32LE(at)) !== 0; at += flags & 0x10 ? 4 : 0) {
    const end = (at += 4) + (header & 0x7fffffff)
    if (end > input.length) throw new Error('A block exceeds the frame')
    if (header >= 2 ** 31) copyLiterals(end - at, end)
    while (at < end) {
      const token = input[at++]!
      copyLiterals(lengthOf(token >> 4), end)
      if (at === end) break
      const distance = input.readUInt16LE((at += 2) - 2)
      const length = 4 + lengthOf(token & 15)
      if (distance === 0 || distance > written || at > end) throw new Error('A match is out of range')
      reserve(length)
      // A match may overlap its own output.
      for (const until = written + length; written < until; written++)
        output[written] = output[written - distance]!
    }
  }
  return output.subarray(0, written)
}
