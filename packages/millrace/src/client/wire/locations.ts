/**
 * Caches the store address of each segment, until a reply or a broken connection suggests that it is stale. A segment
 * that will be merged into another lives in the same store, and is located by its parent's name (pravega.md 31).
 */
import type { Address } from '../../base/host.ts'
import { LruCache } from '../../base/lru.ts'
import { parentSegmentName } from '../../protocol/names.ts'
import type { Wait } from './segment-calls.ts'

const ENTRIES_MAX = 10_000

/** The address of a segment store. */
export interface Location extends Address {
  /** The store that it must belong to. Undefined if the controller does not say, as Pravega's does not. */
  readonly storeId?: string | undefined
  /** When the controller gave this address, by the monotonic clock. */
  readonly foundMs?: number
}

export type Locate = (segment: string, options: Wait) => Promise<Location>

export class Locations {
  readonly #locate: Locate | Address
  /** Keyed by the name that `locatedBy` returns. */
  readonly #known = new LruCache<string, Location>(ENTRIES_MAX)
  /** Lookups in flight, so that a thousand writers that start together share one per segment. */
  readonly #asking = new Map<
    string,
    { readonly answer: Promise<Location>; readonly signal: Wait['signal'] }
  >()

  /** With an address, one store has all segments, and there is nothing to remember. */
  constructor(locate: Locate | Address) {
    this.#locate = locate
  }

  async find(segment: string, options: Wait = {}): Promise<Location> {
    const locate = this.#locate
    if (typeof locate !== 'function') return locate
    const name = locatedBy(segment)
    for (;;) {
      const known = this.#known.peek(name)
      if (known !== undefined) return known
      const question = this.#asking.get(name)
      if (question === undefined) return this.#ask(locate, name, options)
      const address = await question.answer.catch((error: unknown) => {
        // If the caller that started the lookup has aborted, start another.
        if (question.signal?.aborted === true && options.signal?.aborted !== true) return undefined
        throw error
      })
      if (address !== undefined) return address
    }
  }

  async #ask(locate: Locate, name: string, { signal }: Wait): Promise<Location> {
    const question = { answer: locate(name, { signal }), signal }
    this.#asking.set(name, question)
    try {
      const address = await question.answer
      this.#known.set(name, address)
      return address
    } finally {
      this.#asking.delete(name)
    }
  }

  /** Evicts the entry of a deleted segment. */
  drop(segment: string): void {
    this.#known.delete(segment)
  }

  /** Makes the next `find` ask again. */
  forget(segment: string): void {
    this.#known.delete(locatedBy(segment))
  }
}

function locatedBy(segment: string): string {
  return parentSegmentName(segment) ?? segment
}
