/** Reads files in cached blocks, reads ahead, and turns events into lines. */
import { LruCache } from '../base/collections/lru.ts'
import { EVENT_HEADER_BYTES } from '../protocol/limits.ts'
import { FileError } from './errors.ts'
import type { Source } from './source.ts'
import {
  ENVELOPE_BYTES,
  isEnvelope,
  isTombstone,
  METADATA_BYTES_MAX,
  valueStartOf,
} from '../protocol/segment/envelope.ts'

export const BLOCK_BYTES: number = 1024 * 1024
/** How long a block is served. Only reading it again shows whether its client has lost the right to. */
export const BLOCK_TTL_MS = 5000
const BLOCKS_MAX = 64
const BLOCKS_AHEAD = 4
/** With so many blocks in flight, reading ahead would evict blocks before they are used. */
const LOADING_MAX = 16
/** An event's value begins at most so far after its header does. */
const BEFORE_VALUE_BYTES_MAX = EVENT_HEADER_BYTES + ENVELOPE_BYTES + METADATA_BYTES_MAX
const TOMBSTONE = 'null'
const LINE_END = Buffer.from('       \n')
const [LINE_FEED, CARRIAGE_RETURN, SPACE] = [0x0a, 0x0d, 0x20]

/** The whole events of a segment between two offsets. */
export interface Content {
  readonly segment: string
  readonly from: number
  readonly until: number
  /** Whether each event is shown as a line. */
  readonly isLines: boolean
  /** Whether events may be envelopes, of which a line shows only the value. */
  readonly hasEnvelopes: boolean
}

interface Block {
  readonly data: Buffer
  /** For lines: the first event boundary in the bytes that the next block reads. */
  readonly next?: number
}

export class Blocks {
  readonly #cache = new LruCache<string, { readonly block: Promise<Block>; untilMs: number }>(BLOCKS_MAX)
  /** A block is served only to the client that read it, because the server has checked only that client's rights. */
  readonly #owners = new WeakMap<Source, number>()
  #nextOwner = 0
  #loading = 0

  async read(source: Source, content: Content, offset: number, bytes: number): Promise<Buffer[]> {
    const size = content.until - content.from
    const end = Math.min(offset + bytes, size)
    if (offset >= end) return []
    if (!this.#owners.has(source)) this.#owners.set(source, this.#nextOwner++)
    const pieces: Promise<Buffer>[] = []
    let at = offset - (offset % BLOCK_BYTES)
    for (; at < end; at += BLOCK_BYTES) {
      const [from, until] = [Math.max(0, offset - at), end - at]
      pieces.push(this.#block(source, content, at).then(({ data }) => data.subarray(from, until)))
    }
    const ahead = Math.min(size, at + BLOCKS_AHEAD * BLOCK_BYTES)
    for (; at < ahead && this.#loading < LOADING_MAX; at += BLOCK_BYTES) void this.#block(source, content, at)
    return Promise.all(pieces)
  }

  /** `at` is an offset in the file. */
  #block(source: Source, content: Content, at: number): Promise<Block> {
    const from = content.from + at
    const until = Math.min(from + BLOCK_BYTES, content.until)
    // The last block of a growing file gets a new key with each length.
    const keyOf = (start: number, end: number): string =>
      `${this.#owners.get(source)} ${content.segment} ${content.isLines} ${start} ${end}`
    const key = keyOf(from, until)
    const cached = this.#cache.get(key)
    if (cached !== undefined && source.monotonicMs() < cached.untilMs) return cached.block
    const block = content.isLines
      ? readLines(source, content, { from, until }, this.#cache.peek(keyOf(from - BLOCK_BYTES, from))?.block)
      : source.read(content.segment, from, until).then((data) => ({ data }))
    const entry = { block, untilMs: Infinity }
    this.#cache.set(key, entry)
    this.#loading++
    void block
      .then(
        () => (entry.untilMs = source.monotonicMs() + BLOCK_TTL_MS),
        () => this.#cache.delete(key),
      )
      .finally(() => this.#loading--)
    return block
  }
}

/**
 * Each event moves forward into the place of its header, and a line end of the same size follows it. So a line has the
 * offset of its event, and a block can be converted without the rest of the file.
 */
async function readLines(
  source: Source,
  content: Content,
  { from, until }: { readonly from: number; readonly until: number },
  previous: Promise<Block> | undefined,
): Promise<Block> {
  const { segment, hasEnvelopes } = content
  // The key and headers of an event may cross either end of the block.
  const margin = hasEnvelopes ? BEFORE_VALUE_BYTES_MAX : 0
  const start = Math.max(content.from, from - margin)
  const firstBoundary = async (): Promise<number | undefined> =>
    (await previous?.catch(() => undefined))?.next ?? source.boundary(segment, content.from, start)
  const [raw, first] = await Promise.all([
    source.read(segment, start, Math.min(until + EVENT_HEADER_BYTES + margin, content.until)),
    firstBoundary(),
  ])
  const noEvent = (offset: number): FileError =>
    new FileError('io', `${segment} has no valid event at offset ${offset}. Check it with millrace verify`)
  if (first === undefined) throw noEvent(from)
  const data = Buffer.alloc(until - start)
  raw.subarray(EVENT_HEADER_BYTES).copy(data)
  for (const byte of [LINE_FEED, CARRIAGE_RETURN])
    for (let at = data.indexOf(byte); at >= 0; at = data.indexOf(byte, at + 1)) data[at] = SPACE
  let next: number | undefined
  for (let at = first - start; ; at += EVENT_HEADER_BYTES + raw.readUInt32BE(at + 4)) {
    if (start + at > content.until) throw noEvent(from)
    // A typed array ignores the bytes that belong to a neighbouring block.
    for (let nth = 0; nth < LINE_END.length; nth++) data[at - LINE_END.length + nth] = LINE_END[nth]!
    if (at >= data.length - margin) next ??= start + at
    if (at >= data.length) return { data: data.subarray(from - start), next: next! }
    if (at + EVENT_HEADER_BYTES > raw.length || raw.readInt32BE(at) !== 0) throw noEvent(start + at)
    if (hasEnvelopes) blankMetadata(raw, at, data)
  }
}

/** Spaces take the place of all but the value, so the line keeps its size. A malformed envelope stays as it is. */
function blankMetadata(raw: Buffer, at: number, lines: Buffer): void {
  const start = at + EVENT_HEADER_BYTES
  const end = Math.min(start + raw.readUInt32BE(at + 4), at + BEFORE_VALUE_BYTES_MAX, raw.length)
  const valueStart = isEnvelope(raw, start, end) ? valueStartOf(raw, start, end) : -1
  if (valueStart < 0) return
  lines.fill(SPACE, at, Math.min(valueStart - EVENT_HEADER_BYTES, lines.length))
  if (isTombstone(raw, start)) lines.write(TOMBSTONE, at)
}
