/**
 * Reads the bytes of a container's segments: from memory what is there, the rest from the log, block by block, each of them
 * checked. A read at the end of a segment waits for its next bytes.
 */
import { BLOCK_BYTES_MIN, type BlockCache } from './block-cache.ts'
import type { Refusal } from '../state/requests.ts'
import type { Segment } from '../state/segment.ts'
import { locate } from '../state/merged-runs.ts'
import type { CacheBlock, Extent } from './extent.ts'
import type { Extents } from './extents.ts'
import type { TailRead, TailReads } from './tail-reads.ts'
import { READ_BYTES_FILLED } from '../limits.ts'
import { type Block, type BlockAddress, BLOCK_BYTES_MAX, LogError } from '../log/durable-log.ts'

export interface ReadRequest extends TailRead {
  readonly offset: number
  /** Whether the client does not want the answer any more. When that changes, the caller calls `wake`, if it is set. */
  isCancelled?(): boolean
  /** Bytes that the client can take now. At 0 the read holds no memory, and asks again after `capacityGrown`. */
  capacity(): number
  capacityGrown(): Promise<void>
}

/** The slices do not change until `release`, which must be called once. */
export interface ReadResult {
  readonly slices: readonly Buffer[]
  readonly length: number
  readonly atTail: boolean
  readonly endOfSegment: boolean
  release(): void
}

export type ReadAnswer = ReadResult | { readonly refused: Refusal }

/** Which bytes of an extent a read has use for. */
interface Wish {
  /** So many from its offset on are in the segment. */
  readonly left: number
  /** Asked once for each block beyond `JOINED_UNASKED_MAX`: whether the client waits for it, and its reply may join one more. */
  readonly takesBlockAt: (offset: number) => boolean
}

interface ReaderParts {
  readonly container: number
  readonly cache: BlockCache
  readonly extents: Extents
  readonly tailReads: TailReads
  /** See `DurableLog.read`. */
  readBlock(address: BlockAddress): Promise<Block>
  /** Why the container takes no more requests. If it is damaged, what was durable before can still be read. */
  failure(): LogError | undefined
}

export class ContainerReader {
  readonly #parts: ReaderParts
  readonly #cache: BlockCache
  readonly #extents: Extents
  /** How many reads wait for bytes beyond the end of each segment. */
  readonly #farReads = new Map<Segment, number>()
  /** Reads from the log that are under way, by extent and offset. */
  readonly #diskReads = new Map<string, Promise<Block>>()
  /** Only these are read ahead. The block that was read last stands for those that follow. */
  readonly #withLargeBlocks = new WeakSet<Extent>()

  constructor(parts: ReaderParts) {
    this.#parts = parts
    this.#cache = parts.cache
    this.#extents = parts.extents
  }

  /**
   * Answers with bytes from `offset` on: as many as are there and have room. At the end of a segment that is not sealed it waits
   * for the next bytes, without a limit; when the read is cancelled, or is one of many beyond the end, the answer has no bytes.
   */
  async read(request: ReadRequest): Promise<ReadAnswer> {
    const { segment, offset } = request
    for (;;) {
      this.#throwIfFailed()
      const refused = refuseRead(segment, offset)
      if (refused !== undefined) return { refused }
      const isCancelled = request.isCancelled?.() === true
      if (offset < segment.durableLength && !isCancelled) {
        const bytesMax = request.capacity()
        if (bytesMax > 0) return this.#takeCached(request, bytesMax) ?? this.#collect(request, bytesMax)
        await request.capacityGrown()
        continue
      }
      const isFar = offset > segment.length
      const isOneTooMany = isFar && (this.#farReads.get(segment) ?? 0) >= FAR_READS_MAX
      if (segment.durablySealed || isCancelled || isOneTooMany)
        return { ...NO_BYTES, atTail: true, endOfSegment: segment.durablySealed }
      const failure = this.#parts.failure()
      if (failure !== undefined) throw failure
      if (isFar) this.#countFar(segment, 1)
      await this.#parts.tailReads.nextChange(request)
      if (isFar) this.#countFar(segment, -1)
      if (request.isCancelled?.() === true) this.#parts.tailReads.forget(request)
    }
  }

  #countFar(segment: Segment, change: number): void {
    const count = (this.#farReads.get(segment) ?? 0) + change
    if (count === 0) this.#farReads.delete(segment)
    else this.#farReads.set(segment, count)
  }

  /** Readers at the tail nearly always find all that they can get in one block. */
  #takeCached({ segment, offset }: ReadRequest, bytesMax: number): ReadResult | undefined {
    const length = Math.min(bytesMax, segment.durableLength - offset)
    const at = locate(segment, offset)
    const extent = this.#extents.get(at.extent)
    const block = extent === undefined ? undefined : this.#cache.find(extent, at.offset)
    if (block === undefined || length > Math.min(at.length, block.end - at.offset)) return undefined
    this.#cache.pin(block)
    const start = at.offset - block.offset
    const atTail = offset + length === segment.durableLength
    return {
      slices: [block.buffer.subarray(start, start + length)],
      length,
      atTail,
      endOfSegment: atTail && segment.durablySealed,
      release: () => this.#cache.unpin(block),
    }
  }

  /** Sends what is in memory at once, and reads from the disk only for an answer that would be short. */
  async #collect(request: ReadRequest, bytesMax: number): Promise<ReadAnswer> {
    const { segment, offset } = request
    const isCancelled = (): boolean => request.isCancelled?.() === true
    const slices: Buffer[] = []
    const pinned: CacheBlock[] = []
    const release = (): void => {
      for (const block of pinned.splice(0)) this.#cache.unpin(block)
    }
    let length = 0
    let joinsLeft = JOINED_ASKED_MAX
    try {
      while (length < bytesMax && offset + length < segment.durableLength) {
        if (slices.length > SLICES_FREE.toCollect + length / BLOCK_BYTES_MIN) break
        const at = locate(segment, offset + length)
        const extent = this.#extents.get(at.extent)
        if (extent === undefined) throw this.#noFile(at.extent, at.offset)
        const available = Math.min(at.length, segment.durableLength - offset - length, bytesMax - length)
        let block = this.#cache.find(extent, at.offset)
        if (block !== undefined) this.#cache.pin(block)
        else if (length >= READ_BYTES_FILLED || joinsLeft <= 0 || (length > 0 && isCancelled())) break
        else {
          const left = Math.min(at.length, segment.durableLength - offset - length)
          const takesBlockAt = (next: number): boolean =>
            next < at.offset + available && !isCancelled() && --joinsLeft > 0
          const loading = this.#load(extent, at.offset, { left, takesBlockAt })
          this.#loadAhead(extent, at.offset, left)
          block = await loading
        }
        pinned.push(block)
        // The segment may have been truncated or deleted meanwhile.
        const refused = refuseRead(segment, offset)
        if (refused !== undefined) {
          release()
          return { refused }
        }
        const start = at.offset - block.offset
        const count = Math.min(block.length - start, available)
        slices.push(block.buffer.subarray(start, start + count))
        length += count
      }
    } catch (error) {
      const refused = error instanceof LogError ? refuseRead(segment, offset) : undefined
      // Bytes before damaged ones are served. A read that begins with damaged ones names them.
      if (refused !== undefined || length === 0 || !(error instanceof LogError)) {
        release()
        if (refused !== undefined) return { refused }
        if (!(error instanceof NoFileError)) throw error
        const message = `The bytes of ${segment.name} at ${offset} are lost with a file of the log that is gone`
        throw new LogError('damaged', message, { cause: error })
      }
    }
    // A reply counts only its bytes, and thousands of tiny blocks take far more.
    if (slices.length > SLICES_FREE.toPin + length / BLOCK_BYTES_MIN) {
      slices.push(Buffer.concat(slices.splice(0), length))
      release()
    }
    const end = offset + length
    return {
      slices,
      length,
      atTail: end === segment.durableLength,
      endOfSegment: segment.durablySealed && end === segment.durableLength,
      release,
    }
  }

  /** Reads the block with the byte at `offset` into the cache, and pins it. Reads of the same byte at the same time share the disk's answer. */
  async #load(extent: Extent, offset: number, wish: Wish): Promise<CacheBlock> {
    const key = `${extent.id} ${offset}`
    const running = this.#diskReads.get(key)
    if (running !== undefined) {
      await running.catch(unlessLog)
      const loaded = this.#cache.find(extent, offset)
      if (loaded !== undefined) {
        this.#cache.pin(loaded)
        return loaded
      }
    }
    const load = this.#readForCache(extent, offset, wish)
    this.#diskReads.set(key, load)
    try {
      const stored = await load
      const block = this.#cache.insert(extent, stored.offset, stored.bytes)
      this.#cache.pin(block)
      return block
    } finally {
      if (this.#diskReads.get(key) === load) this.#diskReads.delete(key)
    }
  }

  /**
   * Whoever reads a backlog wants the next blocks next. While one is read, a few more are on their way: few enough that writers find the disk
   * and the threads for it free. Not if blocks are small: so far ahead they lie in other files, whose indexes would push each other out of memory.
   */
  #loadAhead(extent: Extent, offset: number, left: number): void {
    if (!this.#withLargeBlocks.has(extent)) return
    for (let bytes = BLOCK_BYTES_MAX; bytes < left && bytes <= AHEAD_BYTES; bytes += BLOCK_BYTES_MAX) {
      if (this.#cache.readsAhead >= READS_AHEAD_MAX) return
      const next = offset + bytes
      const key = `${extent.id} ${next}`
      if (this.#diskReads.has(key) || this.#cache.find(extent, next) !== undefined) continue
      this.#cache.readsAhead++
      const load = this.#readForCache(extent, next, { left: left - bytes, takesBlockAt: () => false })
      this.#diskReads.set(key, load)
      load
        .then((stored) => void this.#cache.insert(extent, stored.offset, stored.bytes))
        // The read that needs the block says what is wrong with it.
        .catch(() => undefined)
        .finally(() => {
          this.#cache.readsAhead--
          if (this.#diskReads.get(key) === load) this.#diskReads.delete(key)
        })
    }
  }

  /** Stops at bytes that are in memory, since the cache takes nothing that overlaps them. */
  async #readForCache(extent: Extent, offset: number, { left, takesBlockAt }: Wish): Promise<Block> {
    let joined = 0
    const joins = (next: number): boolean =>
      next < offset + left &&
      (++joined < JOINED_UNASKED_MAX || takesBlockAt(next)) &&
      this.#cache.find(extent, next) === undefined
    const block = await this.readStored(extent, offset, joins)
    if (joined === 0 && block.bytes.length >= SMALL_BLOCK_BYTES) this.#withLargeBlocks.add(extent)
    else this.#withLargeBlocks.delete(extent)
    return block
  }

  /**
   * Reads the block with the byte at `offset`. Small blocks, as events written one at a time leave them, are put together with those that follow,
   * as long as `joins` agrees to the offset of the next: in memory each of them would cost more than its bytes.
   */
  async readStored(extent: Extent, offset: number, joins: (next: number) => boolean): Promise<Block> {
    const first = await this.#readBlock(extent, offset)
    if (first.bytes.length >= SMALL_BLOCK_BYTES) return first
    const pieces = [first.bytes]
    let size = first.bytes.length
    let end = first.offset + size
    while (joins(end)) {
      const next = await this.#readBlock(extent, end).catch(unlessLog)
      // A read that begins at the damaged block names it; the bytes before it are served.
      if (next === undefined) break
      const piece = next.bytes.subarray(end - next.offset)
      if (size + piece.length > BLOCK_BYTES_MAX) break
      pieces.push(piece)
      size += piece.length
      end += piece.length
    }
    return pieces.length === 1 ? first : { ...first, bytes: Buffer.concat(pieces, size) }
  }

  /** The blocks with all bytes of a segment; undefined if some are not in memory, were merged, or truncated. */
  blocksInMemory(segment: Segment): readonly CacheBlock[] | undefined {
    const extent = this.#extents.get(segment.id)
    if (extent === undefined || segment.runs.length > 0 || segment.startOffset > 0) return undefined
    const blocks: CacheBlock[] = []
    for (let offset = 0; offset < segment.length; offset = blocks.at(-1)!.end) {
      const block = this.#cache.find(extent, offset)
      if (block?.offset !== offset) return undefined
      blocks.push(block)
    }
    return blocks
  }

  async #readBlock(extent: Extent, offset: number): Promise<Block> {
    this.#throwIfFailed()
    const file = this.#extents.fileOf(extent, offset)
    if (file === undefined) throw this.#noFile(extent.id, offset)
    return this.#parts.readBlock({ file, extent: extent.id, offset })
  }

  #noFile(extent: number, offset: number): NoFileError {
    return new NoFileError(
      'not-found',
      `Container ${this.#parts.container} has no file for extent ${extent} at ${offset}`,
    )
  }

  #throwIfFailed(): void {
    const failure = this.#parts.failure()
    if (failure !== undefined && failure.code !== 'damaged') throw failure
  }
}

/** The bytes were deleted, or were in the newest file when a user gave that up. */
class NoFileError extends LogError {}

/** For each segment. Every append wakes them, and they may wait for ever. */
const FAR_READS_MAX = 16

/** What is read ahead for one read, and how many blocks are read ahead at a time for all. */
const AHEAD_BYTES = 3 * BLOCK_BYTES_MAX
const READS_AHEAD_MAX = 3

/** Smaller blocks are put together when they are read back. */
const SMALL_BLOCK_BYTES = 16 * 1024
/** Each may take a read of the disk, and thousands fit into a block. Whoever asks for one byte must not cause that many. */
const JOINED_UNASKED_MAX = 32
/** What one reply may join beyond those. Each takes some hundred bytes of the heap until it is joined, and the reply counts only its events. */
const JOINED_ASKED_MAX = 512

/** The slices that a reply may collect, and keep without copying, however small they are. Only bytes slow a client down, and each slice takes microseconds. */
const SLICES_FREE = { toCollect: 64, toPin: 4 }

const NO_BYTES = { slices: [], length: 0, release: (): void => undefined } as const

function unlessLog(error: unknown): undefined {
  if (!(error instanceof LogError)) throw error
  return undefined
}

function refuseRead(segment: Segment, offset: number): Refusal | undefined {
  const { name } = segment
  if (segment.deleted) return { code: 'no-such-segment', segment: name }
  if (segment.table !== undefined) return { code: 'invalid', segment: name, reason: 'It is a table' }
  if (offset < segment.startOffset)
    return { code: 'truncated', segment: name, startOffset: segment.startOffset }
  if (segment.durablySealed && offset > segment.durableLength)
    return {
      code: 'invalid',
      segment: name,
      reason: `Offset ${offset} is after the end of the sealed segment, ${segment.durableLength}`,
    }
  return undefined
}
