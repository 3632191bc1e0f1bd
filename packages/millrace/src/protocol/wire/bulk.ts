/**
 * Encodes the commands that carry much data or are sent very often. Data is not copied: its buffers become pieces of the frame,
 * to be passed to `Connection.write` one by one, and must not change until they are sent.
 */
import { assert } from '../../base/assert.ts'
import { totalLength } from '../../base/parsing/received-bytes.ts'
import { stringSize, writeId64, writeLong, writeString, writeUuid } from '../serialization/primitives.ts'
import { checkedPayloadLength } from './codec.ts'
import { type CommandKind, COMMANDS, FRAME_HEADER_BYTES, type Message } from './commands.ts'

export type SegmentReadHead = Omit<Message<'segment-read'>, 'kind' | 'data'> & {
  /** Makes the frame a `records-read`. */
  readonly records?: Pick<Message<'records-read'>, 'form' | 'next'> | undefined
}

/** A `segment-read` frame in pieces. */
export function encodeSegmentRead(head: SegmentReadHead, data: readonly Buffer[]): Buffer[] {
  const buffer = Buffer.allocUnsafe(segmentReadBytes(head, 0))
  const dataAt = writeReadHead(buffer, head, totalLength(data))
  writeId64(buffer, dataAt, head.requestId)
  return [buffer.subarray(0, dataAt), ...data, buffer.subarray(dataAt)]
}

/** Copies a `segment-read` frame to the start of `target`, which must hold `segmentReadBytes`. */
export function writeSegmentRead(target: Buffer, head: SegmentReadHead, data: readonly Buffer[]): void {
  let position = writeReadHead(target, head, totalLength(data))
  for (const piece of data) {
    target.set(piece, position)
    position += piece.length
  }
  writeId64(target, position, head.requestId)
}

export function segmentReadBytes({ segment, records }: SegmentReadHead, dataLength: number): number {
  return FRAME_HEADER_BYTES + stringSize(segment) + (records === undefined ? 14 : 23) + dataLength + ID_BYTES
}

const ID_BYTES = 8

/** Returns where the data begins. */
function writeReadHead(target: Buffer, head: SegmentReadHead, dataLength: number): number {
  let position = writeString(target, FRAME_HEADER_BYTES, head.segment)
  position = writeLong(target, position, head.offset)
  target[position++] = head.atTail ? 1 : 0
  target[position++] = head.endOfSegment ? 1 : 0
  const { records } = head
  if (records !== undefined)
    position = writeLong(target, target.writeInt8(records.form, position), records.next)
  position = target.writeInt32BE(dataLength, position)
  writeHeader(
    target,
    records === undefined ? 'segment-read' : 'records-read',
    position + dataLength + ID_BYTES - FRAME_HEADER_BYTES,
  )
  return position
}

/** An `append-block-end` frame in pieces. It is sent without an `append-block` before it, so its data must be whole events. */
export function encodeAppendBlockEnd(
  head: Omit<Message<'append-block-end'>, 'kind' | 'sizeOfWholeEvents' | 'data'>,
  data: readonly Buffer[],
): Buffer[] {
  const dataLength = totalLength(data)
  const buffer = frameHead('append-block-end', 24, dataLength, 20)
  let position = writeUuid(buffer, FRAME_HEADER_BYTES, head.writerId)
  position = buffer.writeInt32BE(dataLength, position)
  const dataAt = buffer.writeInt32BE(dataLength, position)
  position = buffer.writeInt32BE(head.eventCount, dataAt)
  position = writeLong(buffer, position, head.lastEventNumber)
  writeId64(buffer, position, head.requestId)
  return [buffer.subarray(0, dataAt), ...data, buffer.subarray(dataAt)]
}

/** Returns the same bytes as `encodeMessage`, faster because it does not look up the fields. */
export function encodeDataAppended(reply: Omit<Message<'data-appended'>, 'kind'>): Buffer {
  const buffer = frameHead('data-appended', 48, 0, 0)
  let position = writeUuid(buffer, FRAME_HEADER_BYTES, reply.writerId)
  position = writeLong(buffer, position, reply.eventNumber)
  position = writeLong(buffer, position, reply.previousEventNumber)
  position = writeId64(buffer, position, reply.requestId)
  position = writeLong(buffer, position, reply.segmentWriteOffset)
  assert(position === buffer.length, 'data-appended has the length that was measured')
  return buffer
}

/** A buffer for everything in a frame except its data, with the header already written. */
function frameHead(
  kind: 'append-block-end' | 'data-appended',
  beforeData: number,
  dataLength: number,
  afterData: number,
): Buffer {
  const buffer = Buffer.allocUnsafe(FRAME_HEADER_BYTES + beforeData + afterData)
  writeHeader(buffer, kind, beforeData + dataLength + afterData)
  return buffer
}

function writeHeader(target: Buffer, kind: CommandKind, payloadLength: number): void {
  target.writeInt32BE(COMMANDS[kind].id, 0)
  target.writeInt32BE(checkedPayloadLength(kind, payloadLength), 4)
}
