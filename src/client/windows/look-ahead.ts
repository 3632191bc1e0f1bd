/**
 * Reads the times of a group's backlog ahead of its workers. A barrier passes a backlog only at its end. Where the order of the events
 * says nothing, all windows would be open until then. But those before the backlog's oldest time can close.
 */
import { leastOf } from '../../base/collections/extremes.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { anyOf, Backoff } from '../../base/concurrency/waiting.ts'
import { parseEventPointer } from '../../protocol/event-pointer.ts'
import { type Barrier, NEVER } from '../../protocol/windows.ts'
import { type UnreadPart, unreadOfGroup } from '../group/lag.ts'
import { SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import { timeOf } from '../steps/event-time.ts'
import type { WindowsParts } from './parts.ts'
import { isCompleteAt } from './backlog.ts'
import { eventsIn } from './ranges.ts'

/** A segment's backlog is remembered in so many pieces of equal size, however long it is. */
const PIECES = 1024

interface Piecewise extends Pick<UnreadPart, 'segment' | 'from' | 'bytes'> {
  /** For each piece, the oldest time in it and in all later ones. */
  readonly oldest: Float64Array
}

export class LookAhead<T, A> {
  /** It had reached the group's own input when the reading began, so all events that it must not overtake are read. */
  readonly barrier: Barrier
  readonly #parts: WindowsParts<T, A>
  readonly #stopped = new AbortController()
  #state: 'reading' | 'failed' | readonly Piecewise[] = 'reading'

  /** Times before `fromMs` hold nothing back: their events are late already, or outside the period. */
  constructor(parts: WindowsParts<T, A>, barrier: Barrier, fromMs: number) {
    this.#parts = { ...parts, signal: anyOf(parts.signal, this.#stopped.signal) }
    this.barrier = barrier
    // After a failure the barrier still applies. The workers meet the same error, and report it.
    void this.#readAll(fromMs)
      .catch(() => 'failed' as const)
      .then((state) => {
        this.#state = state
      })
  }

  get isReading(): boolean {
    return this.#state === 'reading'
  }

  /** No unprocessed event of the backlog has an earlier time. */
  async oldestMs(): Promise<number> {
    const backlog = this.#state
    if (typeof backlog === 'string') return NEVER
    const processed = await this.#parts.committer.offsets(backlog.map(({ segment }) => segment))
    const oldestIn = (part: Piecewise): number =>
      part.oldest[pieceOf(part, processed.get(part.segment) ?? 0)] ?? Infinity
    return leastOf(backlog.map(oldestIn))
  }

  stop(): void {
    this.#stopped.abort()
  }

  async #readAll(fromMs: number): Promise<readonly Piecewise[]> {
    const backlog: Piecewise[] = []
    for (const part of await this.#wholeBacklog())
      if (part.bytes > 0) backlog.push({ ...part, oldest: await this.#read(part, fromMs) })
    return backlog
  }

  /** Waits until no event that the barrier must not overtake is still outside the backlog. */
  async #wholeBacklog(): Promise<readonly UnreadPart[]> {
    const { context, identity, synchronizer, signal } = this.#parts
    const { atMs } = this.barrier
    for (const backoff = new Backoff(context.host); ; await backoff.wait(signal)) {
      const unread = await unreadOfGroup(identity, synchronizer.state, { signal })
      const unfinished = unread.filter(({ from }) => from !== Infinity)
      const complete = await mapInParallel(unfinished, SEGMENTS_AT_ONCE, ({ segment, from, bytes }) =>
        isCompleteAt(this.#parts, { segment, offset: from + bytes, atMs }),
      )
      if (complete.every(Boolean)) return unfinished
    }
  }

  async #read(part: UnreadPart, fromMs: number): Promise<Float64Array> {
    const { segment, from, bytes } = part
    const oldest = new Float64Array(PIECES).fill(Infinity)
    for await (const event of eventsIn(this.#parts, { segment, from, until: from + bytes })) {
      const timeMs = timeOf(this.#parts, event)
      const piece = pieceOf(part, parseEventPointer(event.pointer).offset)
      if (timeMs >= fromMs && timeMs < oldest[piece]!) oldest[piece] = timeMs
    }
    for (let piece = PIECES - 2; piece >= 0; piece--)
      oldest[piece] = Math.min(oldest[piece]!, oldest[piece + 1]!)
    return oldest
  }
}

function pieceOf({ from, bytes }: Pick<UnreadPart, 'from' | 'bytes'>, offset: number): number {
  return Math.floor((Math.max(0, offset - from) / bytes) * PIECES)
}
