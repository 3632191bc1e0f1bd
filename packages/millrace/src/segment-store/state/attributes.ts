/** Attributes of segments, as in Pravega's Attributes and AttributeUpdateType. Each has an id of 16 bytes and a number. */
import * as ids from '../../protocol/segment/segment-attributes.ts'
import { LONG_MIN, type Long } from '../../protocol/wire/commands.ts'

export const UpdateType = {
  /** Sets the attribute if it is not set yet. */
  none: 0,
  replace: 1,
  replaceIfGreater: 2,
  accumulate: 3,
  replaceIfEquals: 4,
} as const

export interface AttributeUpdate {
  readonly id: string
  readonly type: number
  readonly value: Long
  /** The value that `replaceIfEquals` requires. LONG_MIN means that the attribute must not be set. */
  readonly expected: Long
}

/**
 * The attributes of one segment. An append counts its events, and asks for several of Millrace's own attributes, which most
 * segments lack. Neither touches the map: with many segments, it is rarely in the processor's cache.
 */
export class Attributes implements Iterable<[id: string, value: Long]> {
  // Not `#` fields, which a comparison of two segments would skip.
  private events: Long | undefined
  private readonly others = new Map<string, Long>()
  private ownCount = 0

  constructor(entries: Iterable<readonly [string, Long]> = []) {
    for (const [id, value] of entries) this.set(id, value)
  }

  get size(): number {
    return this.others.size + (this.events === undefined ? 0 : 1)
  }

  get(id: string): Long | undefined {
    if (this.ownCount === 0 && ids.isOwnAttribute(id)) return undefined
    return id === ids.EVENT_COUNT ? this.events : this.others.get(id)
  }

  has(id: string): boolean {
    return this.get(id) !== undefined
  }

  set(id: string, value: Long): void {
    if (id === ids.EVENT_COUNT) this.events = value
    else {
      if (ids.isOwnAttribute(id) && !this.others.has(id)) this.ownCount++
      this.others.set(id, value)
    }
  }

  delete(id: string): void {
    if (id === ids.EVENT_COUNT) this.events = undefined
    else if (this.others.delete(id) && ids.isOwnAttribute(id)) this.ownCount--
  }

  toMap(): Map<string, Long> {
    const all = new Map(this.others)
    return this.events === undefined ? all : all.set(ids.EVENT_COUNT, this.events)
  }

  [Symbol.iterator](): Iterator<[string, Long]> {
    return this.toMap().entries()
  }
}

const KNOWN_IDS = new Map(Object.values(ids).flatMap((id) => (typeof id === 'string' ? [[id, id]] : [])))

/** The one instance of a known id, so that recovered segments do not each hold a copy. */
export function sharedId(id: string): string {
  return KNOWN_IDS.get(id) ?? id
}

/** The new value of the attribute, or undefined if the condition of the update does not hold. */
export function updated(current: Long = LONG_MIN, update: AttributeUpdate): Long | undefined {
  switch (update.type) {
    case UpdateType.none:
      return current === LONG_MIN ? update.value : undefined
    case UpdateType.replace:
      return update.value
    case UpdateType.replaceIfGreater:
      return current === LONG_MIN || update.value > current ? update.value : undefined
    case UpdateType.accumulate:
      return current === LONG_MIN ? update.value : sumOf(current, update.value)
    case UpdateType.replaceIfEquals:
      return current === update.expected ? update.value : undefined
    default:
      return undefined
  }
}

/** Adds with 64-bit wraparound, like Java. Clients can set a count to any value, so overflow is possible. */
export function sumOf(a: Long, b: Long): Long {
  if (typeof a === 'number' && typeof b === 'number' && Number.isSafeInteger(a + b)) return a + b
  const value = BigInt.asIntN(64, BigInt(a) + BigInt(b))
  return value >= BigInt(Number.MIN_SAFE_INTEGER) && value <= BigInt(Number.MAX_SAFE_INTEGER)
    ? Number(value)
    : value
}

/** A segment's event count, clamped, because clients can set the attribute to any value. */
export function eventsIn(attributes: Attributes): number {
  const events = Number(attributes.get(ids.EVENT_COUNT) ?? 0)
  return Math.min(Math.max(0, events), Number.MAX_SAFE_INTEGER)
}
