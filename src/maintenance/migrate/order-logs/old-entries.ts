/** Reads the order logs of the formats up to 10. Their entries have today's header, and differ in two kinds. */
import type { ByteRange } from '../../../base/object-store.ts'
import {
  entryAt,
  type Hole,
  Kind,
  lastSlotAt,
  NO_BYTES,
  readPage,
  type StoredEntry,
} from '../../../broker/partition/entries.ts'
import { LogError } from '../../../segment-store/log/durable-log.ts'
import { eventsIn } from '../../../segment-store/state/attributes.ts'
import type { Segment } from '../../../segment-store/state/segment.ts'
import type { Part } from '../image.ts'

/** The body is an uncompressed batch without the bytes of its values, which are the entry's events. */
export const SPLIT = 2
/** Set in the kind if earlier events of the segment had no offsets yet. */
const AHEAD = 0x80
const PAGE_BYTES = 64 * 1024

export type OldEntry = StoredEntry & {
  readonly isAhead: boolean
  /** A base of format 4 has entries of the kind whole, with this field of the kind compacted. */
  readonly tombstoneMs?: number
}

/** An order log before its conversion. A read of an accepted loss rejects as in a server. */
export interface OldLog extends Pick<Part, 'read'> {
  readonly segment: Segment
}

export async function oldLogOf({ segment, read, stored }: Part): Promise<OldLog> {
  const losses: readonly ByteRange[] = (await stored?.losses()) ?? []
  return {
    segment,
    async read(from, to) {
      const lost = losses.find((one) => one.from < to && from < one.to)
      if (lost === undefined) return read(from, to)
      const ranges = segment.sparseIndex.between(lost.to, segment.length)
      const next = ranges.find(({ offset }) => offset >= lost.to)?.offset ?? segment.length
      throw new LogError('damaged', `The bytes of ${segment.name} at ${lost.from} are lost`, {
        lost: { ...lost, next },
      })
    },
  }
}

/** Whether the entry has records of a Kafka producer, or a marker. */
export function hasBatch({ kind }: Pick<OldEntry, 'kind'>): boolean {
  return kind === SPLIT || kind === Kind.whole || kind === Kind.held
}

/** `from` is the position of an entry. A hole is one entry of the kind `lost`, which may begin before its first offset. */
export async function* pagesOf(
  log: OldLog,
  from: number = log.segment.startOffset,
): AsyncGenerator<OldEntry[]> {
  let last: StoredEntry | undefined
  for (let position = from; position < log.segment.length; position = last.end) {
    const read = await pageAt(log, position)
    const page = Array.isArray(read) ? (read as OldEntry[]) : [await entryOfHole(log, position, read, last)]
    last = page.at(-1)!
    yield page
  }
}

function pageAt({ segment, read }: OldLog, position: number): Promise<StoredEntry[] | Hole> {
  return readPage(
    { name: segment.name, end: segment.length, read, decode: oldEntryAt },
    position,
    PAGE_BYTES,
    async () => undefined,
  )
}

/** The next entry tells at which offset a hole ends. */
async function entryOfHole(
  log: OldLog,
  position: number,
  { end }: Hole,
  last: StoredEntry | undefined,
): Promise<OldEntry> {
  const { length, attributes, sparseIndex } = log.segment
  const [next] = end < length ? ((await pageAt(log, end)) as StoredEntry[]) : []
  const offset = last === undefined ? sparseIndex.at(position)!.events : last.offset + last.count
  return {
    kind: Kind.lost,
    isAhead: false,
    offset,
    count: (next?.offset ?? eventsIn(attributes)) - offset,
    size: last?.size ?? 0,
    timestampMax: last?.timestampMax ?? -1,
    atMs: sparseIndex.at(end - 1)!.untilMs,
    segment: 0n,
    from: 0,
    length: 0,
    body: NO_BYTES,
    position,
    end,
  }
}

/** A position at or before the entry with this offset. */
export function positionOf({ segment }: OldLog, offset: number): number {
  return Math.max(segment.startOffset, segment.sparseIndex.ofEvent(offset)?.offset ?? 0)
}

function oldEntryAt(input: Buffer, at: number, position: number): OldEntry {
  const stored = entryAt(input, at, position)
  const { kind } = stored
  // A log has millions of entries, and a spread would take longer than all other work on them.
  const entry = Object.assign(stored, { kind: kind & ~AHEAD, isAhead: (kind & AHEAD) !== 0 }) as OldEntry
  if (entry.kind === SPLIT) return Object.assign(entry, { transaction: lastSlotAt(input, at) })
  return entry.kind === Kind.whole ? Object.assign(entry, { tombstoneMs: lastSlotAt(input, at) }) : entry
}
