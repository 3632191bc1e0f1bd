/**
 * Finds where reading can continue after damage. The first byte that can be read again usually lies in the middle of an event, and
 * nothing in a segment marks where events begin. But each header tells where the next one is, so a place is taken for the beginning
 * of an event if a series of headers follows from it. A header begins with four zero bytes. Text has none, so this is certain for JSON.
 */
import { EVENT_HEADER_BYTES } from '../write/event-queue.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { failureOf } from '../wire/segment-replies.ts'
import type { StoreConnection } from '../wire/store-connection.ts'

/** Other clients may write larger events than this one. An event that claims to be even larger counts as damaged. */
const EVENT_BYTES_MAX = 64 * 1024 * 1024
/** How many headers in a row prove that the first is one. */
const HEADERS_MIN = 16
const ZEROS = Buffer.alloc(4)
const READ_BYTES = 1024 * 1024
/** The store checks blocks of at most this size, so a larger step could miss intact ones between damaged ones. */
const STEP_BYTES_MAX = 64 * 1024

/** The length of an event without its header; undefined if there is no header at this position. */
export function eventBytesAt(data: Buffer, position: number): number | undefined {
  const length = data.readInt32BE(position + 4)
  return data.readInt32BE(position) === 0 && length >= 0 && length <= EVENT_BYTES_MAX ? length : undefined
}

/**
 * Resolves with where the first event at or after `offset` begins that can be read. `isEvent` says that one begins at `offset` itself,
 * if that is not damaged. Rejects with `SegmentError` or `NetworkError`.
 */
export async function eventAfterCorruption(
  connection: StoreConnection,
  { segment, offset, isEvent }: { segment: string; offset: number; isEvent: boolean },
  wait: Wait,
): Promise<number> {
  const info = await connection.request(
    { kind: 'get-stream-segment-info', segment, delegationToken: '' },
    wait,
  )
  const known = info.kind === 'stream-segment-info' ? info : failureOf(info, segment).intact
  if (known === undefined) throw failureOf(info, segment)
  const search = new Search(connection, { segment, end: known.writeOffset, wait })
  return isEvent && !(await search.isCorrupt(offset)) ? offset : search.eventFrom(offset)
}

class Search {
  readonly #connection: StoreConnection
  readonly #segment: string
  /** Where the segment ended when the search began. The next event begins there. */
  readonly #end: number
  readonly #wait: Wait

  constructor(connection: StoreConnection, options: { segment: string; end: number; wait: Wait }) {
    this.#connection = connection
    this.#segment = options.segment
    this.#end = options.end
    this.#wait = options.wait
  }

  async isCorrupt(offset: number): Promise<boolean> {
    return offset < this.#end && (await this.#read(offset, 1)) === undefined
  }

  async eventFrom(offset: number): Promise<number> {
    for (let at = offset; at < this.#end; ) {
      const data = await this.#read(at, READ_BYTES)
      if (data === undefined) {
        at = await this.#readableAfter(at)
        continue
      }
      for (let start = data.indexOf(ZEROS); start >= 0; start = data.indexOf(ZEROS, start + 1))
        if (await this.#isEvent(at, data, start)) return at + start
      // The last bytes may be the first ones of a header.
      at += Math.max(1, data.length - EVENT_HEADER_BYTES + 1)
    }
    return this.#end
  }

  /** Follows the headers from `start` on. `data` begins at `offset` of the segment. */
  async #isEvent(offset: number, data: Buffer, start: number): Promise<boolean> {
    let position = start
    for (let headers = 0; headers < HEADERS_MIN; headers++) {
      const left = this.#end - offset - position
      if (left === 0 && headers > 0) return true
      if (left < EVENT_HEADER_BYTES) return false
      const isRead = position + EVENT_HEADER_BYTES <= data.length
      const header = isRead
        ? data.subarray(position)
        : await this.#read(offset + position, EVENT_HEADER_BYTES)
      // More damage follows.
      if (header === undefined || header.length < EVENT_HEADER_BYTES) return headers > 1
      // Among zeros every place looks like an event without bytes.
      const length = eventBytesAt(header, 0) ?? 0
      if (length === 0) return false
      if (!isRead) return true
      position += EVENT_HEADER_BYTES + length
    }
    return true
  }

  /** The first byte after a damaged one that can be read. */
  async #readableAfter(offset: number): Promise<number> {
    let damaged = offset
    let readable = offset
    for (let step = 1; readable === damaged; step = Math.min(2 * step, STEP_BYTES_MAX)) {
      readable = Math.min(damaged + step, this.#end)
      if (await this.isCorrupt(readable)) damaged = readable
    }
    while (readable - damaged > 1) {
      const middle = Math.floor((damaged + readable) / 2)
      if (await this.isCorrupt(middle)) damaged = middle
      else readable = middle
    }
    return readable
  }

  /** Undefined if the first byte is damaged. */
  async #read(offset: number, suggestedLength: number): Promise<Buffer | undefined> {
    const segment = this.#segment
    const request = { kind: 'read-segment', segment, offset, suggestedLength, delegationToken: '' } as const
    const reply = await this.#connection.request(request, this.#wait)
    if (reply.kind === 'segment-read') return reply.data
    const failure = failureOf(reply, segment)
    if (failure.code === 'data-loss') return undefined
    throw failure
  }
}
