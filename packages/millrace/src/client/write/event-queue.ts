/**
 * The events for one segment that are not durable yet, in the order in which they were pushed. They are encoded as segments store
 * them: int32 0, int32 length, bytes.
 *
 * The events are grouped into batches. A batch lies in one slab and is sent as one frame. Invariants:
 * 1. Event numbers rise by one from event to event, across batches too.
 * 2. The first `#sent` batches have been sent. Only the last batch grows, and only while it has not been sent.
 * 3. For each event three rings hold its hash and metadata, needed if the segment ends and the event has to move to another one, and
 *    the completion to tell. Event number n has index n modulo the length of the rings, which is a power of two.
 * 4. An event has an envelope if the queue has envelopes, or if it needs one. Writers keep the latter from plain segments.
 */
import { assert } from '../../base/assert.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import type { Completion } from './completion.ts'
import type { Slab, SlabPool } from './slabs.ts'
import type { Clock } from '../../base/host.ts'
import { valueStartOf } from '../../protocol/segment/envelope.ts'
import { beginEnvelope, envelopeBytesMax, type EventMetadata, needsEnvelope } from './event-metadata.ts'

/** Events as they are stored in a segment: each payload after its header. */
export function withHeaders(payloads: readonly Uint8Array[]): Buffer {
  const data = Buffer.alloc(payloads.reduce((sum, { length }) => sum + EVENT_HEADER_BYTES + length, 0))
  let at = 0
  for (const payload of payloads) {
    data.writeInt32BE(payload.length, at + 4)
    data.set(payload, at + EVENT_HEADER_BYTES)
    at += EVENT_HEADER_BYTES + payload.length
  }
  return data
}

/** A batch of this size gains nothing from growing further. */
export const BATCH_BYTES_FULL: number = 256 * 1024
const BATCH_BYTES_MAX = 512 * 1024

const SLAB_BYTES_MIN = 16 * 1024
const SLAB_BYTES_MAX = 1024 * 1024
/** A slab takes further batches only while it is at most this many times the size of the queue. */
const SLAB_EXCESS_MAX = 4
const RING_LENGTH_MIN = 64
/** Longer rings shrink when they are this many times as long as they have to be. */
const RING_LENGTH_KEPT = 1024
const RING_EXCESS_MAX = 16

/** A text of up to this many characters reserves three bytes for each, which always suffices, instead of being measured first. */
const UNMEASURED_LENGTH_MAX = 4096

interface Batch {
  readonly slab: Slab
  /** Where the batch lies in the slab. */
  start: number
  end: number
  /** Number of the first event. */
  firstNumber: number
}

export interface SentBatch {
  readonly slab: Slab
  /** The events, in the slab's memory: pin the slab for as long as the data is needed. */
  readonly data: Buffer
  readonly eventCount: number
  readonly lastEventNumber: number
}

export class EventQueue {
  readonly #slabs: SlabPool
  #batches: Batch[] = []
  #sent = 0
  #nextNumber: number
  #bytes = 0
  #hashes: Float64Array = new Float64Array(RING_LENGTH_MIN)
  #completions: (Completion | undefined)[] = emptyRing(RING_LENGTH_MIN)
  #metadata: EventMetadata[] = emptyRing(RING_LENGTH_MIN)
  readonly #envelopeClock: Clock | undefined

  /** With `envelopeClock`, every event gets an envelope, and by default the time of that clock. */
  constructor(slabs: SlabPool, firstNumber = 0, envelopeClock?: Clock) {
    this.#envelopeClock = envelopeClock
    this.#slabs = slabs
    this.#nextNumber = firstNumber
  }

  get events(): number {
    return this.#nextNumber - this.#firstNumberOf(0)
  }

  /** The number that the next event to be pushed will get. */
  get nextNumber(): number {
    return this.#nextNumber
  }

  /** The number of the first event that has not been sent, or `nextNumber` if all have been. */
  get nextNumberToSend(): number {
    return this.#firstNumberOf(this.#sent)
  }

  /** How many batches have been sent and are not durable yet. */
  get batchesInFlight(): number {
    return this.#sent
  }

  get eventsInFlight(): number {
    return this.nextNumberToSend - this.#firstNumberOf(0)
  }

  /** Size of all events, headers included. */
  get bytes(): number {
    return this.#bytes
  }

  get bytesInFlight(): number {
    let bytes = 0
    for (let index = 0; index < this.#sent; index++) bytes += sizeOf(this.#batches[index]!)
    return bytes
  }

  /** Returns the event's size in the queue. `text` has at most `EVENT_BYTES_MAX` bytes. */
  pushText(text: string, hash: number, completion: Completion, metadata?: EventMetadata): number {
    const bytesMax = text.length <= UNMEASURED_LENGTH_MAX ? text.length * 3 : Buffer.byteLength(text)
    const batch = this.#batchFor(this.#headBytesMax(metadata) + bytesMax)
    const at = this.#begin(batch, metadata)
    const end = at + batch.slab.bytes.write(text, at)
    this.#remember(hash, completion, metadata)
    return this.#add(batch, end)
  }

  /** Copies the value, which has at most `EVENT_BYTES_MAX` bytes. Returns the event's size in the queue. */
  pushBytes(value: Uint8Array, hash: number, completion: Completion, metadata?: EventMetadata): number {
    const batch = this.#batchFor(this.#headBytesMax(metadata) + value.length)
    const at = this.#begin(batch, metadata)
    batch.slab.bytes.set(value, at)
    this.#remember(hash, completion, metadata)
    return this.#add(batch, at + value.length)
  }

  #hasEnvelope(metadata: EventMetadata): boolean {
    return this.#envelopeClock !== undefined || needsEnvelope(metadata)
  }

  #headBytesMax(metadata: EventMetadata): number {
    return EVENT_HEADER_BYTES + (this.#hasEnvelope(metadata) ? envelopeBytesMax(metadata) : 0)
  }

  /** Returns where the next event's value goes. */
  #begin({ slab, end }: Batch, metadata: EventMetadata): number {
    const start = end + EVENT_HEADER_BYTES
    if (!this.#hasEnvelope(metadata)) return start
    return beginEnvelope(slab, start, metadata, this.#envelopeClock?.now() ?? -1)
  }

  /** Describes the batch that `send` takes next; undefined if all have been sent. */
  peek(): { readonly bytes: number; readonly growing: boolean } | undefined {
    const batch = this.#batches[this.#sent]
    return batch && { bytes: sizeOf(batch), growing: this.#sent === this.#batches.length - 1 }
  }

  send(): SentBatch {
    const batch = this.#batches[this.#sent++]
    assert(batch !== undefined, 'There is a batch to send')
    const { slab, start, end, firstNumber } = batch
    const endNumber = this.nextNumberToSend
    return {
      slab,
      data: slab.bytes.subarray(start, end),
      eventCount: endNumber - firstNumber,
      lastEventNumber: endNumber - 1,
    }
  }

  /** Marks every batch as not sent, so that all of them are sent again. */
  rewind(): void {
    this.#sent = 0
  }

  /** Makes one batch of all, if together they are no more than a full one and none is in flight. */
  join(): void {
    if (this.#sent > 0 || this.#batches.length < 2 || this.#bytes > BATCH_BYTES_FULL) return
    const slab = this.#slabs.take(this.#bytes)
    let end = 0
    for (const batch of this.#batches) {
      end += batch.slab.bytes.copy(slab.bytes, end, batch.start, batch.end)
      batch.slab.unpin()
    }
    this.#batches = [{ slab, start: 0, end, firstNumber: this.#firstNumberOf(0) }]
  }

  /** Removes all events up to this number, since they are durable. Returns their size. */
  acknowledge(eventNumber: number): number {
    const endNumber = eventNumber + 1
    this.#succeedUntil(endNumber)
    return this.#removeUntil(endNumber)
  }

  /**
   * Fails the first event, which the store has refused, and all others of the same caller. The events of other
   * callers are sent again. Returns the size of the failed ones.
   */
  failFirst(errorOf: (event: Uint8Array) => Error): number {
    const all: { event: Buffer; hash: number; completion: Completion; metadata: EventMetadata }[] = []
    const { bytes } = this
    // Nothing after the refused event is stored, so the others can get new numbers.
    this.moveAll((event, hash, completion, metadata) => {
      completion.add()
      all.push({ event: Buffer.from(event), hash, completion, metadata })
    })
    const error = errorOf(all[0]!.event)
    const first = all[0]!.completion
    for (const { event, hash, completion, metadata } of all)
      if (!first.hasCallerOf(completion)) this.pushBytes(event, hash, completion, metadata)
    const failedBytes = bytes - this.bytes
    for (const { completion } of all)
      if (first.hasCallerOf(completion)) completion.fail(error, 1)
      else completion.markMoved()
    return failedBytes
  }

  #removeUntil(endNumber: number): number {
    let bytes = 0
    let done = 0
    while (done < this.#batches.length && this.#firstNumberOf(done + 1) <= endNumber) {
      const batch = this.#batches[done++]!
      bytes += sizeOf(batch)
      batch.slab.unpin()
    }
    this.#batches.splice(0, done)
    this.#sent = Math.max(this.#sent - done, 0)
    const next = this.#batches[0]
    // The store may have only the first events of a batch that was sent, rewound, and has grown since.
    for (; next !== undefined && next.firstNumber < endNumber; next.firstNumber++) {
      const eventBytes = EVENT_HEADER_BYTES + next.slab.bytes.readInt32BE(next.start + 4)
      next.start += eventBytes
      bytes += eventBytes
    }
    this.#bytes -= bytes
    this.#shrinkRings()
    return bytes
  }

  /** Hands every event to `each`, in order, and empties the queue. `value` is valid only during the call. */
  moveAll(
    each: (value: Buffer, hash: number, completion: Completion, metadata: EventMetadata) => void,
  ): void {
    const mask = this.#hashes.length - 1
    let number = this.#firstNumberOf(0)
    for (const { slab, start, end } of this.#batches) {
      for (let at = start; at < end; number++) {
        const eventStart = at + EVENT_HEADER_BYTES
        at = eventStart + slab.bytes.readInt32BE(at + 4)
        const completion = this.#completions[number & mask]!
        const metadata = this.#metadata[number & mask]
        const valueStart = this.#hasEnvelope(metadata) ? valueStartOf(slab.bytes, eventStart, at) : eventStart
        each(slab.bytes.subarray(valueStart, at), this.#hashes[number & mask]!, completion, metadata)
        completion.markMoved()
      }
      slab.unpin()
    }
    this.#clear()
  }

  /** Fails every event and empties the queue. Returns the size of the events. */
  fail(error: Error): number {
    const mask = this.#completions.length - 1
    for (let number = this.#firstNumberOf(0); number < this.#nextNumber; number++)
      this.#completions[number & mask]!.fail(error, 1)
    for (const { slab } of this.#batches) slab.unpin()
    const bytes = this.#bytes
    this.#clear()
    return bytes
  }

  #add(batch: Batch, end: number): number {
    const { view } = batch.slab
    const size = end - batch.end
    view.setInt32(batch.end, 0)
    view.setInt32(batch.end + 4, size - EVENT_HEADER_BYTES)
    batch.end = end
    this.#bytes += size
    return size
  }

  #remember(hash: number, completion: Completion, metadata: EventMetadata): void {
    if (this.events === this.#hashes.length) this.#resizeRings(this.#hashes.length * 2)
    const index = this.#nextNumber++ & (this.#hashes.length - 1)
    this.#hashes[index] = hash
    this.#completions[index] = completion
    this.#metadata[index] = metadata
    completion.add()
  }

  /** The batch for the next event, with this many bytes free at its end. */
  #batchFor(bytes: number): Batch {
    const index = this.#batches.length - 1
    const last = this.#batches[index]
    const fits = last !== undefined && last.end + bytes <= last.slab.bytes.length
    if (fits && index >= this.#sent && sizeOf(last) + bytes <= BATCH_BYTES_MAX) return last
    // Size slabs by the queue, because a stream can have a thousand segments with a few events each. Small events must
    // not share a large event's slab: they would pin it until the queue empties, which may never happen.
    const queued = this.#bytes + bytes
    const isShared = fits && last.slab.bytes.length <= Math.max(SLAB_BYTES_MIN, SLAB_EXCESS_MAX * queued)
    const slab = isShared
      ? last.slab.pin()
      : this.#slabs.take(Math.max(bytes, SLAB_BYTES_MIN, Math.min(queued, SLAB_BYTES_MAX)))
    const start = isShared ? last.end : 0
    const batch = { slab, start, end: start, firstNumber: this.#nextNumber }
    this.#batches.push(batch)
    return batch
  }

  /** Number of a batch's first event; after the last batch, the number of the next event to be pushed. */
  #firstNumberOf(index: number): number {
    return this.#batches[index]?.firstNumber ?? this.#nextNumber
  }

  /** Tells the completions of all events before this number, with one call for neighbours that share a completion. */
  #succeedUntil(endNumber: number): void {
    const mask = this.#completions.length - 1
    for (let number = this.#firstNumberOf(0); number < endNumber; ) {
      const first = number
      const completion = this.#completions[first & mask]!
      while (number < endNumber && this.#completions[number & mask] === completion) {
        this.#metadata[number & mask] = undefined
        this.#completions[number++ & mask] = undefined
      }
      completion.succeed(number - first)
    }
  }

  /** Forgets all events. Their slabs have been unpinned. */
  #clear(): void {
    this.#batches = []
    this.#sent = 0
    this.#bytes = 0
    this.#completions.fill(undefined)
    this.#metadata.fill(undefined)
    this.#shrinkRings()
  }

  #shrinkRings(): void {
    const { events } = this
    let { length } = this.#hashes
    if (length <= Math.max(RING_LENGTH_KEPT, events * RING_EXCESS_MAX)) return
    // Not to the least length, since that would have to grow again soon.
    while (length > Math.max(RING_LENGTH_KEPT, events * 8)) length /= 2
    this.#resizeRings(length)
  }

  #resizeRings(length: number): void {
    const hashes = this.#hashes
    const completions = this.#completions
    const metadata = this.#metadata
    this.#metadata = emptyRing(length)
    this.#hashes = new Float64Array(length)
    this.#completions = emptyRing(length)
    for (let number = this.#firstNumberOf(0); number < this.#nextNumber; number++) {
      this.#hashes[number & (length - 1)] = hashes[number & (hashes.length - 1)]!
      this.#completions[number & (length - 1)] = completions[number & (hashes.length - 1)]
      this.#metadata[number & (length - 1)] = metadata[number & (hashes.length - 1)]
    }
  }
}

/** `Array.from` takes twenty times as long. */
function emptyRing(length: number): undefined[] {
  const ring: undefined[] = []
  ring.length = length
  return ring.fill(undefined)
}

function sizeOf({ start, end }: Batch): number {
  return end - start
}
