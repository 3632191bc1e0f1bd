/** The `Table` handle that `store.table` returns. It does no I/O until it is used. */
import { lazyModule } from '../base/lazy.ts'
import { inParallel } from '../base/concurrency/queues.ts'
import { anyOf, Backoff, type Pauses } from '../base/concurrency/waiting.ts'
import { TABLE_VALUE_BYTES_MAX } from '../protocol/limits.ts'
import type { ScopedName } from '../protocol/names.ts'
import type { Long } from '../protocol/wire/commands.ts'
import {
  abortableWrite,
  asMillraceError,
  type Sending,
  invalidArgument,
  isMillraceError,
  MillraceError,
} from './errors.ts'
import { checkOptions, checkSynchronous } from './options.ts'
import type { StandardSchemaV1 } from './schema.ts'
import type { StoreContext } from './store-context.ts'
import { type Codec, type Json, type ValueForm, valueForm } from './values.ts'
import { isSegmentError, type TableCondition, type TableEntry, type Wait } from './wire/segment-calls.ts'
import { keyOf } from './table/keys.ts'
import { type KeyBounds, type TableSegment, tableSegmentOf, WRITE_ID_BYTES } from './table/table-segment.ts'
import { watchTable } from './table/watch.ts'
import type { TableParts } from './steps/handles.ts'
import type { Step } from './steps/step.ts'
import type { IngestOptions } from './ingest/ingest.ts'
import type { Next } from './ingest/relay.ts'

const loadIngest = lazyModule(() => import('./ingest/ingest.ts'))

/** Options of `store.table()`. */
export interface TableOptions<V> {
  /** A synchronous Standard Schema that validates values on write and on read, as for a stream. */
  readonly schema?: StandardSchemaV1<unknown, V> | undefined
  /** Encodes values in a format other than JSON. */
  readonly codec?: Codec<V> | undefined
}

/** A key of a {@link Table}, with its value. */
export interface Entry<V> {
  readonly key: string
  readonly value: V
  /** Opaque text for `ifVersion`. It changes with every write, and never matches in a recreated table. */
  readonly version: string
}

/** Selects keys for {@link Table.entries}. A key must meet all the options that are given. */
export interface EntriesOptions extends Wait {
  /** Lists only keys that begin with this text. */
  readonly prefix?: string | undefined
  /** The first key, inclusive. */
  readonly from?: string | undefined
  /** The key at which to stop, exclusive. */
  readonly to?: string | undefined
}

/**
 * A durable key-value table. Keys are text of 1 to 1,024 bytes, ordered by their UTF-8 bytes. The first write creates
 * the table and its scope; until then it reads as empty. The server keeps all entries in memory.
 *
 * Calls have no timeout. Besides the codes listed on each method, they can reject with `invalid-argument`,
 * `unauthorized`, `data-loss`, `unavailable` and `closed`. Reads can reject with `decode`. Writes can reject with
 * `disk-full`, `memory-full`, `quota-exceeded`, and with `unknown-outcome` if a reply was lost and the
 * table does not show what happened.
 */
export interface Table<V = Json> {
  /** The full name, `scope/table`. */
  readonly name: string
  /** Resolves with the entry, or with undefined if the key has none. */
  get(key: string, options?: Wait): Promise<Entry<V> | undefined>
  /** Reads up to 10,000 keys atomically, in the order given. Their entries must fit in 15 MiB. */
  getAll(keys: readonly string[], options?: Wait): Promise<readonly (Entry<V> | undefined)[]>
  /**
   * Stores a value, and resolves with its version once it is durable (fsynced).
   *
   * @param options With `ifVersion`, the entry must have this version. With `null`, the key must have no entry.
   * @throws `conflict` if `ifVersion` does not hold. Nothing was stored.
   * @throws `invalid-value` or `encode` if the schema rejects the value, or it cannot be encoded.
   * @throws `event-too-large` if the encoded value exceeds 1,040,372 bytes.
   */
  put(key: string, value: V, options?: Wait & { ifVersion?: string | null | undefined }): Promise<string>
  /**
   * Stores any number of entries, each as {@link Table.put} does, and resolves once all are durable. If a key is repeated, its
   * last value stays. This is not atomic: after a failure some entries may be stored, and repeating the call is safe.
   *
   * @param entries Pairs of a key and a value, such as a `Map`. All are checked before the first is stored.
   * @throws The same codes as {@link Table.put}, except `conflict`.
   * @example
   * ```ts
   * await stock.putAll(Object.entries({ tea: 12, coffee: 7 }))
   * ```
   */
  putAll(entries: Iterable<readonly [key: string, value: V]>, options?: Wait): Promise<void>
  /**
   * Deletes an entry, and resolves with whether it existed. A user who may not read always gets `true`.
   *
   * @throws `conflict` if `ifVersion` is given and the entry has another version or does not exist.
   */
  delete(key: string, options?: Wait & { ifVersion?: string | undefined }): Promise<boolean>
  /**
   * Atomically replaces a value with the result of `change`, and resolves with that result. Undefined stands for no
   * entry. If another client writes the key first, `change` is called again, so it must have no side effects.
   *
   * @throws The same codes as {@link Table.put}, except `conflict`.
   * @example
   * ```ts
   * await stock.update('tea', (count = 0) => count + 1)
   * ```
   */
  update(key: string, change: (value: V | undefined) => V | undefined, options?: Wait): Promise<V | undefined>
  /**
   * Lists entries in key order. This is not a snapshot: each key appears at most once, and concurrent writes may show.
   *
   * @throws `table-not-found` if the table is deleted during the iteration.
   */
  entries(options?: EntriesOptions): AsyncIterable<Entry<V>>
  /**
   * Yields every entry, then every key whose entry changes. `entry` is undefined after a deletion. It polls once a
   * second for the writes of other stores, and skips intermediate values.
   *
   * @throws `table-not-found` if the table is deleted during the iteration.
   */
  watch(
    options?: Wait & { prefix?: string | undefined },
  ): AsyncIterable<{ key: string; entry: Entry<V> | undefined }>
  /**
   * Copies batches from an outside source, such as a database, into streams exactly once. The value of `key` is the cursor.
   * A batch's events and its new cursor commit together, and only if the cursor is unchanged. So any number of replicas can
   * run the same call, and the batches stay in order.
   *
   * @param next Gets the stored cursor, or undefined at first. It writes the batch that follows to `step`, and returns the
   *   new cursor. If the source has nothing new, it writes nothing and returns undefined. It can run several times for
   *   one cursor, so it must not remove that batch from the source.
   * @throws `invalid-argument` if `next` writes events without returning a new cursor. Null, `''` and NaN count as undefined.
   * @throws The error of `next`. Nothing of that batch is stored.
   * @throws `conflict` if an output was recreated, restored alone or promoted. Set the cursor with `put` after that error.
   * @throws `table-not-found` if the table is deleted during the call.
   * @throws `unsupported` on a Pravega server, and the codes of `stream.write()` and {@link Table.put}.
   * @example
   * ```ts
   * await cursors.ingest('import', async (page = 0, step) => {
   *   const rows = await fetchPage(page + 1)
   *   for (const row of rows) step.write(orders, row)
   *   return rows.length > 0 ? page + 1 : undefined
   * })
   * ```
   */
  ingest(
    key: string,
    next: (
      cursor: V | undefined,
      step: Pick<Step, 'write' | 'remove'>,
    ) => Promise<V | undefined> | V | undefined,
    options?: IngestOptions,
  ): Promise<void>
  /** Permanently deletes the table with all its entries, and resolves with whether it existed. */
  deleteTable(options?: Wait): Promise<boolean>
}

const KEYS_MAX = 10_000
/** The writes of one `putAll` that are in flight. */
const PUTS_AT_ONCE = 2000
const VALUE_BYTES_MAX: number = TABLE_VALUE_BYTES_MAX - WRITE_ID_BYTES
const AFTER_CONFLICT: Pauses = { delayMsMin: 1, delayMsMax: 100, growth: 2 }
/** A version that no entry has. */
const NO_VERSION = -2
/** No UTF-8 text contains this byte. */
const ABOVE_ALL = Buffer.of(0xff)

type Attempt<R> = (key: Buffer, sending: Sending) => Promise<R | 'conflict'>

export class TableHandle<V> implements Table<V> {
  readonly name: string
  readonly #context: StoreContext
  readonly #segment: TableSegment
  readonly #form: ValueForm<V>
  /** Set once a read was refused, because the user may still have permission to write. */
  #isWriteOnly = false

  constructor(context: StoreContext, name: ScopedName, options: TableOptions<V>) {
    checkOptions('table()', options, { schema: true, codec: true })
    checkSynchronous('table()', options.codec)
    this.#context = context
    this.#segment = tableSegmentOf(context, name)
    this.name = this.#segment.table
    this.#form = valueForm(this.name, options)
  }

  async get(key: string, options: Wait = {}): Promise<Entry<V> | undefined> {
    checkOptions('get()', options, { signal: true })
    return (await this.getAll([key], options))[0]
  }

  async getAll(keys: readonly string[], options: Wait = {}): Promise<readonly (Entry<V> | undefined)[]> {
    checkOptions('getAll()', options, { signal: true })
    if (!Array.isArray(keys) || keys.length > KEYS_MAX)
      throw invalidArgument(`getAll() takes an array of at most ${KEYS_MAX} keys`)
    const encoded = keys.map((key) => keyOf(key))
    const entries = await this.#segment.read(encoded, options).catch(this.#rethrow)
    return entries.map((entry) => entry && this.#entryOf(entry))
  }

  async put(
    key: string,
    value: V,
    options: Wait & { ifVersion?: string | null | undefined } = {},
  ): Promise<string> {
    checkOptions('put()', options, { ifVersion: true, signal: true })
    const encoded = this.#encode(this.#form.check(value))
    return String(await this.#set(key, encoded, options))
  }

  async putAll(entries: Iterable<readonly [string, V]>, options: Wait = {}): Promise<void> {
    checkOptions('putAll()', options, { signal: true })
    const problem =
      'putAll() takes pairs of a key and a value, such as a Map or the result of Object.entries()'
    if (typeof entries?.[Symbol.iterator] !== 'function') throw invalidArgument(problem)
    const encoded = new Map<string, Buffer>()
    for (const pair of entries) {
      if (!Array.isArray(pair) || pair.length !== 2) throw invalidArgument(problem)
      keyOf(pair[0])
      encoded.set(pair[0], this.#encode(this.#form.check(pair[1])))
    }
    const put = async ([key, value]: [string, Buffer]): Promise<void> => {
      const sending = { signal: options.signal, mayBeStored: false }
      await this.#repeat(key, options, () => this.#overwrite(keyOf(key), value, sending))
    }
    const putAll = (all: Sending): Promise<void> => {
      options.signal?.throwIfAborted()
      all.mayBeStored = true
      return inParallel([...encoded], PUTS_AT_ONCE, put)
    }
    // Not all entries of a large call start at once, so later writes must wait for it.
    await abortableWrite(this.name, options.signal, async (all) =>
      encoded.size > PUTS_AT_ONCE
        ? this.#context.updates.run(this.#segment.name, () => putAll(all))
        : this.#afterPutAll(() => putAll(all)),
    ).catch(this.#rethrow)
  }

  async delete(key: string, options: Wait & { ifVersion?: string | undefined } = {}): Promise<boolean> {
    checkOptions('delete()', options, { ifVersion: true, signal: true })
    if (options.ifVersion === null)
      throw invalidArgument('The ifVersion of delete() must be a version, not null')
    return (await this.#set(key, undefined, options)) === 'deleted'
  }

  async update(
    key: string,
    change: (value: V | undefined) => V | undefined,
    options: Wait = {},
  ): Promise<V | undefined> {
    checkOptions('update()', options, { signal: true })
    const { result } = await this.#untilWritten(key, options, async (bytes, sending) => {
      const [entry] = await this.#segment.read([bytes], options)
      const given = change(entry && this.#entryOf(entry).value)
      const next = given === undefined ? undefined : this.#form.check(given)
      if (entry === undefined && next === undefined) return { result: next }
      const value = next === undefined ? undefined : this.#encode(next)
      const outcome = await this.#segment.write(
        { key: bytes, value, condition: entry?.version ?? 'absent' },
        sending,
      )
      return outcome === 'conflict' ? outcome : { result: next }
    })
    return result
  }

  async *entries(options: EntriesOptions = {}): AsyncGenerator<Entry<V>, void> {
    checkOptions('entries()', options, { prefix: true, from: true, to: true, signal: true })
    const { signal } = options
    const bounds = boundsOf(options)
    try {
      const id = await this.#segment.id({ signal })
      if (id === undefined) return
      for await (const entry of this.#segment.list(id, bounds, { signal })) {
        signal?.throwIfAborted()
        if (entry.key.toString() !== options.to) yield this.#entryOf(entry)
      }
    } catch (error) {
      this.#rethrow(error)
    }
  }

  async *watch(
    options: Wait & { prefix?: string | undefined } = {},
  ): AsyncGenerator<{ key: string; entry: Entry<V> | undefined }, void> {
    checkOptions('watch()', options, { prefix: true, signal: true })
    const signal = anyOf(this.#context.closing, options.signal)
    try {
      for await (const { key, entry } of watchTable(
        this.#context,
        this.#segment,
        boundsOf(options),
        signal,
      )) {
        signal.throwIfAborted()
        yield { key, entry: entry && this.#entryOf(entry) }
      }
    } catch (error) {
      this.#rethrow(error)
    }
  }

  async ingest(key: string, next: Next<V>, options: IngestOptions = {}): Promise<void> {
    const { ingest } = await loadIngest(this.#context.host)
    await ingest(this.stepParts, key, next, options)
  }

  async deleteTable(options: Wait = {}): Promise<boolean> {
    checkOptions('deleteTable()', options, { signal: true })
    const existed = await this.#segment.deleteTable(options).catch(this.#rethrow)
    this.#wakeWatchers()
    return existed
  }

  get stepParts(): TableParts<V> {
    return {
      context: this.#context,
      segment: this.#segment,
      check: (value) => this.#form.check(value),
      encode: (value) => this.#encode(value),
      decode: (key, bytes) => this.#decode(key, bytes),
    }
  }

  #set(
    key: string,
    value: Buffer | undefined,
    { ifVersion, signal }: Wait & { ifVersion?: string | null | undefined },
  ): Promise<Long | 'deleted' | 'absent'> {
    return this.#untilWritten(key, { signal }, async (bytes, wait) => {
      if (ifVersion === undefined) return this.#overwrite(bytes, value, wait)
      const outcome = await this.#segment.write(
        { key: bytes, value, condition: conditionOf(ifVersion) },
        wait,
      )
      if (outcome !== 'conflict') return outcome
      const problem = ifVersion === null ? 'already has an entry' : `does not have version ${ifVersion}`
      throw new MillraceError('conflict', `Key '${key}' of table ${this.name} ${problem}`, {
        stream: this.name,
      })
    })
  }

  async #overwrite(
    key: Buffer,
    value: Buffer | undefined,
    sending: Sending,
  ): Promise<Long | 'deleted' | 'absent' | 'conflict'> {
    const condition = await this.#present(key, sending)
    if (condition === 'absent' && value === undefined) return condition
    return this.#segment.write({ key, value, condition, isUnconditional: true }, sending)
  }

  /**
   * The condition for a write that has none of its own. Without one, a request that is delayed on a broken connection
   * could overwrite later writes.
   */
  async #present(key: Buffer, wait: Wait): Promise<TableCondition> {
    if (this.#isWriteOnly) return 'any'
    try {
      return (await this.#segment.read([key], wait))[0]?.version ?? 'absent'
    } catch (error) {
      if (!isSegmentError(error, 'unauthorized')) throw error
      this.#isWriteOnly = true
      return 'any'
    }
  }

  #untilWritten<R>(key: string, { signal }: Wait, attempt: Attempt<R>): Promise<R> {
    const bytes = keyOf(key)
    return abortableWrite(this.name, signal, (sending) =>
      this.#afterPutAll(() => this.#repeat(key, sending, () => attempt(bytes, sending))),
    ).catch(this.#rethrow)
  }

  #afterPutAll<R>(write: () => Promise<R>): Promise<R> {
    const { updates } = this.#context
    return updates.has(this.#segment.name) ? updates.runShared(this.#segment.name, write) : write()
  }

  /** Repeats an attempt after each conflict. This store's writes to one key take turns, so they keep their order. */
  #repeat<R>(key: string, { signal }: Wait, attempt: () => Promise<R | 'conflict'>): Promise<R> {
    const { host, updates, closing } = this.#context
    const write = async (): Promise<R> => {
      const backoff = new Backoff(host, AFTER_CONFLICT)
      for (;;) {
        signal?.throwIfAborted()
        const result = await attempt()
        if (result !== 'conflict') return result
        await backoff.wait(closing, signal)
      }
    }
    return updates.run(`${this.#segment.name}/${key}`, write).finally(() => this.#wakeWatchers())
  }

  #wakeWatchers(): void {
    for (const { segment, wake } of this.#context.tableWatchers) if (segment === this.#segment.name) wake()
  }

  /** Copies the bytes, because a codec may reuse its buffer. */
  #encode(value: V): Buffer {
    try {
      const bytes = Buffer.from(this.#form.encode(value))
      if (bytes.length <= VALUE_BYTES_MAX) return bytes
    } catch (error) {
      if (!isMillraceError(error) || error.code !== 'event-too-large') throw error
    }
    const problem = `Value too large for table ${this.name}: the limit is ${VALUE_BYTES_MAX} bytes`
    throw new MillraceError('event-too-large', problem, { stream: this.name, bytesMax: VALUE_BYTES_MAX })
  }

  #entryOf({ key: bytes, value, version }: TableEntry): Entry<V> {
    const key = bytes.toString()
    return { key, value: this.#decode(key, value.subarray(WRITE_ID_BYTES)), version: String(version) }
  }

  #decode(key: string, bytes: Buffer): V {
    try {
      return this.#form.decode(bytes, 0, bytes.length)
    } catch (cause) {
      const problem = `Cannot decode key '${key}' of table ${this.name}: ${cause instanceof Error ? cause.message : String(cause)}`
      const issues = isMillraceError(cause) ? cause.issues : undefined
      throw new MillraceError('decode', problem, { stream: this.name, issues, cause })
    }
  }

  readonly #rethrow = (error: unknown): never => {
    // The server names the limit that a request exceeds.
    throw isSegmentError(error, 'invalid')
      ? invalidArgument(error.message, error)
      : asMillraceError(error, this.name)
  }
}

function conditionOf(version: string | null): TableCondition {
  if (version === null) return 'absent'
  if (typeof version !== 'string') throw invalidArgument(`ifVersion must be a string, not ${typeof version}`)
  if (!/^\d{1,19}$/.test(version) || BigInt(version) >= 2n ** 63n) return NO_VERSION
  return Number.isSafeInteger(Number(version)) ? Number(version) : BigInt(version)
}

function boundsOf({ prefix = '', from = '', to }: EntriesOptions): KeyBounds {
  const start = keyOf(prefix, 'prefix', 0)
  // The server lists in key order only from a non-empty key.
  const lower = [Buffer.of(0), start, keyOf(from, 'bound', 0)]
  const upper = [Buffer.concat([start, ABOVE_ALL]), to === undefined ? ABOVE_ALL : keyOf(to, 'bound', 0)]
  return {
    fromKey: lower.reduce((one, other) => (one.compare(other) > 0 ? one : other)),
    toKey: upper.reduce((one, other) => (one.compare(other) < 0 ? one : other)),
  }
}
