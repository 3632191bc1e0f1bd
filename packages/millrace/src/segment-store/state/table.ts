/**
 * The contents of a table segment: keys with versioned values. Pravega stores a table as a log of changes, and versions
 * follow that model. Each change adds to the table's length, and an entry's version is the length before it was put. So
 * versions only increase, and the changes since a version are the entries from that version on.
 */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { ChurnMap } from '../../base/collections/churn-map.ts'
import { LONG_MIN, type Long } from '../../protocol/wire/commands.ts'
import { TABLE_ENTRY_BYTES } from '../limits.ts'
import { Removals } from './removals.ts'
import { SortedKeys } from './sorted-keys.ts'

export interface StoredEntry {
  readonly key: Buffer
  readonly value: Buffer
  readonly version: number
}

/** `value` is undefined for a removal. */
type Change = Omit<StoredEntry, 'value'> & { readonly value: Buffer | undefined }

/** In Pravega's log of changes, an entry has this many bytes besides its key and value. */
const ENTRY_OVERHEAD_BYTES = 17

/** What putting an entry, or removing it if there is no value, adds to the length of a table. */
export function entryBytes(key: Buffer, value?: Buffer): number {
  return ENTRY_OVERHEAD_BYTES + key.length + (value?.length ?? 0)
}

interface StoredNamed {
  /** The key as latin1. */
  readonly name: string
  readonly value: Buffer
  readonly version: number
}

interface Entry {
  /** Cleared with the value: keys may be long, and `StateMemory` charges only for live ones. */
  name: string
  /** Undefined once the key was overwritten or removed. */
  value: Buffer | undefined
  readonly version: number
}

/** A snapshot of a table. */
export interface TableCut {
  readonly size: number
  /** In version order. Can be iterated once. */
  readonly entries: Iterable<StoredNamed>
}

interface OpenCut {
  /** The range of versions not yet iterated. */
  from: number
  readonly to: number
  /** Entries that the snapshot still needs but the table has dropped, and their memory. */
  readonly old: Map<Entry, StoredNamed>
  memory: number
}

export class Table {
  readonly #entries = new ChurnMap<Entry>()
  /** In version order, so that a listing can resume. Dead entries are dropped once they are the majority. */
  #byVersion: Entry[] = []
  /**
   * Dead entries that listings have skipped. They are also dropped once skipping has cost as much as dropping would.
   */
  #passed = 0
  #length: number
  #bytes = 0
  #cut: OpenCut | undefined
  /** Built by the first listing in key order, so that other tables do not pay for it. */
  #sorted: SortedKeys | undefined
  #removals: Removals | undefined

  constructor(length = 0) {
    this.#length = length
  }

  get length(): number {
    return this.#length
  }

  get size(): number {
    return this.#entries.size
  }

  /** Total size of keys and values. */
  get bytes(): number {
    return this.#bytes
  }

  /** Estimated memory, including what is retained for a snapshot and for watchers. */
  get memory(): number {
    return this.#liveMemory + (this.#cut?.memory ?? 0) + (this.#removals?.memory ?? 0)
  }

  get #liveMemory(): number {
    return this.#bytes + TABLE_ENTRY_BYTES * this.size
  }

  get(key: Buffer): StoredEntry | undefined {
    const entry = this.#entries.get(mapKeyOf(key.toString('latin1')))
    return entry?.value === undefined ? undefined : { key, value: entry.value, version: entry.version }
  }

  put(key: Buffer, value: Buffer): void {
    this.restore({ key, value, version: this.#length })
    this.#length += entryBytes(key, value)
  }

  remove(key: Buffer): void {
    const name = key.toString('latin1')
    const mapKey = mapKeyOf(name)
    const entry = this.#entries.get(mapKey)
    if (entry !== undefined) this.#sorted?.delete(entry.name)
    this.#entries.delete(mapKey)
    this.#outdate(entry)
    if (entry !== undefined) this.#removals?.add({ name, version: this.#length }, this.#liveMemory)
    this.#length += entryBytes(key)
  }

  /** Adds an entry from a checkpoint. They must come in the order of their versions. */
  restore({ key, value, version }: StoredEntry): void {
    const text = key.toString('latin1')
    // Copy the value: a view would keep the whole request buffer alive.
    const own = Buffer.allocUnsafeSlow(value.length)
    own.set(value)
    const mapKey = mapKeyOf(text)
    const before = this.#entries.get(mapKey)
    // Reuse the map's existing key string, so that a long key is not held twice.
    const name = before?.name ?? text
    if (before === undefined) this.#sorted?.add(name)
    this.#outdate(before)
    const entry = { name, value: own, version }
    this.#entries.set(mapKey, entry)
    this.#byVersion.push(entry)
    this.#bytes += name.length + own.length
  }

  /** A snapshot that can be iterated while the table changes. Invalidates the previous cut. */
  cut(): TableCut {
    this.#cut = { from: 0, to: this.#length, old: new Map(), memory: 0 }
    const all = this.#byVersion
    return { size: this.size, entries: this.#entriesOf(all, all.length, this.#cut) }
  }

  *#entriesOf(all: readonly Entry[], count: number, cut: OpenCut): Generator<StoredNamed> {
    for (let index = 0; index < count; index++) {
      const entry = all[index]!
      const { name, value, version } = entry
      cut.from = version + 1
      const stored = value === undefined ? cut.old.get(entry) : { name, value, version }
      if (stored !== undefined) yield stored
    }
    this.#cut = undefined
  }

  /** The entries from a version on, in the order of their versions. */
  *from(version: number): Generator<StoredEntry> {
    const all = this.#byVersion
    for (
      let index = firstIndexWhere(all.length, (at) => all[at]!.version >= version);
      index < all.length;
      index++
    ) {
      const { name, value, version: at } = all[index]!
      if (value !== undefined) yield { key: Buffer.from(name, 'latin1'), value, version: at }
      else if (all === this.#byVersion && ++this.#passed >= all.length) this.#dropOld()
    }
  }

  /** Keeps removals from the first call on, so that tables without watchers do not pay for them. */
  keepRemovals(newHistory: () => bigint): Pick<Removals, 'history' | 'completeFrom'> {
    this.#removals ??= new Removals(newHistory(), this.#length)
    return this.#removals
  }

  /** The entries and kept removals from a version on, in version order. The table must not change during the iteration. */
  *changes(from: number): Generator<Change> {
    const entries = this.from(from)
    let entry = entries.next()
    for (const { name, version } of this.#removals?.from(from) ?? []) {
      for (; !entry.done && entry.value.version < version; entry = entries.next()) yield entry.value
      yield { key: Buffer.from(name, 'latin1'), value: undefined, version }
    }
    for (; !entry.done; entry = entries.next()) yield entry.value
  }

  /**
   * The entries between two keys, both included, in unsigned byte order. An empty `last` means no upper bound. The table
   * must not change during the iteration.
   */
  *between(first: Buffer, last: Buffer): Generator<StoredEntry> {
    // Strings in latin1 compare as their bytes do.
    this.#sorted ??= new SortedKeys(
      this.#byVersion.filter(({ value }) => value !== undefined).map(({ name }) => name),
    )
    const end = last.toString('latin1')
    for (const name of this.#sorted.from(first.toString('latin1'))) {
      if (end !== '' && name > end) return
      const { value, version } = this.#entries.get(mapKeyOf(name))!
      yield { key: Buffer.from(name, 'latin1'), value: value!, version }
    }
  }

  #outdate(entry: Entry | undefined): void {
    if (entry?.value === undefined) return
    const { name, value, version } = entry
    const cut = this.#cut
    if (cut !== undefined && version >= cut.from && version < cut.to) {
      cut.old.set(entry, { name, value, version })
      cut.memory += name.length + value.length + TABLE_ENTRY_BYTES
    }
    this.#bytes -= name.length + value.length
    entry.value = undefined
    entry.name = ''
    if (this.#byVersion.length > 2 * this.#entries.size + 16) this.#dropOld()
  }

  /** Replaces the array, so that listings in progress can continue on the old one. */
  #dropOld(): void {
    this.#byVersion = this.#byVersion.filter(({ value }) => value !== undefined)
    this.#passed = 0
  }
}

/**
 * Older Node releases hash strings of up to ten digits without a seed, so a client could force collisions. The prefix
 * cannot occur in a latin1 key.
 */
function mapKeyOf(name: string): string {
  return name.length <= 10 && /^\d+$/.test(name) ? `\u0100${name}` : name
}

/** Whether the entry has the version that a request requires: LONG_MIN stands for any version, -1 for no entry. */
export function versionFits(entry: StoredEntry | undefined, wanted: Long): boolean {
  if (wanted === LONG_MIN) return true
  return wanted === -1 ? entry === undefined : entry?.version === wanted
}
