/**
 * A mirror cannot append the values of its held batches, because only its source decides its bytes. They wait in an inbox instead. The
 * mirror's next round deletes that. If the source is lost, a forced promotion delivers it.
 */
import { encodeInboxEntry } from '../../../broker/inbox/entries.ts'
import { ENTRY_HEADER_BYTES, headOfEntry, nextEntry } from '../../../broker/partition/entries.ts'
import { decodeRecords, encodeBatch, headerOf } from '../../../protocol/kafka/batch.ts'
import { partitionSegmentName } from '../../../protocol/kafka/topics.ts'
import { EVENT_COUNT } from '../../../protocol/segment/segment-attributes.ts'
import { newSegment } from '../../../segment-store/state/segment.ts'
import type { Migration } from '../migration.ts'
import type { OldPartition } from './partition.ts'
import { readerOfPieces } from './pieces.ts'
import { inheritedMarker } from './transactions.ts'

export async function addMirrorInbox(
  partition: OldPartition,
  siblings: readonly OldPartition[],
  { image, nowMs }: Migration,
): Promise<void> {
  const { stream, state, range } = partition
  if (state.copiedTo >= state.heldTo) return
  const name = partitionSegmentName(stream, range.home, 'inbox')
  const segment = newSegment({ id: 0, name, type: 'stream', nowMs: Math.floor(nowMs) })
  const entries = (): AsyncGenerator<InboxEntry> => entriesOf(partition, siblings, nowMs)
  for await (const { bytes, offset, count } of entries()) {
    segment.sparseIndex.arrive(segment.length, offset, nowMs)
    segment.length += bytes.length
    segment.attributes.set(EVENT_COUNT, offset + count)
  }
  if (segment.length === 0) return
  const read = readerOfPieces(0, segment.length, async function* () {
    for await (const { bytes } of entries()) yield bytes
  })
  image.add(segment, read)
}

interface InboxEntry {
  readonly bytes: Buffer
  readonly offset: number
  readonly count: number
}

/** Each batch is due at once. See "Inboxes" in docs/formats/kafka.md. */
async function* entriesOf(
  partition: OldPartition,
  siblings: readonly OldPartition[],
  nowMs: number,
): AsyncGenerator<InboxEntry> {
  const { stream, state } = partition
  const writer = BigInt(Math.floor(nowMs))
  const firstEpoch = stream.segments.at(-1)!.epoch
  const isPlain = stream.record.settings.kind === undefined
  let offset = 0
  let number = 0
  for await (const held of partition.heldFrom(state.copiedTo)) {
    const header = headerOf(held.body)
    const isOpen =
      header.isTransactional && held.offset >= (state.open.get(header.producerId)?.firstOffset ?? Infinity)
    const commits = isOpen
      ? inheritedMarker(partition, header.producerId, siblings).commits
      : state.isCommitted(header)
    const records = commits ? decodeRecords(held.body).filter(({ value }) => value !== null || !isPlain) : []
    if (records.length === 0) continue
    const count = records.length
    const body = encodeBatch(
      records.map((record, nth) => ({ ...record, offset: offset + nth })),
      { baseOffset: offset, count },
    )
    const added = encodeInboxEntry({ kind: 'whole', body, digest: 0, writer, firstEpoch }, 1)
    const entry = nextEntry({ end: offset, size: number, timestampMax: -1 }, added, { atMs: nowMs })
    number++
    yield {
      bytes: Buffer.concat([headOfEntry(entry, body.length), body], ENTRY_HEADER_BYTES + body.length),
      offset,
      count,
    }
    offset += count
  }
}
