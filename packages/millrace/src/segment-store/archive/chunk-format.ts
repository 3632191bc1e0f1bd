/** The names and the bytes of chunks. See docs/formats/chunks.md. */
import { crc32 } from 'node:zlib'
import type { ByteRange } from '../../base/object-store.ts'
import { parsePartitionSegment } from '../../protocol/kafka/topics.ts'
import { parseSegmentName, type StreamName } from '../../protocol/names.ts'
import type { Chunk } from '../state/chunks.ts'
import { formOf, type Segment } from '../state/segment.ts'
import { Form } from '../../protocol/segment/segment-attributes.ts'

export const CHUNK_BLOCK_BYTES: number = 64 * 1024
export const STREAMS_PREFIX = 'streams/'

const MAGIC = 'MRCK'
const VERSION = 1
const HEADER_BYTES = 64
const CRC_BYTES = 4
const STORED_BLOCK_BYTES = CHUNK_BLOCK_BYTES + CRC_BYTES
/** The most containers that a store can have. */
const CONTAINERS_MAX = 4096

const CHUNK_NAME = /^streams\/[^/]+\/[^/]+\/\d{10}-\d{10}-(\d{16})\/(\d{16})-(\d{16})-(\d{10})(-c)?$/

/** The part of a chunk that is in its name. */
export type NamedChunk = Omit<Chunk, 'isCut'>

export function streamPrefix(scope: string, stream: string): string {
  return `${STREAMS_PREFIX}${[scope, stream].map((name) => name.replace(/^\./, '%2E')).join('/')}/`
}

/** The directory of the stream that a chunk belongs to. */
export function prefixOfChunk(name: string): string {
  return `${name.split('/', 3).join('/')}/`
}

export function streamOfPrefix(prefix: string): StreamName {
  const [, scope = '', stream = ''] = prefix.replaceAll('/%2E', '/.').split('/')
  return { scope, stream }
}

/** Undefined for an object that is not a chunk. */
export function parseChunkName(name: string): (NamedChunk & { container: number; id: number }) | undefined {
  const match = CHUNK_NAME.exec(name)
  if (match === null) return undefined
  const [segment, from, to, term] = match.slice(1, 5).map(Number) as [number, number, number, number]
  const [container, id] = [segment % CONTAINERS_MAX, Math.floor(segment / CONTAINERS_MAX)]
  return { container, id, from, to, term, continues: match[5] !== undefined }
}

/** The size of a chunk's object. */
export function storedBytesOf({ from, to }: ByteRange): number {
  return HEADER_BYTES + to - from + CRC_BYTES * Math.ceil((to - from) / CHUNK_BLOCK_BYTES)
}

/** Where the block that starts at this offset of the segment lies in the object. */
export function positionOfBlock(chunk: ByteRange, offset: number): number {
  return HEADER_BYTES + ((offset - chunk.from) / CHUNK_BLOCK_BYTES) * STORED_BLOCK_BYTES
}

function prefixOfSegment(name: string, id: number): string {
  const partition = parsePartitionSegment(name)
  // Jobs that read a stream's directory must find only its events there.
  const { scope, stream, epoch, number } =
    partition === undefined
      ? parseSegmentName(name)
      : { scope: partition.scope, stream: `${partition.stream}_kafka`, epoch: 0, number: partition.home }
  return `${streamPrefix(scope, stream)}${padded(epoch, 10)}-${padded(number, 10)}-${padded(id, 16)}/`
}

/** What a stored chunk tells about its segment. */
interface Directory {
  readonly id: number
  readonly prefix: string
  readonly hasEnvelopes: boolean
}

/** The chunks of one segment. */
export class ChunkFormat {
  /** The directory of its chunks. */
  readonly prefix: string
  /** The store id and the segment id, as in the header. */
  readonly #identity = Buffer.alloc(16)
  /** Readers of the archive have no other way to learn it. */
  readonly #hasEnvelopes: boolean

  /** `storeId` is the public half, in hexadecimal. Users can download chunks, so they must not have the secret half. */
  constructor(
    storeId: string,
    container: number,
    segment: Pick<Segment, 'id' | 'name' | 'attributes'> | Directory,
  ) {
    const id = segment.id * CONTAINERS_MAX + container
    this.#hasEnvelopes = 'prefix' in segment ? segment.hasEnvelopes : formOf(segment) === Form.envelopes
    this.prefix = 'prefix' in segment ? segment.prefix : prefixOfSegment(segment.name, id)
    this.#identity.write(storeId, 'hex')
    this.#identity.writeBigUInt64BE(BigInt(id), 8)
  }

  /** For a tool that has a chunk's name, but not its segment. Only the object's header says if it holds envelopes. */
  static ofObject(storeId: string, name: string, object?: Buffer): ChunkFormat {
    const { container, id } = parseChunkName(name)!
    const prefix = name.slice(0, name.lastIndexOf('/') + 1)
    return new ChunkFormat(storeId, container, { id, prefix, hasEnvelopes: ((object?.[7] ?? 0) & 2) !== 0 })
  }

  nameOf({ from, to, term, continues }: NamedChunk): string {
    return `${this.prefix}${padded(from, 16)}-${padded(to, 16)}-${padded(term, 10)}${continues ? '-c' : ''}`
  }

  /** Returns the object with its header. Fill each block, then call `seal` for it. */
  allocate(chunk: NamedChunk, about: { eventsBefore: number; firstMs: number; lastMs: number }): Buffer {
    const object = Buffer.allocUnsafeSlow(storedBytesOf(chunk))
    object.set(this.#headerStart(chunk))
    object.writeBigUInt64BE(BigInt(Math.round(about.eventsBefore)), 40)
    object.writeUIntBE(Math.floor(about.firstMs), 48, 6)
    object.writeUIntBE(Math.ceil(about.lastMs), 54, 6)
    object.writeUInt32BE(crc32(object.subarray(0, HEADER_BYTES - CRC_BYTES)), HEADER_BYTES - CRC_BYTES)
    return object
  }

  /** Whether the object begins with an intact header of this chunk. */
  hasHeader(object: Buffer, chunk: NamedChunk): boolean {
    const [start, end] = [this.#headerStart(chunk), HEADER_BYTES - CRC_BYTES]
    return (
      object.length >= HEADER_BYTES &&
      start.equals(object.subarray(0, start.length)) &&
      object.readUInt32BE(end) === crc32(object.subarray(0, end))
    )
  }

  /** Turns the intact object of a longer chunk with the same start into that of `chunk`, in place. */
  shorten(longer: Buffer, chunk: NamedChunk): Buffer {
    const object = longer.subarray(0, storedBytesOf(chunk))
    object.set(this.#headerStart(chunk))
    object.writeUInt32BE(crc32(object.subarray(0, HEADER_BYTES - CRC_BYTES)), HEADER_BYTES - CRC_BYTES)
    this.seal(object, chunk, chunk.to - 1 - ((chunk.to - 1 - chunk.from) % CHUNK_BLOCK_BYTES))
    return object
  }

  /** The part of an object that holds the block at this offset of the segment. */
  blockOf(object: Buffer, chunk: ByteRange, offset: number): Buffer {
    const position = positionOfBlock(chunk, offset)
    return object.subarray(position, position + Math.min(CHUNK_BLOCK_BYTES, chunk.to - offset))
  }

  seal(object: Buffer, chunk: ByteRange, offset: number): void {
    const block = this.blockOf(object, chunk, offset)
    object.writeUInt32BE(this.#crcOf(block, offset), positionOfBlock(chunk, offset) + block.length)
  }

  /** The part of the object with the blocks of `range`, which starts at a block, and ends at one or with the chunk. */
  storedRange(chunk: ByteRange, range: ByteRange): ByteRange {
    return { from: positionOfBlock(chunk, range.from), to: storedBytesOf({ from: chunk.from, to: range.to }) }
  }

  /**
   * The blocks of `range`, given the bytes of its `storedRange`. A corrupt or missing block is undefined. The last stored
   * block is short if a repair has put back an earlier version of the chunk.
   */
  checkedBlocks(stored: Buffer, range: ByteRange): (Buffer | undefined)[] {
    const blocks: (Buffer | undefined)[] = []
    for (
      let offset = range.from, at = 0;
      offset < range.to;
      offset += CHUNK_BLOCK_BYTES, at += STORED_BLOCK_BYTES
    ) {
      const end = Math.min(at + Math.min(CHUNK_BLOCK_BYTES, range.to - offset), stored.length - CRC_BYTES)
      const block = stored.subarray(at, end)
      const isIntact = end > at && stored.readUInt32BE(end) === this.#crcOf(block, offset)
      blocks.push(isIntact ? block : undefined)
    }
    return blocks
  }

  /** The fields of the header that the name and the segment determine. */
  #headerStart({ from, to, continues }: NamedChunk): Buffer {
    const start = Buffer.alloc(40)
    start.write(MAGIC, 'latin1')
    start.writeUInt16BE(VERSION, 4)
    start.writeUInt16BE((continues ? 1 : 0) | (this.#hasEnvelopes ? 2 : 0), 6)
    start.set(this.#identity, 8)
    start.writeBigUInt64BE(BigInt(from), 24)
    start.writeBigUInt64BE(BigInt(to), 32)
    return start
  }

  #crcOf(block: Buffer, offset: number): number {
    const position = Buffer.allocUnsafe(8)
    position.writeBigUInt64BE(BigInt(offset))
    return crc32(block, crc32(position, crc32(this.#identity)))
  }
}

export function padded(value: number, digits: number): string {
  return String(value).padStart(digits, '0')
}

/** A take-over jumps to the next multiple of this. Chunks from before and after it may differ at the same offset. */
export const TERMS_PER_HISTORY = 1_000_000

export function historyOf(term: number): number {
  return Math.floor(term / TERMS_PER_HISTORY)
}
