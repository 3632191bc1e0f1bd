/**
 * Converts a partition so that each event keeps its place in its home. Positions and pointers then mean what they did.
 *
 * A tombstone had no event, and there is no room for one. So it becomes a batch of its own without events, which only Kafka's
 * consumers get.
 */
import { endOffsetOf, Kind, referenceTo, type StoredEntry } from '../../../../broker/partition/entries.ts'
import { eventBytesOf } from '../../../../protocol/kafka/batch-events.ts'
import {
  decodeRecords,
  encodeBatch,
  headerOf,
  type KafkaRecord,
  Records,
} from '../../../../protocol/kafka/batch.ts'
import { SEQUENCES } from '../../../../broker/partition/log-state.ts'
import { LogError } from '../../../../segment-store/log/durable-log.ts'
import { hasBatch } from '../../order-logs/old-entries.ts'
import type { LogWriter } from './new-log.ts'
import { batchOf, carriedBatchOf, type OldEntry, type OldPartition } from './old-partition.ts'

/** A part of a batch that has only values, or only tombstones. */
interface Piece {
  readonly body: Buffer
  readonly count: number
  readonly eventBytes: number
}

type HeldPiece = Pick<Piece, 'eventBytes'> & Pick<StoredEntry, 'position'> & { readonly endOffset: number }

/** `copiedTo` is the offset from which held batches are left for the broker to copy. */
export async function* convertInPlace(
  partition: OldPartition,
  entries: AsyncIterable<OldEntry>,
  { log, copiedTo }: { readonly log: LogWriter; readonly copiedTo: number },
): AsyncGenerator<StoredEntry> {
  /** By the offset after their batch. */
  const held = new Map<number, HeldPiece[]>()
  for await (const entry of entries) {
    const { kind, atMs, segment, offset, count, length } = entry
    if (kind === Kind.held && offset < copiedTo) {
      const pieces = held.getOrInsert(offset + count, [])
      for (const piece of piecesOf(entry.body)) {
        const added = log.add({
          kind,
          atMs,
          transaction: entry.transaction,
          count: piece.count,
          body: piece.body,
        })
        pieces.push({ eventBytes: piece.eventBytes, position: added.position, endOffset: log.offset })
        yield added
      }
    } else if (kind === Kind.copied) {
      yield* copy(entry, held.get(entry.copiedTo))
      for (const end of held.keys()) {
        if (end > entry.copiedTo) break
        held.delete(end)
      }
    } else if (kind === Kind.carried) yield log.add({ ...entry, ...(await carriedBatchOf(partition, entry)) })
    else if (kind === Kind.run || (hasBatch(entry) && length > 0)) {
      const { batch, ...events } = await batchOf(partition, entry)
      let { from } = events
      for (const { eventBytes, ...piece } of piecesOf(batch)) {
        yield log.add({ ...piece, kind: Kind.whole, atMs, segment, from, length: eventBytes })
        from += eventBytes
      }
      requireEnd(entry, from)
    } else yield log.add(entry)
  }

  async function* copy(
    entry: OldEntry & { readonly kind: typeof Kind.copied },
    pieces: readonly HeldPiece[] | undefined,
  ): AsyncGenerator<StoredEntry> {
    const { kind, atMs, segment, length } = entry
    if (length > 0 && pieces === undefined) {
      // The cleaner has removed the held batch.
      yield log.add({ ...(await carriedBatchOf(partition, entry)), kind: Kind.carried, atMs, carriedTo: 0 })
    } else if (length > 0) {
      let { from } = entry
      for (const piece of pieces!.filter(({ eventBytes }) => eventBytes > 0)) {
        const body = referenceTo(piece)
        yield log.add({
          kind,
          atMs,
          segment,
          from,
          length: piece.eventBytes,
          copiedTo: piece.endOffset,
          body,
        })
        from += piece.eventBytes
      }
      requireEnd(entry, from)
      if (pieces!.at(-1)!.eventBytes > 0) return
    }
    yield log.add({ kind, atMs, copiedTo: entry.copiedTo })
  }

  function requireEnd({ offset, from, length }: OldEntry, end: number): void {
    if (end === from + length) return
    const name = partition.log?.segment.name
    throw new LogError(
      'damaged',
      `The events at offset ${offset} of ${name} do not fit their batch. Restore a backup`,
    )
  }
}

function piecesOf(batch: Buffer): Piece[] {
  const header = headerOf(batch)
  if (header.isControl) return [{ body: batch, count: 1, eventBytes: 0 }]
  const { eventBytes, hasTombstone } = measure(batch)
  if (!hasTombstone) return [{ body: batch, count: header.count, eventBytes }]
  const groups: KafkaRecord[][] = []
  for (const record of decodeRecords(batch)) {
    const last = groups.at(-1)
    if (last !== undefined && (last[0]!.value === null) === (record.value === null)) last.push(record)
    else groups.push([record])
  }
  return groups.map((records, nth) => {
    const baseOffset = nth === 0 ? header.baseOffset : records[0]!.offset
    const count = records.at(-1)!.offset + 1 - baseOffset
    const sequence = (header.baseSequence + baseOffset - header.baseOffset) % SEQUENCES
    const baseSequence = header.producerId < 0 ? -1 : sequence
    return {
      body: encodeBatch(records, { ...header, baseOffset, count, baseSequence }),
      count,
      eventBytes: records.reduce(
        (sum, { value }) => sum + (value === null ? 0 : eventBytesOf(value.length)),
        0,
      ),
    }
  })
}

/** `eventBytes` counts only the values. */
export function measure(batch: Buffer): { eventBytes: number; hasTombstone: boolean } {
  let [eventBytes, hasTombstone] = [0, false]
  for (const records = new Records(batch); records.next();)
    if (records.valueLength < 0) hasTombstone = true
    else eventBytes += eventBytesOf(records.valueLength)
  return { eventBytes, hasTombstone }
}

/** Tells whether each committed record of the new log has an event, in the order of the offsets. Compaction relies on that. */
export class EventOrder {
  isCompactable = true
  readonly #copiedTo: number
  #endOffset = 0
  /** The broker will give it events after all that the log has now. */
  #firstUncopied: number | undefined

  constructor(copiedTo: number) {
    this.#copiedTo = copiedTo
  }

  add(entry: StoredEntry): void {
    const { kind, offset, length, body } = entry
    if (!this.isCompactable) return
    if (length > 0) {
      this.isCompactable = kind !== Kind.carried && endOffsetOf(entry) > this.#endOffset
      this.#endOffset = endOffsetOf(entry)
    } else if (kind === Kind.whole || (kind === Kind.held && offset < this.#copiedTo)) {
      // The pieces with tombstones are not compressed.
      this.isCompactable = headerOf(body).isCompressed || !measure(body).hasTombstone
    } else if (kind === Kind.held) this.#firstUncopied ??= offset
    if (length > 0 && this.#endOffset > (this.#firstUncopied ?? Infinity)) this.isCompactable = false
  }
}
