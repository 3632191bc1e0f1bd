/** Reads the segments of a stream. Those on this node are read directly, and others as a client does. */
import { pause } from '../../base/concurrency/waiting.ts'
import { freeUnlessPooled } from '../../base/offload.ts'
import type { Spares } from '../../base/spares.ts'
import { borderIn } from '../../client/read/time-border.ts'
import { isSegmentError, type SegmentState, unlessMissing } from '../../client/wire/segment-calls.ts'
import { segmentNameOfId, type StreamName } from '../../protocol/names.ts'
import type { HoldQuery } from '../../protocol/segment/holds.ts'
import type { CompactionQuery, IndexQuery, TimeQuery } from '../../protocol/segment/segment-index.ts'
import type { Container } from '../../segment-store/container/container.ts'
import { answerOfIndex } from '../../segment-store/state/segment-index.ts'
import type { BrokerEnv } from '../env.ts'
import type { ReadBytes } from '../loss/holes.ts'
import { readLocal, TruncatedError, untilLocalByte } from './entries.ts'

/** A node with too many waiting reads answers at once. */
const POLL_MS = 100

/** The pieces are valid until it is disposed of. Do not change them. */
export interface Borrowed extends Disposable {
  readonly pieces: readonly Buffer[]
}

export class Source {
  readonly #env: BrokerEnv
  readonly #stream: StreamName
  readonly #signal: AbortSignal
  readonly #spares: Spares

  constructor(env: BrokerEnv, stream: StreamName, signal: AbortSignal, spares: Spares) {
    this.#spares = spares
    this.#env = env
    this.#stream = stream
    this.#signal = signal
  }

  nameOf(id: bigint): string {
    return segmentNameOfId(this.#stream.scope, this.#stream.stream, id)
  }

  /** Whether a read at this offset may wait for the archive or for another node. */
  isRemote(id: bigint, offset: number): boolean {
    const { name, container } = this.#locate(id)
    return container === undefined || offset < (container.find(name)?.localFrom ?? 0)
  }

  /** What is durable. Undefined if the segment is deleted. */
  async state(id: bigint): Promise<SegmentState | undefined> {
    const { name, container } = this.#locate(id)
    if (container === undefined)
      return unlessMissing(this.#env.segments.segmentState(name, { signal: this.#signal }))
    const segment = container.find(name)
    return (
      segment && {
        startOffset: segment.startOffset,
        writeOffset: segment.durableLength,
        sealed: segment.durablySealed,
        marks: segment.marks,
      }
    )
  }

  /** Returns a function that tells whether one of these segments has lost events since. It sees only those on this node. */
  watchHeads(ids: Iterable<bigint>): () => boolean {
    const heads = Array.from(ids, (id) => this.#locate(id))
      .flatMap(({ name, container }) => container?.find(name) ?? [])
      .map((segment) => ({ segment, head: segment.startOffset }))
    return () => heads.some(({ segment, head }) => segment.deleted || segment.startOffset > head)
  }

  /** Infinite if the segment is sealed or deleted, because successors may follow. Undefined if it is on another node. */
  localEnd(id: bigint): number | undefined {
    const { name, container } = this.#locate(id)
    if (container === undefined) return undefined
    const segment = container.find(name)
    return segment === undefined || segment.durablySealed ? Infinity : segment.durableLength
  }

  /** Resolves once the segment has a byte at `offset()`, or is sealed or deleted. It may also resolve earlier. */
  async untilByteAt(id: bigint, offset: () => number, signal: AbortSignal = this.#signal): Promise<void> {
    const { name, container } = this.#locate(id)
    if (container === undefined) {
      const read = this.#env.segments.readSegment(name, { offset: offset(), bytes: 1 }, { signal })
      if ((await read.catch(() => undefined))?.length !== 1)
        await pause(this.#env.host.clock, POLL_MS, signal)
      return
    }
    const segment = container.find(name)
    if (segment !== undefined) await untilLocalByte(container, segment, offset, signal)
  }

  /** The bytes must have been durable. Undefined if the first of them is truncated. */
  async read(id: bigint, from: number, to: number): Promise<Buffer | undefined> {
    using bytes = await this.borrow(id, from, to)
    return bytes && Buffer.concat(bytes.pieces, to - from)
  }

  /** Like `read`, but it copies nothing that is in the cache. With `isShared`, other partitions need the bytes too, so it caches them. */
  async borrow(
    id: bigint,
    from: number,
    to: number,
    { isShared = false }: { readonly isShared?: boolean } = {},
  ): Promise<Borrowed | undefined> {
    const { name, container } = this.#locate(id)
    const segment = container?.find(name)
    const pieces: Buffer[] = []
    using held = new DisposableStack()
    try {
      for (let offset = from; offset < to;) {
        let read: readonly Buffer[] = []
        if (container === undefined)
          read = [
            await this.#env.segments.readSegment(
              name,
              { offset, bytes: to - offset },
              { signal: this.#signal },
            ),
          ]
        else if (segment === undefined) return undefined
        else if (offset < segment.localFrom || (!isShared && container.isOnlyInLog(segment, offset)))
          read = [held.adopt(await readLocal(container, segment, offset, to, this.#spares), freeUnlessPooled)]
        else {
          if (isShared) await container.preload(segment, { from: offset, to })
          const capacity = (): number => to - offset
          const cached = await container.read({
            segment,
            offset,
            capacity,
            capacityGrown: async () => undefined,
          })
          if (!('refused' in cached)) read = held.adopt(cached, () => cached.release()).slices
        }
        if (!read[0]?.length) return undefined
        pieces.push(...read)
        for (const { length } of read) offset += length
      }
      const kept = held.move()
      return { pieces, [Symbol.dispose]: () => kept.dispose() }
    } catch (error) {
      if (
        error instanceof TruncatedError ||
        isSegmentError(error, 'truncated') ||
        isSegmentError(error, 'no-such-segment')
      )
        return undefined
      throw error
    }
  }

  /** Like `read`, but the result throws `TruncatedError`. */
  readerOf(id: bigint): ReadBytes {
    return async (from, to) => {
      const bytes = await this.read(id, from, to)
      if (bytes === undefined) throw new TruncatedError(`${this.nameOf(id)} has no bytes at ${from}`)
      return bytes
    }
  }

  async ask(
    id: bigint,
    query: Exclude<IndexQuery, CompactionQuery | HoldQuery | TimeQuery>,
  ): Promise<number | undefined> {
    const { name, container } = this.#locate(id)
    if (container === undefined)
      return unlessMissing(this.#env.segments.ask(name, query, { signal: this.#signal }))
    const segment = container.find(name)
    return segment && answerOfIndex(segment, query, container.time)
  }

  /** Where a reader begins at this wall-clock time, in a stream with metadata. Undefined if the segment is deleted. */
  border(id: bigint, wallMs: number, hasSteps: boolean): Promise<number | undefined> {
    const segment = {
      segments: this.#env.segments,
      name: this.nameOf(id),
      kind: 'metadata',
      hasSteps,
    } as const
    return unlessMissing(borderIn(segment, wallMs, { signal: this.#signal }))
  }

  /** `container` is undefined if another node has it, or it has failed: its segments must not look deleted. */
  #locate(id: bigint): { name: string; container: Container | undefined } {
    const name = this.nameOf(id)
    const container = this.#env.store.containerOf(name)
    return { name, container: container.failure === undefined ? container : undefined }
  }
}
