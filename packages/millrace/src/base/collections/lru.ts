/**
 * A cache that evicts the least recently used entries when their total weight exceeds its capacity. With the default
 * weight of 1, the capacity is a number of entries.
 */
export class LruCache<K, V> {
  readonly #capacity: number
  /** Least recently used first. */
  readonly #entries = new Map<K, { readonly value: V; readonly weight: number }>()
  #weight = 0

  constructor(capacity: number) {
    this.#capacity = capacity
  }

  /** Marks the entry as most recently used. */
  get(key: K): V | undefined {
    const entry = this.#entries.get(key)
    if (entry === undefined) return undefined
    this.#entries.delete(key)
    this.#entries.set(key, entry)
    return entry.value
  }

  /** Leaves the eviction order unchanged, and is cheaper than `get`. */
  peek(key: K): V | undefined {
    return this.#entries.get(key)?.value
  }

  /** A value that weighs more than half the capacity is not cached, because it would evict most other entries. */
  set(key: K, value: V, weight = 1): void {
    this.delete(key)
    if (weight > this.#capacity / 2) return
    this.#entries.set(key, { value, weight })
    this.#weight += weight
    while (this.#weight > this.#capacity) this.delete(this.#entries.keys().next().value!)
  }

  delete(key: K): void {
    this.#weight -= this.#entries.get(key)?.weight ?? 0
    this.#entries.delete(key)
  }

  keys(): Iterable<K> {
    return this.#entries.keys()
  }

  *values(): Iterable<V> {
    for (const { value } of this.#entries.values()) yield value
  }
}
