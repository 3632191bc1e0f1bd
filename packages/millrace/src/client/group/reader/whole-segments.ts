/**
 * Takes the place of `SegmentReaders` in a reader of a group that delivers no events, but each segment as a whole: a batch without events
 * stands for it. The program says when the segment has been read.
 */
import type { Chunk } from '../../read/segment-reader.ts'
import type { SegmentChunk, SegmentPart } from '../../read/segment-readers.ts'

const NO_EVENTS = Buffer.alloc(0)

export class WholeSegments {
  /** Where the events of damaged segments broke off when the group began to read. The ends of these are after that. */
  readonly breaks: Map<bigint, number> = new Map()
  /** Where the reader stops in each of its segments. */
  readonly #ends = new Map<bigint, number | undefined>()
  #chunks: SegmentChunk[] = []
  #onReady = (): void => undefined

  start(onReady: () => void): this {
    this.#onReady = onReady
    return this
  }

  add(id: bigint, from: SegmentPart): void {
    const { segment, offset, endOffset = Number.POSITIVE_INFINITY } = from
    this.#ends.set(id, Number.isFinite(endOffset) ? endOffset : undefined)
    this.put({ id, segment }, { kind: 'events', data: NO_EVENTS, offset })
  }

  has({ id }: { readonly id: bigint }): boolean {
    return this.#ends.has(id)
  }

  /** Undefined if the reader reads all of the segment. */
  endOf({ id }: { readonly id: bigint }): number | undefined {
    return this.#ends.get(id)
  }

  /** What the group records once a segment is read to its end. If its container is whole again, that end may lie within an event. */
  doneAt({ id }: { readonly id: bigint }): number {
    return Math.min(
      this.#ends.get(id) ?? Number.POSITIVE_INFINITY,
      this.breaks.get(id) ?? Number.POSITIVE_INFINITY,
    )
  }

  /** Tells the reader what has become of a segment. Has no effect if it no longer has the segment. */
  put({ id, segment }: Omit<SegmentChunk, 'chunk'>, chunk: Chunk): void {
    if (!this.#ends.has(id)) return
    this.#chunks.push({ id, segment, chunk })
    this.#onReady()
  }

  take(): SegmentChunk | undefined {
    return this.#chunks.shift()
  }

  remove(id: bigint): void {
    this.#ends.delete(id)
    this.#chunks = this.#chunks.filter((each) => each.id !== id)
  }

  close(): void {
    for (const id of this.#ends.keys()) this.remove(id)
  }
}
