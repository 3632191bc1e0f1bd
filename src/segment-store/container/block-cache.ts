/**
 * The LRU cache of event bytes. An append is copied once, into the last block of its extent. The log writes from that
 * block and tail readers read from it, until it is evicted. Bytes read back from the log are cached too.
 *
 * Invariants:
 * 1. Blocks are append-only.
 * 2. A block that is pinned, by a log write or a socket, is not evicted and its buffer is not reused.
 * 3. An extent's blocks are sorted by offset and do not overlap.
 */
import { assert } from '../../base/assert.ts'
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import type { LongList } from '../../base/collections/long-list.ts'
import { CacheBlock, type Extent } from './extent.ts'
import { BLOCK_BYTES_MAX } from '../log/durable-log.ts'

export const BLOCK_BYTES_MIN = 1024
/** Size of the free list of `BLOCK_BYTES_MAX` buffers. */
const SPARE_BUFFERS_MAX = 128
/** Pinned blocks that one eviction pass skips before it gives up. There may be 100,000 of them. */
const PASSED_MAX = 100

export interface CacheCounts {
  hits: number
  misses: number
  evictions: number
}

export class BlockCache {
  readonly bytesMax: number
  /** Prefetches in flight. */
  readsAhead = 0
  /** In blocks. Readers count hits and misses, because `find` also serves prefetches and merges. */
  readonly counts: CacheCounts = { hits: 0, misses: 0, evictions: 0 }
  #bytesUsed = 0
  #decodedBytes = 0
  #oldest: CacheBlock | undefined
  #newest: CacheBlock | undefined
  readonly #spare: Buffer[] = []
  /**
   * Full-size buffers allocated by this cache. Only these are reused, since others may share memory with unknown views.
   */
  readonly #ownBuffers = new WeakSet<ArrayBufferLike>()

  constructor(options: { bytesMax: number }) {
    this.bytesMax = options.bytesMax
  }

  /** Size of all buffers, filled or not. */
  get bytesUsed(): number {
    return this.#bytesUsed
  }

  /** Size of the buffers that are pinned. */
  get bytesPinned(): number {
    let bytes = this.#bytesUsed - this.#decodedBytes
    for (let block = this.#oldest; block !== undefined; block = block.newer)
      if (block.pins === 0) bytes -= costOf(block)
    return bytes
  }

  /** The decoded batches of topics are kept elsewhere, but count as part of this cache. */
  setDecodedBytes(bytes: number): void {
    this.#bytesUsed += bytes - this.#decodedBytes
    this.#decodedBytes = bytes
    this.#shrink()
  }

  /** A block with space for the extent's next byte, at `offset`. `wanted` is a size hint. */
  tail(extent: Extent, offset: number, wanted: number): CacheBlock {
    const last = extent.tail ?? extent.blocks.last
    if (last !== undefined && last.end === offset && last.length < last.buffer.length) {
      last.hasGrown = true
      return last
    }
    if (last?.hasGrown === true) this.#use(last)
    assert(last === undefined || last.end <= offset, 'Extents grow at their end only')
    // Blocks grow with their extent, so a quiet segment takes little memory. They stay small while the cache is over
    // budget: on a slow disk, tens of thousands of segments may each pin a block for a few bytes in flight.
    const mayGrow = last?.end === offset && this.#bytesUsed <= this.bytesMax
    const grown = mayGrow ? last.buffer.length * 2 : 0
    const capacity = Math.min(Math.max(wanted, grown, BLOCK_BYTES_MIN), BLOCK_BYTES_MAX)
    const block = new CacheBlock(extent, { offset, buffer: this.#allocate(capacity) })
    extent.blocks.push(block)
    extent.tail = block
    this.#add(block)
    return block
  }

  /** The cached block that holds this byte, if any. */
  find(extent: Extent, offset: number): CacheBlock | undefined {
    const block = extent.blocks.get(indexAfter(extent.blocks, offset) - 1)
    if (block === undefined || offset >= block.end) return undefined
    this.#use(block)
    return block
  }

  /** Where the first cached block after this offset begins. */
  nextStart({ blocks }: Extent, offset: number): number {
    return blocks.get(indexAfter(blocks, offset))?.offset ?? Infinity
  }

  /**
   * Wraps bytes read from the log in a block, and caches it unless it overlaps a cached one. The buffer may be reused
   * once the block is unpinned.
   */
  insert(extent: Extent, offset: number, bytes: Buffer): CacheBlock {
    const { blocks } = extent
    const index = indexAfter(blocks, offset)
    const buffer = this.#ownBuffers.has(bytes.buffer) ? Buffer.from(bytes.buffer) : withOwnMemory(bytes)
    const block = new CacheBlock(extent, { offset, buffer })
    block.length = bytes.length
    const isKnown =
      (blocks.get(index - 1)?.end ?? 0) > offset || (blocks.get(index)?.offset ?? Infinity) < block.end
    if (isKnown || !isNeeded(extent, block)) return block
    blocks.splice(index, 0, [block])
    this.#add(block)
    return block
  }

  /** A buffer of `BLOCK_BYTES_MAX`. */
  spareBuffer(): Buffer {
    const spare = this.#spare.pop()
    if (spare !== undefined) return spare
    const buffer = Buffer.allocUnsafeSlow(BLOCK_BYTES_MAX)
    this.#ownBuffers.add(buffer.buffer)
    return buffer
  }

  /** Drops the blocks of deleted bytes. A block that extends past them stays. */
  release(extent: Extent, from: number, to: number): void {
    const { blocks } = extent
    const endedBy = (offset: number): number =>
      firstIndexWhere(blocks.length, (index) => blocks.get(index)!.end > offset)
    const first = endedBy(from)
    for (const block of blocks.splice(first, endedBy(to) - first)) this.#forget(block)
  }

  /** Keeps the buffer as it is until `unpin`. */
  pin(block: CacheBlock): void {
    block.pins++
  }

  unpin(block: CacheBlock): void {
    block.pins--
    assert(block.pins >= 0, 'A block is unpinned as often as it was pinned')
    if (!block.cached && block.pins === 0) this.#recycle(block)
  }

  /**
   * Evicts the least recently used blocks. Pinned ones are moved to the front, so the next pass need not skip them
   * again.
   */
  #shrink(): void {
    let passed = 0
    while (this.#oldest !== undefined && this.#bytesUsed > this.bytesMax && passed < PASSED_MAX) {
      if (this.#oldest.hasGrown) this.#use(this.#oldest)
      else if (this.#oldest.pins === 0) this.#evict(this.#oldest)
      else {
        this.#use(this.#oldest)
        passed++
      }
    }
  }

  #add(block: CacheBlock): void {
    this.#bytesUsed += costOf(block)
    // Link the new block afterwards: it is not pinned yet, and must not be evicted.
    if (this.#bytesUsed > this.bytesMax) this.#shrink()
    this.#link(block)
  }

  #evict(block: CacheBlock): void {
    const { blocks } = block.extent
    const index = indexAfter(blocks, block.offset) - 1
    assert(blocks.get(index) === block, 'Blocks are sorted by offset')
    blocks.splice(index, 1)
    this.counts.evictions++
    this.#forget(block)
  }

  #forget(block: CacheBlock): void {
    this.#unlink(block)
    block.cached = false
    if (block.extent.tail === block) block.extent.tail = undefined
    if (block.pins === 0) this.#recycle(block)
  }

  #recycle(block: CacheBlock): void {
    this.#bytesUsed -= costOf(block)
    if (this.#ownBuffers.has(block.buffer.buffer) && this.#spare.length < SPARE_BUFFERS_MAX)
      this.#spare.push(block.buffer)
  }

  #allocate(capacity: number): Buffer {
    // A power of two, so that small blocks waste little and the full size can be reused.
    const size = capacity > BLOCK_BYTES_MAX / 2 ? BLOCK_BYTES_MAX : 2 ** Math.ceil(Math.log2(capacity))
    return size === BLOCK_BYTES_MAX ? this.spareBuffer() : Buffer.allocUnsafeSlow(size)
  }

  #use(block: CacheBlock): void {
    block.hasGrown = false
    if (this.#newest === block) return
    this.#unlink(block)
    this.#link(block)
  }

  #link(block: CacheBlock): void {
    block.older = this.#newest
    block.newer = undefined
    if (this.#newest !== undefined) this.#newest.newer = block
    this.#newest = block
    this.#oldest ??= block
  }

  #unlink(block: CacheBlock): void {
    if (block.older !== undefined) block.older.newer = block.newer
    else this.#oldest = block.newer
    if (block.newer !== undefined) block.newer.older = block.older
    else this.#newest = block.older
    block.older = undefined
    block.newer = undefined
  }
}

/** A block costs about 300 bytes of heap, even if it was read back with a single event. */
function costOf({ buffer }: CacheBlock): number {
  return Math.max(buffer.length, BLOCK_BYTES_MIN)
}

/**
 * Copies a view. It would keep its backing buffer alive, such as Node's pool, without the cache accounting for that.
 */
function withOwnMemory(bytes: Buffer): Buffer {
  if (bytes.buffer.byteLength === bytes.length) return bytes
  const own = Buffer.allocUnsafeSlow(bytes.length)
  own.set(bytes)
  return own
}

/** Whether any of the bytes are still live. They may have been deleted during the read. */
function isNeeded({ ranges }: Extent, { offset, end }: CacheBlock): boolean {
  const next = ranges.at(ranges.indexAt(offset))
  return next !== undefined && next.from < end
}

/** The number of blocks that begin at or before the offset. */
function indexAfter(blocks: LongList<CacheBlock>, offset: number): number {
  // Most calls ask for the tail.
  const { last } = blocks
  if (last !== undefined && last.offset <= offset) return blocks.length
  return firstIndexWhere(blocks.length, (index) => blocks.get(index)!.offset > offset)
}
