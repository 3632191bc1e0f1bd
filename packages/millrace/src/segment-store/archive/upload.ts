/** Cuts the next chunk of a segment, and fills it. */
import type { Clock, Timer } from '../../base/host.ts'
import type { Zstd } from '../../base/zstd.ts'
import type { Container } from '../container/container.ts'
import type { Chunk } from '../state/chunks.ts'
import type { Segment } from '../state/segment.ts'
import { eventsBefore } from '../state/segment-index.ts'
import { objectBytesMaxOf } from './chunk-blocks.ts'
import { type ChunkFormat, historyOf } from './chunk-format.ts'

const REUSED = { chunksMin: 0.875, chunksMax: 1.25, idleMs: 60_000 }

/** A chunk whose object is not built yet. */
export type PlannedChunk = Omit<Chunk, 'bytes'>

/** The offset from which a segment's bytes are not archived yet. */
export function archivedTo({ chunks, startOffset }: Segment): number {
  return Math.max(chunks?.last?.to ?? 0, startOffset)
}

/** The size of the last chunk if it is small enough to be written again, or 0. */
export function rewritableBytes({ chunks, startOffset }: Segment, chunkBytes: number): number {
  const last = chunks?.last
  const bytes = last === undefined || last.from < startOffset ? 0 : last.to - last.from
  return bytes < chunkBytes / 16 ? bytes : 0
}

/**
 * A small last chunk is written again together with the new bytes, so that a slow stream makes neither many objects nor
 * much state.
 */
export function nextChunk(
  segment: Segment,
  { term, chunkBytes, mayRewrite }: { term: number; chunkBytes: number; mayRewrite: boolean },
): PlannedChunk {
  const { startOffset, durableLength, sparseIndex } = segment
  const last = segment.chunks?.last
  const start = archivedTo(segment)
  const isOfThisHistory = last !== undefined && historyOf(last.term) === historyOf(term)
  const rewrites = mayRewrite && isOfThisHistory && rewritableBytes(segment, chunkBytes) > 0
  const from = rewrites ? last.from : start
  const continues = rewrites ? last.continues : start > startOffset && last!.isCut
  // The durable length and the ranges of the sparse index are the only known boundaries between events.
  const boundaryWithin = (bytes: number): number | undefined => {
    const boundary =
      durableLength <= start + bytes ? durableLength : (sparseIndex.at(start + bytes)?.offset ?? 0)
    return boundary > start + bytes || boundary < Math.min(start + chunkBytes / 2, durableLength)
      ? undefined
      : boundary
  }
  const boundary = boundaryWithin(chunkBytes * 1.125) ?? boundaryWithin(chunkBytes * 2)
  return { from, to: boundary ?? start + chunkBytes, term, continues, isCut: boundary === undefined }
}

/** Returns the chunk's object. Rejects with `LogError` if its bytes are corrupt, or are truncated meanwhile. */
export async function fillChunk(
  zstd: Zstd,
  container: Container,
  segment: Segment,
  chunk: PlannedChunk,
  format: ChunkFormat,
  memory?: Buffer,
): Promise<Buffer> {
  const { sparseIndex, lastModifiedMs } = segment
  const { time } = container
  const about = {
    eventsBefore: eventsBefore(segment, chunk.from),
    firstMs: time.toWall(sparseIndex.at(chunk.from)?.fromMs ?? 0),
    lastMs: time.toWall(sparseIndex.at(chunk.to - 1)?.untilMs ?? lastModifiedMs),
  }
  const fill = (content: Buffer): Promise<void> =>
    container.gather(segment, chunk, (bytes, offset) => content.set(bytes, offset - chunk.from))
  return format.encode(zstd, chunk, about, fill, memory)
}

/** Reuses the memory of full chunks. New memory costs the event loop a page fault per page, and causes full garbage collections. */
export class ChunkBuffers {
  readonly #clock: Clock
  readonly #chunkBytes: number
  readonly #closing: AbortSignal
  #free: Buffer[] = []
  #idle: Timer | undefined

  constructor({ clock, chunkBytes, closing }: { clock: Clock; chunkBytes: number; closing: AbortSignal }) {
    this.#clock = clock
    this.#chunkBytes = chunkBytes
    this.#closing = closing
    closing.addEventListener('abort', () => this.#clear(), { once: true })
  }

  /** Undefined for a chunk of an unusual size. */
  take(chunk: PlannedChunk): Buffer | undefined {
    const chunks = objectBytesMaxOf(chunk) / this.#chunkBytes
    if (chunks < REUSED.chunksMin || chunks > REUSED.chunksMax) return undefined
    return this.#free.pop() ?? Buffer.allocUnsafeSlow(Math.ceil(REUSED.chunksMax * this.#chunkBytes))
  }

  release(buffer: Buffer): void {
    if (this.#closing.aborted) return
    this.#free.push(buffer)
    this.#idle?.cancel()
    this.#idle = this.#clock.setTimer(REUSED.idleMs, () => this.#clear(), { weak: true })
  }

  #clear(): void {
    this.#idle?.cancel()
    this.#free = []
  }
}
