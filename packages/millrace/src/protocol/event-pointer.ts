/** An event pointer says where an event is stored, so that it can be read again. */
import { parseSegmentName, segmentName, storedName } from './names.ts'
import { ProtocolError } from './protocol-error.ts'

export interface EventPointer {
  /** Full name, with the epoch. */
  readonly segment: string
  readonly offset: number
  /** Length of the stored event with its header. */
  readonly lengthBytes: number
}

/** Java's text form: `scope/stream/7.#epoch.3:offset-length`. */
export function showEventPointer({ segment, offset, lengthBytes }: EventPointer): string {
  return `${segment}:${offset}-${lengthBytes}`
}

const LOW = 1000
const LOW_DIGITS = Array.from({ length: LOW }, (_, low) => String(low).padStart(3, '0'))

/**
 * Formats the pointers of consecutive events in a segment. Every event read gets a pointer, and converting its numbers
 * to strings would slow small reads by a third. Neighbours differ only in their last digits, so the rest is cached.
 */
export class EventPointers {
  readonly #segment: string
  #high = -1
  #start = ''
  #lengthBytes = -1
  #end = ''

  constructor(segment: string) {
    this.#segment = segment
  }

  show(offset: number, lengthBytes: number): string {
    const high = Math.floor(offset / LOW)
    if (high === 0) return showEventPointer({ segment: this.#segment, offset, lengthBytes })
    if (high !== this.#high) {
      this.#high = high
      this.#start = `${this.#segment}:${high}`
    }
    if (lengthBytes !== this.#lengthBytes) {
      this.#lengthBytes = lengthBytes
      this.#end = `-${lengthBytes}`
    }
    return this.#start + LOW_DIGITS[offset - high * LOW]! + this.#end
  }
}

export function parseEventPointer(text: string): EventPointer {
  const match = /^(.{1,1000}):(\d{1,16})-(\d{1,10})$/.exec(text)
  const offset = Number(match?.[2])
  const lengthBytes = Number(match?.[3])
  if (match === null || !Number.isSafeInteger(offset) || lengthBytes >= 2 ** 31)
    throw new ProtocolError(
      'malformed',
      `Invalid event pointer '${text.slice(0, 100)}': expected segment:offset-length`,
    )
  const name = parseSegmentName(match[1]!)
  return { segment: segmentName({ ...name, stream: storedName(name.stream) }), offset, lengthBytes }
}
