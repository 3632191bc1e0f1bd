/** The bytes of one segment: which log files and which blocks in memory hold them. */
import type { LongList } from '../../base/long-list.ts'
import type { Ranges } from './ranges.ts'

/**
 * An extent is the bytes that one segment was given. It has the segment's id, and its bytes have the segment's offsets. It
 * outlives its segment when that is merged into another one: the target then reads from it.
 */
export interface Extent {
  readonly id: number
  /** Bytes that are on the disk and still needed, ascending by offset. */
  readonly ranges: Ranges
  /** Bytes in memory, ascending by offset. */
  readonly blocks: LongList<CacheBlock>
  /** The last bytes that the frame being gathered has of this extent, while the next ones can still join them. */
  openPiece: { readonly block: CacheBlock; end: number } | undefined
}

/** Bytes of an extent, wherever they are. */
export interface ExtentRange {
  readonly extent: number
  readonly from: number
  readonly to: number
}

/** Bytes of an extent in memory. */
export class CacheBlock {
  readonly extent: Extent
  /** Offset of the first byte in the extent. */
  readonly offset: number
  readonly buffer: Buffer
  /** Bytes of the buffer that are filled. */
  length = 0
  /** Uses by the log and by sockets; the buffer may not change its content before they end. */
  pins = 0
  cached = true
  /** Neighbours in the order of last use. */
  older: CacheBlock | undefined
  newer: CacheBlock | undefined

  constructor(extent: Extent, options: { offset: number; buffer: Buffer }) {
    this.extent = extent
    this.offset = options.offset
    this.buffer = options.buffer
  }

  get end(): number {
    return this.offset + this.length
  }
}
