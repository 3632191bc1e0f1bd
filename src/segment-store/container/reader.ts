/**
 * Reads a container's segments, from the cache if possible and otherwise from the log, verifying each block. A read at
 * the end of a segment waits for new bytes.
 */
import { ByteBudget } from '../../base/concurrency/byte-budget.ts'
import { Form } from '../../protocol/segment/segment-attributes.ts'
import { BLOCK_BYTES_MIN, type BlockCache } from './block-cache.ts'
import type { Refusal } from '../state/requests.ts'
import { formOf, isComputed, type Segment, shownFrom } from '../state/segment.ts'
import { locate, rangesOf } from '../state/merged-runs.ts'
import type { Compaction, ComputedRead, TopicHooks } from './computed.ts'
import type { CacheBlock, Extent } from './extent.ts'
import type { Extents } from './extents.ts'
import type { TailRead, TailReads } from './tail-reads.ts'
import { READ_BYTES_FILLED, READ_BYTES_MAX } from '../limits.ts'
import {
  type Block,
  type BlockAddress,
  type BlockRange,
  BLOCK_BYTES_MAX,
  LogError,
  type Place,
  type Sink,
} from '../log/durable-log.ts'

export interface ReadRequest extends TailRead, ComputedRead {
  /** The result is empty. It only tells that there is something to read. */
  readonly onlyWaits?: boolean
  /** It gets no hidden events. See `HIDDEN_TO`. */
  readonly isOfClient?: boolean
  /** Whether the client has cancelled the read. When this changes, the caller must call `wake` if it is set. */
  isCancelled?(): boolean
  /** Bytes that the client can accept now. At 0 the read holds no memory, and asks again after `capacityGrown`. */
  capacity(): number
  capacityGrown(): Promise<void>
}

/** The slices do not change until `release`, which must be called once. */
export interface ReadResult {
  readonly slices: readonly Buffer[]
  readonly length: number
  /** Set for a computed segment: the offset to continue at. */
  readonly next?: number
  /** See `ComputedPiece`. */
  readonly compaction?: Compaction | undefined
  readonly atTail: boolean
  readonly endOfSegment: boolean
  release(): void
}

export type ReadAnswer = ReadResult | { readonly refused: Refusal }

/** Verified bytes of a segment, from the archive. */
export interface ArchivedPiece {
  /** At least one byte from `offset` on. Throws `LogError` `damaged` if that byte is corrupt. */
  slices(offset: number, bytesMax: number): Buffer[]
  /** Lets the memory of the slices be used again. Without this call, it is left to the garbage collector. */
  readonly release: () => void
}

/** Limits how far a disk read may extend. */
interface Wish {
  /** Bytes from the offset on that belong to the segment. */
  readonly left: number
  /** Called once per block beyond `JOINED_UNASKED_MAX`: whether the client needs it and the reply may coalesce more. */
  readonly takesBlockAt: (offset: number) => boolean
}

interface ReaderParts {
  readonly container: number
  /** Calls back in the next event loop iteration. */
  defer(callback: () => void): void
  readonly cache: BlockCache
  readonly extents: Extents
  readonly tailReads: TailReads
  /** See `DurableLog.read`. */
  readBlock(address: BlockAddress): Promise<Block>
  /** See `DurableLog.sweep`. */
  sweep(range: BlockRange, sink: Sink): Promise<void>
  /** The piece with an offset below `localFrom`. It waits while the archive is down. */
  readArchived(segment: Segment, offset: number, options: { readsAhead: boolean }): Promise<ArchivedPiece>
  readonly decode: TopicHooks['decode']
  /** Why the container rejects requests. A quarantined container still serves what was durable. */
  failure(): LogError | undefined
}

export class ContainerReader {
  readonly #parts: ReaderParts
  readonly #cache: BlockCache
  readonly #extents: Extents
  /** How many reads wait for bytes beyond the end of each segment. */
  readonly #farReads = new Map<Segment, number>()
  /** Log reads in flight, by extent and offset. */
  readonly #diskReads = new Map<string, Promise<Block>>()
  readonly #preloads = new Map<Segment, Promise<void>>()
  /** Extents whose last block read was large. Only these are read ahead. */
  readonly #withLargeBlocks = new WeakSet<Extent>()
  /** The large records that are returned in this loop iteration. */
  readonly #largeRecords = new ByteBudget({ bytesMax: READ_BYTES_MAX })

  constructor(parts: ReaderParts) {
    this.#parts = parts
    this.#cache = parts.cache
    this.#extents = parts.extents
  }

  /**
   * Returns the available bytes from `offset` on, up to the client's capacity. At the end of an unsealed segment it
   * waits for new bytes, with no timeout. The result is empty if the read is cancelled, or if too many reads are
   * already waiting beyond the end.
   */
  async read(request: ReadRequest): Promise<ReadAnswer> {
    const { segment, offset } = request
    let piece: ArchivedPiece | undefined
    for (;;) {
      this.#throwIfFailed()
      const refused = refuseForm(request) ?? refuseRead(segment, offset)
      if (refused !== undefined) return { refused }
      const isCancelled = request.isCancelled?.() === true
      if (offset < segment.durableLength && !isCancelled) {
        if (request.onlyWaits === true) return resultOf(request, [])
        if (isComputed(segment)) {
          if (isHidden(request))
            return { refused: { code: 'truncated', segment: segment.name, startOffset: shownFrom(segment) } }
          const result = await this.#computed(request)
          if (result !== undefined) return result
          continue
        }
        // Before `capacity`, which reserves memory that the connection's other reads would wait for.
        if (offset < segment.localFrom && piece === undefined) {
          piece = await this.#archived(request)
          continue
        }
        const bytesMax = request.capacity()
        if (bytesMax > 0 && piece !== undefined) return archivedResultOf(request, piece, bytesMax)
        if (bytesMax > 0) return this.#takeCached(request, bytesMax) ?? this.#collect(request, bytesMax)
        await request.capacityGrown()
        continue
      }
      const isFar = offset > segment.length
      const isOneTooMany = isFar && (this.#farReads.get(segment) ?? 0) >= FAR_READS_MAX
      if (segment.durablySealed || isCancelled || isOneTooMany)
        return { ...NO_BYTES, next: offset, atTail: true, endOfSegment: segment.durablySealed }
      const failure = this.#parts.failure()
      if (failure !== undefined) throw failure
      if (isFar) this.#countFar(segment, 1)
      await this.#parts.tailReads.nextChange(request)
      if (isFar) this.#countFar(segment, -1)
      if (request.isCancelled?.() === true) this.#parts.tailReads.forget(request)
    }
  }

  /** Undefined if the read was cancelled, or its bytes were deleted meanwhile. */
  #archived(request: ReadRequest): Promise<ArchivedPiece | undefined> {
    return unlessEnded(
      request,
      this.#parts.readArchived(request.segment, request.offset, { readsAhead: true }),
    )
  }

  /** Undefined if the read must begin again. */
  async #computed(request: ReadRequest): Promise<ReadResult | undefined> {
    const { segment, offset } = request
    const piece = await unlessEnded(request, this.#parts.decode(request))
    if (piece === undefined) return undefined
    const bytesMin = piece.bytesMinAt(offset)
    if (bytesMin > BLOCK_BYTES_MAX) await this.#pace(request, bytesMin)
    if (request.isCancelled?.() === true || refuseRead(segment, offset) !== undefined) return undefined
    const bytesMax = request.capacity()
    // Not awaited, so that a slow client does not keep the piece in memory.
    if (bytesMax === 0) return request.capacityGrown().then(() => undefined)
    const { slices, next } = piece.take({ from: offset, to: segment.durableLength }, bytesMax)
    const atTail = next >= segment.durableLength
    const endOfSegment = atTail && segment.durablySealed
    return { ...resultOf(request, slices), next, compaction: piece.compaction, atTail, endOfSegment }
  }

  /**
   * A record is returned whole, whatever the client's capacity. If thousands of reads got a large one in the same loop
   * iteration, its copies would fill the memory before admission control could close any connection.
   */
  async #pace(request: ReadRequest, bytes: number): Promise<void> {
    await this.#largeRecords.acquire(bytes)
    const release = (): void => this.#largeRecords.release(bytes)
    if (request.isCancelled?.() === true) release()
    else this.#parts.defer(release)
  }

  /**
   * Passes durable bytes to `use`, in order, from whichever tier has them. They are valid only during that call, and are
   * not cached. Rejects with `LogError`, also if they are deleted meanwhile.
   */
  async scan(
    segment: Segment,
    { from, to }: { from: number; to: number },
    use: (bytes: Buffer) => void,
  ): Promise<void> {
    for (let offset = from; offset < to;) {
      if (refuseRead(segment, offset) !== undefined)
        throw new LogError('not-found', `${segment.name} was truncated`)
      const start = offset
      const pass = (bytes: Buffer): void => {
        use(bytes)
        offset += bytes.length
      }
      if (offset < segment.localFrom) {
        const piece = await this.#parts
          .readArchived(segment, offset, { readsAhead: false })
          .catch((error: unknown) => {
            // The chunk of truncated bytes may be gone, which is not corruption.
            if (refuseRead(segment, start) === undefined) throw error
          })
        piece?.slices(offset, to - offset).forEach(pass)
        piece?.release()
      } else
        await this.#scanLocal(segment, { from: offset, to }, pass).catch((error: unknown) => {
          if (!(error instanceof LogError) || start >= segment.localFrom) throw error
        })
    }
  }

  /**
   * Like `scan`, but passes the bytes in any order, each with its offset. That is much cheaper for small blocks. A `Place` is
   * filled off the event loop, and its memory may be lost.
   */
  async gather(
    segment: Segment,
    { from, to }: { from: number; to: number },
    sink: Place | ((bytes: Buffer, offset: number) => void),
  ): Promise<void> {
    const use =
      typeof sink === 'function'
        ? sink
        : (bytes: Buffer, offset: number): void => sink.memory.bytes.set(bytes, sink.at + offset - from)
    const parts: { from: number; to: number; pass: (bytes: Buffer) => void }[] = []
    const addPart = (length: number): (typeof parts)[number] => {
      const start = parts.at(-1)?.to ?? from
      const pass = (bytes: Buffer): void => {
        use(bytes, part.from)
        part.from += bytes.length
      }
      const part = { from: start, to: start + length, pass }
      parts.push(part)
      return part
    }
    const sweep = async (range: BlockRange, part: (typeof parts)[number]): Promise<void> => {
      if (typeof sink === 'function') return this.#parts.sweep(range, part.pass)
      const place = { memory: sink.memory, at: sink.at + part.from - from }
      await this.#parts.sweep(range, place)
      part.from = from + place.at - sink.at
    }
    const archived = addPart(Math.min(Math.max(from, segment.localFrom), to) - from)
    const sweeps: Promise<void>[] = []
    for (const { extent, from: first, to: end } of rangesOf(segment, archived.to, to)) {
      const ranges = this.#extents.get(extent)?.ranges
      for (let at = first; at < end;) {
        const range = ranges?.at(ranges.indexAt(at))
        const until = Math.min(range?.to ?? end, end)
        const part = addPart(until - at)
        if (range !== undefined && range.from <= at)
          sweeps.push(sweep({ file: range.file, extent, from: at, to: until }, part))
        at = until
      }
    }
    await Promise.all(sweeps)
    addPart(to - parts.at(-1)!.to)
    // What the sweeps have left is archived, corrupt, or was deleted meanwhile.
    for (const part of parts) if (part.from < part.to) await this.scan(segment, part, part.pass)
  }

  /**
   * Caches the first bytes of the range that are only in the log, for several readers that need them all. One sweep costs much less
   * than a read for each block. It leaves corrupt bytes to `read`.
   */
  async preload(segment: Segment, range: { from: number; to: number }): Promise<void> {
    let from = this.#endOfCached(segment, range)
    for (; from < range.to && this.#preloads.has(segment); from = this.#endOfCached(segment, range))
      await this.#preloads.get(segment)
    if (from >= Math.min(range.to, segment.durableLength) || !this.isOnlyInLog(segment, from)) return
    const at = locate(segment, from)
    const extent = this.#extents.get(at.extent)!
    const uncached = this.#cache.nextStart(extent, at.offset) - at.offset
    const bytesMax = Math.min(PRELOADED_BYTES, Math.floor(this.#cache.bytesMax / 8))
    const length = Math.min(bytesMax, segment.durableLength - from, at.length, uncached)
    const load = async (): Promise<void> => {
      const buffers = Array.from({ length: Math.ceil(length / BLOCK_BYTES_MAX) }, () =>
        this.#cache.spareBuffer(),
      )
      await this.gather(segment, { from, to: from + length }, (bytes, offset) => {
        for (let done = 0; done < bytes.length;) {
          const position = offset - from + done
          done += bytes.copy(
            buffers[Math.floor(position / BLOCK_BYTES_MAX)]!,
            position % BLOCK_BYTES_MAX,
            done,
          )
        }
      })
      for (const [nth, buffer] of buffers.entries()) {
        const start = nth * BLOCK_BYTES_MAX
        this.#cache.insert(extent, at.offset + start, buffer.subarray(0, length - start))
      }
      this.#cache.counts.misses += buffers.length
    }
    const loading = load()
      .catch(unlessLog)
      .finally(() => this.#preloads.delete(segment))
    this.#preloads.set(segment, loading)
    await loading
  }

  #endOfCached(segment: Segment, { from, to }: { from: number; to: number }): number {
    let offset = from
    while (offset < Math.min(to, segment.durableLength) && refuseRead(segment, offset) === undefined) {
      const at = locate(segment, offset)
      const extent = this.#extents.get(at.extent)
      const block = extent && this.#cache.find(extent, at.offset)
      if (block === undefined) break
      offset += Math.min(at.length, block.end - at.offset)
    }
    return offset
  }

  /** Whether reading this durable byte takes a read of the local log. */
  isOnlyInLog(segment: Segment, offset: number): boolean {
    if (refuseRead(segment, offset) !== undefined || offset < segment.localFrom) return false
    const at = locate(segment, offset)
    const extent = this.#extents.get(at.extent)
    return extent !== undefined && this.#cache.find(extent, at.offset) === undefined
  }

  /** Passes on one block. */
  async #scanLocal(
    segment: Segment,
    { from, to }: { from: number; to: number },
    use: (bytes: Buffer) => void,
  ): Promise<void> {
    const at = locate(segment, from)
    const extent = this.#extents.get(at.extent)
    if (extent === undefined) throw this.#noFile(at.extent, at.offset)
    const end = at.offset + Math.min(at.length, to - from)
    const cached = this.#cache.find(extent, at.offset)
    const { offset, bytes } =
      cached === undefined
        ? await this.#readBlock(extent, at.offset)
        : { offset: cached.offset, bytes: cached.buffer.subarray(0, cached.length) }
    use(bytes.subarray(at.offset - offset, end - offset))
  }

  #countFar(segment: Segment, change: number): void {
    const count = (this.#farReads.get(segment) ?? 0) + change
    if (count === 0) this.#farReads.delete(segment)
    else this.#farReads.set(segment, count)
  }

  /** Fast path: a tail read is nearly always served from one cached block. */
  #takeCached({ segment, offset }: ReadRequest, bytesMax: number): ReadResult | undefined {
    const length = Math.min(bytesMax, segment.durableLength - offset)
    const at = locate(segment, offset)
    const extent = this.#extents.get(at.extent)
    const block = extent === undefined ? undefined : this.#cache.find(extent, at.offset)
    if (block === undefined || length > Math.min(at.length, block.end - at.offset)) return undefined
    this.#cache.counts.hits++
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

  /** Collects cached bytes, and reads from disk only while the reply would otherwise be short. */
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
        if (block !== undefined) {
          this.#cache.counts.hits++
          this.#cache.pin(block)
        } else if (length >= READ_BYTES_FILLED || joinsLeft <= 0 || (length > 0 && isCancelled())) break
        else {
          this.#cache.counts.misses++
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
      // Serve the bytes before a corrupt block. The next read starts at that block and reports the error.
      if (refused !== undefined || length === 0 || !(error instanceof LogError)) {
        release()
        if (refused !== undefined) return { refused }
        // The bytes were evicted during the read.
        if (error instanceof LogError && offset < segment.localFrom) {
          const piece = await this.#archived(request)
          return piece === undefined ? resultOf(request, []) : archivedResultOf(request, piece, bytesMax)
        }
        if (!(error instanceof NoFileError)) throw error
        const message = `The bytes of ${segment.name} at ${offset} are lost: their log file is missing`
        throw new LogError('damaged', message, { cause: error })
      }
    }
    // A reply is charged only for its bytes, but thousands of tiny pinned blocks hold far more memory.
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

  /** Loads and pins the block that holds `offset`. Concurrent reads of the same offset share one disk read. */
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
   * Prefetches a few blocks for catch-up reads, few enough to leave the disk and the thread pool free for writers.
   * Small blocks are not prefetched: that far ahead they lie in other files, which would thrash the index cache.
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
        // The read that needs the block reports the error.
        .catch(() => undefined)
        .finally(() => {
          this.#cache.readsAhead--
          if (this.#diskReads.get(key) === load) this.#diskReads.delete(key)
        })
    }
  }

  /** Stops at cached bytes, because the cache rejects overlapping blocks. */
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
   * Reads the block that holds `offset`. Small blocks, left by events written one at a time, are coalesced with their
   * successors while `joins` accepts the next offset. Cached separately, their overhead would exceed their size.
   */
  async readStored(extent: Extent, offset: number, joins: (next: number) => boolean): Promise<Block> {
    const first = await this.#readBlock(extent, offset)
    if (first.bytes.length >= SMALL_BLOCK_BYTES) return first
    const pieces = [first.bytes]
    let size = first.bytes.length
    let end = first.offset + size
    while (joins(end)) {
      const next = await this.#readBlock(extent, end).catch(unlessLog)
      // Serve the bytes before a corrupt block. A read that starts at it reports the error.
      if (next === undefined) break
      const piece = next.bytes.subarray(end - next.offset)
      if (size + piece.length > BLOCK_BYTES_MAX) break
      pieces.push(piece)
      size += piece.length
      end += piece.length
    }
    return pieces.length === 1 ? first : { ...first, bytes: Buffer.concat(pieces, size) }
  }

  /** The cached blocks of a whole segment; undefined if any bytes are uncached, merged in or truncated. */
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

  /** A range, which need not be durable yet. It may be a view of the cache, so use it at once. Undefined unless all of it is retained and cached. */
  peek(segment: Segment, from: number, to: number): Buffer | undefined {
    if (segment.deleted || from < segment.startOffset || to > segment.length) return undefined
    const slices: Buffer[] = []
    for (let offset = from; offset < to; offset += slices.at(-1)!.length) {
      const at = locate(segment, offset)
      const extent = this.#extents.get(at.extent)
      const block = extent && this.#cache.find(extent, at.offset)
      if (block === undefined) return undefined
      const start = at.offset - block.offset
      slices.push(
        block.buffer.subarray(start, start + Math.min(to - offset, at.length, block.end - at.offset)),
      )
    }
    return slices.length === 1 ? slices[0] : Buffer.concat(slices)
  }

  async #readBlock(extent: Extent, offset: number): Promise<Block> {
    this.#throwIfFailed()
    const file = this.#extents.fileOf(extent, offset)
    if (file === undefined) throw this.#noFile(extent.id, offset)
    try {
      return await this.#parts.readBlock({ file, extent: extent.id, offset })
    } catch (error) {
      // In a cluster, compaction can move the block and drop its file while the read waits for the file's download.
      const isGone = error instanceof LogError && error.code === 'not-found'
      if (!isGone || this.#extents.fileOf(extent, offset) === file) throw error
      return this.#readBlock(extent, offset)
    }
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

/** The bytes were deleted, or were in a log file that the operator abandoned. */
class NoFileError extends LogError {}

/** Reads that may wait beyond the end of one segment. Every append wakes them, and they may never complete. */
const FAR_READS_MAX = 16

/** Prefetch distance of one read, and the number of concurrent prefetches in the whole store. */
const AHEAD_BYTES = 3 * BLOCK_BYTES_MAX
const READS_AHEAD_MAX = 3

const PRELOADED_BYTES = 4 * 1024 * 1024

/** Smaller blocks are coalesced when they are read back. */
const SMALL_BLOCK_BYTES = 16 * 1024
/**
 * Blocks coalesced beyond what the client asked for. Each may cost a disk read, so a one-byte read must not cause
 * thousands.
 */
const JOINED_UNASKED_MAX = 32
/**
 * Further blocks that one reply may coalesce. Each holds a few hundred bytes of heap that the reply is not charged for.
 */
const JOINED_ASKED_MAX = 512

/**
 * Slices that a reply may collect, and pin without copying, regardless of their size. Backpressure counts only bytes,
 * but each slice costs microseconds.
 */
const SLICES_FREE = { toCollect: 64, toPin: 4 }

const NO_BYTES = { slices: [], length: 0, release: (): void => undefined } as const

function resultOf({ segment, offset }: ReadRequest, slices: readonly Buffer[]): ReadResult {
  const length = slices.reduce((sum, slice) => sum + slice.length, 0)
  const atTail = offset + length === segment.durableLength
  return { ...NO_BYTES, slices, length, atTail, endOfSegment: atTail && segment.durablySealed }
}

function archivedResultOf(request: ReadRequest, piece: ArchivedPiece, bytesMax: number): ReadResult {
  return { ...resultOf(request, piece.slices(request.offset, bytesMax)), release: piece.release }
}

/** Resolves with undefined if the read is cancelled, or if the work has failed because its bytes were deleted. */
function unlessEnded<T>(request: ReadRequest, work: Promise<T>): Promise<T | undefined> {
  return new Promise<T | undefined>((resolve, reject) => {
    request.wake = () => resolve(undefined)
    work.then(resolve, (error: Error) => {
      if (refuseRead(request.segment, request.offset) === undefined) reject(error)
      else resolve(undefined)
    })
  }).finally(() => {
    request.wake = undefined
  })
}

function refuseForm({ segment, asRecords, onlyWaits }: ReadRequest): Refusal | undefined {
  const isReadable = asRecords === true ? isComputed(segment) : formOf(segment) !== Form.compacted
  if (isReadable || onlyWaits === true || segment.deleted) return undefined
  if (asRecords !== true) return { code: 'compacted', segment: segment.name }
  return { code: 'invalid', segment: segment.name, reason: 'Only a topic has records' }
}

function unlessLog(error: unknown): undefined {
  if (!(error instanceof LogError)) throw error
  return undefined
}

function isHidden({ segment, offset, isOfClient }: ReadRequest): boolean {
  return isOfClient === true && offset < shownFrom(segment)
}

function refuseRead(segment: Segment, offset: number): Refusal | undefined {
  const { name } = segment
  if (segment.deleted) return { code: 'no-such-segment', segment: name }
  if (segment.table !== undefined) return { code: 'invalid', segment: name, reason: 'The segment is a table' }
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
