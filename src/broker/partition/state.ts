/**
 * A partition's state, without I/O. It follows from the entries of the order log, so it is atomic with the records. One `apply`
 * serves new entries and replayed ones.
 */
import { assert } from '../../base/assert.ts'
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { type BatchHeader, headerOf, isCommitMarker } from '../../protocol/kafka/batch.ts'
import { messageOfText, textOfMessage } from '../../protocol/controller/local-messages.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { splitSegmentId } from '../../protocol/names.ts'
import { type Entry, hasPlace, Kind, type Place } from './entries.ts'

/** A producer has at most this many requests in flight. */
const BATCHES_KEPT = 5
export const SEQUENCES: number = 2 ** 31
/** Kafka's `producer.id.expiration.ms`. */
const PRODUCER_MS = 24 * 3_600_000
const ITEMS_PER_PART = 5000
/** The most recent ones are handed over. More would not fit into an entry. */
export const PRODUCERS_PER_ENTRY = 20_000
/** The producer of commits that take several steps. Stream tokens get lower ids, and other clients those from 2^48 on. */
export const COMMITTER: { readonly producerId: number; readonly producerEpoch: number } = {
  producerId: 2 ** 47,
  producerEpoch: 0,
}

export interface Producer {
  epoch: number
  atMs: number
  /** The last ones, oldest first. */
  batches: StoredBatch[]
  /** The number of its last transaction that has committed here. */
  committed?: number
  /** Its last batches may be in a hole or in a former source's inbox, so the next one may have any sequence. */
  mayHaveGap?: true
}

/** Only an inbox has a digest, because it keeps no batch to compare a duplicate with. */
type StoredBatch = readonly [
  sequence: number,
  count: number,
  offset: number,
  timestamp: number,
  digest?: number,
]

/** Where a batch with the same sequences was stored. */
export interface Duplicate {
  readonly offset: number
  readonly timestamp: number
  readonly digest: number | undefined
}

export interface OpenTransaction {
  readonly firstOffset: number
  /** Given by its coordinator. Only a marker with the same number ends it. */
  readonly number: number
}

/** `stableAfter` is the last stable offset after its marker, which ends a search. */
type Aborted = readonly [producerId: number, firstOffset: number, marker: number, stableAfter: number]

/** Offsets whose entries the state has never seen, and the transactions that may have ended there. */
interface Loss {
  readonly from: number
  readonly to: number
  readonly transactions: readonly (readonly [producerId: number, firstOffset: number])[]
}

/** How far a segment's events have offsets. */
export interface Cursor {
  at: number
}

/** The compacted records before the offset `to`. */
export interface Base {
  readonly slot: 0 | 1
  /** See `BASE_ID_ATTRIBUTE`. */
  readonly id: number
  readonly to: number
  /** Where the batch at `to` is in the order log. */
  readonly position: number
  /** The keys of the records before this offset have been applied. It may be after `to`. */
  readonly cleanTo: number
  /** The order log's `size` at `to`. */
  readonly size: number
  /** When its oldest tombstone was first compacted. */
  readonly tombstoneMs: number | undefined
}

/** What a partition gets from its predecessor after a switch. */
export interface Inheritance {
  /** What an alias adds to the partition's offsets, if 1, 2, ... switches have led it here. */
  readonly shifts: readonly number[]
  readonly producers: readonly (readonly [id: number, producer: Producer])[]
}

/** Where a switch has led into the partition. */
export interface Switched {
  readonly epoch: number
  readonly offset: number
  /** The alias's offset up to which the held batches of earlier streams were carried over. */
  carriedTo: number
  /** Absent until the partition has taken over. */
  shifts?: Inheritance['shifts']
}

export class PartitionState {
  /** The log start offset and the log end offset. */
  start = 0
  end = 0
  /** See `Entry`. */
  size = 0
  timestampMax = -1
  /** The values of all earlier records are in the stream, or never will be. */
  copiedTo = 0
  /** The offset after the last held batch. */
  heldTo = 0
  /** Where the last events ended. See `hasPlace`. */
  tail: Place = { segment: 0n, from: 0 }
  /** Least recently used first. */
  producers: Map<number, Producer> = new Map()
  /** By producer, oldest first. */
  open: Map<number, OpenTransaction> = new Map()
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
  losses: Loss[] = []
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
  readonly #isInbox: boolean

  constructor({ isTopic, isInbox = false }: { readonly isTopic: boolean; readonly isInbox?: boolean }) {
    this.#isTopic = isTopic
    this.#isInbox = isInbox
  }

  /** The last stable offset. */
  get stable(): number {
    for (const { firstOffset } of this.open.values()) return firstOffset
    return this.end
  }

  apply(entry: Entry): void {
    const { kind, offset, count, segment, from, length } = entry
    // Before its first record, the state of a truncated copy has only an estimate of its offset.
    assert(offset === this.end || this.size === 0, 'An entry begins at the log end offset')
    assert(
      kind !== Kind.copied || entry.copiedTo <= this.stable,
      'Only stable records are copied to the stream',
    )
    this.end = offset + count
    this.size = entry.size
    this.timestampMax = entry.timestampMax
    if (kind === Kind.whole || kind === Kind.held) this.#applyBatch(entry)
    if (kind === Kind.producers) this.#takeOver(JSON.parse(entry.body.toString()) as Inheritance['producers'])
    if (this.#isInbox) return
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

  /** Passes a hole, and ends the open transactions of these producers. */
  skip({ offset, count, size, timestampMax }: Entry, producers: ReadonlySet<number>): void {
    assert(offset + count >= this.end, 'A hole gives no offset back')
    const transactions = Array.from(producers, (id) => [id, this.open.get(id)!.firstOffset] as const)
    this.losses.push({ from: this.end, to: offset + count, transactions })
    for (const id of producers) this.open.delete(id)
    for (const producer of this.producers.values()) producer.mayHaveGap = true
    this.end = offset + count
    this.size = Math.max(this.size, size)
    this.timestampMax = Math.max(this.timestampMax, timestampMax)
    if (this.copiedTo >= this.heldTo) this.copiedTo = this.end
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

  /** The sequence that follows the producer's last batch. Each epoch begins at 0. */
  nextSequence({ producerId, producerEpoch }: BatchHeader): number {
    const producer = this.producers.get(producerId)
    return producer?.epoch === producerEpoch ? sequenceAfter(producer) : 0
  }

  /** Returns where a duplicate was stored. Throws if the batch is out of sequence (KIP-98, KIP-360). */
  checkSequence(header: BatchHeader): Duplicate | undefined {
    const { producerId, producerEpoch, baseSequence, count } = header
    const producer = this.producers.get(producerId)
    if (producer === undefined) return undefined
    if (producerEpoch < producer.epoch)
      throw new KafkaError(Code.INVALID_PRODUCER_EPOCH, `The producer has epoch ${producer.epoch} now`)
    const batches = producerEpoch === producer.epoch ? producer.batches : []
    const same = batches.find((batch) => batch[0] === baseSequence && batch[1] === count)
    if (same !== undefined) return { offset: same[2], timestamp: same[3], digest: same[4] }
    const expected = this.nextSequence(header)
    if (baseSequence === expected || producer.mayHaveGap) return undefined
    throw new KafkaError(
      Code.OUT_OF_ORDER_SEQUENCE_NUMBER,
      `Expected sequence ${expected}, not ${baseSequence}`,
    )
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

  /** Drops idle producers, and transactions of which no record is left. */
  expire(ageOf: (atMs: number) => number): void {
    for (const [id, { atMs }] of this.producers) {
      if (ageOf(atMs) < PRODUCER_MS) break
      if (!this.open.has(id)) this.producers.delete(id)
    }
    const first = Math.min(Math.max(this.start, this.base?.to ?? 0), this.copiedTo)
    this.aborted.splice(
      0,
      firstIndexWhere(this.aborted.length, (nth) => this.aborted[nth]![2] >= first),
    )
  }

  /** In parts, because an entry has a limit. */
  snapshot(): Buffer[] {
    const producers = [...this.producers]
    const parts: object[] = [Object.assign({}, this, { producers: [], aborted: [] })]
    for (const [name, all] of Object.entries({ producers, aborted: this.aborted }))
      for (let at = 0; at < all.length; at += ITEMS_PER_PART)
        parts.push({ [name]: all.slice(at, at + ITEMS_PER_PART) })
    Object.assign(parts[0]!, { parts: parts.length })
    return parts.map((part) => Buffer.from(textOfMessage(part)))
  }

  restore(part: Buffer): void {
    const {
      producers = [],
      aborted = [],
      parts: _,
      ...rest
    } = messageOfText(part.toString()) as {
      producers?: [number, Producer][]
      aborted?: Aborted[]
      parts?: number
    }
    Object.assign(this, rest)
    for (const [id, producer] of producers) this.producers.set(id, producer)
    this.aborted.push(...aborted)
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
    this.#takeOver(producers)
  }

  #takeOver(producers: Inheritance['producers']): void {
    for (const [id, producer] of producers)
      if (producer.epoch >= (this.producers.get(id)?.epoch ?? 0)) this.producers.set(id, producer)
  }

  #applyBatch(entry: Entry): void {
    const { body, offset, count, atMs, length } = entry
    const header = headerOf(body)
    assert(header.baseOffset === offset && header.count === count, 'A batch has the offsets of its entry')
    const { producerId, producerEpoch: epoch } = header
    if (producerId < 0) return
    const producer: Producer = this.producers.get(producerId) ?? {
      epoch,
      atMs,
      batches: [],
      ...(header.isControl && this.losses.length > 0 && { mayHaveGap: true }),
    }
    // The order needs to be right only within a minute, and most batches can skip this.
    if (atMs - producer.atMs > 60_000) {
      this.producers.delete(producerId)
      producer.atMs = atMs
    }
    this.producers.set(producerId, producer)
    if (epoch > producer.epoch) Object.assign(producer, { epoch, batches: [] })
    const open = this.open.get(producerId)
    if (header.isControl) {
      this.open.delete(producerId)
      // A mirror may lack the start of the transaction. See `OrderLog.load`.
      if (open === undefined) return
      if (isCommitMarker(body)) producer.committed = open.number
      else if (!this.#isInbox) this.aborted.push([producerId, open.firstOffset, offset, this.stable])
      return
    }
    if (producer.mayHaveGap) delete producer.mayHaveGap
    const batch = [header.baseSequence, count, offset, header.maxTimestamp] as const
    if (producer.batches.push(this.#isInbox ? [...batch, length] : batch) > BATCHES_KEPT)
      producer.batches.shift()
    if (header.isTransactional && open === undefined)
      this.open.set(producerId, {
        firstOffset: offset,
        number: entry.kind === Kind.held ? entry.transaction : 0,
      })
  }
}

/** The number of parts of the snapshot that begins with this one. */
export function partsOfSnapshot(first: Buffer): number {
  return (messageOfText(first.toString()) as { parts: number }).parts
}

/** Whether the producer has got further than `known` shows. */
export function hasLaterBatch(producer: Producer, known: Producer | undefined): boolean {
  if (known?.epoch !== producer.epoch) return producer.epoch > (known?.epoch ?? -1)
  return known.batches.length === 0
    ? producer.batches.length > 0
    : isAfter(sequenceAfter(producer), sequenceAfter(known))
}

function sequenceAfter({ batches }: Producer): number {
  const [sequence = 0, count = 0] = batches.at(-1) ?? []
  return (sequence + count) % SEQUENCES
}

/** Sequences wrap to 0. */
export function isAfter(sequence: number, other: number): boolean {
  const distance = (sequence - other + SEQUENCES) % SEQUENCES
  return distance > 0 && distance < SEQUENCES / 2
}
