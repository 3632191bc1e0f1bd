/** Builds the entries of a topic's order log or base. They are computed once to measure them, and again while they are read. */
import { assert } from '../../../../base/assert.ts'
import {
  type Entry,
  ENTRY_HEADER_BYTES,
  hasPlace,
  headOfEntry,
  Kind,
  type NewEntry,
  nextEntry,
  NO_BYTES,
  type Place,
  type StoredEntry,
} from '../../../../broker/partition/entries.ts'
import { headerOf } from '../../../../protocol/kafka/batch.ts'
import { SNAPSHOT_ATTRIBUTE } from '../../../../protocol/kafka/mirrors.ts'
import { EVENT_COUNT } from '../../../../protocol/segment/segment-attributes.ts'
import { SparseIndex } from '../../../../segment-store/state/sparse-index.ts'
import type { Part } from '../../image.ts'
import { chunksOf } from '../../order-logs/new-log.ts'
import { CHUNK_BYTES } from '../../order-logs/survey.ts'
import { readerOfPieces } from '../../order-logs/pieces.ts'
import type { OldSegment } from './old-partition.ts'

const KINDS_WITH_BATCH: readonly number[] = [Kind.whole, Kind.held, Kind.compacted]

/** What some old segments have only in the archive, and the last term that has written there. */
export interface Archived {
  readonly bytes: number
  readonly term: number
}

export function archivedOf(all: Iterable<OldSegment | undefined>): Archived {
  let [bytes, term] = [0, 0]
  for (const one of all) {
    if (one?.segment.chunks === undefined) continue
    bytes += one.segment.localFrom - one.segment.startOffset
    term = Math.max(term, one.segment.chunks.last?.term ?? 0)
  }
  return { bytes, term }
}

/** Gives each entry its position and the log's totals. */
export class LogWriter {
  position: number
  offset: number
  size = 0
  timestampMax = -1
  /** Where the last events ended. */
  tail: Place

  constructor(first: { readonly position: number; readonly offset: number; readonly tail: Place }) {
    this.position = first.position
    this.offset = first.offset
    this.tail = first.tail
  }

  add(added: NewEntry & Pick<Entry, 'atMs'>): StoredEntry {
    const { kind, atMs, count = 0, length = 0, body = NO_BYTES } = added
    const { position, offset } = this
    const { segment = 0n, from = 0 } = length === 0 && hasPlace(added) ? this.tail : added
    if (KINDS_WITH_BATCH.includes(kind) && count > 0) {
      const header = headerOf(body)
      assert(header.baseOffset === offset && header.count === count, 'A batch has the offsets of its entry')
      this.size += body.length
      this.timestampMax = Math.max(this.timestampMax, header.maxTimestamp)
    }
    if (length > 0) this.tail = { segment, from: from + length }
    this.offset += count
    this.position += ENTRY_HEADER_BYTES + body.length
    const { size, timestampMax, position: end } = this
    const entry = nextEntry({ end: offset, size, timestampMax }, added, { atMs, segment, from })
    return Object.assign(entry, { position, end })
  }
}

/**
 * Replaces the content of a segment. `generate` must yield entries of the same sizes each time, from the segment's start offset on.
 * The first `archived.bytes` go to the archive, so that the new store needs no more disk than the old one.
 */
export async function replaceLog(
  part: Part,
  generate: (pass: 'measuring' | 'writing') => AsyncGenerator<StoredEntry>,
  { onEntry, archived }: { readonly onEntry: (entry: StoredEntry) => void; readonly archived: Archived },
): Promise<void> {
  const { startOffset, attributes } = part.segment
  const sparseIndex = new SparseIndex()
  const chunkEnds: number[] = []
  let length = startOffset
  let archivedBytes = 0
  attributes.delete(SNAPSHOT_ATTRIBUTE)
  for await (const entry of generate('measuring')) {
    assert(entry.position === length, 'Entries follow each other')
    sparseIndex.arrive(entry.position, entry.offset, entry.atMs)
    if (entry.kind === Kind.snapshot && entry.part === 0) attributes.set(SNAPSHOT_ATTRIBUTE, entry.position)
    attributes.set(EVENT_COUNT, entry.offset + entry.count)
    length = entry.end
    if (archivedBytes < archived.bytes && entry.kind !== Kind.snapshot) archivedBytes = length - startOffset
    if (archivedBytes - (chunkEnds.at(-1) ?? 0) >= CHUNK_BYTES) chunkEnds.push(archivedBytes)
    onEntry(entry)
  }
  if (archivedBytes > (chunkEnds.at(-1) ?? 0)) chunkEnds.push(archivedBytes)
  const chunks = chunksOf(startOffset, chunkEnds, archived.term)
  part.segment = {
    ...part.segment,
    length,
    localFrom: startOffset + archivedBytes,
    chunks,
    runs: [],
    sparseIndex,
  }
  part.read = readerOfPieces(startOffset, length, () => bytesOf(generate('writing')))
}

async function* bytesOf(entries: AsyncGenerator<StoredEntry>): AsyncGenerator<Buffer> {
  for await (const entry of entries) {
    yield headOfEntry(entry, entry.body.length)
    if (entry.body.length > 0) yield entry.body
  }
}
