/**
 * The events for one segment that are not durable yet, in the order in which they were pushed. They are encoded as segments store
 * them: int32 0, int32 length, bytes.
 *
 * The events are grouped into batches. A batch lies in one slab and is sent as one frame. Invariants:
 * 1. Event numbers rise by one from event to event, across batches too.
 * 2. The first `#sent` batches have been sent. Only the last batch grows, and only while it has not been sent.
 * 3. A batch has at least one event. It keeps each event's hash and metadata, which are needed if the event moves to another segment.
 * 4. An event has an envelope if the queue has envelopes, or if it needs one. Writers keep the latter from plain segments.
 */
import { assert } from '../../base/assert.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import type { Completion } from './completion.ts'
import type { Slab, SlabPool } from '../wire/slabs.ts'
import type { Clock } from '../../base/host.ts'
import { valueStartOf } from '../../protocol/segment/envelope.ts'
import {
  beginEnvelope,
  envelopeBytesMax,
  type EventMetadata,
  needsEnvelope,
} from '../events/event-metadata.ts'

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

/** After a batch with this many events, the next one is expected to be large too. */
const MANY_EVENTS = 64

const SLAB_BYTES_MIN = 16 * 1024
const SLAB_BYTES_MAX = 1024 * 1024
/** A slab takes further batches only while it is at most this many times the size of the queue. */
const SLAB_EXCESS_MAX = 4

/** A text of up to this many characters reserves three bytes for each, which always suffices, instead of being measured first. */
const UNMEASURED_LENGTH_MAX = 4096

/** Arrays of large batches, for reuse. They cover the small events that a writer has in flight, and take up to about 9 MB. */
const spares: Pick<Batch, 'hashes' | 'completions' | 'metadata'>[] = []
const SPARE_EVENTS_MAX = 256 * 1024
let spareEvents = 0

export class Batch {
  readonly queue: EventQueue
  slab: Slab
  /** Where the batch lies in the slab. */
  start: number
  end: number
  eventCount = 0
  lastEventNumber = 0
  /** When it was last sent, by the monotonic clock. */
  sentMs = 0
  /** Stays set after a rewind. */
  wasSent = false
  next: Batch | undefined
  /**
   * One item for each event. They begin with room for one, because most batches of a quiet segment get no more. After a backlog,
   * V8 would allocate array literals in the old generation, where they keep their items alive.
   */
  hashes: number[] = Array.of(Number.NaN)
  completions: (Completion | undefined)[] = Array.of(undefined)
  metadata: EventMetadata[] = Array.of(undefined)

  constructor(queue: EventQueue, slab: Slab, start: number) {
    this.queue = queue
    this.slab = slab
    this.start = start
    this.end = start
  }

  get bytes(): number {
    return this.end - this.start
  }

  /** The events, in the slab's memory: pin the slab for as long as the data is needed. */
  get data(): Buffer {
    return this.slab.bytes.subarray(this.start, this.end)
  }

  /** By its arrays, not its events: the short batch at the end of each slab must pass them on too. */
  get isForMany(): boolean {
    return this.hashes.length >= MANY_EVENTS
  }

  /** Takes the arrays of an earlier large batch. New ones would be copied as they grow, and again by the garbage collector. */
  expectMany(): void {
    const spare = spares.pop()
    if (spare === undefined) return
    spareEvents -= spare.hashes.length
    Object.assign(this, spare)
  }

  /** Call last, when all events are settled. */
  release(): void {
    this.slab.unpin()
    if (!this.isForMany || spareEvents + this.hashes.length > SPARE_EVENTS_MAX) return
    const { hashes, completions, metadata } = this
    for (let index = 0; index < this.eventCount; index++) {
      metadata[index] = undefined
      completions[index] = undefined
    }
    spareEvents += hashes.length
    spares.push({ hashes, completions, metadata })
  }

  remember(hash: number, completion: Completion, metadata: EventMetadata): void {
    const index = this.eventCount++
    this.hashes[index] = hash
    this.completions[index] = completion
    this.metadata[index] = metadata
    completion.batches?.add(this)
  }

  /** Tells the completions of the first events, with one call for neighbours that share a completion. */
  succeed(events: number): void {
    const { completions } = this
    for (let index = 0; index < events;) {
      const first = index
      while (index < events && completions[index] === completions[first]) index++
      completions[first]!.succeed(index - first)
    }
  }

  /** Removes the events of one completion, and closes the gaps. */
  remove(completion: Completion): void {
    const { completions, hashes, metadata, slab } = this
    const after = (at: number): number => at + EVENT_HEADER_BYTES + slab.bytes.readInt32BE(at + 4)
    let [index, from] = [0, this.start]
    for (;;) {
      const first = completions.indexOf(completion, index)
      if (first < 0) return
      for (; index < first; index++) from = after(from)
      let [count, to] = [0, from]
      for (; completions[first + count] === completion; count++) to = after(to)
      slab.bytes.copyWithin(from, to, this.end)
      for (const list of [completions, hashes, metadata]) list.splice(first, count)
      this.end -= to - from
      this.eventCount -= count
    }
  }

  /** Keeps the few events that `remove` has left from pinning a large slab throughout an outage. */
  shrink(slabs: SlabPool): void {
    const { slab, data } = this
    if (slab.bytes.length <= Math.max(SLAB_BYTES_MIN, 2 * SLAB_EXCESS_MAX * data.length)) return
    this.slab = slabs.take(data.length)
    this.start = 0
    this.end = data.copy(this.slab.bytes)
    slab.unpin()
  }

  removeFirst(events: number): void {
    for (let left = events; left > 0; left--)
      this.start += EVENT_HEADER_BYTES + this.slab.bytes.readInt32BE(this.start + 4)
    this.hashes = this.hashes.slice(events, this.eventCount)
    this.completions = this.completions.slice(events, this.eventCount)
    this.metadata = this.metadata.slice(events, this.eventCount)
    this.eventCount -= events
  }
}

export class EventQueue {
  readonly #slabs: SlabPool
  /** A linked list, so that an empty queue holds no memory. */
  #first: Batch | undefined
  #firstUnsent: Batch | undefined
  #last: Batch | undefined
  #sent = 0
  #nextNumber: number
  #bytes = 0
  readonly #envelopeClock: Clock | undefined

  /** With `envelopeClock`, every event gets an envelope, and by default the time of that clock. */
  constructor(slabs: SlabPool, firstNumber = 0, envelopeClock?: Clock) {
    this.#envelopeClock = envelopeClock
    this.#slabs = slabs
    this.#nextNumber = firstNumber
  }

  get events(): number {
    return this.#nextNumber - this.#firstNumberOf(this.#first)
  }

  /** The number that the next event to be pushed will get. */
  get nextNumber(): number {
    return this.#nextNumber
  }

  /** The number of the first event that has not been sent, or `nextNumber` if all have been. */
  get nextNumberToSend(): number {
    return this.#firstNumberOf(this.#firstUnsent)
  }

  /** How many batches have been sent and are not durable yet. */
  get batchesInFlight(): number {
    return this.#sent
  }

  get eventsInFlight(): number {
    return this.nextNumberToSend - this.#firstNumberOf(this.#first)
  }

  /** Size of all events, headers included. */
  get bytes(): number {
    return this.#bytes
  }

  /** The oldest batch. */
  get first(): Batch | undefined {
    return this.#first
  }

  hasEventOf(keyHashes: ReadonlySet<number>): boolean {
    for (const { hashes, eventCount } of this.#batches())
      for (let index = 0; index < eventCount; index++) if (keyHashes.has(hashes[index]!)) return true
    return false
  }

  /** Returns the event's size in the queue. `text` has at most `EVENT_BYTES_MAX` bytes. */
  pushText(text: string, hash: number, completion: Completion, metadata?: EventMetadata): number {
    const bytesMax = text.length <= UNMEASURED_LENGTH_MAX ? text.length * 3 : Buffer.byteLength(text)
    const batch = this.#batchFor(this.#headBytesMax(metadata) + bytesMax)
    const at = this.#begin(batch, metadata)
    const end = at + batch.slab.bytes.write(text, at)
    batch.remember(hash, completion, metadata)
    return this.#add(batch, end, completion)
  }

  /** Copies the value, which has at most `EVENT_BYTES_MAX` bytes. Returns the event's size in the queue. */
  pushBytes(value: Uint8Array, hash: number, completion: Completion, metadata?: EventMetadata): number {
    const batch = this.#batchFor(this.#headBytesMax(metadata) + value.length)
    const at = this.#begin(batch, metadata)
    batch.slab.bytes.set(value, at)
    batch.remember(hash, completion, metadata)
    return this.#add(batch, at + value.length, completion)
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
    const batch = this.#firstUnsent
    return batch && { bytes: batch.bytes, growing: batch === this.#last }
  }

  send(): Batch {
    const batch = this.#firstUnsent
    assert(batch !== undefined, 'There is a batch to send')
    this.#firstUnsent = batch.next
    this.#sent++
    batch.wasSent = true
    return batch
  }

  /** Marks every batch as not sent, so that all of them are sent again. */
  rewind(): void {
    this.#firstUnsent = this.#first
    this.#sent = 0
  }

  /** Makes one batch of all, if together they are no more than a full one and none is in flight. */
  join(): void {
    if (this.#sent > 0 || this.#first === this.#last || this.#bytes > BATCH_BYTES_FULL) return
    const joined = new Batch(this, this.#slabs.take(this.#bytes), 0)
    for (const { slab, data, eventCount, hashes, completions, metadata } of this.#batches()) {
      joined.end += data.copy(joined.slab.bytes, joined.end)
      for (let index = 0; index < eventCount; index++)
        joined.remember(hashes[index]!, completions[index]!, metadata[index])
      slab.unpin()
    }
    joined.lastEventNumber = this.#nextNumber - 1
    this.#last = joined
    this.#firstUnsent = joined
    this.#first = joined
  }

  /** Removes all events up to this number, since they are durable. Returns their size. */
  acknowledge(eventNumber: number): number {
    let bytes = 0
    while (this.#first !== undefined && this.#first.lastEventNumber <= eventNumber) {
      const batch: Batch = this.#first
      this.#first = batch.next
      // A dead batch in V8's old generation would keep all later ones alive until the next full collection.
      batch.next = undefined
      if (this.#sent > 0) this.#sent--
      else this.#firstUnsent = this.#first
      bytes += batch.bytes
      batch.succeed(batch.eventCount)
      batch.release()
    }
    const rest = this.#first
    const stored = eventNumber + 1 - this.#firstNumberOf(rest)
    if (rest === undefined) this.#last = undefined
    // The store may have only the first events of a batch that was sent, rewound, and has grown since.
    else if (stored > 0) {
      const { start } = rest
      rest.succeed(stored)
      rest.removeFirst(stored)
      bytes += rest.start - start
    }
    this.#bytes -= bytes
    return bytes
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

  /** Hands every event to `each`, in order, and empties the queue. `value` is valid only during the call. */
  moveAll(
    each: (value: Buffer, hash: number, completion: Completion, metadata: EventMetadata) => void,
  ): void {
    for (const batch of this.#batches()) {
      const { slab, start, end } = batch
      for (let at = start, index = 0; at < end; index++) {
        const eventStart = at + EVENT_HEADER_BYTES
        at = eventStart + slab.bytes.readInt32BE(at + 4)
        const completion = batch.completions[index]!
        const metadata = batch.metadata[index]
        const valueStart = this.#hasEnvelope(metadata) ? valueStartOf(slab.bytes, eventStart, at) : eventStart
        each(slab.bytes.subarray(valueStart, at), batch.hashes[index]!, completion, metadata)
        completion.markMoved()
      }
      slab.unpin()
    }
    this.#clear()
  }

  /**
   * For `Completion.withdraw`. Returns the size of the removed events. The later events were never sent either, so they
   * can take over their numbers.
   */
  withdraw(completion: Completion): number {
    let [bytes, number] = [0, this.#firstNumberOf(this.#first)]
    this.#last = undefined
    for (const batch of this.#batches()) {
      if (completion.batches!.has(batch)) {
        const before = batch.bytes
        batch.remove(completion)
        bytes += before - batch.bytes
        if (batch.eventCount > 0) batch.shrink(this.#slabs)
      }
      number += batch.eventCount
      batch.lastEventNumber = number - 1
      if (batch.eventCount > 0) this.#last = batch
      else {
        if (this.#last === undefined) this.#first = batch.next
        else this.#last.next = batch.next
        if (this.#firstUnsent === batch) this.#firstUnsent = batch.next
        batch.release()
      }
    }
    this.#nextNumber = number
    this.#bytes -= bytes
    return bytes
  }

  /** Fails every event and empties the queue. Returns the size of the events. */
  fail(error: Error): number {
    for (const { slab, completions, eventCount } of this.#batches()) {
      for (const completion of completions.slice(0, eventCount)) completion!.fail(error, 1)
      slab.unpin()
    }
    const bytes = this.#bytes
    this.#clear()
    return bytes
  }

  #add(batch: Batch, end: number, completion: Completion): number {
    const { view } = batch.slab
    const size = end - batch.end
    view.setInt32(batch.end, 0)
    view.setInt32(batch.end + 4, size - EVENT_HEADER_BYTES)
    batch.end = end
    batch.lastEventNumber = this.#nextNumber++
    completion.add()
    this.#bytes += size
    return size
  }

  /** The batch for the next event, with this many bytes free at its end. */
  #batchFor(bytes: number): Batch {
    const last = this.#last
    const fits = last !== undefined && last.end + bytes <= last.slab.bytes.length
    if (fits && this.#firstUnsent !== undefined && last.bytes + bytes <= BATCH_BYTES_MAX) return last
    // Size slabs by the queue, because a stream can have a thousand segments with a few events each. Small events must
    // not share a large event's slab: they would pin it until the queue empties, which may never happen.
    const queued = this.#bytes + bytes
    const isShared = fits && last.slab.bytes.length <= Math.max(SLAB_BYTES_MIN, SLAB_EXCESS_MAX * queued)
    const slab = isShared
      ? last.slab.pin()
      : this.#slabs.take(Math.max(bytes, SLAB_BYTES_MIN, Math.min(queued, SLAB_BYTES_MAX)))
    const batch = new Batch(this, slab, isShared ? last.end : 0)
    if (last?.isForMany === true) batch.expectMany()
    if (last === undefined) this.#first = batch
    else last.next = batch
    this.#last = batch
    this.#firstUnsent ??= batch
    return batch
  }

  *#batches(): Generator<Batch> {
    for (let batch = this.#first; batch !== undefined; batch = batch.next) yield batch
  }

  /** Number of a batch's first event; without a batch, the number of the next event to be pushed. */
  #firstNumberOf(batch: Batch | undefined): number {
    return batch === undefined ? this.#nextNumber : batch.lastEventNumber + 1 - batch.eventCount
  }

  /** Forgets all events. Their slabs have been unpinned. */
  #clear(): void {
    this.#last = undefined
    this.#firstUnsent = undefined
    this.#first = undefined
    this.#sent = 0
    this.#bytes = 0
  }
}
