/** Appends the values of committed batches that were still held to the partition's home. */
import { Kind } from '../../../broker/partition/entries.ts'
import type { StreamSegment } from '../../../controller/stream/segment.ts'
import { envelopesOf, eventsOf } from '../../../protocol/kafka/batch-events.ts'
import { headerOf } from '../../../protocol/kafka/batch.ts'
import { Events } from '../../../protocol/kafka/envelopes.ts'
import { overlap } from '../../../protocol/key-range.ts'
import { EVENT_COUNT } from '../../../protocol/segment/segment-attributes.ts'
import { eventsIn } from '../../../segment-store/state/attributes.ts'
import { markFrom } from '../../../segment-store/state/marks.ts'
import type { Part } from '../image.ts'
import type { Migration } from '../migration.ts'
import type { OldEntry } from './old-entries.ts'
import type { OldPartition } from './partition.ts'
import { readerOfPieces } from './pieces.ts'
import { numberEvents } from './runs.ts'

/** The events of many small batches share a `copied` entry. */
const COPIED_BYTES = 256 * 1024

export type Copied = 'copied' | 'no-events' | 'switching'

/** No transaction may be open, and no events of a batch may be waiting. */
export async function copyHeldValues(partition: OldPartition, migration: Migration): Promise<Copied> {
  const { stream, state, range } = partition
  const { copiedTo: first } = state
  if (first >= state.heldTo) return 'copied'
  // During a scale, the earlier segment is open until its successors exist.
  const home = stream.segments.find(
    ({ id, low }) => low === range.low && stream.find(id)?.segment.sealed === false,
  )
  // A sealed stream gets no more events. Kafka's consumers still get the records.
  if (home !== undefined && (await hasCommittedBatches(partition))) {
    const switchEpoch = stream.record.topic?.continues?.epoch ?? Infinity
    const isSwitchedInto = range.sinceEpoch < switchEpoch && switchEpoch <= home.epoch
    if (isSwitchedInto && state.switched?.epoch !== switchEpoch) return 'switching'
    for (const { id } of [...unfinishedBefore(partition, home), home])
      if ((await numberEvents(partition, id, stream.find(id)?.segment.length ?? 0)) === 'no-events')
        return 'no-events'
    await appendValues(partition, home.id, migration)
  }
  partition.append({ kind: Kind.copied, copiedTo: state.end, atMs: migration.nowMs })
  return 'copied'
}

/** Whether a held batch has values that belong into the stream. No transaction may be open. */
export async function hasCommittedBatches(partition: OldPartition): Promise<boolean> {
  const { copiedTo, heldTo } = partition.state
  return copiedTo < heldTo && !(await committedBatches(partition, copiedTo).next()).done
}

async function* committedBatches(partition: OldPartition, from: number): AsyncGenerator<OldEntry> {
  for await (const held of partition.heldFrom(from))
    if (partition.state.isCommitted(headerOf(held.body))) yield held
}

/** The events of a key get their offsets in its order, so those of the home's predecessors come first. Oldest first. */
function unfinishedBefore({ stream, state, range }: OldPartition, home: StreamSegment): StreamSegment[] {
  const found = [home]
  for (const one of stream.segments.toReversed()) {
    const isFinished = (one.sealedIn ?? Infinity) <= state.epoch || state.finished.has(one.id)
    const isBefore = found.some((later) => one.id < later.id && overlap(one, later))
    if (isBefore && !isFinished && one.epoch >= range.sinceEpoch) found.push(one)
  }
  return found.slice(1).toReversed()
}

async function appendValues(
  partition: OldPartition,
  segment: bigint,
  { nowMs, era }: Migration,
): Promise<void> {
  const { stream, state, places } = partition
  const part = stream.find(segment)!
  const { length: start, attributes, sparseIndex } = part.segment
  const { copiedTo: first } = state
  const eventsOfBatch = (batch: Buffer): Buffer =>
    stream.hasBatchEnvelopes ? envelopesOf(batch).bytes : eventsOf(batch, { toValidate: true }).bytes
  let end = start
  let from = start
  let count = eventsIn(attributes)
  const addCopied = (copiedTo: number): void => {
    if (end > from)
      partition.append({ kind: Kind.copied, segment, from, length: end - from, copiedTo, atMs: nowMs })
    from = end
  }
  for await (const { offset, count: records, body } of committedBatches(partition, first)) {
    const events = eventsOfBatch(body)
    if (events.length === 0) continue
    places.set(offset, { segment, from: end })
    sparseIndex.arrive(end, count, nowMs)
    for (const cursor = new Events(events); cursor.next();) count++
    end += events.length
    if (end - from >= COPIED_BYTES) addCopied(offset + records)
  }
  addCopied(state.end)
  if (end === start) return
  attributes.set(EVENT_COUNT, count)
  const grown = { ...part.segment, length: end, lastModifiedMs: Math.floor(nowMs) }
  part.segment = { ...grown, marks: markFrom(grown, start + 1, era)?.marks ?? grown.marks }
  const readAdded = readerOfPieces(start, end, async function* () {
    for await (const { body } of committedBatches(partition, first)) yield eventsOfBatch(body)
  })
  if (part.read === part.stored?.read) part.isExtended = true
  part.read = joinedAt(start, part.read, readAdded)
}

function joinedAt(offset: number, before: Part['read'], after: Part['read']): Part['read'] {
  return async (from, to) => {
    if (to <= offset) return before(from, to)
    if (from >= offset) return after(from, to)
    return Buffer.concat([await before(from, offset), await after(offset, to)])
  }
}
