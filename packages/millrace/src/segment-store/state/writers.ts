import type { Long } from '../../protocol/wire/commands.ts'
import { WRITERS_PER_GENERATION_MAX } from '../limits.ts'

const NONE: ReadonlyMap<string, Long> = new Map()

/**
 * The writers of a segment at one moment. There may be a million, so they are not copied: only their event numbers may be newer. A start does
 * not mind, since it applies the later operations again.
 */
export interface WritersCut {
  readonly earlier: ReadonlyMap<string, Long>
  readonly recent: ReadonlyMap<string, Long>
  /** Writers that follow these in `recent` came later. */
  readonly recentCount: number
}

/**
 * The last event number of each writer of a segment, which tells an event that is sent again from a new one. Writers come and go,
 * so they are kept in two generations: a writer belongs to the recent one once it appends, and a turn drops the earlier one. That
 * happens from time to time (`age`), and when the recent one is full.
 */
export class Writers {
  #recent: Map<string, Long> | undefined
  #earlier: ReadonlyMap<string, Long>
  #inBoth = 0

  constructor(earlier: ReadonlyMap<string, Long> = NONE, recent?: Map<string, Long>) {
    this.#earlier = earlier
    this.#recent = recent
    if (earlier.size > 0) for (const writerId of this.recent.keys()) if (earlier.has(writerId)) this.#inBoth++
  }

  /** Writers of both generations; some may be in both. */
  get size(): number {
    return this.recent.size + this.#earlier.size
  }

  /** Each of them once. */
  get distinct(): number {
    return this.size - this.#inBoth
  }

  get recent(): ReadonlyMap<string, Long> {
    return this.#recent ?? NONE
  }

  get earlier(): ReadonlyMap<string, Long> {
    return this.#earlier
  }

  get(writerId: string): Long | undefined {
    return this.#recent?.get(writerId) ?? this.#earlier.get(writerId)
  }

  set(writerId: string, eventNumber: Long): void {
    if (this.recent.size >= WRITERS_PER_GENERATION_MAX) this.#turn()
    const recent = (this.#recent ??= new Map())
    const { size } = recent
    recent.set(writerId, eventNumber)
    if (recent.size > size && this.#earlier.has(writerId)) this.#inBoth++
  }

  cut(): WritersCut {
    return { earlier: this.#earlier, recent: this.recent, recentCount: this.recent.size }
  }

  /** Forgets only writers that have appended nothing since the last call, or after which a whole generation of others has. */
  age(): void {
    if (this.#earlier.size < WRITERS_PER_GENERATION_MAX || this.recent.size >= WRITERS_PER_GENERATION_MAX)
      return this.#turn()
    // A full generation may have ended a moment ago, so it stays until the next call.
    this.#markEarlierAsAged()
  }

  /** Moves one writer to the recent generation. That the earlier one is no longer full is the mark, and checkpoints keep it. */
  #markEarlierAsAged(): void {
    // A checkpoint may be reading the map.
    const earlier = new Map(this.#earlier)
    for (const [writerId, eventNumber] of earlier) {
      if (earlier.size < WRITERS_PER_GENERATION_MAX) break
      earlier.delete(writerId)
      this.#recent ??= new Map()
      if (this.#recent.has(writerId)) this.#inBoth--
      else this.#recent.set(writerId, eventNumber)
    }
    this.#earlier = earlier
  }

  #turn(): void {
    this.#earlier = this.recent
    this.#recent = undefined
    this.#inBoth = 0
  }
}
