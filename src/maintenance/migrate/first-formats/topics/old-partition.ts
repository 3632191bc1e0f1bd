/** Reads a partition of format 4. Its values are the events of plain segments, and the rest of each record is in its order log. */
import { type Entry, Kind } from '../../../../broker/partition/entries.ts'
import {
  batchOfEvents,
  decodeRecords,
  encodeBatch,
  VALUE_BYTES_MAX,
} from '../../../../protocol/kafka/batch.ts'
import { EVENT_HEADER_BYTES } from '../../../../protocol/limits.ts'
import type { Part } from '../../image.ts'
import { type OldEntry as OldLogEntry, pagesOf, SPLIT } from '../../order-logs/old-entries.ts'
import { joinedBatch } from '../../order-logs/split-batches.ts'

const RUN_BYTES_MAX = 256 * 1024

/** A segment as the old store has it, whatever replaces it in the image. */
export type OldSegment = Readonly<Pick<Part, 'segment' | 'read'>>

export interface OldPartition {
  readonly log: OldSegment | undefined
  /** By slot. */
  readonly bases: readonly (OldSegment | undefined)[]
  /** Its retained segments by id, oldest first. */
  readonly homes: ReadonlyMap<bigint, OldSegment>
  /** For a pass that needs only sizes and keys: the values of split batches are zeros, which saves reading them. */
  readonly skipsValues?: boolean
}

/** The conversion computes the totals of its log again. */
export type OldEntry = Entry

export type Events = Pick<Entry, 'segment' | 'from' | 'length'>

/** The records of an entry, and those of its events that are not truncated. */
export interface OldBatch extends Events {
  readonly batch: Buffer
}

export class NotEventsError extends Error {}

export async function* entriesIn(log: OldSegment): AsyncGenerator<OldLogEntry> {
  for await (const page of pagesOf(log)) yield* page
}

/** For an entry that is a run, or is produced. A batch lacks the records whose values are truncated. */
export async function batchOf(partition: OldPartition, entry: OldEntry): Promise<OldBatch> {
  const { kind, segment, offset, count, atMs, body } = entry
  if (kind !== Kind.run && kind !== SPLIT)
    return { segment, from: entry.from, length: entry.length, batch: body }
  const { from, bytes } = await retainedEvents(partition, entry)
  const events = { segment, from, length: bytes.length }
  if (kind === SPLIT) return { ...events, batch: joinedBatch(entry, bytes, false) }
  const retained = countOfEvents(bytes)
  const lost = count - retained
  const batch = batchOfEvents(bytes, offset + lost, retained, atMs)
  return {
    ...events,
    batch: lost === 0 ? batch : encodeBatch(decodeRecords(batch), { baseOffset: offset, count }),
  }
}

function countOfEvents(events: Buffer): number {
  let count = 0
  for (let at = 0; at < events.length; at += EVENT_HEADER_BYTES + events.readUInt32BE(at + 4)) count++
  return count
}

/** Divides a range of a home into runs, each with one time of arrival. Throws `NotEventsError` if a topic cannot hold them. */
export async function* runsIn(
  { segment, read }: OldSegment,
  range: { readonly from: number; readonly to: number },
): AsyncGenerator<Pick<Entry, 'from' | 'length' | 'count' | 'atMs'>> {
  for (let from = Math.max(range.from, segment.startOffset); from < range.to;) {
    const [arrival, next] = segment.sparseIndex.between(from, from + RUN_BYTES_MAX)
    const bytes = await read(from, Math.min(range.to, next?.offset ?? from + RUN_BYTES_MAX))
    let [length, count] = [0, 0]
    for (; length + EVENT_HEADER_BYTES <= bytes.length; count++) {
      const valueBytes = bytes.readUInt32BE(length + 4)
      if (bytes.readInt32BE(length) !== 0 || valueBytes > VALUE_BYTES_MAX) throw new NotEventsError()
      length += EVENT_HEADER_BYTES + valueBytes
    }
    if (count === 0 || from + length > range.to) throw new NotEventsError()
    yield { from, length, count, atMs: Math.ceil(arrival?.untilMs ?? segment.lastModifiedMs) }
    from += length
  }
}

/** The events of an entry that has no records, as the fields of a topic's entry of the kind carried. */
export async function carriedBatchOf(
  partition: OldPartition,
  entry: OldEntry,
): Promise<Events & { readonly body: Buffer }> {
  const { from, bytes } = await retainedEvents(partition, entry)
  const body = batchOfEvents(bytes, 0, countOfEvents(bytes), entry.atMs)
  return { segment: entry.segment, from, length: bytes.length, body }
}

async function retainedEvents(
  { homes, skipsValues }: OldPartition,
  entry: OldEntry,
): Promise<{ from: number; bytes: Buffer }> {
  const home = homes.get(entry.segment)
  const end = entry.from + entry.length
  const from = Math.min(Math.max(entry.from, home?.segment.startOffset ?? end), end)
  const isSkipped = from === end || (skipsValues === true && entry.kind === SPLIT)
  return { from, bytes: isSkipped ? Buffer.alloc(end - from) : await home!.read(from, end) }
}
