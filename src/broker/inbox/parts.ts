/** Turns the records of a batch into the events that each segment of a stream gets. */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { routingKeyHashOfBytes } from '../../protocol/hash.ts'
import { envelopeBytesOf, writeEnvelope } from '../../protocol/kafka/batch-events.ts'
import { copy, Records } from '../../protocol/kafka/batch.ts'
import type { KeyRange } from '../../protocol/key-range.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { viewOf } from '../../protocol/segment/envelope.ts'

/** Less than the key range of any segment. */
const JUST_ABOVE = 1e-13
/** The heap that a part takes, and each of its hashes. */
const HEAP_BYTES = { part: 400, hash: 16 }

/** Where the records of a partition go. */
export interface Destination {
  readonly hasEnvelopes: boolean
  /** The partition's lowest key. Records without a key go to the segment there, and so keep their order. */
  readonly low: number
  /** Sorted by key. They may be out of date, or incomplete: a delivery divides a part again if it must. */
  readonly segments: readonly KeyRange[]
}

/** Some events of one batch, in their order. */
export interface Part {
  readonly events: Buffer
  /** The hash that routes each event. */
  readonly hashes: readonly number[]
  readonly lowest: number
  readonly highest: number
}

/** All events of a batch. The parts are views of `events`, which nothing else uses. */
export interface Converted {
  readonly events: Buffer
  readonly parts: readonly Part[]
}

interface Share {
  readonly hashes: number[]
  lowest: number
  highest: number
  bytes: number
  /** Where its next event is written. */
  at: number
}

/** Sorts events by their segments. First `add` each, then `layOut`, and then write each at the `at` of its share. */
class Division {
  /** For each event. */
  readonly order: Share[] = []
  bytes = 0
  readonly #segments: readonly KeyRange[]
  readonly #shares = new Map<number, Share>()

  constructor(segments: readonly KeyRange[]) {
    this.#segments = segments
  }

  /** What the result of `layOut` will take. */
  get memoryBytes(): number {
    return this.bytes + HEAP_BYTES.part * this.#shares.size + HEAP_BYTES.hash * this.order.length
  }

  add(hash: number, bytes: number): void {
    const index = indexOf(this.#segments, hash)
    let share = this.#shares.get(index)
    if (share === undefined) {
      share = { hashes: [], lowest: hash, highest: hash, bytes: 0, at: 0 }
      this.#shares.set(index, share)
    }
    share.hashes.push(hash)
    if (hash < share.lowest) share.lowest = hash
    if (hash > share.highest) share.highest = hash
    share.bytes += bytes
    this.order.push(share)
    this.bytes += bytes
  }

  layOut(): Converted {
    const events = Buffer.allocUnsafe(this.bytes)
    const parts: Part[] = []
    let at = 0
    for (const share of this.#shares.values()) {
      const { hashes, lowest, highest, bytes } = share
      parts.push({ events: events.subarray(at, at + bytes), hashes, lowest, highest })
      share.at = at
      at += bytes
    }
    return { events, parts }
  }
}

/** Converts a batch while its caller walks the records, so that they are decompressed once, and copied once. */
export class Conversion {
  readonly #records: Records
  readonly #destination: Destination
  readonly #division: Division

  constructor(records: Records, destination: Destination) {
    this.#records = records
    this.#destination = destination
    this.#division = new Division(destination.segments)
  }

  /** What the result of `finish` will take. */
  get memoryBytes(): number {
    return this.#division.memoryBytes
  }

  /** Call for each record. */
  note(): void {
    const records = this.#records
    const { input, keyAt, keyLength } = records
    const { low, hasEnvelopes } = this.#destination
    const hash = keyLength < 0 ? low + JUST_ABOVE : routingKeyHashOfBytes(input, keyAt, keyAt + keyLength)
    this.#division.add(hash, EVENT_HEADER_BYTES + payloadBytesOf(records, hasEnvelopes))
  }

  finish(): Converted {
    const records = this.#records
    const { hasEnvelopes } = this.#destination
    const converted = this.#division.layOut()
    const { events } = converted
    const view = viewOf(events)
    const headers: number[] = []
    records.rewind()
    for (const share of this.#division.order) {
      records.next(headers)
      const { input, valueAt, valueLength } = records
      const start = share.at + EVENT_HEADER_BYTES
      view.setInt32(share.at, 0)
      view.setInt32(share.at + 4, payloadBytesOf(records, hasEnvelopes))
      share.at = hasEnvelopes
        ? writeEnvelope(records, headers, events, view, start)
        : copy(input, valueAt, valueAt + valueLength, events, start)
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

/** Divides a part so that each result belongs to one of these segments, or to none. See `indexOf`. */
export function divide(part: Part, segments: readonly KeyRange[]): readonly Part[] {
  const { events, hashes, lowest, highest } = part
  if (highest <= (segments[indexOf(segments, lowest)]?.high ?? -1)) return [part]
  const endOf = (start: number): number => start + EVENT_HEADER_BYTES + events.readUInt32BE(start + 4)
  const division = new Division(segments)
  for (const hash of hashes) division.add(hash, endOf(division.bytes) - division.bytes)
  const divided = division.layOut()
  let start = 0
  for (const share of division.order) {
    const end = endOf(start)
    share.at = copy(events, start, end, divided.events, share.at)
    start = end
  }
  return divided.parts
}

/** The index of the segment that has the hash, or -1. They are sorted by key. See `Route`. */
export function indexOf(segments: readonly KeyRange[], hash: number): number {
  const next = firstIndexWhere(segments.length, (nth) => segments[nth]!.high >= hash)
  if (next === segments.length) return -1
  const { low } = segments[next]!
  return low < hash || low === 0 ? next : -1
}

/** How many of a part's events have no key, and their size. `low` is that of their `Destination`. */
export function keylessIn({ events, hashes }: Part, low: number): [events: number, bytes: number] {
  const last = hashes.lastIndexOf(low + JUST_ABOVE)
  let [count, bytes] = [0, 0]
  for (let [nth, at] = [0, 0]; nth <= last; nth++) {
    const length = EVENT_HEADER_BYTES + events.readUInt32BE(at + 4)
    at += length
    if (hashes[nth] !== hashes[last]) continue
    count++
    bytes += length
  }
  return [count, bytes]
}
