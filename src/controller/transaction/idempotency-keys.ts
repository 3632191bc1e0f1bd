/**
 * The idempotency keys of committed transactions, in the tables of key-tables.ts. A table lists its entries in the order in
 * which they were written, so the keys to expire are always on its first page. Only the sizes of the tables are in memory.
 *
 * Each write expires keys of its table. An index lists the tables, so that a timer also reaches idle streams.
 */
import { KeyedQueue } from '../../base/concurrency/queues.ts'
import { FirstError, type Tasks } from '../../base/concurrency/tasks.ts'
import { BRIEF_KEY_MS } from '../../client/brief-keys.ts'
import { type SegmentCalls, unlessMissing } from '../../client/wire/segment-calls.ts'
import type { StoreWithKeys } from '../../protocol/segment/keyed-append.ts'
import type { FormatGate } from '../../protocol/store-format.ts'
import { CLEANUP_RETRIES } from '../limits.ts'
import { unlessCorrupt } from '../records/fallback-tables.ts'
import { pagesOf, sortedPagesOf, untilKnown } from '../records/records.ts'
import type { StreamRecord } from '../stream/lifecycle.ts'
import type { Streams } from '../stream/streams.ts'
import type { Time } from './finished.ts'
import { KeyBudget, problemOfKeys } from './key-budget.ts'
import {
  COUNT,
  decodeKey,
  entryKey,
  HASH_INDEX,
  hashed,
  hashUpdates,
  indexOf,
  isBrief,
  type KeyName,
  parseTable,
  prefixOf,
  type StoredKey,
  tableOf,
  TEXT_INDEX,
  textUpdates,
} from './key-tables.ts'
import type { TransactionLimits } from './lifecycle.ts'
import type { StreamIncarnation } from './numbers.ts'
import type { AgedKey, KeyCursor, KeyPage } from '../../protocol/admin/mirror-progress.ts'

/** A key that is copied from another stream or site has an age. */
type NewKey = Omit<AgedKey, 'ageMs'> & { readonly ageMs?: number }

const INDEXES = [TEXT_INDEX, HASH_INDEX]
const SWEEP_MS = 3_600_000
/** While a share is nearly full. A refused write expires nothing. */
const URGENT_SWEEP_MS = 60_000
/** The fewest keys that a write checks for expiry. */
const PAGE_KEYS = 101
/** For keys that `addThrough` adds, while the budget has much room. */
const EXPIRY_EVERY = 500
const LISTED_KEYS = 1000
/** A page's last retry may still be on its way when its time ends. */
const IN_FLIGHT_MS = 30_000

interface Dependencies {
  readonly segments: SegmentCalls
  readonly streams: Pick<Streams, 'peek'>
  readonly format: FormatGate
  readonly tasks: Tasks
  readonly time: Time
  /** See `ControllerOptions`. */
  readonly hasTable?: ((table: string) => boolean) | undefined
}

export class IdempotencyKeys {
  readonly budget: KeyBudget
  readonly #parts: Dependencies
  readonly #limits: TransactionLimits
  /** Serializes the changes of each table. Not the controller's queue, whose callers can cancel their turn. */
  readonly #changes = new KeyedQueue()
  #isSweeping = false
  #isSweepDue = false

  constructor(dependencies: Dependencies, limits: TransactionLimits) {
    this.budget = new KeyBudget(limits.keysBytesMax)
    this.#parts = dependencies
    this.#limits = limits
  }

  /** Counts and expires the keys that an earlier controller left, in the background. No write waits for that. */
  resume(): void {
    if (INDEXES.some((index) => this.#parts.hasTable?.(index) === true)) void this.#sweepOften(true)
  }

  /** Lacks the keys that are unknown or have expired. */
  async digestsOf(stream: StreamIncarnation, keys: readonly string[]): Promise<Map<string, string>> {
    // A hash comes last, so that it wins.
    const names = keys.flatMap((key) => [{ key }, hashed({ key })].map((name: KeyName) => ({ key, name })))
    const layouts = Map.groupBy(names, ({ name }) => name.hashedIn)
    const found = await Promise.all(
      Array.from(layouts, async ([hashedIn, some]) => {
        const table = tableOf(stream, some[0]!.name)
        const entryKeys = some.map(({ name }) => entryKey(name))
        const entries = (await unlessMissing(this.#parts.segments.readTable(table, entryKeys))) ?? []
        const stored = entries.flatMap((entry, nth) =>
          entry ? [[some[nth]!.key, decodeKey(entry, hashedIn)] as const] : [],
        )
        if (stored.length === 0) return []
        const isValid = await this.#validityIn(table)
        return stored.flatMap(([key, one]) => (isValid(one) ? [[key, one.digest] as const] : []))
      }),
    )
    return new Map(found.flat())
  }

  keptMsOf(record: StreamRecord | undefined): number {
    return record?.settings.idempotencyMs ?? this.#limits.keysKeptMs
  }

  /** Throws `memory-full` if the budget has no room for this new key. */
  requireRoom(stream: StreamIncarnation, key: string): void {
    this.budget.requireRoom(tableOf(stream, this.#asStored({ key })))
  }

  /** See `ProgressSourceService.getIdempotencyKeys`. */
  async list(stream: StreamIncarnation, after: KeyCursor | undefined): Promise<KeyPage> {
    const keys: AgedKey[] = []
    const tables: Record<string, KeyCursor | undefined> = {}
    let hasMore = false
    for (const table of await this.#tablesOf(stream)) {
      const name = table.slice(prefixOf(stream).length)
      tables[name] = after?.tables?.[name]
      hasMore ||= keys.length >= LISTED_KEYS
      if (hasMore) continue
      const page = await this.#listTable(table, tables[name])
      keys.push(...page.keys)
      tables[name] = page.cursor
      hasMore = page.hasMore === true
    }
    return { keys, cursor: { key: '', atMs: 0, tables }, hasMore }
  }

  /** Idempotent. A corrupt table is skipped, so that it cannot block the stream. Its lookups fail anyway. */
  async add(stream: StreamIncarnation, keys: readonly NewKey[]): Promise<void> {
    const stored = keys.map((one) => ({ ...one, ...this.#asStored(one) }))
    void this.#sweepOften(false)
    for (const all of Map.groupBy(stored, ({ hashedIn }) => hashedIn).values())
      for (let first = 0; first < all.length; first += LISTED_KEYS)
        await this.#addTo(tableOf(stream, all[0]), all.slice(first, first + LISTED_KEYS))
  }

  /** Whether all keys of the stream are hashes. */
  areHashed(stream: StreamIncarnation): boolean {
    return this.#parts.format.allows('hashedKeys') && this.#parts.hasTable?.(tableOf(stream)) === false
  }

  /** Lets `store` add the keys, if they belong into one table, and the budget has room. Only `add` creates that table. */
  async addThrough(
    stream: StreamIncarnation,
    keys: readonly NewKey[],
    store: StoreWithKeys,
  ): Promise<boolean> {
    const atMs = this.#parts.time.now()
    const stored = keys.map((one) => ({ ...hashed(one), digest: one.digest, atMs }))
    if (new Set(stored.map(({ hashedIn }) => hashedIn)).size !== 1) return false
    const table = tableOf(stream, stored[0])
    void this.#sweepOften(false)
    const onDurable = (tableSize: number): void => {
      this.budget.count(table, tableSize)
      const isDue = tableSize % EXPIRY_EVERY < keys.length || this.budget.isHigh(table)
      // If this fails, the next sweep reports the cause.
      if (isDue) this.#sweepIfDue(table).catch(() => undefined)
    }
    // Shared, so that concurrent writes share an fsync, while no expiry can remove the table.
    return this.#changes.runShared(
      table,
      async () => this.budget.hasRoom(table) && store({ table, entries: hashUpdates(stored), onDurable }),
    )
  }

  async #sweepIfDue(table: string): Promise<void> {
    if ((await this.#changes.run(table, () => this.#expire(table, 1))) === 'unknown')
      await this.#sweepTable(table)
  }

  #addTo(table: string, keys: readonly NewKey[]): Promise<void> {
    const add = async (): Promise<void> => {
      await this.#put(table, keys)
      // More than it adds, so that the writes alone keep up with the expiry.
      await this.#expire(table, Math.max(PAGE_KEYS, keys.length + 1))
      await this.#count(table)
    }
    return this.#changes.run(table, () => unlessCorrupt(untilKnown(add)))
  }

  /** The keys keep their ages. */
  async copy(from: StreamIncarnation, to: StreamIncarnation): Promise<void> {
    for (let page: KeyPage = { keys: [], hasMore: true }; page.hasMore;) {
      page = await this.list(from, page.cursor)
      await this.add(to, page.keys)
    }
  }

  /** Deletes the keys of a deleted stream. If this fails or is never called, they expire. */
  async forget(stream: StreamIncarnation): Promise<void> {
    for (const table of await this.#tablesOf(stream))
      if (this.#parts.hasTable?.(table) === true) await this.#changes.run(table, () => this.#delete(table))
  }

  /** A key that another site has only as a hash stays one, whatever this store's format. */
  #asStored(name: KeyName): KeyName {
    return name.hashedIn !== undefined || this.#parts.format.allows('hashedKeys') ? hashed(name) : name
  }

  async #tablesOf(stream: StreamIncarnation): Promise<string[]> {
    const tables = [tableOf(stream)]
    if (this.#parts.hasTable?.(HASH_INDEX) === false) return tables
    for await (const page of sortedPagesOf(this.#parts.segments, HASH_INDEX, { prefix: prefixOf(stream) }))
      tables.push(...page.map(({ key }) => key.toString()))
    return tables
  }

  async #listTable(table: string, after: KeyCursor | undefined): Promise<KeyPage> {
    const { segments, time } = this.#parts
    const { hashedIn } = parseTable(table)
    // An empty table is deleted, and the next one repeats its versions. So only the cursor's own key proves it valid.
    const read = after && segments.readTable(table, [entryKey({ key: after.key, hashedIn })])
    const [last] = (read && (await unlessMissing(read))) ?? []
    const from = last && decodeKey(last, hashedIn).atMs === after?.atMs ? after : undefined
    const continuationToken = from?.token === undefined ? undefined : Buffer.from(from.token, 'base64')
    const page = await unlessMissing(segments.listTable(table, { count: LISTED_KEYS, continuationToken }))
    const found = (page?.entries ?? [])
      .filter(({ key, version }) => !key.equals(COUNT) && (from === undefined || version > last!.version))
      .map((entry) => decodeKey(entry, hashedIn))
    const newest = found.at(-1) ?? from
    const next = page?.continuationToken?.toString('base64')
    return {
      keys: found.map(({ atMs, ...one }) => ({ ...one, ageMs: time.ageOf(atMs) })),
      cursor: newest && { key: newest.key, atMs: newest.atMs, token: next ?? from?.token },
      hasMore: next !== undefined,
    }
  }

  async #put(table: string, keys: readonly NewKey[]): Promise<void> {
    const { segments, time } = this.#parts
    const { hashedIn } = parseTable(table)
    const entries = await unlessMissing(segments.readTable(table, [COUNT, ...keys.map(entryKey)]))
    if (entries === undefined) await this.#create(table)
    const [count, ...present] = entries ?? []
    const isValid = await this.#validityIn(table)
    const nowMs = time.now()
    const added = keys
      .filter(({ digest }, index) => {
        const stored = present[index] && decodeKey(present[index], hashedIn)
        return stored?.digest !== digest || !isValid(stored)
      })
      .map(({ ageMs = 0, ...one }) => ({ ...one, atMs: nowMs - Math.floor(ageMs) }))
    if (added.length === 0) return
    await segments.updateTable(table, hashedIn ? hashUpdates(added) : textUpdates(added, count))
  }

  /** Indexes the table first, so that a crash cannot leak it. */
  async #create(table: string): Promise<void> {
    const { segments } = this.#parts
    const index = indexOf(table)
    const entry = { key: Buffer.from(table), value: Buffer.from('{}'), condition: 'any' } as const
    await unlessCorrupt(segments.createTable(index).then(() => segments.updateTable(index, [entry])))
    await segments.createTable(table)
  }

  async #delete(table: string): Promise<void> {
    const { segments } = this.#parts
    await segments.deleteTable(table)
    this.budget.count(table, 0)
    const entry = { key: Buffer.from(table), condition: 'any' } as const
    await unlessMissing(segments.removeFromTable(indexOf(table), [entry]))
  }

  async #count(table: string): Promise<void> {
    this.budget.count(table, (await unlessMissing(this.#parts.segments.countTable(table))) ?? 0)
  }

  /** Removes the expired keys at the start of one page. Resolves with what is left. */
  async #expire(table: string, count: number): Promise<'none' | 'valid' | 'unknown'> {
    const { segments } = this.#parts
    const { hashedIn } = parseTable(table)
    const page = await unlessMissing(segments.listTable(table, { count }))
    const keys = page?.entries.filter(({ key }) => !key.equals(COUNT)) ?? []
    if (keys.length === 0) return 'none'
    const isValid = await this.#validityIn(table)
    const kept = keys.findIndex((entry) => isValid(decodeKey(entry, hashedIn)))
    const expired = keys
      .slice(0, kept < 0 ? undefined : kept)
      .map(({ key }) => ({ key, condition: 'any' }) as const)
    if (expired.length > 0) await segments.removeFromTable(table, expired)
    return kept < 0 ? 'unknown' : 'valid'
  }

  /** The stream's present `idempotencyMs` applies to all its keys, so that a lower one makes room at once. */
  async #validityIn(table: string): Promise<(key: StoredKey) => boolean> {
    const { streams, time } = this.#parts
    const owner = parseTable(table)
    const keptMs = this.keptMsOf(await streams.peek(owner, owner.stream))
    return (key) => time.ageOf(key.atMs) <= (isBrief(key) ? BRIEF_KEY_MS + IN_FLIGHT_MS : keptMs)
  }

  /** Sweeps for as long as there are keys. */
  async #sweepOften(isAtStart: boolean): Promise<void> {
    const { tasks } = this.#parts
    this.#isSweepDue = true
    if (this.#isSweeping) return
    this.#isSweeping = true
    for (let isNow = isAtStart; this.#isSweepDue && !tasks.signal.aborted; isNow = false) {
      for (let waitedMs = 0; !isNow && waitedMs < SWEEP_MS; waitedMs += URGENT_SWEEP_MS) {
        await tasks.pause(URGENT_SWEEP_MS)
        isNow = this.budget.usage().some(problemOfKeys)
      }
      this.#isSweepDue = false
      await tasks.retry({ name: 'cleanup', part: 'idempotency keys' }, CLEANUP_RETRIES, () => this.#sweep())
    }
    this.#isSweeping = false
  }

  async #sweep(): Promise<void> {
    const { segments, tasks } = this.#parts
    const errors = new FirstError()
    const sweepIndex = async (index: string): Promise<void> => {
      for await (const page of pagesOf(segments, index))
        for (const { key } of page) {
          if (tasks.signal.aborted) return
          // One table that fails must not keep the keys of the others.
          await unlessCorrupt(this.#sweepTable(key.toString())).catch(errors.keep)
        }
    }
    for (const index of INDEXES) if (!tasks.signal.aborted) await unlessCorrupt(sweepIndex(index))
    errors.throwIfAny()
  }

  /** Writes get their turn between the pages. */
  async #sweepTable(table: string): Promise<void> {
    const sweepPage = async (): Promise<boolean> => {
      const left = await this.#expire(table, LISTED_KEYS)
      await (left === 'none' ? this.#delete(table) : this.#count(table))
      if (left === 'valid') this.#isSweepDue = true
      return left === 'unknown'
    }
    for (let hasMore = true; hasMore && !this.#parts.tasks.signal.aborted;)
      hasMore = await this.#changes.run(table, sweepPage)
  }
}
