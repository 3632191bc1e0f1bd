import { firstIndexWhere } from '../../base/collections/binary-search.ts'

/** Bounds the number of keys that one insertion or removal moves. */
const PAGE_KEYS_MAX = 512
/** Smaller pages are merged, or a page's memory could end up serving a single key. */
const PAGE_KEYS_MIN = PAGE_KEYS_MAX / 4

/**
 * A sorted set of strings, as a two-level B-tree. It shares the strings with its table and adds 8 to 50 bytes per key,
 * which `TABLE_ENTRY_BYTES` covers.
 */
export class SortedKeys {
  /** In ascending order. There is at least one page, and only a sole page may be empty. */
  readonly #pages: string[][] = []

  /** Takes over `keys`, which must be distinct. */
  constructor(keys: string[]) {
    keys.sort()
    for (let start = 0; start === 0 || start < keys.length; start += PAGE_KEYS_MAX / 2)
      this.#pages.push(keys.slice(start, start + PAGE_KEYS_MAX / 2))
  }

  /** Adds a key that is not in the set. */
  add(key: string): void {
    const [at, index] = this.#find(key)
    this.#pages[at]!.splice(index, 0, key)
    this.#splitIfFull(at)
  }

  /** Removes a key that is in the set. */
  delete(key: string): void {
    const pages = this.#pages
    const [at, index] = this.#find(key)
    pages[at]!.splice(index, 1)
    if (pages[at]!.length >= PAGE_KEYS_MIN || pages.length === 1) return
    const left = Math.max(0, at - 1)
    pages.splice(left, 2, pages[left]!.concat(pages[left + 1]!))
    this.#splitIfFull(left)
  }

  /** The keys from `first` on. The set must not change during the iteration. */
  *from(first: string): Generator<string> {
    for (let [at, index] = this.#find(first); at < this.#pages.length; at++, index = 0)
      for (const page = this.#pages[at]!; index < page.length; index++) yield page[index]!
  }

  /** Where the key is, or would be inserted. */
  #find(key: string): [page: number, index: number] {
    const pages = this.#pages
    const at = firstIndexWhere(pages.length - 1, (one) => pages[one]!.at(-1)! >= key)
    const page = pages[at]!
    return [at, firstIndexWhere(page.length, (one) => page[one]! >= key)]
  }

  #splitIfFull(at: number): void {
    const page = this.#pages[at]!
    if (page.length <= PAGE_KEYS_MAX) return
    const half = page.length >>> 1
    this.#pages.splice(at, 1, page.slice(0, half), page.slice(half))
  }
}
