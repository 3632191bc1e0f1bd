/** A partition's state: besides its producers, how far its segments have offsets, its switches and promotions, and what the cleaner has done. */
import { assert } from '../../base/assert.ts'
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { type BatchHeader, headerOf } from '../../protocol/kafka/batch.ts'
import { splitSegmentId } from '../../protocol/names.ts'
import { type Entry, hasPlace, Kind, type Place } from './entries.ts'
import { LogState } from './log-state.ts'
import type { Aborted, Base, Cursor, Loss, OpenTransaction, Snapshot, Switched } from './snapshot.ts'

/** The heap that an aborted transaction takes. */
const ABORTED_BYTES = 100

/** What a partition gets from its predecessor after a switch. */
export interface Inheritance {
  /** What an alias adds to the partition's offsets, if 1, 2, ... switches have led it here. */
  readonly shifts: readonly number[]
  readonly producers: Snapshot['producers']
}

export class PartitionState extends LogState {
  /** Where the last events ended. See `hasPlace`. */
  tail: Place = { segment: 0n, from: 0 }
  aborted: Aborted[] = []
  cursors: Map<bigint, Cursor> = new Map()
  /** Every segment that was sealed by `epoch` is finished too. */
  finished: Map<bigint, true> = new Map()
  epoch = 0
  switched: Switched | undefined
  /** The term of the last promotion, and the offset at which it began. */
  promoted: Readonly<Record<'term' | 'offset', number>> = { term: 0, offset: 0 }
  /** The offsets that forced promotions and rollbacks have skipped. */
  gaps: (readonly [from: number, to: number])[] = []
  /** In a topic: the epoch of each finished home, and the offset after its records. */
  homeEnds: (readonly [epoch: number, offset: number])[] | undefined
  /** Set if the events of the batches in a stream's order log are envelopes. */
  batchEnvelopes: true | undefined

  // The cleaner changes `start` and the following without an entry, and then writes a snapshot.
  base: Base | undefined
  /** `start` is that of a former source, and this site may have earlier records. */
  hasForeignStart: true | undefined
  /** The offset of a DeleteRecords that has passed held records. Their events are deleted when they reach the home. */
  deletedTo: number | undefined
  /** The log end when a purge began that is not complete. Each pass of erasure continues it. */
  purgeTo: number | undefined

  readonly #isTopic: boolean

  constructor({ isTopic }: { readonly isTopic: boolean }) {
    super()
    this.#isTopic = isTopic
  }

  override get heapBytes(): number {
    return super.heapBytes + this.aborted.length * ABORTED_BYTES
  }

  override apply(entry: Entry): void {
    const { kind, offset, count, segment, from, length } = entry
    assert(
      kind !== Kind.copied || entry.copiedTo <= this.stable,
      'Only stable records are copied to the stream',
    )
    super.apply(entry)
    const aborted = kind === Kind.whole || kind === Kind.held ? this.applyBatch(entry) : undefined
    if (aborted !== undefined)
      this.aborted.push([headerOf(entry.body).producerId, aborted.firstOffset, offset, this.stable])
    if (hasPlace(entry)) this.tail = { segment, from: from + length }
    if (kind === Kind.held) this.heldTo = this.end
    if (kind === Kind.copied) this.copiedTo = entry.copiedTo
    if (this.copiedTo >= this.heldTo) this.copiedTo = this.end
    if (kind === Kind.switched) this.switched = { epoch: entry.epoch, offset, carriedTo: 0 }
    if (kind === Kind.promoted) this.#promote(entry)
    if (kind === Kind.carried) this.switched!.carriedTo = entry.carriedTo
    if (kind === Kind.inherited) this.#inherit(JSON.parse(entry.body.toString()) as Inheritance)
    if (kind === Kind.finished) {
      this.cursors.delete(segment)
      this.finished.set(segment, true)
      if (this.#isTopic) {
        this.homeEnds ??= []
        this.homeEnds.push([splitSegmentId(segment).epoch, offset])
      }
    } else if (length > 0 || (kind === Kind.truncated && count === 0)) this.advance(segment, from + length)
  }

  advance(segment: bigint, to: number): void {
    const cursor = this.cursorOf(segment)
    cursor.at = Math.max(cursor.at, to)
  }

  /** Whether the entry has records of a transaction whose outcome is lost. That stays so if the chunk is put back. */
  isInDoubt({ kind, offset, body }: Entry): boolean {
    if (kind !== Kind.held || this.losses.length === 0) return false
    const { producerId, isTransactional, isControl } = headerOf(body)
    const covers = ({ from, to, transactions }: Loss): boolean =>
      offset < to && offset >= (transactions.find(([id]) => id === producerId)?.[1] ?? from)
    return isTransactional && !isControl && this.losses.some(covers)
  }

  /** The open transactions that began before the last promotion. No coordinator at this site knows them. */
  inherited(): [producerId: number, transaction: OpenTransaction][] {
    return [...this.open].filter(([, { firstOffset }]) => firstOffset < this.promoted.offset)
  }

  /** The start of the gap that the offset is inside of. Only a consumer that has read lost records has such an offset. */
  gapAround(offset: number): number | undefined {
    return this.gaps.find(([from, to]) => from < offset && offset < to)?.[0]
  }

  /** How many offsets of the range are in gaps. */
  skippedBetween(from: number, to: number): number {
    return this.gaps.reduce(
      (sum, [start, end]) => sum + Math.max(0, Math.min(end, to) - Math.max(start, from)),
      0,
    )
  }

  /** Where the gaps begin that end at this offset, or else the same offset. */
  beforeGaps(offset: number): number {
    return this.gaps.reduceRight((end, [from, to]) => (to === end ? from : end), offset)
  }

  cursorOf(segment: bigint): Cursor {
    let cursor = this.cursors.get(segment)
    if (cursor === undefined) {
      cursor = { at: 0 }
      this.cursors.set(segment, cursor)
    }
    return cursor
  }

  /**
   * The aborted transactions that may have records between these offsets. Compaction removes markers, and a consumer that got a
   * transaction without its marker would drop the producer's later records too.
   */
  abortedIn(from: number, to: number): { producerId: number; firstOffset: number; marker: number }[] {
    const { aborted } = this
    const first = Math.max(from, this.base?.to ?? 0)
    const found = []
    for (
      let nth = firstIndexWhere(aborted.length, (one) => aborted[one]![2] >= first);
      nth < aborted.length;
      nth++
    ) {
      const [producerId, firstOffset, marker, stableAfter] = aborted[nth]!
      if (firstOffset < to) found.push({ producerId, firstOffset, marker })
      if (stableAfter >= to) break
    }
    return found
  }

  /** Whether a stable batch has records that a `read_committed` consumer gets. */
  isCommitted({ baseOffset, producerId, isControl, isTransactional }: BatchHeader): boolean {
    if (!isTransactional || isControl) return !isControl
    return !this.abortedIn(baseOffset, baseOffset + 1).some((one) => one.producerId === producerId)
  }

  /** Also drops the transactions of which no record is left. */
  override expire(ageOf: (atMs: number) => number): void {
    super.expire(ageOf)
    const first = Math.min(Math.max(this.start, this.base?.to ?? 0), this.copiedTo)
    this.aborted.splice(
      0,
      firstIndexWhere(this.aborted.length, (nth) => this.aborted[nth]![2] >= first),
    )
  }

  protected override toStored(): Required<Snapshot> {
    return {
      ...super.toStored(),
      aborted: this.aborted,
      tail: this.tail,
      cursors: this.cursors,
      finished: this.finished,
      epoch: this.epoch,
      switched: this.switched,
      promoted: this.promoted,
      gaps: this.gaps,
      homeEnds: this.homeEnds,
      batchEnvelopes: this.batchEnvelopes,
      base: this.base,
      hasForeignStart: this.hasForeignStart,
      deletedTo: this.deletedTo,
      purgeTo: this.purgeTo,
    }
  }

  protected override fromStored(stored: Partial<Snapshot>): void {
    super.fromStored(stored)
    this.aborted.push(...(stored.aborted ?? []))
    this.tail = stored.tail ?? this.tail
    this.cursors = stored.cursors ?? this.cursors
    this.finished = stored.finished ?? this.finished
    this.epoch = stored.epoch ?? this.epoch
    this.switched = stored.switched ?? this.switched
    this.promoted = stored.promoted ?? this.promoted
    this.gaps = stored.gaps ?? this.gaps
    this.homeEnds = stored.homeEnds ?? this.homeEnds
    this.batchEnvelopes = stored.batchEnvelopes ?? this.batchEnvelopes
    this.base = stored.base ?? this.base
    this.hasForeignStart = stored.hasForeignStart ?? this.hasForeignStart
    this.deletedTo = stored.deletedTo ?? this.deletedTo
    this.purgeTo = stored.purgeTo ?? this.purgeTo
  }

  #promote({ term, offset, count }: Entry & { readonly term: number }): void {
    if (count > 0) this.gaps.push([offset, this.end])
    if (term === 0) return
    this.promoted = { term, offset }
    this.deletedTo = undefined
    // Inboxes are not copied, so a stream knows its producers only as of the last hand-over.
    if (count > 0 && !this.#isTopic)
      for (const producer of this.producers.values()) producer.mayHaveGap = true
    if (this.start > 0 && this.base === undefined) this.hasForeignStart = true
  }

  #inherit({ shifts, producers }: Inheritance): void {
    this.switched!.shifts = shifts
    this.takeOver(producers)
  }
}
