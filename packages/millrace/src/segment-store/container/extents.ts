/**
 * Tells which log file holds which bytes of a container. Memory grows with extents times files, never with bytes: the log itself
 * knows where in a file a byte is.
 */
import { LongList } from '../../base/long-list.ts'
import type { CacheBlock, Extent, ExtentRange } from './extent.ts'
import { type Range, Ranges } from './ranges.ts'
import { OPERATION_BYTES } from '../limits.ts'
import type { FileNumber } from '../log/durable-log.ts'

/** Every frame begins a new page. */
const FRAME_BYTES = 4096
/** An operation, and an entry in the table of blocks. */
const RANGE_BYTES = 64
/** What frames of half a megabyte and the files that hold them leave unused: most on a full volume, where the files are small. */
const PADDING = 1 / 16
/** So many ranges are searched in about two milliseconds. */
export const SEARCHED_PER_STEP = 500_000
/** To look at another extent takes as long as to pass so many ranges. */
const RANGES_AS_EXTENT = 200

export class Extents {
  readonly #extents = new Map<number, Extent>()
  /** What lies in each file. */
  readonly #held = new Map<FileNumber, { ranges: number; bytes: number }>()
  readonly #onFree: (file: FileNumber) => void
  #rangeCount = 0

  /** Calls `onFree` when the last bytes in a file are given up. */
  constructor(onFree: (file: FileNumber) => void) {
    this.#onFree = onFree
  }

  /** Files that hold bytes of the container. */
  get files(): Iterable<FileNumber> {
    return this.#held.keys()
  }

  get size(): number {
    return this.#extents.size
  }

  /** Of all extents. */
  get rangeCount(): number {
    return this.#rangeCount
  }

  values(): Iterable<Extent> {
    return this.#extents.values()
  }

  get(id: number): Extent | undefined {
    return this.#extents.get(id)
  }

  /** The extent with this id, made if there is none: an extent exists while it has bytes. */
  ensure(id: number): Extent {
    let extent = this.#extents.get(id)
    if (extent === undefined) {
      extent = { id, ranges: new Ranges(), blocks: new LongList<CacheBlock>([]), openPiece: undefined }
      this.#extents.set(id, extent)
    }
    return extent
  }

  /**
   * Records that a file holds these bytes, the newest of their extent. What was recorded from there on before is void: a start
   * reads the last frames once more, and has written some of them to another file.
   */
  add({ extent: id, from, to }: ExtentRange, file: FileNumber): void {
    const extent = this.ensure(id)
    const { ranges } = extent
    let { last } = ranges
    if (last !== undefined && last.to > from) {
      this.#assign(extent, { from, to: Number.POSITIVE_INFINITY })
      last = ranges.last
    }
    if (last?.file === file && last.to === from) {
      ranges.extend(to)
      this.#held.get(file)!.bytes += to - from
    } else {
      const range = { from, to, file }
      ranges.push(range)
      this.#count(range, 1)
    }
  }

  /** Records that bytes were copied to `file` from an older one. Those that were given up meanwhile stay given up. */
  move({ extent, from, to }: ExtentRange, file: FileNumber): void {
    const found = this.#extents.get(extent)
    if (found !== undefined) this.#assign(found, { from, to, file })
  }

  /** Gives up bytes that no segment has any more. */
  release({ extent, from, to }: ExtentRange): void {
    const found = this.#extents.get(extent)
    if (found === undefined) return
    this.#assign(found, { from, to })
    if (found.ranges.length === 0 && found.blocks.length === 0) this.#extents.delete(extent)
  }

  /** Where a stretch has to end to have at most so many ranges, and how many it has then. */
  firstPart({ extent, from, to }: ExtentRange, rangesMax: number): { to: number; ranges: number } {
    const ranges = this.#extents.get(extent)?.ranges
    if (ranges === undefined) return { to, ranges: 0 }
    const first = ranges.indexAt(from)
    const end = Math.min(to, ranges.at(first + rangesMax)?.from ?? to)
    return { to: end, ranges: ranges.indexAt(end) - first }
  }

  /** Gives up all bytes but these, which come in ascending order for each extent. */
  keepOnly(needed: Iterable<ExtentRange>): void {
    const ends = new Map<number, number>()
    const releaseTo = (extent: number, to: number): void =>
      this.release({ extent, from: ends.get(extent) ?? 0, to })
    for (const { extent, from, to } of needed) {
      releaseTo(extent, from)
      ends.set(extent, to)
    }
    for (const extent of this.#extents.keys()) releaseTo(extent, Number.POSITIVE_INFINITY)
  }

  holds(file: FileNumber): boolean {
    return this.#held.has(file)
  }

  /** Bytes in a file that segments still have. */
  liveBytes(file: FileNumber): number {
    return this.#held.get(file)?.bytes ?? 0
  }

  /** What the log grows by, at most, when the bytes in a file are copied to its end. */
  copyBytes(file: FileNumber): number {
    const held = this.#held.get(file)
    return held === undefined ? 0 : FRAME_BYTES + held.ranges * RANGE_BYTES + held.bytes * (1 + PADDING)
  }

  /** Such a copy has a block at least for each. */
  rangesIn(file: FileNumber): number {
    return this.#held.get(file)?.ranges ?? 0
  }

  /**
   * The bytes in a file, gathered for frames: each takes a page at least, however small it is. Those of a frame are looked up when it is asked for.
   * A large store has millions of ranges to search: then some lists are empty, so that others get a turn.
   */
  *toMove(file: FileNumber, partBytes: () => number): Generator<readonly ExtentRange[]> {
    if (!this.holds(file)) return
    let gathered: ExtentRange[] = []
    let bytes = 0
    let searched = 0
    for (const extent of this.#extents.values()) {
      if (searched >= SEARCHED_PER_STEP) {
        yield []
        searched = 0
      }
      searched += RANGES_AS_EXTENT + extent.ranges.length
      for (let range = rangeIn(extent, file, 0); range !== undefined; ) {
        const to = Math.min(range.to, range.from + partBytes())
        gathered.push({ extent: extent.id, from: range.from, to })
        bytes += to - range.from + OPERATION_BYTES
        if (bytes >= partBytes()) {
          yield gathered
          gathered = []
          bytes = 0
        }
        range = rangeIn(extent, file, to)
      }
    }
    if (gathered.length > 0) yield gathered
  }

  /** The file that holds the byte, if it is on the disk. */
  fileOf({ ranges }: Extent, offset: number): FileNumber | undefined {
    const range = ranges.at(ranges.indexAt(offset))
    return range !== undefined && range.from <= offset ? range.file : undefined
  }

  /** Gives bytes of an extent to another file, or to none. */
  #assign(extent: Extent, { from, to, file }: Omit<Range, 'file'> & { file?: FileNumber }): void {
    const { ranges } = extent
    let first = ranges.indexAt(from)
    let end = first
    while ((ranges.at(end)?.from ?? Infinity) < to) end++
    if (first === end) return
    // The neighbours may join the changed ranges.
    first = Math.max(first - 1, 0)
    end++
    const before = ranges.slice(first, end)
    const changed: Range[] = []
    const add = (range: Range): void => {
      const last = changed.at(-1)
      if (range.from >= range.to) return
      if (last?.file === range.file && last.to === range.from)
        changed.push({ ...changed.pop()!, to: range.to })
      else changed.push(range)
    }
    for (const range of before) {
      add({ ...range, to: Math.min(range.to, from) })
      if (file !== undefined) add({ from: Math.max(range.from, from), to: Math.min(range.to, to), file })
      add({ ...range, from: Math.max(range.from, to) })
    }
    ranges.replace(first, end, changed)
    for (const range of changed) this.#count(range, 1)
    for (const range of before) this.#count(range, -1)
  }

  #count({ from, to, file }: Range, sign: 1 | -1): void {
    const held = this.#held.get(file) ?? { ranges: 0, bytes: 0 }
    this.#rangeCount += sign
    held.ranges += sign
    held.bytes += sign * (to - from)
    this.#held.set(file, held)
    if (held.ranges > 0) return
    this.#held.delete(file)
    this.#onFree(file)
  }
}

/** The first bytes at or after `offset` that the file holds of the extent. */
function rangeIn(
  { ranges }: Extent,
  file: FileNumber,
  offset: number,
): { from: number; to: number } | undefined {
  const range = ranges.findIn(file, offset)
  return range === undefined ? undefined : { from: Math.max(range.from, offset), to: range.to }
}
