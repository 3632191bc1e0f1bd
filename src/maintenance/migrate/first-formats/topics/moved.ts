/**
 * Converts a partition whose records cannot keep their places. In format 4, a compacted record and a tombstone had no event, and
 * neither had any record of a topic with `millrace.events=false`. In a topic each needs one, in the order of the offsets.
 *
 * So all records get new events after the end of the last home, and the old events count as removed by compaction. Offsets stay.
 * An old position skips nothing, and an old pointer finds no other record.
 */
import {
  heldPositionOf,
  Kind,
  NO_BYTES,
  referenceTo,
  type StoredEntry,
  transactionOf,
} from '../../../../broker/partition/entries.ts'
import type { PartitionState } from '../../../../broker/partition/state.ts'
import { growthOfBatch } from '../../../../protocol/kafka/batch-events.ts'
import { headerOf } from '../../../../protocol/kafka/batch.ts'
import { EVENT_COUNT } from '../../../../protocol/segment/segment-attributes.ts'
import { eventsIn } from '../../../../segment-store/state/attributes.ts'
import type { Part } from '../../image.ts'
import { hasBatch } from '../../order-logs/old-entries.ts'
import type { LogWriter } from './new-log.ts'
import { batchOf, entriesIn, type OldEntry, type OldPartition, type OldSegment } from './old-partition.ts'

interface Held extends Pick<StoredEntry, 'position' | 'offset' | 'count'> {
  /** 0 unless it is committed. */
  readonly eventBytes: number
}

/** The entries of the new base. Without an old one, it only shows that the old events are gone. */
export async function* convertBase(old: OldSegment | undefined, log: LogWriter): AsyncGenerator<StoredEntry> {
  for await (const { count, tombstoneMs = 0, body, atMs } of old === undefined ? [] : entriesIn(old)) {
    const length = growthOfBatch(body).eventBytes
    yield log.add({ kind: Kind.compacted, atMs, count, tombstoneMs, body, ...log.tail, length })
  }
  yield log.add({ kind: Kind.compacted, atMs: 0, tombstoneMs: 0, body: NO_BYTES })
}

/** Batches from the first open transaction on stay held, for the broker to copy. */
export async function* convertMoved(
  partition: OldPartition,
  entries: AsyncIterable<OldEntry>,
  { log, state }: { readonly log: LogWriter; readonly state: PartitionState },
): AsyncGenerator<StoredEntry> {
  const open = new Set<number>()
  let held: Held[] = []
  let atMs = 0
  for await (const entry of entries) {
    const { kind, count } = entry
    // The state has forgotten the outcomes of the transactions before the log's new start.
    if (kind === Kind.copied || entry.offset < log.offset) continue
    atMs = entry.atMs
    if (kind !== Kind.run && !hasBatch(entry)) {
      yield log.add(entry)
      continue
    }
    const { batch: body } = await batchOf(partition, entry)
    const header = headerOf(body)
    const eventBytes = state.isCommitted(header) ? growthOfBatch(body).eventBytes : 0
    if (!header.isTransactional && held.length === 0) {
      yield log.add({ kind: Kind.whole, atMs, count, body, ...log.tail, length: eventBytes })
      continue
    }
    const added = log.add({ kind: Kind.held, atMs, count, transaction: transactionOf(entry), body })
    held.push({ position: added.position, offset: added.offset, count, eventBytes })
    yield added
    if (header.isControl) open.delete(header.producerId)
    else if (header.isTransactional) open.add(header.producerId)
    if (open.size === 0) yield* copy()
  }
  yield* copy()

  function* copy(): Generator<StoredEntry> {
    const stable = held.filter(({ offset }) => state.open.size === 0 || offset < state.stable)
    held = held.slice(stable.length)
    for (const batch of stable) {
      const copied = { kind: Kind.copied, atMs, copiedTo: batch.offset + batch.count }
      if (batch.eventBytes > 0)
        yield log.add({ ...copied, ...log.tail, length: batch.eventBytes, body: referenceTo(batch) })
      else if (batch === stable.at(-1)) yield log.add(copied)
    }
  }
}

/** Extends a home by the events of moved records. */
export class Growth {
  readonly #home: Part
  /** The records of the held batches that are not copied yet, by position. */
  readonly #held = new Map<number, number>()

  constructor(home: Part) {
    this.#home = home
  }

  get length(): number {
    return this.#home.segment.length
  }

  add(entry: StoredEntry): void {
    const { segment } = this.#home
    const { kind, position, length, atMs, body } = entry
    if (kind === Kind.held) this.#held.set(position, growthOfBatch(body).eventCount)
    if (length === 0) return
    const count =
      kind === Kind.copied ? this.#held.get(heldPositionOf(entry))! : growthOfBatch(body).eventCount
    if (kind === Kind.copied) this.#held.delete(heldPositionOf(entry))
    const before = eventsIn(segment.attributes)
    segment.sparseIndex.arrive(segment.length, before, atMs)
    segment.attributes.set(EVENT_COUNT, before + count)
    segment.length += length
  }
}
