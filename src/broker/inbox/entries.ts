/** The entries of an inbox that have a batch or a marker, and how they fit into those of an order log. See docs/formats/kafka.md. */
import { BATCH_HEADER_BYTES, headerOf } from '../../protocol/kafka/batch.ts'
import { type Entry, Kind, type NewEntry } from '../partition/entries.ts'

/** A batch outside a transaction, or a transaction's batch or marker. A `direct` batch is in the segments, and has only its header here. */
export type InboxEntry = (
  | { readonly kind: 'whole' | 'direct' }
  | { readonly kind: 'held'; readonly transaction: number }
) & {
  readonly body: Buffer
  /** Of the batch's records. 0 for a marker. */
  readonly digest: number
  /** The batches that it makes due are delivered as this writer, from this epoch on. */
  readonly writer: bigint
  readonly firstEpoch: number
}

/** `due` counts the batches that it makes due. */
export function encodeInboxEntry(entry: InboxEntry, due: number): NewEntry {
  const { body, digest: length, writer: segment, firstEpoch: from } = entry
  const { count } = headerOf(body)
  return entry.kind === 'held'
    ? { kind: Kind.held, count, bytes: due, segment, from, length, body, transaction: entry.transaction }
    : { kind: Kind.whole, count, bytes: due, segment, from, length, body }
}

/** Undefined if it has no batch or marker. `lastDue` is the number of the last batch that is due after it. */
export function decodeInboxEntry(entry: Entry): (InboxEntry & { readonly lastDue: number }) | undefined {
  const { kind, body, length: digest, segment: writer, from: firstEpoch, size: lastDue } = entry
  const isDirect = body.length === BATCH_HEADER_BYTES
  if (kind === Kind.whole)
    return { kind: isDirect ? 'direct' : 'whole', body, digest, writer, firstEpoch, lastDue }
  if (kind !== Kind.held) return undefined
  return { kind: 'held', body, digest, writer, firstEpoch, lastDue, transaction: entry.transaction }
}
