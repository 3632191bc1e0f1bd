/** Turns the records of a batch into the events that each segment of a stream gets. */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { routingKeyHashOfBytes } from '../../protocol/hash.ts'
import { envelopeBytesOf, writeEnvelope } from '../../protocol/kafka/batch-events.ts'
import { copy, Records } from '../../protocol/kafka/batch.ts'
import type { DeliveredPart } from '../../protocol/kafka/topics.ts'
import type { KeyRange } from '../../protocol/key-range.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { viewOf } from '../../protocol/segment/envelope.ts'

/** Less than the key range of any segment. */
const JUST_ABOVE = 1e-13
/** The heap that a part takes, and each hash of a batch. */
const HEAP_BYTES = { part: 300, hash: 16 }
const NO_EVENTS: Buffer = Buffer.alloc(0)
const NO_KEYLESS = [0, 0] as const

/** Where the records of a partition go. */
export interface Destination {
  readonly hasEnvelopes: boolean
  /** The partition's lowest key. Records without a key go to the segment there, and so keep their order. */
  readonly low: number
  /** Sorted by key. They may be out of date, or incomplete: a delivery divides a part again if it must. */
  readonly segments: readonly KeyRange[]
}

/** The events of one batch for one segment, in their order. A delivery sends its public fields. */
export class Part implements DeliveredPart {
  /** That of its batch, which is its event number in every segment. It is set when the batch is due. */
  number = 0
  count = 0
  events: Buffer = NO_EVENTS
  keyless: DeliveredPart['keyless'] = NO_KEYLESS
  readonly #division: Division
  readonly #index: number
  /** Its size, and after `layOut` where its next event is written. */
  #at = 0

  constructor(division: Division, index: number) {
    this.#division = division
    this.#index = index
  }

  /** The index of the segment that has all its events, or -1. */
  indexIn(segments: readonly KeyRange[]): number {
    const own = this.#division.destination.segments
    if (own === segments || this.#index < 0) return this.#index
    const { low, high } = own[this.#index]!
    const index = indexOf(segments, high)
    return index >= 0 && segments[index]!.low <= low ? index : -1
  }

  /** Copies its events into one part for each of these segments, and one for the rest. */
  divide(segments: readonly KeyRange[]): readonly Part[] {
    const { events, number } = this
    const { destination, hashes, order } = this.#division
    const endOf = (start: number): number => start + EVENT_HEADER_BYTES + events.readUInt32BE(start + 4)
    const division = new Division({ ...destination, segments })
    for (const [nth, hash] of hashes.entries())
      if (order[nth] === this) division.add(hash, endOf(division.bytes) - division.bytes)
    const divided = division.layOut()
    let start = 0
    for (const part of division.order) {
      const end = endOf(start)
      copy(events, start, end, divided.events, part.advance(end - start))
      start = end
    }
    for (const part of divided.parts) part.number = number
    return divided.parts
  }

  /** For `Division`. Returns the position before the step. */
  advance(bytes: number): number {
    const at = this.#at
    this.#at = at + bytes
    return at
  }

  /** For `Division`. Takes its bytes of `all` from `start` on, and returns their end. */
  layOut(all: Buffer, start: number): number {
    const end = start + this.#at
    this.events = all.subarray(start, end)
    this.#at = start
    return end
  }
}

/** All events of a batch. The parts are views of `events`, which nothing else uses. */
export interface Converted {
  readonly events: Buffer
  readonly parts: readonly Part[]
}

/** Sorts events by their segments. First `add` each, then `layOut`, and then write each where its part `advance`s. */
class Division {
  readonly destination: Destination
  /** These two have an item for each event. */
  readonly hashes: number[] = []
  readonly order: Part[] = []
  bytes = 0
  readonly #parts: Part[] = []
  /** The same, by the index of their segment plus 1. */
  readonly #byIndex: (Part | undefined)[] = []

  constructor(destination: Destination) {
    this.destination = destination
  }

  /** What the result of `layOut` will take. */
  get memoryBytes(): number {
    return this.bytes + HEAP_BYTES.part * this.#parts.length + HEAP_BYTES.hash * this.order.length
  }

  add(hash: number, bytes: number): void {
    const { segments, low } = this.destination
    const index = indexOf(segments, hash)
    let part = this.#byIndex[index + 1]
    if (part === undefined) {
      part = new Part(this, index)
      this.#byIndex[index + 1] = part
      this.#parts.push(part)
    }
    part.count++
    part.advance(bytes)
    if (hash === low + JUST_ABOVE) part.keyless = [part.keyless[0] + 1, part.keyless[1] + bytes]
    this.hashes.push(hash)
    this.order.push(part)
    this.bytes += bytes
  }

  layOut(): Converted {
    const events = Buffer.allocUnsafe(this.bytes)
    let at = 0
    for (const part of this.#parts) at = part.layOut(events, at)
    this.#byIndex.length = 0
    return { events, parts: this.#parts }
  }
}

/** Converts a batch while its caller walks the records, so that they are decompressed once, and copied once. */
export class Conversion {
  readonly #records: Records
  readonly #division: Division

  constructor(records: Records, destination: Destination) {
    this.#records = records
    this.#division = new Division(destination)
  }

  /** What the result of `finish` will take. */
  get memoryBytes(): number {
    return this.#division.memoryBytes
  }

  /** Call for each record. */
  note(): void {
    const records = this.#records
    const { input, keyAt, keyLength } = records
    const { low, hasEnvelopes } = this.#division.destination
    const hash = keyLength < 0 ? low + JUST_ABOVE : routingKeyHashOfBytes(input, keyAt, keyAt + keyLength)
    this.#division.add(hash, EVENT_HEADER_BYTES + payloadBytesOf(records, hasEnvelopes))
  }

  finish(): Converted {
    const records = this.#records
    const { hasEnvelopes } = this.#division.destination
    const converted = this.#division.layOut()
    const { events } = converted
    const view = viewOf(events)
    const headers: number[] = []
    records.rewind()
    for (const part of this.#division.order) {
      records.next(headers)
      const { input, valueAt, valueLength } = records
      const length = payloadBytesOf(records, hasEnvelopes)
      const at = part.advance(EVENT_HEADER_BYTES + length)
      view.setInt32(at, 0)
      view.setInt32(at + 4, length)
      if (hasEnvelopes) writeEnvelope(records, headers, events, view, at + EVENT_HEADER_BYTES)
      else copy(input, valueAt, valueAt + valueLength, events, at + EVENT_HEADER_BYTES)
    }
    return converted
  }
}

/** The size of the current record as an event, without the event's header. */
export function payloadBytesOf(records: Records, hasEnvelopes: boolean): number {
  return hasEnvelopes ? envelopeBytesOf(records) : Math.max(0, records.valueLength)
}

/** For a stored batch. It checks no limit, because that would hold up the inbox for good. */
export function convert(batch: Buffer, destination: Destination): Converted {
  const records = Records.borrowing(batch)
  const conversion = new Conversion(records, destination)
  while (records.next()) conversion.note()
  return conversion.finish()
}

/** The index of the segment that has the hash, or -1. They are sorted by key. See `Route`. */
function indexOf(segments: readonly KeyRange[], hash: number): number {
  const next = firstIndexWhere(segments.length, (nth) => segments[nth]!.high >= hash)
  if (next === segments.length) return -1
  const { low } = segments[next]!
  return low < hash || low === 0 ? next : -1
}
