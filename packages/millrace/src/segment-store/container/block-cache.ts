/**
 * Event bytes in memory. An append is copied once, into the last block of its extent. The log writes from there, readers at the
 * tail read from there, and the block stays until its room is needed. Bytes read back from the log become blocks too.
 *
 * Invariants: (1) Bytes in a block never change; new ones are added after them. (2) While a block is pinned, by the log that
 * writes from it or a socket that sends from it, it is not evicted to make room, and its buffer is not reused. (3) Blocks of an
 * extent are sorted by offset and do not overlap.
 */
import { assert } from '../../base/assert.ts'
import { firstIndexWhere } from '../../base/binary-search.ts'
import type { LongList } from '../../base/long-list.ts'
import { CacheBlock, type Extent } from './extent.ts'
import { BLOCK_BYTES_MAX } from '../log/durable-log.ts'

export const BLOCK_BYTES_MIN = 1024
/** Buffers of `BLOCK_BYTES_MAX` that are kept for new blocks. */
const SPARE_BUFFERS_MAX = 128
/** Pinned blocks that are passed to make room for a new one: there may be a hundred thousand. */
const PASSED_MAX = 100

export class BlockCache {
  readonly bytesMax: number
  /** Blocks that are being read from the log before anybody has asked for them. */
  readsAhead = 0
  #bytesUsed = 0
  #oldest: CacheBlock | undefined
  #newest: CacheBlock | undefined
  readonly #spare: Buffer[] = []
  /** Buffers of the full size that this cache has made. Others may share memory with unknown buffers, and are not reused. */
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
    let bytes = this.#bytesUsed
    for (let block = this.#oldest; block !== undefined; block = block.newer)
      if (block.pins === 0) bytes -= costOf(block)
    return bytes
  }

  /** A block with room for the extent's next byte, which is at `offset`. `wanted` bytes will follow. */
  tail(extent: Extent, offset: number, wanted: number): CacheBlock {
    const { last } = extent.blocks
    if (last !== undefined && last.end === offset && last.length < last.buffer.length) {
      this.#use(last)
      return last
    }
    assert(last === undefined || last.end <= offset, 'Extents grow at their end only')
    // Blocks grow with their extent, so that a quiet segment takes little memory. On a slow disk ten thousands of segments may have a few bytes each
    // on their way, which pin whole blocks: then new ones stay small.
    const mayGrow = last?.end === offset && this.#bytesUsed <= this.bytesMax
    const grown = mayGrow ? last.buffer.length * 2 : 0
    const capacity = Math.min(Math.max(wanted, grown, BLOCK_BYTES_MIN), BLOCK_BYTES_MAX)
    const block = new CacheBlock(extent, { offset, buffer: this.#allocate(capacity) })
    extent.blocks.push(block)
    this.#add(block)
    return block
  }

  /** The block that holds this byte, if it is in memory. */
  find(extent: Extent, offset: number): CacheBlock | undefined {
    const block = extent.blocks.get(indexAfter(extent.blocks, offset) - 1)
    if (block === undefined || offset >= block.end) return undefined
    this.#use(block)
    return block
  }

  /**
   * Keeps bytes that were read back from the log, unless some of them are in memory already. Returns their block. Its buffer is
   * reused some time after the block is unpinned.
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

  /** Drops blocks of deleted bytes. A block that goes on after them stays. */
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

  /** Evicts the blocks that were not used for the longest time. Pinned ones count as used, so that the next call need not pass them again. */
  #shrink(): void {
    let passed = 0
    while (this.#oldest !== undefined && this.#bytesUsed > this.bytesMax && passed < PASSED_MAX) {
      if (this.#oldest.pins === 0) this.#evict(this.#oldest)
      else {
        this.#use(this.#oldest)
        passed++
      }
    }
  }

  #add(block: CacheBlock): void {
    this.#bytesUsed += costOf(block)
    // The new block is linked later, so that it is not evicted: it is not pinned yet.
    if (this.#bytesUsed > this.bytesMax) this.#shrink()
    this.#link(block)
  }

  #evict(block: CacheBlock): void {
    const { blocks } = block.extent
    const index = indexAfter(blocks, block.offset) - 1
    assert(blocks.get(index) === block, 'A block stands where its offset says')
    blocks.splice(index, 1)
    this.#forget(block)
  }

  #forget(block: CacheBlock): void {
    this.#unlink(block)
    block.cached = false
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

/** Each block takes some 300 bytes of the heap, and one that was read back may have a single event. */
function costOf({ buffer }: CacheBlock): number {
  return Math.max(buffer.length, BLOCK_BYTES_MIN)
}

/** A view would keep all that it is cut from, such as Node's pool of small buffers, and the cache would not count that. */
function withOwnMemory(bytes: Buffer): Buffer {
  if (bytes.buffer.byteLength === bytes.length) return bytes
  const own = Buffer.allocUnsafeSlow(bytes.length)
  own.set(bytes)
  return own
}

/** Whether some of the bytes are still needed: they may have been deleted while they were read. */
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
