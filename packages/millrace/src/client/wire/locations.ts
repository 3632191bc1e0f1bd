/**
 * Remembers which store has a segment, until a store or a broken connection shows that the address may be wrong. A segment that
 * is going to be merged into another one lives in the same store as that one, and is located by its name (pravega.md 31).
 */
import type { Address } from '../../base/host.ts'
import { LruCache } from '../../base/lru.ts'
import { parentSegmentName } from '../../protocol/names.ts'
import type { Wait } from './segment-calls.ts'

const ENTRIES_MAX = 10_000

export type Locate = (segment: string, options: Wait) => Promise<Address>

export class Locations {
  readonly #locate: Locate | Address
  /** By the name that `locatedBy` returns, the oldest entry first. */
  readonly #known = new LruCache<string, Address>(ENTRIES_MAX)
  /** A thousand writers that begin at once share one question for each segment. */
  readonly #asking = new Map<string, { readonly answer: Promise<Address>; readonly signal: Wait['signal'] }>()

  /** With an address, one store has all segments, and there is nothing to remember. */
  constructor(locate: Locate | Address) {
    this.#locate = locate
  }

  async find(segment: string, options: Wait = {}): Promise<Address> {
    const locate = this.#locate
    if (typeof locate !== 'function') return locate
    const name = locatedBy(segment)
    for (;;) {
      const known = this.#known.peek(name)
      if (known !== undefined) return known
      const question = this.#asking.get(name)
      if (question === undefined) return this.#ask(locate, name, options)
      const address = await question.answer.catch((error: unknown) => {
        // Whoever has asked no longer wants to know.
        if (question.signal?.aborted === true && options.signal?.aborted !== true) return undefined
        throw error
      })
      if (address !== undefined) return address
    }
  }

  async #ask(locate: Locate, name: string, { signal }: Wait): Promise<Address> {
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

  /** Nobody will ask for the segment any more: it was deleted. */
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
