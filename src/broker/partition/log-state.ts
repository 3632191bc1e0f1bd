/**
 * What a partition's state and an inbox's have in common: offsets, producers and their transactions. It follows from the entries of
 * the log, without I/O, so it is atomic with the records. One `apply` serves new entries and replayed ones.
 */
import { assert } from '../../base/assert.ts'
import { type BatchHeader, headerOf, isCommitMarker } from '../../protocol/kafka/batch.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { type Entry, Kind, transactionOf } from './entries.ts'
import {
  decodeSnapshot,
  encodeSnapshot,
  type Loss,
  type OpenTransaction,
  type Producer,
  type Snapshot,
} from './snapshot.ts'

/** A producer has at most this many requests in flight. */
const BATCHES_KEPT = 5
export const SEQUENCES: number = 2 ** 31
/** Kafka's `producer.id.expiration.ms`. */
const PRODUCER_MS = 24 * 3_600_000
/** The heap that its state takes. */
const PRODUCER_BYTES = 600
/** The most recent ones are handed over. More would not fit into an entry. */
export const PRODUCERS_PER_ENTRY = 20_000
/** The producer of commits that take several steps. Stream tokens get lower ids, and other clients those from 2^48 on. */
export const COMMITTER: { readonly producerId: number; readonly producerEpoch: number } = {
  producerId: 2 ** 47,
  producerEpoch: 0,
}

/** Where a batch with the same sequences was stored. */
export interface Duplicate {
  readonly offset: number
  readonly timestamp: number
  readonly digest: number | undefined
}

export abstract class LogState {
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
  /** Least recently used first. */
  producers: Map<number, Producer> = new Map()
  /** By producer, oldest first. */
  open: Map<number, OpenTransaction> = new Map()
  losses: Loss[] = []

  /** The last stable offset. */
  get stable(): number {
    for (const { firstOffset } of this.open.values()) return firstOffset
    return this.end
  }

  get heapBytes(): number {
    return this.producers.size * PRODUCER_BYTES
  }

  apply(entry: Entry): void {
    const { kind, offset, count } = entry
    // Before its first record, the state of a truncated copy has only an estimate of its offset.
    assert(offset === this.end || this.size === 0, 'An entry begins at the log end offset')
    this.end = offset + count
    this.size = entry.size
    this.timestampMax = entry.timestampMax
    if (kind === Kind.producers) this.takeOver(JSON.parse(entry.body.toString()) as Snapshot['producers'])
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

  /** Drops idle producers. */
  expire(ageOf: (atMs: number) => number): void {
    for (const [id, { atMs }] of this.producers) {
      if (ageOf(atMs) < PRODUCER_MS) break
      if (!this.open.has(id)) this.producers.delete(id)
    }
  }

  snapshot(): Buffer[] {
    return encodeSnapshot(this.toStored())
  }

  /** Call for each part of a snapshot. */
  restore(part: Buffer): void {
    this.fromStored(decodeSnapshot(part))
  }

  protected toStored(): Pick<
    Snapshot,
    'start' | 'end' | 'size' | 'timestampMax' | 'copiedTo' | 'heldTo' | 'open' | 'losses' | 'producers'
  > {
    return {
      start: this.start,
      end: this.end,
      size: this.size,
      timestampMax: this.timestampMax,
      copiedTo: this.copiedTo,
      heldTo: this.heldTo,
      open: this.open,
      losses: this.losses,
      producers: [...this.producers],
    }
  }

  protected fromStored(stored: Partial<Snapshot>): void {
    this.start = stored.start ?? this.start
    this.end = stored.end ?? this.end
    this.size = stored.size ?? this.size
    this.timestampMax = stored.timestampMax ?? this.timestampMax
    this.copiedTo = stored.copiedTo ?? this.copiedTo
    this.heldTo = stored.heldTo ?? this.heldTo
    this.open = stored.open ?? this.open
    this.losses = stored.losses ?? this.losses
    for (const [id, producer] of stored.producers ?? []) this.producers.set(id, producer)
  }

  protected takeOver(producers: Snapshot['producers']): void {
    for (const [id, producer] of producers)
      if (producer.epoch >= (this.producers.get(id)?.epoch ?? 0)) this.producers.set(id, producer)
  }

  /** Returns the transaction that it aborts. */
  protected applyBatch(entry: Entry, digest?: number): OpenTransaction | undefined {
    const { body, offset, count, atMs } = entry
    const header = headerOf(body)
    assert(header.baseOffset === offset && header.count === count, 'A batch has the offsets of its entry')
    const { producerId, producerEpoch: epoch } = header
    if (producerId < 0) return undefined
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
      // A mirror may lack the start of the transaction. See `BatchLog.restore`.
      if (open === undefined || !isCommitMarker(body)) return open
      producer.committed = open.number
      return undefined
    }
    if (producer.mayHaveGap) delete producer.mayHaveGap
    const batch = [header.baseSequence, count, offset, header.maxTimestamp] as const
    if (producer.batches.push(digest === undefined ? batch : [...batch, digest]) > BATCHES_KEPT)
      producer.batches.shift()
    if (header.isTransactional && open === undefined)
      this.open.set(producerId, {
        firstOffset: offset,
        number: transactionOf(entry),
      })
    return undefined
  }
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
