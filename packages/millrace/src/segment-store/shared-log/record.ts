/** A record of a journal: the frames that the containers of a node had queued at one moment. See docs/formats/cluster.md. */
import { crc32 } from 'node:zlib'
import { writeSafeInt64 } from '../../base/parsing/bytes.ts'
import { type Frame, LogError, type RecoveredFrame } from '../log/durable-log.ts'
import { blockCrc } from '../log/format/block-crc.ts'
import { ENTRY_BYTES, readEntry } from '../log/format/frame.ts'
import { FILES_PER_MEMBER, memberOfFile, type Position } from './backend.ts'

const PREFACE_BYTES = 5
const FRAME_HEAD_BYTES = 12
const CRC_BYTES = 4

export interface TakenFrame {
  readonly container: number
  readonly frame: Frame
}

export interface StoredFrame {
  readonly container: number
  readonly metadata: Buffer
  /** The frame's blocks, without their bytes. */
  readonly table: Buffer
  /** Where its first block begins in `StoredRecord.blocks`. */
  readonly position: number
}

export interface StoredRecord {
  readonly frames: readonly StoredFrame[]
  /** Not verified: each block has its checksum in its table. */
  readonly blocks: Buffer
}

export function bytesOfFrame({ metadata, blocks }: Frame): number {
  let bytes = FRAME_HEAD_BYTES + metadata.length + blocks.length * ENTRY_BYTES
  for (const block of blocks) bytes += block.bytes.length
  return bytes
}

/** Copies the blocks, because a request that has timed out may still send the record after the cache has reused them. */
export function encodeRecord(format: number, frames: readonly TakenFrame[]): Buffer {
  let length = PREFACE_BYTES + CRC_BYTES
  for (const { frame } of frames) length += bytesOfFrame(frame)
  const record = Buffer.allocUnsafe(length)
  let at = PREFACE_BYTES
  for (const { container, frame } of frames) {
    at = record.writeUInt32BE(container, at)
    at = record.writeUInt32BE(frame.metadata.length, at)
    at = record.writeUInt32BE(frame.blocks.length, at)
    at += frame.metadata.copy(record, at)
    for (const block of frame.blocks) {
      at = writeSafeInt64(record, block.extent, at)
      at = writeSafeInt64(record, block.offset, at)
      at = record.writeUInt32BE(block.bytes.length, at)
      at = record.writeUInt32BE(blockCrc(container, block), at)
    }
  }
  record.writeUInt32BE(at, record.writeUInt8(format))
  at = record.writeUInt32BE(crc32(record.subarray(0, at)), at)
  for (const { frame } of frames) for (const { bytes } of frame.blocks) at += bytes.copy(record, at)
  return record
}

/** Throws `LogError` `damaged`, or `unknown-version` for a format above `formatMax`. */
export function decodeRecord(record: Buffer, formatMax: number, where: Position): StoredRecord {
  const end = record.length < PREFACE_BYTES ? Infinity : record.readUInt32BE(1)
  if (end + CRC_BYTES > record.length || record.readUInt32BE(end) !== crc32(record.subarray(0, end)))
    throw new LogError(
      'damaged',
      `${nameOf(where)} is corrupt. Replace it with an intact copy, and restart the node`,
    )
  if (record[0]! > formatMax) throw tooNew(nameOf(where), record[0]!, formatMax)
  const frames: StoredFrame[] = []
  for (let at = PREFACE_BYTES, position = 0; at < end; ) {
    const container = record.readUInt32BE(at)
    const tableAt = at + FRAME_HEAD_BYTES + record.readUInt32BE(at + 4)
    const table = record.subarray(tableAt, tableAt + record.readUInt32BE(at + 8) * ENTRY_BYTES)
    frames.push({ container, metadata: record.subarray(at + FRAME_HEAD_BYTES, tableAt), table, position })
    for (let entry = 0; entry < table.length; entry += ENTRY_BYTES) position += table.readUInt32BE(entry + 16)
    at = tableAt + table.length
  }
  return { frames, blocks: record.subarray(end + CRC_BYTES) }
}

function nameOf({ file, record }: Position): string {
  return `Record ${record} of file ${file % FILES_PER_MEMBER} of journal ${memberOfFile(file)}`
}

export function blocksOf({ table }: StoredFrame): RecoveredFrame['blocks'] {
  return Array.from({ length: table.length / ENTRY_BYTES }, (_, nth) => readEntry(table, nth * ENTRY_BYTES))
}

/** Throws `LogError` `damaged` unless every block matches its checksum. */
export function verifyBlocks({ frames, blocks }: StoredRecord, where: Position): void {
  for (const { container, table, position } of frames)
    for (let entry = 0, at = position; entry < table.length; entry += ENTRY_BYTES) {
      const { extent, offset, length, crc } = readEntry(table, entry)
      if (blockCrc(container, { extent, offset, bytes: blocks.subarray(at, (at += length)) }) !== crc)
        throw new LogError('damaged', `${nameOf(where)} has corrupt events. Replace it with an intact copy`)
    }
}

export function tooNew(what: string, format: number, formatMax: number): LogError {
  return new LogError(
    'unknown-version',
    `${what} has format ${format}, but this node supports only up to ${formatMax}. Upgrade Millrace`,
  )
}
