/** The index and the blocks of a chunk, which follow its header. See docs/formats/chunks.md. */
import { crc32 } from 'node:zlib'
import type { ByteRange } from '../../base/object-store.ts'
import type { Zstd } from '../../base/zstd.ts'

export const HEADER_BYTES = 64
export const CHUNK_BLOCK_BYTES: number = 64 * 1024

const ENTRY_BYTES = 16
/** A smaller saving is not worth a decompression at every read. */
const SAVING_MIN = 1 / 16
/** Copying and checksumming this many blocks takes the event loop less than a millisecond. */
const BATCH_BLOCKS = 16

/** An entry of the index. `from` and `to` are positions in the object. */
export interface BlockEntry extends ByteRange {
  /** In the segment. */
  readonly offset: number
  /** Before compression. */
  readonly length: number
  readonly crc: number
}

/** A block that has passed its checksum. It is compressed if `stored` is shorter than `length`. */
export interface StoredBlock {
  readonly stored: Buffer
  readonly length: number
}

/** The size of the header and the index. */
export function indexEndOf({ from, to }: ByteRange): number {
  return HEADER_BYTES + ENTRY_BYTES * Math.ceil((to - from) / CHUNK_BLOCK_BYTES)
}

/** The size of a chunk's object if no block is compressed. */
export function objectBytesMaxOf(chunk: ByteRange): number {
  return indexEndOf(chunk) + chunk.to - chunk.from
}

/**
 * The entries of the blocks in `range`, which starts at a block. `start` is the start of the object. A missing or impossible
 * entry is undefined. The others can still be wrong: only the checksum of its block verifies an entry.
 */
export function entriesOf(
  start: Buffer,
  chunk: ByteRange,
  range: ByteRange = chunk,
): (BlockEntry | undefined)[] {
  return Array.from({ length: Math.ceil((range.to - range.from) / CHUNK_BLOCK_BYTES) }, (_, nth) => {
    const offset = range.from + nth * CHUNK_BLOCK_BYTES
    const at = indexEndOf({ from: chunk.from, to: offset })
    if (at + ENTRY_BYTES > start.length) return undefined
    const from = start.readUInt32BE(at)
    const to = from + start.readUInt32BE(at + 4)
    const length = start.readUInt32BE(at + 8)
    const isPossible =
      from < to &&
      to <= Math.min(from + length, objectBytesMaxOf(chunk)) &&
      length <= Math.min(CHUNK_BLOCK_BYTES, chunk.to - offset)
    return isPossible ? { from, to, offset, length, crc: start.readUInt32BE(at + 12) } : undefined
  })
}

/** `seed` is the checksum of the ids of the store and the segment. */
export function crcOf(seed: number, offset: number, { stored, length }: StoredBlock): number {
  const place = Buffer.allocUnsafe(12)
  place.writeBigUInt64BE(BigInt(offset))
  place.writeUInt32BE(length, 8)
  return crc32(stored, crc32(place, seed))
}

/** Compresses the bytes after the index in place, and fills the index. Resolves with the part of `object` that is left. */
export async function compressBlocks(
  zstd: Zstd,
  seed: number,
  chunk: ByteRange,
  object: Buffer,
): Promise<Buffer> {
  let [offset, position] = [chunk.from, indexEndOf(chunk)]
  const inputs: Buffer[] = []
  for (let at = position; at < object.length; at += CHUNK_BLOCK_BYTES)
    inputs.push(object.subarray(at, at + CHUNK_BLOCK_BYTES))
  while (inputs.length > 0) {
    const blocks = inputs
      .splice(0, BATCH_BLOCKS)
      .map((input) => ({ input, outputBytesMax: Math.floor(input.length * (1 - SAVING_MIN)) }))
    const outputs = await zstd({ action: 'compress', blocks })
    for (const [nth, { input }] of blocks.entries()) {
      const [stored, length] = [outputs[nth] ?? input, input.length]
      let at = indexEndOf({ from: chunk.from, to: offset })
      for (const field of [position, stored.length, length, crcOf(seed, offset, { stored, length })])
        at = object.writeUInt32BE(field, at)
      position += stored.copy(object, position)
      offset += length
    }
  }
  return object.subarray(0, position)
}

/** The segment's bytes in each block. Undefined for a block that is undefined, or does not decompress to its length. */
export async function decompressBlocks(
  zstd: Zstd,
  blocks: readonly (StoredBlock | undefined)[],
): Promise<(Buffer | undefined)[]> {
  const compressed = blocks.filter((block) => block !== undefined).filter(isCompressed)
  if (compressed.length === 0) return blocks.map((block) => block?.stored)
  const outputs = await zstd({
    action: 'decompress',
    blocks: compressed.map(({ stored, length }) => ({ input: stored, outputBytesMax: length })),
  })
  return blocks.map((block) => {
    // Without the copy, one such block would keep the whole download in memory.
    const bytes = block && (isCompressed(block) ? outputs.shift() : Buffer.from(block.stored))
    return bytes?.length === block?.length ? bytes : undefined
  })
}

function isCompressed({ stored, length }: StoredBlock): boolean {
  return stored.length < length
}
