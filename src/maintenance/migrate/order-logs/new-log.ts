/** Replaces an old order log by the new one. The second pass over its entries runs when the new bytes are read. */
import { assert } from '../../../base/assert.ts'
import {
  type Entry,
  ENTRY_HEADER_BYTES,
  headOfEntry,
  Kind,
  type Place,
} from '../../../broker/partition/entries.ts'
import { SNAPSHOT_ATTRIBUTE } from '../../../protocol/kafka/mirrors.ts'
import { EVENT_COUNT } from '../../../protocol/segment/segment-attributes.ts'
import { Chunks } from '../../../segment-store/state/chunks.ts'
import { RANGE_NUMBERS, SparseIndex } from '../../../segment-store/state/sparse-index.ts'
import type { Part } from '../image.ts'
import { Batches, entryOfBatch } from './batches.ts'
import { Conversion } from './conversion.ts'
import { type OldEntry, type OldLog, pagesOf } from './old-entries.ts'
import type { OldPartition } from './partition.ts'
import { readerOfPieces } from './pieces.ts'

/** The size of the held batches as events. Only quotas used it. */
const HELD_BYTES = 'millrace-heldlen'
/** A page of small entries can stand for many large values. */
const PIECE_BYTES = 256 * 1024

export function replaceOrderLog(part: Part, partition: OldPartition, nowMs: number): void {
  const { survey, state, added, snapshotAt } = partition
  const { attributes } = part.segment
  const start = snapshotAt - survey.bytes
  assert(start >= 0, 'The converted entries fit before their snapshot')
  const sparseIndex = new SparseIndex()
  sparseIndex.restore(
    survey.index.numbers.map((number, nth) => (nth % RANGE_NUMBERS === 0 ? start + number : number)),
  )
  let length = snapshotAt
  for (const entry of added) {
    // The index of a mirror must not make its entries look new.
    sparseIndex.arrive(length, entry.offset, Math.min(nowMs, entry.atMs))
    length += ENTRY_HEADER_BYTES + entry.body.length
  }
  attributes.delete(HELD_BYTES)
  attributes.set(EVENT_COUNT, state.end)
  if (survey.hasState) attributes.set(SNAPSHOT_ATTRIBUTE, snapshotAt)
  else attributes.delete(SNAPSHOT_ATTRIBUTE)
  const localFrom = start + (survey.chunkEnds.at(-1) ?? 0)
  const chunks = chunksOf(start, survey.chunkEnds, part.segment.chunks?.last?.term ?? 0)
  part.segment = { ...part.segment, startOffset: start, localFrom, length, chunks, sparseIndex }
  part.read = readerOfPieces(start, length, () => piecesOf(partition))
}

/** Their objects are stored later. */
export function chunksOf(start: number, ends: readonly number[], term: number): Chunks | undefined {
  if (ends.length === 0) return undefined
  const chunks = new Chunks()
  for (const [nth, end] of ends.entries())
    chunks.add({
      from: start + (ends[nth - 1] ?? 0),
      to: start + end,
      term,
      continues: false,
      isCut: false,
      bytes: 0,
    })
  return chunks
}

async function* piecesOf({ stream, log, survey, added, places }: OldPartition): AsyncGenerator<Buffer> {
  const batches = new Batches(stream)
  const copies = new LaterCopies(log)
  let buffers: Buffer[] = []
  let pieceBytes = 0
  let totalBytes = 0
  let heldPlace: Place | undefined

  const write = (entry: Entry): void => {
    buffers.push(headOfEntry(entry, entry.body.length))
    if (entry.body.length > 0) buffers.push(entry.body)
    pieceBytes += ENTRY_HEADER_BYTES + entry.body.length
    totalBytes += ENTRY_HEADER_BYTES + entry.body.length
  }
  const takePiece = (): Buffer => {
    const piece = Buffer.concat(buffers, pieceBytes)
    buffers = []
    pieceBytes = 0
    return piece
  }
  const conversion = new Conversion(survey.state, {
    entry: write,
    batch: (old) =>
      write(
        entryOfBatch(old, batches.batchOf(old), old.kind === Kind.held ? heldPlace : batches.placeOf(old)),
      ),
  })

  for await (const page of pagesOf(log))
    for (const old of page) {
      if (old.kind === Kind.held) heldPlace = places.get(old.offset) ?? (await copies.placeOf(old))
      const loading = batches.load(old)
      if (loading !== undefined) await loading
      conversion.add(old)
      if (pieceBytes >= PIECE_BYTES) yield takePiece()
    }
  assert(totalBytes === survey.bytes, 'Both passes over an order log give the same entries')
  for (const entry of added) {
    write(entry)
    if (pieceBytes >= PIECE_BYTES) yield takePiece()
  }
  yield takePiece()
}

/** Reads ahead to the `copied` entries of held batches. Those were copied in their order, each by one entry. */
class LaterCopies {
  readonly #log: OldLog
  #pages: AsyncGenerator<OldEntry[]> | undefined
  #page: readonly OldEntry[] = []
  #nth = 0

  constructor(log: OldLog) {
    this.#log = log
  }

  /** Undefined for a marker, and for a batch that was aborted or not copied. Call it in the order of the log. */
  async placeOf(held: OldEntry): Promise<Place | undefined> {
    const end = held.offset + held.count
    this.#pages ??= pagesOf(this.#log, held.end)
    for (;;) {
      for (; this.#nth < this.#page.length; this.#nth++) {
        const old = this.#page[this.#nth]!
        if (old.kind === Kind.copied && old.copiedTo >= end)
          return old.copiedTo === end && old.length > 0 ? { segment: old.segment, from: old.from } : undefined
      }
      const next = await this.#pages.next()
      if (next.done) return undefined
      this.#page = next.value
      this.#nth = 0
    }
  }
}
