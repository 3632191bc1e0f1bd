/**
 * What sealed segments that were deleted knew of their writers. A writer that has lost an answer would otherwise not know which of its events
 * the segment had. When there are too many, the scope with the most loses its oldest segment.
 */
import { DELETED_WRITERS_MAX, longNameBytes, WRITER_BYTES } from '../limits.ts'
import { scopeOf, type StateMemory } from './state-memory.ts'
import type { Writers } from './writers.ts'

/** Segments without any writer. If one is forgotten, nothing is stored twice: a writer may only hear that nobody knows. */
const UNWRITTEN_MAX = 1000

interface OfScope {
  /** The oldest first. */
  readonly names: Set<string>
  size: number
}

export class DeletedWriters {
  readonly #memory: StateMemory
  readonly #byName = new Map<string, Writers>()
  /** The oldest first. They count for nothing but long names, so that deleting a large, empty stream frees all its memory. */
  readonly #unwritten = new Set<string>()
  readonly #scopes = new Map<string, OfScope>()
  /** See `DELETED_WRITERS_MAX`. */
  #size = 0
  #encodedBytes = 0

  constructor(memory: StateMemory) {
    this.#memory = memory
  }

  /** The oldest first. Kept in this order, all of them fit again. */
  get byName(): ReadonlyMap<string, Writers> {
    return this.#byName
  }

  /** What they take in a checkpoint. */
  get encodedBytes(): number {
    return this.#encodedBytes
  }

  keep(name: string, writers: Writers): void {
    this.forget(name)
    // Before, so that a segment with a million writers is kept, and drives out nothing of others.
    while (writers.size > 0 && this.#size > DELETED_WRITERS_MAX) this.forget(this.#oldestOfLargest())
    this.#byName.set(name, writers)
    this.#count(name, writers, 1)
    if (this.#unwritten.size > UNWRITTEN_MAX) this.forget(this.#unwritten.values().next().value!)
  }

  forget(name: string): void {
    const writers = this.#byName.get(name)
    if (writers === undefined) return
    this.#count(name, writers, -1)
    this.#byName.delete(name)
  }

  /** See `Writers.age`. */
  age(): void {
    for (const [name, writers] of this.#byName) {
      // In the order of their age, so that the names of each scope keep it.
      this.#count(name, writers, -1)
      writers.age()
      if (writers.size > 0) this.#count(name, writers, 1)
      else this.#byName.delete(name)
    }
  }

  #oldestOfLargest(): string {
    let largest: OfScope | undefined
    for (const scope of this.#scopes.values()) if (scope.size > (largest?.size ?? 0)) largest = scope
    return largest!.names.values().next().value!
  }

  /** Also in `StateMemory`: the segment that was deleted last may have had a million writers, in each container. */
  #count(name: string, writers: Writers, sign: 1 | -1): void {
    this.#encodedBytes += sign * (12 + Buffer.byteLength(name) + 24 * writers.size)
    const scope = this.#scopes.get(scopeOf(name)) ?? { names: new Set(), size: 0 }
    const names = writers.size === 0 ? this.#unwritten : scope.names
    if (sign > 0) names.add(name)
    else names.delete(name)
    this.#memory.add(name, sign * longNameBytes(name))
    if (writers.size === 0) return
    const change = sign * (3 + writers.size)
    this.#size += change
    scope.size += change
    if (scope.size > 0) this.#scopes.set(scopeOf(name), scope)
    else this.#scopes.delete(scopeOf(name))
    this.#memory.add(name, change * WRITER_BYTES)
  }
}
