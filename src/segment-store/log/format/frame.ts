/**
 * The on-disk frame (docs/formats/log.md): header, block table, metadata, block bytes, zero padding to the next page.
 *
 * Recovery scans corrupt files for frames, so a header must prove that it belongs where it was found. Its checksum
 * covers the store id, file number and position. Stale frames in a recycled file, or a log stored inside an event, are
 * therefore never mistaken for frames.
 */
import { crc32 } from 'node:zlib'
import { AssertionError, assert } from '../../../base/assert.ts'
import { readSafeInt64, roundUp, shortLived, writeSafeInt64, writeWord } from '../../../base/parsing/bytes.ts'
import { blockCrc } from './block-crc.ts'
import { BLOCK_BYTES_MAX, type Frame, FRAME_BLOCKS_MAX, FRAME_BYTES_MAX } from '../durable-log.ts'

/** Frames are aligned to this, so that a torn write cannot corrupt an earlier frame. */
export const PAGE_BYTES = 4096
export const HEADER_BYTES = 128
export const ENTRY_BYTES = 24

/** The container number in fields that name no container. */
export const NO_CONTAINER = 0xffff_ffff

const MAGIC = 0x4d72_4672
const EXTENT_MAX = 2 ** 48 - 1

/**
 * An end marker is a bare header that carries a newer `durableThrough`. It uses up no sequence, so losing one leaves no
 * gap.
 */
const FLAG_MARKER = 1
/** The end marker written by `close`: no frame of this epoch follows. */
const FLAG_LAST = 2
const FLAGS_KNOWN = FLAG_MARKER | FLAG_LAST

export interface FrameHeader {
  readonly kind: 'frame' | 'mark' | 'last-mark'
  readonly container: number
  readonly fileNumber: number
  /** Position of the header in its file. */
  readonly position: number
  readonly epoch: number
  /** The first sequence of the epoch. Frames of earlier epochs are invalid from this sequence on. */
  readonly epochStart: number
  /** Numbers all frames of the log from 1, without gaps. An end marker has the sequence of the next frame. */
  readonly sequence: number
  /** Frames up to this sequence were fsynced when the header was built. */
  readonly durableThrough: number
  /** Sequence of the container's previous frame; 0 if none was written or replayed by this process. */
  readonly containerPrevious: number
  /** Container of the previous frame in the log. Identifies the owner if that frame is lost. */
  readonly previousContainer: number
  readonly blockCount: number
  readonly metadataBytes: number
  readonly tableCrc: number
  readonly metadataCrc: number
  /** Without padding. */
  readonly totalBytes: number
  /** Recovery keeps this frame only together with the next one. */
  readonly isLinked: boolean
}

/** The header fields that do not come from the frame itself. */
export type FramePosition = Pick<
  FrameHeader,
  | 'container'
  | 'fileNumber'
  | 'position'
  | 'epoch'
  | 'epochStart'
  | 'sequence'
  | 'durableThrough'
  | 'containerPrevious'
  | 'previousContainer'
>

/** The fields that an end marker has too. */
type HeaderPosition = Omit<FramePosition, 'container' | 'containerPrevious'>

/** Checks that a frame is within the limits, and returns its length without padding. */
export function measureFrame(frame: Frame): number {
  const { blocks } = frame
  assert(blocks.length <= FRAME_BLOCKS_MAX, 'A frame has at most FRAME_BLOCKS_MAX blocks')
  let bytes = HEADER_BYTES + blocks.length * ENTRY_BYTES + frame.metadata.length
  for (const block of blocks) {
    const { length } = block.bytes
    if (length < 1 || length > BLOCK_BYTES_MAX)
      throw new AssertionError(`A block of ${length} bytes, at most ${BLOCK_BYTES_MAX}`)
    assert(Number.isSafeInteger(block.extent), 'The number of an extent is an integer')
    assert(block.extent >= 1 && block.extent <= EXTENT_MAX, 'The number of an extent is from 1 to EXTENT_MAX')
    assert(Number.isSafeInteger(block.offset + length) && block.offset >= 0, 'A block lies at safe offsets')
    bytes += length
  }
  assert(bytes <= FRAME_BYTES_MAX, 'A frame has at most FRAME_BYTES_MAX bytes')
  return bytes
}

/** Encodes the header and the block table. */
export function encodeHead(
  frame: Frame,
  place: FramePosition,
  options: { storeId: Buffer; totalBytes: number; isLinked?: boolean },
): Buffer {
  const { blocks, metadata } = frame
  const head = shortLived(HEADER_BYTES + blocks.length * ENTRY_BYTES)
  let at = HEADER_BYTES
  for (const block of blocks) {
    at = writeSafeInt64(head, block.extent, at)
    at = writeSafeInt64(head, block.offset, at)
    at = writeWord(head, block.bytes.length, at)
    at = writeWord(head, blockCrc(place.container, block), at)
  }
  writeHeader(head, options.storeId, place, {
    kind: 'frame',
    container: place.container,
    containerPrevious: place.containerPrevious,
    blockCount: blocks.length,
    metadataBytes: metadata.length,
    tableCrc: crc32(head.subarray(HEADER_BYTES)),
    metadataCrc: crc32(metadata),
    totalBytes: options.totalBytes,
    isLinked: options.isLinked === true,
  })
  return head
}

/** Encodes an end marker, a page that only records how far the log is durable. Pass `page` to reuse a buffer. */
export function encodeMarker(
  place: HeaderPosition,
  options: { storeId: Buffer; last: boolean },
  page: Buffer = Buffer.alloc(PAGE_BYTES),
): Buffer {
  writeHeader(page, options.storeId, place, {
    kind: options.last ? 'last-mark' : 'mark',
    container: NO_CONTAINER,
    containerPrevious: 0,
    blockCount: 0,
    metadataBytes: 0,
    tableCrc: 0,
    metadataCrc: 0,
    totalBytes: HEADER_BYTES,
    isLinked: false,
  })
  return page
}

/** Takes the header in two parts, to save an allocation per frame. A complete header can be passed as both. */
export function writeHeader(
  target: Buffer,
  storeId: Buffer,
  place: HeaderPosition,
  rest: Omit<FrameHeader, keyof HeaderPosition>,
): void {
  const last = rest.kind === 'last-mark' ? FLAG_LAST : 0
  target.writeUInt32BE(MAGIC, 0)
  target.writeUInt32BE((rest.kind === 'frame' ? 0 : FLAG_MARKER) | last, 8)
  target.writeUInt32BE(rest.container, 12)
  target.set(storeId, 16)
  writeSafeInt64(target, place.fileNumber, 32)
  writeSafeInt64(target, place.position, 40)
  writeSafeInt64(target, place.epoch, 48)
  writeSafeInt64(target, place.epochStart, 56)
  writeSafeInt64(target, place.sequence, 64)
  writeSafeInt64(target, place.durableThrough, 72)
  writeSafeInt64(target, rest.containerPrevious, 80)
  target.writeUInt32BE(place.previousContainer, 88)
  target.writeUInt32BE(rest.blockCount, 92)
  target.writeUInt32BE(rest.metadataBytes, 96)
  target.writeUInt32BE(rest.tableCrc, 100)
  target.writeUInt32BE(rest.metadataCrc, 104)
  target.writeUInt32BE(rest.totalBytes, 108)
  target[112] = rest.isLinked ? 1 : 0
  for (let at = 113; at < HEADER_BYTES; at++) target[at] = 0
  target.writeUInt32BE(crc32(target.subarray(8, HEADER_BYTES)), 4)
}

/** A cheap filter for scans over thousands of pages. */
export function mayHaveHeader(source: Buffer, position: number): boolean {
  return source[position] === MAGIC >>> 24
}

/** The header at the start of `source`; undefined if there is none, or if it belongs to another file or position. */
export function readHeader(
  source: Buffer,
  expected: { storeId: Buffer; fileNumber: number; position: number; fileBytes: number },
): FrameHeader | undefined {
  if (source.length < HEADER_BYTES || source.readUInt32BE(0) !== MAGIC) return undefined
  if (source.readUInt32BE(4) !== crc32(source.subarray(8, HEADER_BYTES))) return undefined
  if (source.compare(expected.storeId, 0, 16, 16, 32) !== 0) return undefined
  const flags = source.readUInt32BE(8)
  const header: FrameHeader = {
    kind: (flags & FLAG_LAST) !== 0 ? 'last-mark' : (flags & FLAG_MARKER) !== 0 ? 'mark' : 'frame',
    container: source.readUInt32BE(12),
    fileNumber: readSafeInt64(source, 32) ?? -1,
    position: readSafeInt64(source, 40) ?? -1,
    epoch: readSafeInt64(source, 48) ?? -1,
    epochStart: readSafeInt64(source, 56) ?? -1,
    sequence: readSafeInt64(source, 64) ?? -1,
    durableThrough: readSafeInt64(source, 72) ?? -1,
    containerPrevious: readSafeInt64(source, 80) ?? -1,
    previousContainer: source.readUInt32BE(88),
    blockCount: source.readUInt32BE(92),
    metadataBytes: source.readUInt32BE(96),
    tableCrc: source.readUInt32BE(100),
    metadataCrc: source.readUInt32BE(104),
    totalBytes: source.readUInt32BE(108),
    isLinked: source[112] === 1,
  }
  if (header.fileNumber !== expected.fileNumber || header.position !== expected.position) return undefined
  if ((flags & ~FLAGS_KNOWN) !== 0 || !isValid(header, expected.fileBytes)) return undefined
  return header
}

/** A header with a valid checksum was written by Millrace. This catches bugs in it before memory is allocated. */
function isValid(header: FrameHeader, fileBytes: number): boolean {
  const { epoch, epochStart, sequence, durableThrough, containerPrevious, totalBytes } = header
  if (epoch < 1 || epochStart < 1 || sequence < epochStart) return false
  if (durableThrough < 0 || durableThrough >= sequence) return false
  if (containerPrevious < 0 || containerPrevious >= sequence) return false
  if (header.blockCount > FRAME_BLOCKS_MAX || totalBytes > FRAME_BYTES_MAX) return false
  if (header.position + totalBytes > fileBytes) return false
  return bodyBytes(header) + HEADER_BYTES <= totalBytes
}

/** Length of the table and the metadata, which follow the header. */
export function bodyBytes(header: FrameHeader): number {
  return header.blockCount * ENTRY_BYTES + header.metadataBytes
}

/** Position of the first block's bytes. */
export function blocksPosition(header: FrameHeader): number {
  return header.position + HEADER_BYTES + bodyBytes(header)
}

/** Position of the next frame. */
export function endOf(header: FrameHeader): number {
  return header.position + roundUp(header.totalBytes, PAGE_BYTES)
}

/** The last sequence that had been assigned when the header was built. */
export function lastSequence({ kind, sequence }: FrameHeader): number {
  return kind === 'frame' ? sequence : sequence - 1
}

export interface TableEntry {
  readonly extent: number
  readonly offset: number
  readonly length: number
  readonly crc: number
}

/** Reads an entry from a table whose checksum has been verified. */
export function readEntry(table: Buffer, position: number): TableEntry {
  const extent = readSafeInt64(table, position)
  const offset = readSafeInt64(table, position + 8)
  assert(extent !== undefined && offset !== undefined, 'A verified table holds safe integers')
  return {
    extent,
    offset,
    length: table.readUInt32BE(position + 16),
    crc: table.readUInt32BE(position + 20),
  }
}

export interface FrameBody {
  readonly table: Buffer
  readonly metadata: Buffer
}

/** Splits the body into table and metadata; undefined if either is corrupt. */
export function readBody(header: FrameHeader, body: Buffer): FrameBody | undefined {
  assert(body.length === bodyBytes(header), 'A body is as long as its header says')
  const table = body.subarray(0, header.blockCount * ENTRY_BYTES)
  const metadata = body.subarray(table.length)
  if (crc32(table) !== header.tableCrc || crc32(metadata) !== header.metadataCrc) return undefined
  return { table, metadata }
}
