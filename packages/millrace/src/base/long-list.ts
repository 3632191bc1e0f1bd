import { firstIndexWhere } from './binary-search.ts'

/** Items that a change may have to move. */
const PART_ITEMS_MAX = 2048

interface Part<T> {
  /** Index of its first item. */
  start: number
  readonly items: T[]
}

/**
 * A list in which items are added and removed anywhere, and which clients can make very long. An array would move a million items each time, for
 * milliseconds. Most lists are short, and are little more than an array.
 */
export class LongList<T> {
  /** All items but the last ones; none of the parts is empty. */
  #parts: Part<T>[] | undefined
  #end: T[]
  #endStart = 0

  /**
   * V8 keeps plain numbers in an array only while no code treats it like one of objects. So each caller writes a new `[]` here, and items
   * are read with `at` instead of brackets.
   */
  constructor(empty: T[]) {
    this.#end = empty
  }

  get length(): number {
    return this.#endStart + this.#end.length
  }

  get last(): T | undefined {
    return this.get(this.length - 1)
  }

  /** Undefined outside of the list. */
  get(index: number): T | undefined {
    if (index < 0) return undefined
    if (index >= this.#endStart) return this.#end.at(index - this.#endStart)
    const { start, items } = this.#parts![partWith(this.#parts!, index)]!
    return items.at(index - start)
  }

  /** -1 if the item does not come at or after `from`. */
  indexOf(item: T, from: number): number {
    const parts = this.#parts
    if (parts !== undefined && from < this.#endStart)
      for (let index = partWith(parts, from); index < parts.length; index++) {
        const { start, items } = parts[index]!
        const found = items.indexOf(item, Math.max(from - start, 0))
        if (found >= 0) return start + found
      }
    const found = this.#end.indexOf(item, Math.max(from - this.#endStart, 0))
    return found < 0 ? -1 : this.#endStart + found
  }

  set(index: number, item: T): void {
    if (index >= this.#endStart) this.#end[index - this.#endStart] = item
    else this.splice(index, 1, [item])
  }

  push(item: T): void {
    if (this.#end.length < PART_ITEMS_MAX) this.#end.push(item)
    else this.splice(this.length, 0, [item])
  }

  /** Puts a few items in the place of any number of others, and returns those. */
  splice(first: number, count: number, items: readonly T[] = []): T[] {
    if (first >= this.#endStart && this.#end.length + items.length <= PART_ITEMS_MAX)
      return this.#end.splice(first - this.#endStart, count, ...items)
    const parts = this.#parts ?? []
    parts.push({ start: this.#endStart, items: this.#end })
    const from = partWith(parts, first)
    let to = partWith(parts, first + count) + 1
    let { start } = parts[from]!
    // A part that has become small is joined with the next, so that there are never many.
    if (parts[from]!.items.length < PART_ITEMS_MAX / 4) to++
    const changed = joined(parts.slice(from, to))
    const removed = changed.splice(first - start, count, ...items)
    parts.splice(from, to - from, ...partsOf(changed))
    for (let index = from; index < parts.length; index++) {
      parts[index]!.start = start
      start += parts[index]!.items.length
    }
    const last = parts.pop()
    this.#end = last?.items ?? changed
    this.#endStart = last?.start ?? 0
    this.#parts = parts.length === 0 ? undefined : parts
    return removed
  }

  /** A copy of the items. */
  toArray(): T[] {
    return joined([...(this.#parts ?? []), { start: this.#endStart, items: this.#end.slice() }])
  }
}

/** The last part for an index behind all. */
function partWith(parts: readonly Part<unknown>[], index: number): number {
  return firstIndexWhere(parts.length, (at) => parts[at]!.start > index) - 1
}

/** Of one part, its own array. */
function joined<T>(parts: readonly Part<T>[]): T[] {
  const [first, ...others] = parts.map(({ items }) => items)
  return others.length === 0 ? first! : first!.concat(...others)
}

/** Of equal size, so that each has room for more. */
function partsOf<T>(items: T[]): Part<T>[] {
  const count = Math.ceil(items.length / PART_ITEMS_MAX)
  if (count === 1) return [{ start: 0, items }]
  const size = Math.ceil(items.length / count)
  return Array.from({ length: count }, (_, index) => ({
    start: 0,
    items: items.slice(index * size, (index + 1) * size),
  }))
}
