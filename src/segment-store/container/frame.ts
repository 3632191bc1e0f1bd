/** Builds log frames from a container's operations, and replays them in recovery. See docs/formats/operations.md. */
import { shortLived } from '../../base/parsing/bytes.ts'
import { BinaryReader, BinaryWriter, FormatError } from '../binary.ts'
import type { Effects } from '../state/state.ts'
import type { Segment } from '../state/segment.ts'
import { type Release, rangesOfReleases } from '../state/merged-runs.ts'
import type { CheckpointParts } from './checkpoint.ts'
import type { CacheBlock, ExtentRange } from './extent.ts'
import { FRAME_BYTES_TARGET, FRAME_PIECES_MAX, OPERATION_BYTES, PART_BYTES } from '../limits.ts'
import type { Block, Frame, RecoveredFrame } from '../log/durable-log.ts'
import { type Move, type Operation, readOperation, writeOperation } from '../state/operation.ts'

const VERSION = 1
/** Position of the operation count, after the version and the first operation's number. */
const COUNT_POSITION = 9
const HEAD_BYTES = 13
/** Most frames have a few operations. */
const FIRST_BYTES = 512

/** A slice of one cache block. */
interface Piece {
  readonly block: CacheBlock
  readonly start: number
  end: number
}

/** The state of a segment that readers see once the frame is durable. */
type Shown = Pick<Segment, 'length' | 'sealed'> & { readonly segment: Segment }

export class FrameBuilder implements Effects {
  readonly changed: Set<Segment> = new Set()
  readonly released: Release[] = []
  readonly dropped: NonNullable<Effects['dropped']> = []
  linked = 0
  readonly moves: Move[] = []
  readonly firstOperation: number
  /** In store time. */
  readonly openedMs: number
  /** The changed segments as they were after the last operation of this frame. */
  shown: readonly Shown[] = []
  readonly #pieces: Piece[] = []
  readonly #movedBlocks: Block[] = []
  readonly #writer = new BinaryWriter(FIRST_BYTES, shortLived)
  #operations = 0
  #blockBytes = 0
  #releasesCounted = 0
  #releasedParts = 0

  constructor(firstOperation: number, openedMs = 0) {
    this.openedMs = openedMs
    this.firstOperation = firstOperation
    this.#writer.byte(VERSION)
    this.#writer.integer(firstOperation)
    this.#writer.uint32(0) // `finish` puts the number of operations here.
  }

  get lastOperation(): number {
    return this.firstOperation + this.#operations - 1
  }

  /** Memory that the frame holds until it is durable. */
  get cost(): number {
    const listed = (this.linked + this.#releasedParts) * PART_BYTES
    return this.#blockBytes + this.#writer.length - HEAD_BYTES + this.#operations * OPERATION_BYTES + listed
  }

  get full(): boolean {
    return (
      this.#blockBytes + this.#writer.length >= FRAME_BYTES_TARGET ||
      this.#pieces.length + this.#movedBlocks.length >= FRAME_PIECES_MAX
    )
  }

  get pieces(): readonly Piece[] {
    return this.#pieces
  }

  /** Call after the operation has been applied to the state. */
  add(operation: Operation): void {
    writeOperation(this.#writer, operation)
    this.#operations++
    while (this.#releasesCounted < this.released.length)
      this.#releasedParts += 1 + this.released[this.#releasesCounted++]!.runs.length
  }

  /** Takes the next `count` bytes of the block's buffer, which the caller has just filled. */
  addBytes(block: CacheBlock, count: number): void {
    const start = block.length
    block.length += count
    this.#blockBytes += count
    const { openPiece } = block.extent
    if (openPiece?.block === block && openPiece.end === start) {
      openPiece.end = block.length
      return
    }
    const piece = { block, start, end: block.length }
    block.pins++
    block.extent.openPiece = piece
    this.#pieces.push(piece)
  }

  /** Adds bytes that compaction read from an older log file. */
  addMove(move: Move, blocks: readonly Block[]): void {
    this.moves.push(move)
    this.#movedBlocks.push(...blocks)
    for (const { bytes } of blocks) this.#blockBytes += bytes.length
  }

  /** Ends the frame. Call before the next operation is applied. */
  close(): void {
    for (const { block } of this.#pieces) block.extent.openPiece = undefined
    if (this.shown.length > 0) return
    const shown: Shown[] = []
    for (const segment of this.changed)
      shown.push({ segment, length: segment.length, sealed: segment.sealed })
    this.shown = shown
  }

  finish(): Pick<Frame, 'metadata' | 'blocks'> {
    this.close()
    this.#writer.setUint32(this.#operations, COUNT_POSITION)
    const blocks: Block[] = []
    for (const { block, start, end } of this.#pieces)
      blocks.push({
        extent: block.extent.id,
        offset: block.offset + start,
        bytes: block.buffer.subarray(start, end),
      })
    for (const block of this.#movedBlocks) blocks.push(block)
    return { metadata: this.#writer.finish(), blocks }
  }
}

/** The operations of a frame with their numbers. Throws `FormatError`. */
export function* readFrame(metadata: Buffer): Generator<readonly [number: number, operation: Operation]> {
  const reader = new BinaryReader(metadata)
  const version = reader.byte()
  if (version !== VERSION) throw new FormatError(`Unknown frame version ${version}`)
  const first = reader.integer()
  const count = reader.uint32()
  for (let index = 0; index < count; index++) yield [first + index, readOperation(reader)]
}

/** Applies the operations after number `known`. Returns the number of the last one, and how many parts were linked. Throws `FormatError`. */
export function replayFrame(
  frame: RecoveredFrame,
  { state, extents }: CheckpointParts,
  known: number,
): { readonly last: number; readonly linked: number } {
  const effects: Effects = { changed: new Set(), released: [], linked: 0 }
  const moved: ExtentRange[] = []
  let last = known
  for (const [number, operation] of readFrame(frame.metadata)) {
    if (operation.kind === 'move') moved.push(rangeOfMove(operation))
    if (number <= last) continue // The checkpoint has it.
    if (number !== last + 1)
      throw new FormatError(`Operation ${number} follows ${last}: an operation is missing`)
    state.apply(operation, effects)
    last = number
  }
  const movedByExtent = Map.groupBy(moved, ({ extent }) => extent)
  for (const { extent, offset, length } of frame.blocks) {
    const isMoved = movedByExtent.get(extent)?.some(({ from, to }) => offset >= from && offset < to) ?? false
    if (!isMoved) extents.add({ extent, from: offset, to: offset + length }, frame.file)
  }
  for (const range of moved) extents.move(range, frame.file)
  // Release immediately: the segments created and deleted since the checkpoint may not all fit in the heap.
  for (const range of rangesOfReleases(effects.released)) extents.release(range)
  return { last, linked: effects.linked }
}

export function rangeOfMove({ extent, offset, length }: Move): ExtentRange {
  return { extent, from: offset, to: offset + length }
}
