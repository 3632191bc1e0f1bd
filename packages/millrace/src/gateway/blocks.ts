/** Reads files in cached blocks, reads ahead, and turns events into lines. */
import { LruCache } from '../base/collections/lru.ts'
import { EVENT_HEADER_BYTES } from '../protocol/limits.ts'
import { FileError } from './errors.ts'
import type { Source } from './source.ts'

export const BLOCK_BYTES: number = 1024 * 1024
/** How long a block is served. Only reading it again shows whether its client has lost the right to. */
export const BLOCK_TTL_MS = 5000
const BLOCKS_MAX = 64
const BLOCKS_AHEAD = 4
/** With so many blocks in flight, reading ahead would evict blocks before they are used. */
const LOADING_MAX = 16
const LINE_END = Buffer.from('       \n')
const [LINE_FEED, CARRIAGE_RETURN, SPACE] = [0x0a, 0x0d, 0x20]

/** The whole events of a segment between two offsets. */
export interface Content {
  readonly segment: string
  readonly from: number
  readonly until: number
  /** Whether each event is shown as a line. */
  readonly isLines: boolean
}

interface Block {
  readonly data: Buffer
  /** For lines: the first event boundary at or after the block's end. */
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
  const { segment } = content
  const firstBoundary = async (): Promise<number | undefined> =>
    (await previous?.catch(() => undefined))?.next ?? source.boundary(segment, content.from, from)
  const [raw, first] = await Promise.all([
    source.read(segment, from, Math.min(until + EVENT_HEADER_BYTES, content.until)),
    firstBoundary(),
  ])
  const noEvent = (offset: number): FileError =>
    new FileError('io', `${segment} has no valid event at offset ${offset}. Check it with millrace verify`)
  if (first === undefined) throw noEvent(from)
  const data = Buffer.alloc(until - from)
  raw.subarray(EVENT_HEADER_BYTES).copy(data)
  for (const byte of [LINE_FEED, CARRIAGE_RETURN])
    for (let at = data.indexOf(byte); at >= 0; at = data.indexOf(byte, at + 1)) data[at] = SPACE
  for (let at = first - from; ; at += EVENT_HEADER_BYTES + raw.readUInt32BE(at + 4)) {
    if (from + at > content.until) throw noEvent(from)
    // A typed array ignores the bytes that belong to a neighbouring block.
    for (let nth = 0; nth < LINE_END.length; nth++) data[at - LINE_END.length + nth] = LINE_END[nth]!
    if (at >= data.length) return { data, next: from + at }
    if (at + EVENT_HEADER_BYTES > raw.length || raw.readInt32BE(at) !== 0) throw noEvent(from + at)
  }
}
