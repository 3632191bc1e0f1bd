import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { LongList } from '../../base/collections/long-list.ts'
import type { FileNumber } from '../log/durable-log.ts'

/** Bytes of an extent that one log file holds. */
export interface Range {
  readonly from: number
  readonly to: number
  readonly file: FileNumber
}

/**
 * A list of ranges, ascending by offset. With thousands of active segments, every log file has a range of each, so a
 * large store has tens of millions. They are stored as plain numbers, since objects would take three times the memory.
 */
export class Ranges implements Iterable<Range> {
  /** Three for each range: `from`, `to` and `file`. */
  readonly #numbers = new LongList<number>([])

  get length(): number {
    return this.#numbers.length / 3
  }

  get last(): Range | undefined {
    return this.at(this.length - 1)
  }

  at(index: number): Range | undefined {
    const numbers = this.#numbers
    const at = index * 3
    if (at < 0 || at >= numbers.length) return undefined
    return { from: numbers.get(at)!, to: numbers.get(at + 1)!, file: numbers.get(at + 2)! }
  }

  slice(first: number, end: number): Range[] {
    const length = Math.max(Math.min(end, this.length) - first, 0)
    return Array.from({ length }, (_, index) => this.at(first + index)!)
  }

  /** Iterates over a snapshot taken at the first step. */
  *[Symbol.iterator](): Iterator<Range> {
    const numbers = this.#numbers.toArray()
    for (let at = 0; at < numbers.length; at += 3)
      yield { from: numbers[at]!, to: numbers[at + 1]!, file: numbers[at + 2]! }
  }

  /** Index of the first range that has bytes at or after the offset; `length` if there is none. */
  indexAt(offset: number): number {
    return firstIndexWhere(this.length, (index) => this.#numbers.get(index * 3 + 1)! > offset)
  }

  /** The first range in `file` that has bytes at or after the offset. */
  findIn(file: FileNumber, offset: number): Range | undefined {
    let at = this.#numbers.indexOf(file, this.indexAt(offset) * 3)
    // Skip offsets that happen to equal the file number.
    while (at >= 0 && at % 3 !== 2) at = this.#numbers.indexOf(file, at + 1)
    return at < 0 ? undefined : this.at((at - 2) / 3)
  }

  push({ from, to, file }: Range): void {
    this.#numbers.push(from)
    this.#numbers.push(to)
    this.#numbers.push(file)
  }

  /** Makes the last range longer. */
  extend(to: number): void {
    this.#numbers.set(this.#numbers.length - 2, to)
  }

  replace(first: number, end: number, by: readonly Range[]): void {
    const numbers = by.flatMap(({ from, to, file }) => [from, to, file])
    this.#numbers.splice(first * 3, (end - first) * 3, numbers)
  }
}
