/** Gives the batches of an old order log their new entries. Only a `split` entry needs bytes of the stream for that. */
import type { ByteRange } from '../../../base/object-store.ts'
import { type Entry, Kind, NO_BYTES, type Place, transactionOf } from '../../../broker/partition/entries.ts'
import { EVENT_HEADER_BYTES } from '../../../protocol/limits.ts'
import type { Part } from '../image.ts'
import { type OldEntry, SPLIT } from './old-entries.ts'
import { joinedBatch, joinedBytesOf } from './split-batches.ts'
import type { OldStream } from './streams.ts'

/** The values of many small batches are read together. */
const READ_BYTES = 256 * 1024

export class Batches {
  readonly #stream: OldStream
  #home:
    | { readonly id: bigint; readonly part: Part | undefined; readonly losses: readonly ByteRange[] }
    | undefined
  #window: { readonly segment: bigint; readonly from: number; readonly bytes: Buffer } | undefined

  constructor(stream: OldStream) {
    this.#stream = stream
  }

  /** The size of the batch in its new entry. It reads no values. */
  bytesOf(old: OldEntry): number {
    if (old.kind !== SPLIT) return old.body.length
    const retained = this.#retainedBytes(old)
    if (retained === old.length) return joinedBytesOf(old.body)
    return joinedBatch(old, Buffer.alloc(retained), this.#stream.hasBatchEnvelopes).length
  }

  /** Reads the values that `batchOf` needs. Undefined if they are in memory. */
  load(old: OldEntry): Promise<void> | undefined {
    if (old.kind !== SPLIT || this.#eventsOf(old) !== undefined) return undefined
    const { segment, read } = this.#homeOf(old)!
    const to = old.from + old.length
    const from = to - this.#retainedBytes(old)
    const lost = this.#home!.losses.find((one) => one.from >= to)
    const until = Math.max(to, Math.min(from + READ_BYTES, lost?.from ?? segment.length))
    return read(from, until).then((bytes) => {
      this.#window = { segment: old.segment, from, bytes }
    })
  }

  /** Call `load` first. */
  batchOf(old: OldEntry): Buffer {
    if (old.kind !== SPLIT) return old.body
    return joinedBatch(old, this.#eventsOf(old)!, this.#stream.hasBatchEnvelopes)
  }

  /** Where the events of the records in `batchOf` begin. Not for a held batch, whose events come later. */
  placeOf(old: OldEntry): Place | undefined {
    const bytes = old.kind === SPLIT ? this.#retainedBytes(old) : old.length
    return bytes === 0 ? undefined : { segment: old.segment, from: old.from + old.length - bytes }
  }

  #eventsOf(old: OldEntry): Buffer | undefined {
    const retained = this.#retainedBytes(old)
    if (retained === 0) return NO_BYTES
    const window = this.#window
    if (window?.segment !== old.segment) return undefined
    const end = old.from + old.length - window.from
    return retained <= end && end <= window.bytes.length
      ? window.bytes.subarray(end - retained, end)
      : undefined
  }

  /** Consumers have got no record of a batch with a lost event. */
  #retainedBytes(old: OldEntry): number {
    const head = this.#homeOf(old)?.segment.startOffset ?? Infinity
    const to = old.from + old.length
    const from = Math.min(to, Math.max(old.from, head))
    return this.#home!.losses.some((lost) => lost.from < to && from < lost.to) ? 0 : to - from
  }

  #homeOf({ segment: id }: OldEntry): Part | undefined {
    if (this.#home?.id !== id)
      this.#home = { id, part: this.#stream.find(id), losses: this.#stream.lossesIn(id) }
    return this.#home.part
  }
}

/** See "Batches in a stream" in docs/formats/kafka.md. */
export function entryOfBatch(old: OldEntry, body: Buffer, place: Place | undefined): Entry {
  return {
    kind: old.kind === Kind.held ? Kind.held : Kind.whole,
    transaction: transactionOf(old),
    offset: old.offset,
    count: old.count,
    size: old.size,
    timestampMax: old.timestampMax,
    atMs: old.atMs,
    segment: place?.segment ?? 0n,
    from: place === undefined ? 0 : place.from + EVENT_HEADER_BYTES,
    length: 0,
    body,
  }
}
