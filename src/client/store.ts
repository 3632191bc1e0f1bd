/** The `Store` that `open` and `connect` return. */
import { withWrittenFields } from '../protocol/names.ts'
import type { Host } from '../base/host.ts'
import { LruCache } from '../base/collections/lru.ts'
import { CallsByName } from '../base/concurrency/joined-calls.ts'
import { KeyedQueue } from '../base/concurrency/queues.ts'
import { sleep } from '../base/concurrency/waiting.ts'
import type { AliasInfo } from '../protocol/admin/aliases.ts'
import type { ControllerClient } from '../protocol/controller/service.ts'
import type { MirrorStatus, SiteInfo } from '../protocol/admin/mirrors.ts'
import { parseSegmentName, segmentIdOf, writtenName } from '../protocol/names.ts'
import type { Report } from './diagnostics.ts'
import { storeClosed } from './errors.ts'
import { type Alias, aliasHandle, listAliases } from './metadata/alias.ts'
import {
  listMirrors,
  listSites,
  type Mirror,
  mirrorHandle,
  type Site,
  siteHandle,
} from './metadata/mirror.ts'
import { parseStreamName } from './metadata/stream-name.ts'
import { type LoadStallGuard, QueueWorkers } from './queue/workers.ts'
import { checkOptions } from './options.ts'
import { listStreams, resolvePrefix } from './metadata/listing.ts'
import { StreamHandle } from './stream-handle.ts'
import { KnownStore, type Remote } from './wire/known-store.ts'
import { locationOf, Locations } from './wire/locations.ts'
import { Reachability } from './wire/reachability.ts'
import { retryingController } from './wire/retrying-controller.ts'
import type { SegmentCalls, Wait } from './wire/segment-calls.ts'
import { segmentCalls } from './segment-client.ts'
import { KeyHashes } from './write/key-hashes.ts'
import { PossibleOutputs } from './write/possible-outputs.ts'
import { PlannedOutputs } from './write/planned-outputs.ts'
import { WriteQueue } from './write/write-queue.ts'
import { Tokens } from './wire/tokens.ts'
import { SlabPool } from './wire/slabs.ts'
import { type Closeable, openPool } from './context.ts'
import type { StoreContext } from './store-context.ts'
import { type Subject, subjectNamed } from './registry/subject.ts'
import { type Scope, scopeHandle } from './scope.ts'
import { SetHandle, type SetOptions, type StreamSet } from './set/set.ts'
import { type State, StateHandle, type StateOptions } from './state-handle.ts'
import { Meter, type ReaderStats, type WriterStats } from './stats.ts'
import type { StorePool } from './wire/store-pool.ts'
import type { Stream, StreamOptions } from './stream.ts'
import { type Table, TableHandle, type TableOptions } from './table-handle.ts'
import { issueToken, type TokenOptions } from './token.ts'
import type { StreamInfo } from './metadata/info.ts'
import type { Json } from './values.ts'
import { SinkPool, WriterBudget } from './write/sink-pool.ts'

/** See `StoreContext.keyedTargets`. A front end keeps a thousand sessions. */
const KEYED_SEGMENTS_MAX = { store: 16_384, session: 256 }

/** A handle to a Millrace store, returned by `open` and `connect`. Create one per process and share it. */
export interface Store extends Closeable {
  /**
   * Returns a handle to a stream. This does no I/O: by default the first write creates the stream.
   *
   * Values are stored as JSON. The compiler does not check that `T` survives JSON: a `Date` returns as a string, unless a
   * `schema` or `codec` converts it. Events that are written without a `key` keep a single order.
   *
   * @param name `scope/stream`, or just `stream` for the scope `default`. Names consist of ASCII letters, digits, `_`, `.`
   *   and `-`: up to 255 characters for the scope and 250 for the stream.
   * @throws `invalid-argument` for an invalid name or option.
   * @throws `closed` if the store is closed.
   * @example
   * ```ts
   * const orders = store.stream<Order>('shop/orders', { key: (order) => order.customer })
   * await orders.write({ customer: 'ada', total: 42 })
   * ```
   */
  stream<T = Json>(name: string, options?: StreamOptions<T>): Stream<T>
  /**
   * Lists streams, across all scopes by default. Internal streams are omitted, and so are streams whose metadata is too
   * corrupt to describe (their `info()` rejects with `data-loss`).
   *
   * @throws `unauthorized` without permission to list or describe them.
   */
  streams(options?: ListOptions): AsyncIterable<StreamInfo>
  /**
   * Returns a handle that manages an alias: a second name for a stream, which can move to another stream. This does no
   * I/O.
   *
   * @param name `scope/alias`, with the same rules as for {@link Store.stream}. No stream may have the same name.
   * @throws `invalid-argument` for an invalid name.
   * @example
   * ```ts
   * await store.alias('shop/orders').point('shop/orders-v1')
   * await store.alias('shop/orders').switch('shop/orders-v2')
   * ```
   */
  alias(name: string): Alias
  /** Lists the aliases on whose targets the caller has a permission, across all scopes by default. */
  aliases(options?: Omit<ListOptions, 'tag' | 'prefix'>): AsyncIterable<AliasInfo>
  /**
   * Returns a handle to a set: the streams of a scope that have a prefix or given tags, read as one. This does no I/O.
   *
   * @param name `scope/set`, with the same rules as for {@link Store.stream}. No stream or alias may have the name.
   * @throws `invalid-argument` for an invalid name or option.
   * @example
   * ```ts
   * const eu = store.set('shop/eu')
   * await eu.create({ prefix: 'eu-' })
   * for await (const { stream, value } of eu.read({ until: 'tail' })) console.log(stream, value)
   * ```
   */
  set<T = Json>(name: string, options?: SetOptions<T>): StreamSet<T>
  /**
   * Returns a handle to the versions of a subject in a scope's registry. The subject of a stream is `STREAM-value`, where an
   * alias stands for its present target. This does no I/O, and the stream need not exist.
   *
   * @param name `scope/subject`. The subject may contain further slashes.
   * @throws `invalid-argument` for an invalid name.
   * @example
   * ```ts
   * const problems = await store.subject('shop/orders-value').check(Order)
   * ```
   */
  subject(name: string): Subject
  /**
   * Returns a handle to a key-value table. This does no I/O: the first write creates the table. Values are stored as
   * JSON unless there is a `codec`.
   *
   * @param name `scope/table`, with the same rules as for {@link Store.stream}. A stream may have the same name.
   * @throws `invalid-argument` for an invalid name or option.
   * @example
   * ```ts
   * const stock = store.table<number>('shop/stock')
   * await stock.put('tea', 12)
   * ```
   */
  table<V = Json>(name: string, options?: TableOptions<V>): Table<V>
  /**
   * Returns a handle to a state that several processes share. This does no I/O.
   *
   * @param name The name of the stream that holds the state, as for {@link Store.stream}.
   * @throws `invalid-argument` for an invalid name or option.
   * @throws `encode` if `initial` is not plain JSON.
   * @example
   * ```ts
   * await using visits = store.state('shop/visits', { initial: 0, apply: (sum, more: number) => sum + more })
   * await visits.change(() => [1])
   * ```
   */
  state<S, C>(name: string, options: StateOptions<S, C>): State<S, C>
  /**
   * Returns a handle to the quota and usage of a scope. This does no I/O.
   *
   * @throws `invalid-argument` for an invalid name.
   */
  scope(name: string): Scope
  /**
   * Returns a handle to another store, from which this one can mirror streams. This does no I/O.
   *
   * @param name Up to 63 ASCII letters, digits and hyphens.
   * @throws `invalid-argument` for an invalid name.
   * @example
   * ```ts
   * await store.site('eu').add({ uri: 'tls://eu.example.org:9090', credentials: { token } })
   * ```
   */
  site(name: string): Site
  /** Lists the sites, sorted by name. It needs an administrator. */
  sites(options?: Wait): Promise<readonly SiteInfo[]>
  /**
   * Returns a handle that manages a mirror: a read-only copy of a stream of another site. This does no I/O.
   *
   * @param name `scope/stream`, `scope/set`, or `scope/*` for all streams of a scope.
   * @throws `invalid-argument` for an invalid name.
   * @example
   * ```ts
   * await store.mirror('shop/orders').create({ from: 'eu' })
   * ```
   */
  mirror(name: string): Mirror
  /** Lists the mirrors on which the caller has a permission, with their state and lag, across all scopes by default. */
  mirrors(options?: Omit<ListOptions, 'tag' | 'prefix'>): Promise<readonly MirrorStatus[]>
  /**
   * Issues a token that lets a browser read or write one stream, or all with a prefix, for a short time. It survives server
   * restarts. It ends early if this client's credentials expire, or if its user or API token is removed or loses the permission.
   *
   * @throws `invalid-argument` for an invalid name or option.
   * @throws `unauthorized` if this client lacks the permission, or is itself using such a token.
   * @throws `unsupported` on a Pravega server.
   * @example
   * ```ts
   * const token = await store.token({ stream: 'shop/orders', permission: 'read', ttlMs: 600_000 })
   * ```
   */
  token(options: TokenOptions): Promise<string>
  /** Returns a snapshot of this client's traffic and resource usage. It does no I/O. */
  stats(): StoreStats
  /**
   * Gives running jobs their `graceMs`, and pending writes 5 s more. Then closes all readers and writers, and disconnects.
   * Writes that are still pending reject with `closed`. An embedded store also releases its directory. Calling it again has no further effect.
   */
  close(): Promise<void>
}

/** Filters for {@link Store.streams}. */
export interface ListOptions extends Wait {
  /** Lists only this scope. A scope that does not exist has no streams. */
  readonly scope?: string | undefined
  /**
   * Lists only streams whose names start with this, such as `chat/42-`. A prefix without a slash applies to `scope`, or else to
   * the scope `default`. As in names, `_` equals `.`. A wildcard throws `invalid-argument`.
   */
  readonly prefix?: string | undefined
  /** Lists only streams with this tag, written as `name=value`, or as `name` for an empty value. */
  readonly tag?: string | undefined
}

/** The result of {@link Store.stats}. */
export interface StoreStats {
  /** Open connections to segment stores. */
  readonly connections: number
  /** Requests to segment stores that await a response, not counting reads and appends of events. */
  readonly calls: number
  /** Bytes of events that are written but not yet durable, including an 8-byte header each. */
  readonly pendingBytes: number
  /** Bytes allocated for the buffers that hold pending events or are still being sent. */
  readonly writeBufferBytes: number
  /** Readers, writers and transactions that are still open. */
  readonly open: number
  /** Totals of all writes to streams since the store was opened: by writers, by `write` calls and in transactions. */
  readonly writes: WriterStats
  /** Totals of all readers since the store was opened. */
  readonly reads: ReaderStats
  /** Storage engine metrics. Undefined unless this process owns the data directory. */
  readonly engine?: EngineStats | undefined
}

/** Metrics of the storage engine that runs in this process. */
export interface EngineStats {
  /** Number of log fsyncs since this process started the engine. */
  readonly syncs: number
  /** Bytes waiting to be written to the log. */
  readonly queuedBytes: number
  /** Bytes in the block cache. */
  readonly memoryBytes: number
  /** Capacity of the block cache, in bytes. */
  readonly memoryBytesMax: number
  /** The longest event-loop delay since the previous `stats()` call, in milliseconds. */
  readonly loopDelayMsMax: number
}

export interface StoreParts {
  readonly host: Host
  /** Closed with the store. */
  readonly controller: ControllerClient
  /** Whether the client authenticates, and so needs delegation tokens for segment stores. */
  readonly hasCredentials?: boolean | undefined
  /** For a client that reaches its store by an address, at which another store can appear. */
  readonly remote?: Remote | undefined
  readonly report?: Report | undefined
  readonly engineStats?: (() => EngineStats | undefined) | undefined
  /** Replaces the keep-alive interval of all connections. */
  readonly keepAliveMs?: number | undefined
  /** Lets many clients in one process share these, which keep megabytes while they are idle. */
  readonly caches?: Pick<StoreContext, 'slabs' | 'keyHashes'> | undefined
  /** For front ends. The writes of different requests have no order, so one must not wait for another. */
  readonly hasManyCallers?: boolean | undefined
  readonly writerBudget?: WriterBudget | undefined
  readonly loadStallGuard?: LoadStallGuard | undefined
  /** Called last when the store closes. */
  readonly onClose?: (() => Promise<void>) | undefined
}

/** Short enough that readers reconnect before their peers declare them dead (`SILENT_MS` in heartbeats.ts). */
const GROUP_KEEP_ALIVE_MS = 1000

/** How long `close` waits for pending writes, and then for the writers' last times. */
const CLOSE_MS_MAX = 5000
const CLOSE_STEP_MS = 5

/** Connects lazily, on the first call. */
export function createStore(parts: StoreParts): Store {
  return new StoreHandle(parts)
}

/** For front ends, which need more than the public API offers. `store` must come from `createStore`. */
export function contextOf(store: Store): StoreContext {
  return StoreHandle.contextOf(store as StoreHandle)
}

class StoreHandle implements Store {
  readonly #parts: StoreParts
  readonly #closing: AbortController = new AbortController()
  readonly #context: StoreContext
  #closed: Promise<void> | undefined

  constructor(parts: StoreParts) {
    const { host, keepAliveMs } = parts
    const report: Report = (diagnostic) => parts.report?.(withWrittenFields(diagnostic))
    const closing = this.#closing.signal
    const known = new KnownStore(parts.controller, report, parts.remote)
    const controller = retryingController({ host, controller: known.controller, closing, known })
    const tokens = parts.hasCredentials === true ? new Tokens(host.clock, controller) : undefined
    const locations = new Locations(async (segment, { signal }) => {
      // A mirror also reads Kafka's order logs. Each is named after a segment, and is in its container.
      const { scope, stream, number, epoch } = parseSegmentName(segment.replace(/#kafka\.\w+$/, ''))
      const segmentId = segmentIdOf({ number, epoch })
      const uri = await controller.getURI({ streamInfo: { scope, stream }, segmentId }, { signal })
      return locationOf(uri, host.clock)
    })
    this.#parts = parts
    const pools = new Set<StorePool>()
    const reachability = new Reachability(host.clock, report, () =>
      controller.getControllerServerList({}).then(
        ({ nodeURI }) => nodeURI.length > 1,
        () => false,
      ),
    )
    const byEra = new WeakMap<AbortSignal, SegmentCalls>()
    const poolParts = { host, report, pools, tokens, reachability, known, keepAliveMs }
    const callPool = openPool(poolParts)
    this.#context = {
      host,
      controller,
      controllerOnce: known.controller,
      known,
      segments: segmentCalls({ host, locations, pool: callPool }),
      segmentsIn(era) {
        return byEra.getOrInsertComputed(era, () => segmentCalls({ host, locations, pool: callPool, era }))
      },
      locations,
      pools,
      callPool,
      groupPool: openPool({ ...poolParts, keepAliveMs: keepAliveMs ?? GROUP_KEEP_ALIVE_MS }),
      appendPool: openPool(poolParts),
      keepAliveMs,
      reachability,
      tokens,
      slabs: parts.caches?.slabs ?? new SlabPool(),
      keyHashes: parts.caches?.keyHashes ?? new KeyHashes(),
      report,
      writes: new Meter(),
      reads: new Meter(),
      closing,
      sharedSinks: new SinkPool(host, parts.writerBudget ?? new WriterBudget()),
      writeQueue: new WriteQueue(),
      hasManyCallers: parts.hasManyCallers === true,
      writerTimes: new Set(),
      idleAuthors: [],
      writesInDoubt: new Set(),
      keyedTargets: new LruCache(
        parts.hasManyCallers ? KEYED_SEGMENTS_MAX.session : KEYED_SEGMENTS_MAX.store,
      ),
      updates: new KeyedQueue(),
      joined: new CallsByName(host.clock),
      open: new Set(),
      sharedReads: new Map(),
      tableWatchers: new Set(),
      plannedOutputs: new PlannedOutputs(),
      possibleOutputs: new PossibleOutputs(),
      queueWorkers: new QueueWorkers(host.clock, parts.loadStallGuard),
      sinks: new Set(),
    }
  }

  static contextOf(store: StoreHandle): StoreContext {
    return store.#context
  }

  stream<T = Json>(name: string, options: StreamOptions<T> = {}): Stream<T> {
    this.#closing.signal.throwIfAborted()
    const handle = new StreamHandle(this.#context, parseStreamName(name), options)
    if (!this.#context.hasManyCallers) this.#context.possibleOutputs.add(handle.name)
    return handle
  }

  streams(options: ListOptions = {}): AsyncIterable<StreamInfo> {
    this.#closing.signal.throwIfAborted()
    checkOptions('streams()', options, { scope: true, prefix: true, tag: true, signal: true })
    const { tag, signal } = options
    return listStreams(this.#context, { ...resolvePrefix(options), tag, signal })
  }

  alias(name: string): Alias {
    this.#closing.signal.throwIfAborted()
    return aliasHandle(this.#context.controller, name)
  }

  aliases(options: Omit<ListOptions, 'tag' | 'prefix'> = {}): AsyncIterable<AliasInfo> {
    this.#closing.signal.throwIfAborted()
    checkOptions('aliases()', options, { scope: true, signal: true })
    return listAliases(this.#context.controller, options)
  }

  set<T = Json>(name: string, options: SetOptions<T> = {}): StreamSet<T> {
    this.#closing.signal.throwIfAborted()
    return new SetHandle(this.#context, parseStreamName(name), options)
  }

  subject(name: string): Subject {
    this.#closing.signal.throwIfAborted()
    return subjectNamed(this.#context.controller, name)
  }

  table<V = Json>(name: string, options: TableOptions<V> = {}): Table<V> {
    this.#closing.signal.throwIfAborted()
    const { scope, stream } = parseStreamName(name, 'key-value table')
    return new TableHandle(this.#context, { scope, name: writtenName(stream) }, options)
  }

  state<S, C>(name: string, options: StateOptions<S, C>): State<S, C> {
    this.#closing.signal.throwIfAborted()
    return new StateHandle(this.#context, parseStreamName(name), options)
  }

  scope(name: string): Scope {
    this.#closing.signal.throwIfAborted()
    return scopeHandle(this.#context.controller, name)
  }

  site(name: string): Site {
    this.#closing.signal.throwIfAborted()
    return siteHandle(this.#context.controller, name)
  }

  sites(options: Wait = {}): Promise<readonly SiteInfo[]> {
    return listSites(this.#context.controller, options)
  }

  mirror(name: string): Mirror {
    this.#closing.signal.throwIfAborted()
    return mirrorHandle(this.#context.controller, name)
  }

  async mirrors(options: Omit<ListOptions, 'tag' | 'prefix'> = {}): Promise<readonly MirrorStatus[]> {
    checkOptions('mirrors()', options, { scope: true, signal: true })
    return listMirrors(this.#context.controller, { scope: options.scope }, options)
  }

  token(options: TokenOptions): Promise<string> {
    return issueToken(this.#context.controller, options)
  }

  stats(): StoreStats {
    const { callPool, pools, sinks, open, slabs, writes, reads } = this.#context
    let connections = 0
    for (const pool of pools) connections += pool.connections
    let pendingBytes = 0
    for (const { bytes } of sinks) pendingBytes += bytes
    return {
      connections,
      calls: callPool.waiting,
      pendingBytes,
      writeBufferBytes: slabs.pinnedBytes,
      open: open.size,
      writes: writes.writerStats(pendingBytes),
      reads: reads.readerStats(),
      engine: this.#parts.engineStats?.(),
    }
  }

  close(): Promise<void> {
    this.#closed ??= this.#close()
    return this.#closed
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #close(): Promise<void> {
    const { pools, open, sinks, queueWorkers } = this.#context
    const draining = queueWorkers.drain()
    if (draining !== undefined) await draining
    queueWorkers.stop()
    await this.#finishWork()
    const { writerTimes } = this.#context
    if (writerTimes.size > 0) await Promise.all([...writerTimes].map((time) => time.close(CLOSE_MS_MAX)))
    this.#closing.abort(storeClosed())
    queueWorkers.guard?.close()
    this.#context.sharedSinks.close()
    for (const sink of sinks) sink.close()
    // A writer reports failed events from its own `close`, not from the store's.
    await Promise.allSettled([...open].map((closeable) => closeable.close()))
    for (const pool of pools) pool.close()
    await this.#parts.controller.close()
    await this.#parts.onClose?.()
  }

  /** Gives writes that the application did not await, and running jobs, a chance to finish. */
  async #finishWork(): Promise<void> {
    const { clock } = this.#parts.host
    const startMs = clock.monotonicMs()
    const { writeQueue, updates, queueWorkers } = this.#context
    const isPending = (): boolean =>
      this.stats().pendingBytes > 0 || !writeQueue.isEmpty || updates.busy > 0 || queueWorkers.isBusy
    while (isPending() && clock.monotonicMs() - startMs < CLOSE_MS_MAX) await sleep(clock, CLOSE_STEP_MS)
  }
}
