/**
 * A map for keys that may be deleted and set again without end. V8 leaves a deleted entry in the chain of its bucket until it builds the table anew, which
 * in a large map is after hundreds of thousands of deletions: each look at that key would pass all of them. Here a deleted key keeps its entry until many
 * others are deleted, too.
 */

/** V8 builds smaller ones anew soon enough. */
const LARGE = 1000
const DELETED_MAX = 10_000
/** No limit counts the memory of deleted keys, so it is a small part of what present ones take. */
const DELETED_BYTES_PER_KEY = 32
const ENTRY_BYTES = 64

export class ChurnMap<V extends object> {
  readonly #values = new Map<string, V | undefined>()
  /**
   * Each with the copy of its text that it was set with last. A value may hold that copy, as a segment does its name, so in the end it replaces the
   * older one in the map: otherwise a long key would be in memory twice.
   */
  #deleted: Map<string, string> | undefined
  #deletedBytes = 0
  #size = 0

  get size(): number {
    return this.#size
  }

  get(key: string): V | undefined {
    return this.#values.get(key)
  }

  set(key: string, value: V): void {
    if (this.get(key) === undefined) {
      this.#size++
      if (this.#deleted?.has(key) === true) this.#deleted.set(key, key)
    }
    this.#values.set(key, value)
  }

  delete(key: string): void {
    if (this.get(key) === undefined) return
    if (--this.#size < LARGE && this.#deleted === undefined) return void this.#values.delete(key)
    this.#values.set(key, undefined)
    const deleted = (this.#deleted ??= new Map<string, string>())
    if (!deleted.has(key)) this.#deletedBytes += ENTRY_BYTES + 3 * key.length
    deleted.set(key, key)
    if (deleted.size < DELETED_MAX && this.#deletedBytes < this.#size * DELETED_BYTES_PER_KEY) return
    for (const [one, latest] of deleted) {
      const value = this.get(one)
      this.#values.delete(one)
      if (value !== undefined) this.#values.set(latest, value)
    }
    this.#deleted = undefined
    this.#deletedBytes = 0
  }
}
