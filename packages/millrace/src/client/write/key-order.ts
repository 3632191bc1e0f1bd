/**
 * Keeps call order for the keys of atomic writes, which bypass their stream's shared writer. Other keys do not wait.
 * Keys are compared by their hashes.
 */
import { deferred } from '../../base/concurrency/deferred.ts'

export interface Turn {
  /** Resolves when the earlier turns of the keys have ended. Undefined if there are none. */
  readonly begun: Promise<unknown> | undefined
  /** May be called before the turn has begun. Later turns then still wait for the earlier ones. */
  end(): void
}

export class KeyOrder {
  /** The end of each key's last turn, by stream. */
  readonly #streams = new Map<string, Map<number, Promise<unknown>>>()

  get isEmpty(): boolean {
    return this.#streams.size === 0
  }

  /** Whether any key of the stream has a turn. */
  has(stream: string): boolean {
    return this.#streams.has(stream)
  }

  hasAny(stream: string, hashes: ReadonlySet<number>): boolean {
    const keys = this.#streams.get(stream)
    return keys !== undefined && [...hashes].some((hash) => keys.has(hash))
  }

  /** Resolves when all turns that the stream has now have ended. */
  ended(stream: string): Promise<unknown> {
    return Promise.all(new Set(this.#streams.get(stream)?.values()))
  }

  take(stream: string, hashes: ReadonlySet<number>): Turn {
    const keys = this.#streams.get(stream) ?? new Map<number, Promise<unknown>>()
    const earlier = new Set([...hashes].flatMap((hash) => keys.get(hash) ?? []))
    const begun = earlier.size === 0 ? undefined : Promise.all(earlier)
    const ending = deferred<void>()
    const ended: Promise<unknown> = Promise.all([begun, ending.promise]).then(() => {
      for (const hash of hashes) if (keys.get(hash) === ended) keys.delete(hash)
      if (keys.size === 0 && this.#streams.get(stream) === keys) this.#streams.delete(stream)
    })
    for (const hash of hashes) keys.set(hash, ended)
    if (keys.size > 0) this.#streams.set(stream, keys)
    return { begun, end: () => ending.resolve() }
  }
}
