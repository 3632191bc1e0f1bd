/**
 * Paginated, sorted listing of the names in a hash table. The continuation token is the last name of the previous page,
 * so a name that exists throughout a listing appears exactly once, despite concurrent creates and deletes.
 *
 * The names of recently listed tables are cached and updated on every write. A table that is too large for the cache is
 * scanned in full for each page, holding only a few pages of names in memory.
 */
import { heapBytesOf } from '../../base/collections/heap-bytes.ts'
import { HeapCache } from '../../base/collections/lru.ts'
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { PAGE_NAMES } from '../limits.ts'
import type { Records } from './records.ts'

export interface ListedName {
  readonly name: string
  readonly tags: readonly string[]
}

export interface PageRequest {
  /** The last name of the previous page; '' for the first page. */
  readonly after: string
  readonly tag?: string | undefined
}

type Scan = (table: string) => AsyncIterable<readonly ListedName[]>

interface Listed {
  readonly state: { readonly kind: string }
}

/** The scan of the records whose keys have this prefix, without those that are deleted or being deleted. */
export function scanOf<T extends Listed>(
  records: Pick<Records<T>, 'list'>,
  prefix: string,
  tagsOf: (record: T) => readonly string[] = () => [],
): Scan {
  return async function* (table) {
    for await (const page of records.list(table, prefix))
      yield page
        .filter(({ record }) => record.state.kind !== 'deleting' && record.state.kind !== 'deleted')
        .map(({ key, record }) => ({ name: key.slice(prefix.length), tags: tagsOf(record) }))
  }
}

export class Directory {
  readonly #scan: Scan
  readonly #bytesMax: number
  readonly #listings: HeapCache<Listing>

  constructor(dependencies: { scan: Scan }, options: { bytesMax: number }) {
    this.#scan = dependencies.scan
    this.#bytesMax = options.bytesMax
    this.#listings = new HeapCache(options.bytesMax)
  }

  /** At most `PAGE_NAMES` names, sorted by UTF-16 code units. */
  async page(table: string, request: PageRequest): Promise<readonly string[]> {
    const listing = this.#listings.get(table) ?? new Listing(this.#scan(table), this.#bytesMax / 2)
    this.#listings.set(table, listing, listing.bytes)
    try {
      const isLoaded = await listing.loaded
      this.#weigh(table)
      if (isLoaded) return listing.page(request)
    } catch (error) {
      if (this.#listings.get(table) === listing) this.#listings.delete(table)
      throw error
    }
    return this.#readThrough(table, request)
  }

  /** Updates the cache after a write. Undefined `tags` means that the name was deleted. */
  update(table: string, name: string, tags: readonly string[] | undefined): void {
    this.#listings.peek(table)?.update(name, tags)
    this.#weigh(table)
  }

  /** Invalidates the cached names of a table, for example after a write with an unknown outcome. */
  forget(table: string): void {
    this.#listings.delete(table)
  }

  #weigh(table: string): void {
    const listing = this.#listings.peek(table)
    if (listing !== undefined) this.#listings.set(table, listing, listing.bytes)
  }

  async #readThrough(table: string, request: PageRequest): Promise<readonly string[]> {
    let names: string[] = []
    const keepFirst = (): void => {
      names.sort()
      names = names.slice(0, PAGE_NAMES)
    }
    for await (const page of this.#scan(table)) {
      for (const { name, tags } of page) if (matches(name, tags, request)) names.push(name)
      if (names.length > PAGE_NAMES * 4) keepFirst()
    }
    keepFirst()
    return names
  }
}

/** The cached names of one table. */
class Listing {
  /** Resolves with false if the table has too many names for the cache. */
  readonly loaded: Promise<boolean>
  readonly #tags = new Map<string, readonly string[]>()
  /** Writes made during the initial scan. They are applied afterwards, because the scan may have missed them. */
  #pending: Map<string, readonly string[] | undefined> | undefined = new Map()
  #sorted: readonly string[] | undefined
  #isTooLong = false
  #bytes = 0

  constructor(pages: AsyncIterable<readonly ListedName[]>, bytesMax: number) {
    this.loaded = this.#load(pages, bytesMax)
  }

  get bytes(): number {
    return 500 + this.#bytes
  }

  update(name: string, tags: readonly string[] | undefined): void {
    if (this.#isTooLong) return
    if (this.#pending !== undefined) {
      this.#pending.set(name, tags)
      return
    }
    this.#set(name, tags)
  }

  #set(name: string, tags: readonly string[] | undefined): void {
    const bytesOf = (some: typeof tags): number => (some === undefined ? 0 : heapBytesOf([name, some]))
    const isNew = !this.#tags.has(name)
    this.#bytes += bytesOf(tags) - bytesOf(this.#tags.get(name))
    if (tags === undefined) this.#tags.delete(name)
    else this.#tags.set(name, tags)
    if (isNew !== (tags === undefined)) this.#sorted = undefined
  }

  page(request: PageRequest): readonly string[] {
    const sorted = (this.#sorted ??= [...this.#tags.keys()].toSorted())
    const page: string[] = []
    const first = firstIndexWhere(sorted.length, (index) => sorted[index]! > request.after)
    for (let i = first; i < sorted.length; i++) {
      const name = sorted[i]!
      if (matches(name, this.#tags.get(name) ?? [], request)) page.push(name)
      if (page.length === PAGE_NAMES) break
    }
    return page
  }

  async #load(pages: AsyncIterable<readonly ListedName[]>, bytesMax: number): Promise<boolean> {
    for await (const page of pages) {
      for (const { name, tags } of page) this.#set(name, tags)
      if (this.bytes <= bytesMax) continue
      this.#isTooLong = true
      this.#tags.clear()
      this.#bytes = 0
      this.#pending = undefined
      return false
    }
    const pending = this.#pending ?? new Map<string, readonly string[] | undefined>()
    this.#pending = undefined
    for (const [name, tags] of pending) this.update(name, tags)
    return true
  }
}

function matches(name: string, tags: readonly string[], { after, tag }: PageRequest): boolean {
  return name > after && (tag === undefined || tags.includes(tag))
}
