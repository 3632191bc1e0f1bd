/** The table segment behind a `Table`: finds, creates and reads it, and writes to it at most once per call. Calls of one tick share their requests. */
import { LruCache } from '../../base/collections/lru.ts'
import { JoinedCalls, sharedCalls } from '../../base/concurrency/joined-calls.ts'
import { orAborted } from '../../base/concurrency/waiting.ts'
import type { Random } from '../../base/host.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import {
  type ScopedName,
  scopedName,
  segmentNameOfId,
  storedName,
  tableStreamOf,
} from '../../protocol/names.ts'
import {
  type ChangeToken,
  decodeChangeToken,
  encodeChangeToken,
  FIRST_CHANGE_TOKEN,
} from '../../protocol/segment/change-token.ts'
import { TABLE_ID } from '../../protocol/segment/segment-attributes.ts'
import type { Long } from '../../protocol/wire/commands.ts'
import { invalidArgument, MillraceError, type Sending, tableNotFound } from '../errors.ts'
import type { StoreContext } from '../store-context.ts'
import {
  isConditionFailure,
  isSegmentError,
  SegmentError,
  type SegmentErrorCode,
  type TableCondition,
  type TableEntry,
  type TableUpdate,
  unlessMissing,
  type Wait,
} from '../wire/segment-calls.ts'

/** Each stored value begins with a random id and a colon. After a lost reply, the id tells a writer that the value is its own. */
export const WRITE_ID_BYTES = 12

export function newWriteId(random: Random): Buffer {
  return Buffer.from(`${random.bytes(8).toString('base64url')}:`)
}

const PAGE_ENTRIES = 1000
const ZERO = Buffer.of(0)
/** What calls put into one request. A larger call has one of its own. */
const JOINED = { keys: 1000, bytes: 1024 * 1024 }
/** These refusals change nothing, and may spare other keys. */
const OF_ITEM: ReadonlySet<SegmentErrorCode> = new Set([
  'bad-key-version',
  'no-such-key',
  'invalid',
  'disk-full',
  'memory-full',
  'quota-exceeded',
])

type Entries = readonly (TableEntry | undefined)[]
type Shared<R> = (signal: Wait['signal']) => Promise<R>

export interface Write {
  readonly key: Buffer
  /** Undefined deletes the entry. */
  readonly value: Buffer | undefined
  readonly condition: TableCondition
  /** Set if the caller has no condition of its own, and only needs the key to end up with this value. */
  readonly isUnconditional?: boolean
}

/** Both bounds are inclusive. */
export interface KeyBounds {
  readonly fromKey: Buffer
  readonly toKey: Buffer
}

export interface KeyChange {
  readonly key: string
  /** Undefined after a deletion. */
  readonly entry: TableEntry | undefined
}

const TABLES_KEPT = 256
const recent = new WeakMap<StoreContext, LruCache<string, TableSegment>>()

/** The handles of a table get the same object, so that their calls share requests. */
export function tableSegmentOf(context: StoreContext, scoped: ScopedName): TableSegment {
  const tables = recent.getOrInsertComputed(context, () => new LruCache(TABLES_KEPT))
  const name = scopedName(scoped.scope, scoped.name)
  const segment = tables.get(name) ?? new TableSegment(context, scoped)
  tables.set(name, segment)
  return segment
}

export class TableSegment {
  /** `scope/table` */
  readonly table: string
  readonly name: string
  readonly #context: StoreContext
  readonly #scoped: ScopedName
  /** Whether the segment has been seen, and is of the right kind. */
  #isKnown = false
  readonly #id: Shared<Long | undefined>
  /** Grows with every change. */
  readonly #length: Shared<number | undefined>
  readonly #create: Shared<void>
  readonly #reads: JoinedCalls<readonly Buffer[], Entries>
  /** A request has each key once, because a store's writes to one key take turns. */
  readonly #puts: JoinedCalls<TableUpdate, Long>
  readonly #removals: JoinedCalls<Omit<TableUpdate, 'value'>, void>

  constructor(context: StoreContext, scoped: ScopedName) {
    this.#context = context
    this.#scoped = { scope: scoped.scope, name: storedName(scoped.name) }
    this.table = scopedName(scoped.scope, scoped.name)
    this.name = segmentNameOfId(scoped.scope, tableStreamOf(this.#scoped.name), 0n)
    const { clock } = context.host
    const { segments } = context
    this.#id = sharedCalls(clock, (wait) => this.#findId(wait))
    this.#length = sharedCalls(
      clock,
      async (wait) => (await this.#unlessMissing(segments.segmentState(this.name, wait)))?.writeOffset,
    )
    this.#create = sharedCalls(clock, (wait) => this.#createTable(wait))
    this.#reads = new JoinedCalls(clock, {
      send: (lists, wait) => this.#readAll(lists, wait),
      shareOf: (keys) => keys.length / JOINED.keys,
      mayBeOfItem,
    })
    this.#puts = new JoinedCalls(clock, {
      send: (puts, wait) => segments.updateTable(this.name, puts, wait),
      shareOf: ({ key, value }) => Math.max(1 / JOINED.keys, (key.length + value.length) / JOINED.bytes),
      mayBeOfItem,
    })
    this.#removals = new JoinedCalls(clock, {
      send: (keys, wait) => segments.removeFromTable(this.name, keys, wait).then(() => []),
      shareOf: () => 1 / JOINED.keys,
      mayBeOfItem,
    })
  }

  /** Differs for each table that ever had this name. Undefined if there is none now. */
  id({ signal }: Wait): Promise<Long | undefined> {
    return this.#id(signal)
  }

  async #findId(wait: Wait): Promise<Long | undefined> {
    const { segments, controller } = this.#context
    const id = await this.#unlessMissing(
      segments.attribute(this.name, TABLE_ID, wait).then((one) => one ?? 'other'),
    )
    if (id === 'other') throw this.#taken("a table or reader group of one of Pravega's clients")
    if (id !== undefined) {
      this.#isKnown = true
      return id
    }
    const { scope, name: kvtName } = this.#scoped
    const { config } = await controller.getKeyValueTableConfiguration({ scope, kvtName }, wait)
    if (config !== undefined)
      throw this.#taken("one of Java's KeyValueTables, which have keys of a fixed length")
    return undefined
  }

  /** Reads the keys atomically. */
  read(keys: readonly Buffer[], { signal }: Wait): Promise<Entries> {
    return orAborted(this.#reads.call(keys, signal), signal)
  }

  async #readAll(lists: readonly (readonly Buffer[])[], wait: Wait): Promise<Entries[]> {
    const { segments } = this.#context
    const exists = this.#isKnown || (await this.id(wait)) !== undefined
    const entries = exists && (await this.#unlessMissing(segments.readTable(this.name, lists.flat(), wait)))
    let next = 0
    return lists.map((keys) => keys.map(() => (entries ? entries[next++] : undefined)))
  }

  /** Lists entries in key order. Rejects `table-not-found` unless every page is from the table with this id. */
  async *list(id: Long, bounds: KeyBounds, wait: Wait): AsyncGenerator<TableEntry> {
    for (let { fromKey } = bounds; Buffer.compare(fromKey, bounds.toKey) <= 0;) {
      const asked = { ...bounds, fromKey, count: PAGE_ENTRIES }
      const page = await this.#unlessMissing(this.#context.segments.listTable(this.name, asked, wait))
      if (page === undefined || (await this.id(wait)) !== id) throw tableNotFound(this.table)
      const last = page.entries.at(-1)
      if (last === undefined) return
      yield* page.entries
      fromKey = Buffer.concat([last.key, ZERO])
    }
  }

  /** One page of the changes since a token. Rejects `table-not-found`. */
  async changes(
    since: ChangeToken,
    bounds: KeyBounds,
    wait: Wait,
  ): Promise<{ changes: KeyChange[]; next: ChangeToken }> {
    const asked = { ...bounds, continuationToken: encodeChangeToken(since), count: PAGE_ENTRIES }
    const page = await this.#unlessMissing(this.#context.segments.listTable(this.name, asked, wait))
    if (page === undefined) throw tableNotFound(this.table)
    const { entries, continuationToken } = page
    return {
      changes: entries.map((entry) => ({
        key: entry.key.toString(),
        entry: entry.version < 0 ? undefined : entry,
      })),
      next: continuationToken === undefined ? FIRST_CHANGE_TOKEN : decodeChangeToken(continuationToken),
    }
  }

  /**
   * Resolves with the new version, or with `conflict` if the condition does not hold. Only a write that needs no
   * existing entry creates the table.
   */
  async write(write: Write, wait: Sending): Promise<Long | 'deleted' | 'conflict'> {
    const { value, condition } = write
    const id = newWriteId(this.#context.host.random)
    const stored = { ...write, value: value && Buffer.concat([id, value]) }
    for (;;) {
      if (!this.#isKnown && (await this.id(wait)) === undefined) {
        if (typeof condition !== 'string') return 'conflict'
        if (value === undefined) return 'deleted'
        await this.#create(wait.signal)
        continue
      }
      const length = condition === 'absent' ? await this.#length(wait.signal) : undefined
      wait.signal?.throwIfAborted()
      wait.mayBeStored = true
      try {
        const outcome = await this.#unlessMissing(this.#send(stored, wait))
        wait.mayBeStored = outcome !== undefined && outcome !== 'conflict'
        if (outcome !== undefined) return outcome
      } catch (error) {
        if (!isSegmentError(error, 'unknown-outcome')) throw error
        return this.#resolve(stored, length, wait).catch((cause: unknown) => {
          throw wait.signal?.aborted === true || this.#context.closing.aborted
            ? cause
            : this.#unknown(write, cause)
        })
      }
    }
  }

  async ensure(wait: Wait): Promise<void> {
    if ((await this.id(wait)) === undefined) await this.#create(wait.signal)
  }

  /** Resolves with whether the table existed. */
  async deleteTable(wait: Wait): Promise<boolean> {
    if ((await this.id(wait)) === undefined) return false
    // Only the table knows which outputs of `process()` are committed.
    await this.#context.controller.decideSteps({ table: this.name, endsRuns: true }, wait)
    await this.#unlessMissing(this.#context.segments.deleteTable(this.name, wait))
    this.#isKnown = false
    return true
  }

  async #send({ key, value, condition }: Write, wait: Wait): Promise<Long | 'deleted' | 'conflict'> {
    try {
      if (value !== undefined) return await this.#puts.call({ key, value, condition }, wait.signal)
      await this.#removals.call({ key, condition }, wait.signal)
      return 'deleted'
    } catch (error) {
      if (isConditionFailure(error)) return 'conflict'
      throw error
    }
  }

  /**
   * Finishes a write whose reply was lost, or rejects if its outcome cannot be known. The lost request may still
   * arrive, so a conflict proves nothing from here on. `length` is the table's length before that request.
   */
  async #resolve(write: Write, length: number | undefined, wait: Wait): Promise<Long | 'deleted'> {
    const { key, value, condition, isUnconditional = false } = write
    for (;;) {
      const [entry] = await this.read([key], wait)
      if (entry !== undefined && value?.equals(entry.value) === true) return entry.version
      if (entry === undefined && value === undefined && isUnconditional) return 'deleted'
      // A version never returns, but absence does: another client may have deleted the entry that this write stored.
      const isUnchanged =
        condition === 'absent'
          ? entry === undefined && length === (await this.#length(wait.signal))
          : entry?.version === condition
      if (!isUnchanged) throw new Error('the table has changed since')
      const outcome = await this.#send(write, wait).catch((error: unknown) => {
        if (isSegmentError(error, 'unknown-outcome')) return 'conflict' as const
        throw error
      })
      if (outcome !== 'conflict') return outcome
    }
  }

  async #createTable(wait: Wait): Promise<void> {
    const { segments, controller } = this.#context
    const { scope } = this.#scoped
    // Permission to create a table does not imply permission to create its scope.
    const ensureScope = async (): Promise<void> => {
      if (!(await controller.checkScopeExists({ scope }, wait)).exists)
        await controller.createScope({ scope }, wait)
    }
    await ensureScope()
    // Only Millrace answers this query for a segment that does not exist.
    if ((await unlessMissing(segments.ask(this.name, { about: 'clock', value: 0 }, wait))) === undefined)
      throw new MillraceError(
        'unsupported',
        `Cannot create table ${this.table}: store.table() needs a Millrace server`,
      )
    await segments.createTable(this.name, { ...wait, sorted: true })
    // The scope may have been deleted while it was still empty.
    await ensureScope()
  }

  async #unlessMissing<T>(call: Promise<T>): Promise<T | undefined> {
    try {
      return await call
    } catch (error) {
      // The controller issues no token for a table in a missing scope.
      const hasNoScope = error instanceof ControllerError && error.code === 'not-found'
      if (!hasNoScope && !isSegmentError(error, 'no-such-segment')) throw error
      this.#isKnown = false
      return undefined
    }
  }

  #taken(by: string): MillraceError {
    return invalidArgument(
      `Cannot use ${this.table} as a table: it is ${by}. Use that client, or another name`,
    )
  }

  #unknown({ key }: Write, cause: unknown): MillraceError {
    const why = cause instanceof Error ? cause.message : String(cause)
    const problem = `The write to key '${key.toString()}' of table ${this.table} may or may not have been applied: its reply was lost, and ${why}`
    return new MillraceError('unknown-outcome', problem, { stream: this.table, cause })
  }
}

function mayBeOfItem(error: unknown): boolean {
  return error instanceof SegmentError && OF_ITEM.has(error.code)
}
