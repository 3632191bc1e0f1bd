/**
 * The contents of a table segment: keys with versioned values. Pravega stores a table as a log of changes, and versions
 * follow that model. Each change adds to the table's length, and an entry's version is the length before it was put. So
 * versions only increase, and the changes since a version are the entries from that version on.
 */
import { SortedList } from '../../base/collections/sorted-list.ts'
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
const STRING_BYTES_MAX = 2048

interface Entry {
  /** The key as latin1. Such strings compare as their bytes do. */
  readonly name: string
  readonly value: string | Buffer
  readonly version: number
}

/** A snapshot of a table. */
export interface TableCut {
  readonly size: number
  /** In version order. Can be iterated once. */
  readonly entries: Iterable<Entry>
}

interface OpenCut {
  /** The range of versions not yet iterated. */
  from: number
  readonly to: number
  /** Entries that the snapshot still needs but the table has dropped, and their memory. */
  readonly old: SortedList<number, Entry>
  memory: number
}

export class Table {
  readonly #byKey = new SortedList(nameOf)
  /** Lets a listing resume, and a watcher find the changes. */
  readonly #byVersion = new SortedList(versionOf)
  #length: number
  #bytes = 0
  #cut: OpenCut | undefined
  #removals: Removals | undefined

  constructor(length = 0) {
    this.#length = length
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
    this.restore({ key, value, version: this.#length })
    this.#length += entryBytes(key, value)
  }

  remove(key: Buffer): void {
    const name = key.toString('latin1')
    const entry = this.#byKey.delete(name)
    this.#outdate(entry)
    if (entry !== undefined) this.#removals?.add({ name, version: this.#length }, this.#liveMemory)
    this.#length += entryBytes(key)
  }

  /** Adds an entry from a checkpoint. */
  restore({ key, value, version }: StoredEntry): void {
    const entry = { name: key.toString('latin1'), value: copyOf(value), version }
    this.#outdate(this.#byKey.set(entry))
    this.#byVersion.set(entry)
    this.#bytes += key.length + value.length
  }

  /** A snapshot that can be iterated while the table changes. Invalidates the previous cut. */
  cut(): TableCut {
    this.#cut = { from: 0, to: this.#length, old: new SortedList(versionOf), memory: 0 }
    return { size: this.size, entries: this.#entriesOf(this.#cut) }
  }

  /** Merges the entries that are unchanged since the cut with those that were dropped. */
  *#entriesOf(cut: OpenCut): Generator<Entry> {
    const unchanged = this.#byVersion.from(0)
    while (cut.from < cut.to) {
      const next = unchanged.next().value
      const end = Math.min(next?.version ?? cut.to, cut.to)
      const { from } = cut
      cut.from = end + 1
      if (cut.old.size > 0)
        for (const old of cut.old.from(from)) {
          if (old.version >= end) break
          yield old
        }
      if (end < cut.to) yield next!
    }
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
    if (cut !== undefined && version >= cut.from && version < cut.to) {
      cut.old.set(entry)
      cut.memory += name.length + value.length + TABLE_ENTRY_BYTES
    }
    this.#bytes -= name.length + value.length
    this.#byVersion.delete(version)
  }
}

function nameOf({ name }: Entry): string {
  return name
}

function versionOf({ version }: Entry): number {
  return version
}

/** A view would keep the whole request alive. */
function copyOf(value: Buffer): Entry['value'] {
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
