/**
 * The contents of a table segment: keys with versioned values. Pravega stores a table as a log of changes, and versions
 * follow that model. Each change adds to the table's length, and an entry's version is the length before it was put. So
 * versions only increase, and the changes since a version are the entries from that version on.
 */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { SortedList } from '../../base/collections/sorted-list.ts'
import { isWindowName } from '../../protocol/windows.ts'
import { LONG_MIN, type Long } from '../../protocol/wire/commands.ts'
import { TABLE_ENTRY_BYTES } from '../limits.ts'
import { Removals } from './removals.ts'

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

/**
 * Values up to this size are kept as latin1 strings, because a buffer has 200 bytes of overhead. Larger ones stay
 * buffers, which neither reads nor the garbage collector copy.
 */
export const STRING_BYTES_MAX = 2048

export interface Entry {
  /** The key as latin1. Such strings compare as their bytes do. */
  readonly name: string
  readonly value: string | Buffer
  readonly version: number
}

/** A snapshot of a table. */
export interface TableCut {
  readonly size: number
  /** In key order. Can be iterated once. */
  readonly entries: Iterable<Entry>
}

interface OpenCut {
  /** The iteration has taken the entries up to this key. */
  passed: string | undefined
  /** Entries from this version on are newer than the snapshot. */
  readonly end: number
  /** Entries that the snapshot still needs but the table has dropped, and their memory. */
  readonly old: SortedList<string, Entry>
  memory: number
}

export class Table {
  readonly #byKey: SortedList<string, Entry>
  /** Lets a listing resume, and a watcher find the changes. */
  readonly #byVersion: SortedList<number, Entry>
  #length: number
  #bytes = 0
  #windowBytes = 0
  #cut: OpenCut | undefined
  #removals: Removals | undefined

  /** `entries` must be in key order. */
  constructor(length = 0, entries: readonly Entry[] = []) {
    this.#length = length
    this.#byKey = new SortedList(nameOf, entries)
    this.#byVersion = new SortedList(versionOf, sortedByVersion(entries))
    for (const entry of entries) this.#count(entry, 1)
  }

  get length(): number {
    return this.#length
  }

  get size(): number {
    return this.#byKey.size
  }

  /** Total size of keys and values. */
  get bytes(): number {
    return this.#bytes
  }

  /** The part of `bytes` that the open windows of `group.windows()` take. */
  get windowBytes(): number {
    return this.#windowBytes
  }

  /** Estimated memory, including what is retained for a snapshot and for watchers. */
  get memory(): number {
    return this.#liveMemory + (this.#cut?.memory ?? 0) + (this.#removals?.memory ?? 0)
  }

  get #liveMemory(): number {
    return this.#bytes + TABLE_ENTRY_BYTES * this.size
  }

  get(key: Buffer): StoredEntry | undefined {
    const entry = this.#byKey.get(key.toString('latin1'))
    return entry && storedEntryOf(entry, key)
  }

  /** Like `get`, but does not copy the value. */
  versionOf(key: Buffer): number | undefined {
    return this.#byKey.get(key.toString('latin1'))?.version
  }

  put(key: Buffer, value: Buffer): void {
    const entry = { name: key.toString('latin1'), value: copyOf(value), version: this.#length }
    this.#outdate(this.#byKey.set(entry))
    this.#byVersion.set(entry)
    this.#count(entry, 1)
    this.#length += entryBytes(key, value)
  }

  remove(key: Buffer): void {
    const name = key.toString('latin1')
    const entry = this.#byKey.delete(name)
    this.#outdate(entry)
    if (entry !== undefined) this.#removals?.add({ name, version: this.#length }, this.#liveMemory)
    this.#length += entryBytes(key)
  }

  /** A snapshot that can be iterated while the table changes. Invalidates the previous cut. */
  cut(): TableCut {
    this.#cut = { passed: undefined, end: this.#length, old: new SortedList(nameOf), memory: 0 }
    return { size: this.size, entries: this.#entriesOf(this.#cut) }
  }

  /** Merges the entries that are unchanged since the cut with those that were dropped. */
  *#entriesOf(cut: OpenCut): Generator<Entry> {
    const { old } = cut
    for (const entry of this.#byKey.from('')) {
      if (entry.version >= cut.end) continue
      cut.passed = entry.name
      if (old.size > 0)
        for (const { name } of old.from('')) {
          if (name > entry.name) break
          yield old.delete(name)!
        }
      yield entry
    }
    yield* old.from('')
    this.#cut = undefined
  }

  /** The entries from a version on, in the order of their versions. */
  *from(version: number): Generator<StoredEntry> {
    for (const entry of this.#byVersion.from(version)) yield storedEntryOf(entry)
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

  /** The entries between two keys, both included, in unsigned byte order. An empty `last` means no upper bound. */
  *between(first: Buffer, last: Buffer): Generator<StoredEntry> {
    const end = last.toString('latin1')
    for (const entry of this.#byKey.from(first.toString('latin1'))) {
      if (end !== '' && entry.name > end) return
      yield storedEntryOf(entry)
    }
  }

  #outdate(entry: Entry | undefined): void {
    if (entry === undefined) return
    const { name, value, version } = entry
    const cut = this.#cut
    if (cut !== undefined && version < cut.end && (cut.passed === undefined || name > cut.passed)) {
      cut.old.set(entry)
      cut.memory += name.length + value.length + TABLE_ENTRY_BYTES
    }
    this.#count(entry, -1)
    this.#byVersion.delete(version)
  }

  #count({ name, value }: Entry, sign: 1 | -1): void {
    const bytes = sign * (name.length + value.length)
    this.#bytes += bytes
    if (isWindowName(name)) this.#windowBytes += bytes
  }
}

function nameOf({ name }: Entry): string {
  return name
}

function versionOf({ version }: Entry): number {
  return version
}

/** Several times faster than a sort with a comparator, which visits the entries all over the heap. */
function sortedByVersion(entries: readonly Entry[]): Entry[] {
  const versions = new Float64Array(entries.map(versionOf)).sort()
  const sorted = entries.slice()
  for (const entry of entries)
    sorted[firstIndexWhere(versions.length, (at) => versions[at]! >= entry.version)] = entry
  return sorted
}

/** A view would keep the whole request or checkpoint alive. */
export function copyOf(value: Buffer): Entry['value'] {
  if (value.length <= STRING_BYTES_MAX) return value.toString('latin1')
  const own = Buffer.allocUnsafeSlow(value.length)
  own.set(value)
  return own
}

function storedEntryOf(
  { name, value, version }: Entry,
  key: Buffer = Buffer.from(name, 'latin1'),
): StoredEntry {
  return { key, value: typeof value === 'string' ? Buffer.from(value, 'latin1') : value, version }
}

/** Whether an entry has the version that a request requires: LONG_MIN stands for any version, -1 for no entry. */
export function versionFits(version: number | undefined, wanted: Long): boolean {
  return wanted === LONG_MIN || wanted === (version ?? -1)
}
