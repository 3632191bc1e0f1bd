/**
 * The controller implements Pravega's ControllerService. All metadata lives in tables of the segment store and memory
 * is only a cache, so the controller can crash at any point and the next one resumes its work.
 *
 * A store has one controller at a time. The lock on the data directory ensures that, and in a cluster the roster does.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { Clock, Host } from '../base/host.ts'
import { orAborted, pause } from '../base/concurrency/waiting.ts'
import { isSegmentError, type SegmentCalls } from '../client/wire/segment-calls.ts'
import { accountOf } from '../protocol/access/identity.ts'
import { CALLS, subjectOf } from '../protocol/controller/calls.ts'
import type { NodeService, PaceReport } from '../protocol/controller/admin.ts'
import {
  CALL_ID,
  type CallContext,
  callByName,
  ControllerError,
  type ControllerService,
  type RpcName,
  serviceOf,
} from '../protocol/controller/service.ts'
import type { RetentionPolicy } from '../protocol/controller/messages.ts'
import type { HeldRange, TopicCall, TopicCalls, TopicLeaders } from '../protocol/kafka/topics.ts'
import { parseScopedName, type StreamName, userStreamOf } from '../protocol/names.ts'
import type { TakeKeys } from '../protocol/segment/keyed-append.ts'
import { checkedKeys } from './requests.ts'
import type { MirrorStatus } from '../protocol/admin/mirrors.ts'
import type { ScalingProblem } from '../protocol/admin/scaling-problems.ts'
import type { ScopeUsage } from '../protocol/admin/tenants.ts'
import type { DefaultKind } from '../protocol/admin/policy.ts'
import { Aliases } from './aliases/aliases.ts'
import { type AutoScaleEvent, AutoScaler, type LoadSource } from './autoscale/auto-scaler.ts'
import { rememberedStreams, SCALED_STREAMS_TABLES } from './autoscale/remembered-streams.ts'
import { canShrink, scalableStreams } from './autoscale/scalable-streams.ts'
import { type AutoScaleSettings, autoScaleSettings } from './autoscale/settings.ts'
import { groupCalls } from './calls/groups.ts'
import { processingCalls } from './calls/processing.ts'
import { tableCalls } from './calls/tables.ts'
import { topicCalls } from './calls/topics.ts'
import { transactionCalls } from './calls/transactions.ts'
import { watermarkCalls } from './calls/watermarks.ts'
import { toControllerError } from './calls/failures.ts'
import { Expirer } from './expiry/expirer.ts'
import { MirrorLedger } from './expiry/mirror-ledger.ts'
import { GROUP_CODEC } from './group/record.ts'
import { creatingIfMissing } from './calls/create-if-missing.ts'
import { ResponseCache } from './calls/response-cache.ts'
import { Groups } from './group/groups.ts'
import { type Caller, KeyedQueue } from '../base/concurrency/queues.ts'
import type { Tasks } from '../base/concurrency/tasks.ts'
import { RECORD_CACHE_BYTES } from './limits.ts'
import { lazyMirrors, type Mirroring, type SiteOptions } from './mirroring.ts'
import { chainOf, streamsBefore } from './names/chain.ts'
import { Names, NAMES_CODEC } from './names/names.ts'
import { everyName, type NameOverview } from './name-overview.ts'
import { type Call, type ResolverParts, resolving, streamsOf } from './names/resolver.ts'
import { aliasKind } from './names/through-alias.ts'
import { Catalog, QUEUE_CODEC } from './queue/catalog.ts'
import { queueHolds } from './queue/holds.ts'
import { StaleTables } from './records/stale-tables.ts'
import { withBatching } from './records/batched-tables.ts'
import { withThrottledWrites } from './records/throttled-writes.ts'
import { Records } from './records/records.ts'
import { scopeCalls } from './calls/scopes.ts'
import { withReplication } from './records/replicated-tables.ts'
import { unlessCorrupt } from './records/fallback-tables.ts'
import { lazyRegistry } from './registry/lazy.ts'
import { Holds } from './retention/holds.ts'
import { retainableStreams } from './retention/retainable-streams.ts'
import { RETAINED_STREAMS_TABLES, retainedStreams } from './retention/retained-streams.ts'
import { type GrowthSource, Retainer, type RetentionEvent } from './retention/retainer.ts'
import { isSharedTable, SCOPE_CODEC, Scopes, SCOPES_TABLE } from './scopes.ts'
import { segmentQueries, type Endpoints } from './calls/segments.ts'
import { streamCalls } from './calls/streams.ts'
import { Sets } from './sets/sets.ts'
import { setKind } from './sets/through-set.ts'
import type { StreamRecord } from './stream/lifecycle.ts'
import { type FirstWrite, LostHistory } from './stream/lost-history.ts'
import { PostponedWork } from './stream/postponed-work.ts'
import { type HistoryLimits, StreamRecords } from './stream/records.ts'
import type { ScopeMemory, Volume } from './stream/segment-budget.ts'
import { type ScopeTable, Streams } from './stream/streams.ts'
import { Subscribers } from './stream/subscribers.ts'
import { Tombstones } from './stream/tombstones.ts'
import { tenantCalls } from './calls/tenants.ts'
import { TABLE_CODEC } from './table/record.ts'
import { Tables } from './table/tables.ts'
import { type TenantOptions, Tenants, type TenantEnv } from './tenant/tenants.ts'
import { topicOf } from './topics.ts'
import type { KeyUsage } from './transaction/key-budget.ts'
import { type TransactionLimits, transactionLimits } from './transaction/lifecycle.ts'
import { Transactions } from './transaction/transactions.ts'
import { Watermarks } from './watermark/watermarks.ts'

interface StoreTime {
  now(): number
  ageOf(ms: number): number
  /** See `retainableStreams`. */
  soonest(inMs: number): number
}

export interface ControllerOptions extends Endpoints {
  readonly host: Host
  /** Access to the segments and tables of the store. */
  readonly segments: SegmentCalls
  /** How many containers the store has. */
  readonly containers: number
  /** See `SegmentStore.era`. */
  readonly era?: () => number
  /** See `SegmentStore.mayHaveLostWrites`. */
  readonly mayHaveLostWrites?: () => boolean
  /** See `SegmentStore.rollbackVersion`. */
  readonly rollbackVersion?: number | undefined
  /** Returns false if no container is corrupt, which lets the controller skip its health probes. */
  readonly mayHaveCorruption?: () => boolean
  /** Whether a table exists, without a request. If absent, watermarks and the expiry of keys resume only with use. */
  readonly hasTable?: (table: string) => boolean
  /** Default: Pravega's limits. */
  readonly transactions?: Partial<TransactionLimits>
  /** How other sites know this store, and how it connects to them. */
  readonly sites: SiteOptions
  /** Loads the broker. If absent, no topic holds events. */
  readonly leaders?: (() => Promise<TopicLeaders>) | undefined
  /** If absent, streams scale only on request. */
  readonly autoScaling?: {
    readonly loads: LoadSource
    readonly settings?: Partial<AutoScaleSettings> | undefined
    readonly onEvent?: (event: AutoScaleEvent) => void
  }
  /** Called when `expireAfterMs` has deleted a stream. */
  readonly onExpired?: (name: StreamName) => void
  /** Retention, expiry and auto-scaling change nothing. They still record what a later controller needs. */
  readonly isRescue?: boolean | undefined
  /** If absent, retention policies are stored but not enforced. */
  readonly retention?: {
    readonly growth: GrowthSource
    /** The default policy for new streams. */
    readonly ofNew?: () => RetentionPolicy | undefined
    readonly onEvent?: (event: RetentionEvent) => void
  }
  /** Default: `metadata`. */
  readonly defaultKind?: DefaultKind | undefined
  /** Gets the failures of background work. */
  readonly tasks: Tasks
  /** Reports failures of calls that the caller did not cause, and corruption found at startup. */
  readonly onFailure?: (failure: { rpc: RpcName | 'start'; error: unknown }) => void
  /** Store time, which is monotonic. Default: the wall clock. */
  readonly time?: StoreTime
  /** If absent, the volume is never full. */
  readonly volume?: Volume
  /** Whether the store has an archive. Clients ask for the bytes in each tier only then. */
  readonly hasArchive?: boolean
  /** A node of a cluster has only scratch space, so every stream must be archived. */
  readonly isCluster?: boolean
  /** Deletes the segments that clients created in a scope without the controller. Omit it if there can be none. */
  readonly deleteAllIn?: (scope: string) => Promise<unknown>
  /** Lists the tables of `store.table()`, which clients create without the controller. Omit it if there can be none. */
  readonly tablesIn?: (scope: string) => Promise<readonly string[]>
  /** If absent, scopes may have any number of streams and transactions. */
  readonly memory?: ScopeMemory
  /** For tests. */
  readonly history?: HistoryLimits | undefined
  /** Called with `scope/stream` once a scale is stored, whatever its cause. */
  readonly onScale?: ((stream: string) => void) | undefined
  /** If absent, no bytes are counted, and only the quotas on streams and segments are enforced. */
  readonly tenants?: TenantOptions
}

/** The options that differ between one machine and a cluster. */
export interface ControllerEnv
  extends Endpoints,
    Required<
      Pick<
        ControllerOptions,
        'segments' | 'volume' | 'memory' | 'mayHaveCorruption' | 'hasTable' | 'tablesIn' | 'deleteAllIn'
      >
    > {
  readonly loads: LoadSource
  readonly growth: GrowthSource
  readonly tenants: TenantEnv
  readonly isCluster?: boolean
}

/** Current load of the controller. When it is idle, only open transactions are counted. */
export interface ControllerStats {
  /** Calls and background tasks in flight. */
  readonly calls: number
  /** Scopes, streams, groups and transactions with a running or queued change. */
  readonly changes: number
  /** Transactions that are not finished. */
  readonly transactions: number
  /** Open transactions, whose leases can expire. */
  readonly leases: number
  /** Writers that have noted a time, and have not been forgotten. */
  readonly watermarkWriters: number
}

export interface Controller {
  readonly service: ControllerService
  /** The same calls for streams only. Wrap them in authorization, and the result in `resolving`. */
  readonly unresolved: ControllerService
  /** Makes a service that passes its calls on to `unresolved` accept aliases and sets. */
  resolving(service: ControllerService): ControllerService
  stats(): ControllerStats
  /** The scopes that have settings, with their usage as of the last check. */
  tenants(): readonly ScopeUsage[]
  /** The state of every mirror, from memory. */
  mirrors(): readonly MirrorStatus[]
  /** Why auto-scaling leaves segments over their target, from memory. */
  scalingProblems(): Iterable<StreamName & ScalingProblem>
  /** The scopes that have idempotency keys, from memory. */
  keyUsage(): readonly KeyUsage[]
  /** The aliases and sets of all scopes. */
  names(): AsyncIterable<NameOverview>
  /**
   * Resumes the work of the previous controller, which the first call would otherwise trigger. Retries until the store
   * is reachable. Resolves when the work has started or the controller is closed. Never rejects.
   */
  start(): Promise<void>
  /**
   * Executes work that earlier controllers postponed for corrupt containers that have since been repaired. Do not serve
   * writers before this resolves: a writer could append to a segment that the stream has already replaced, and those
   * events would be lost or reordered. It also publishes the rules of tenants.
   *
   * Failed work is retried later. Resolves after the first attempt, or after 10 s, because on a full disk the work may
   * depend on clients freeing space. Never rejects.
   */
  catchUp(): Promise<void>
  /** Creates a segment of an open transaction, for its first writer. For a stream's own segment, see `Streams.leaveLostHistory`. */
  prepareSegment(segment: string, write?: FirstWrite): Promise<void>
  /** For the segment store of a single server. */
  readonly takeKeys: TakeKeys
  /** For Kafka's brokers. */
  readonly topics: TopicCall
  /** Precedes the shutdown of a single server. See `Expirer.finishOverdue`. */
  finishExpiry(): Promise<void>
  /** Interrupts scope deletions so that in-flight calls end soon. The next controller resumes them. */
  interrupt(): void
  /** Rejects new calls and resolves when in-flight calls have ended. To abort those, close `segments` first. */
  close(): Promise<void>
}

export function createController(options: ControllerOptions): Controller {
  const { host, onFailure = (): void => undefined } = options
  const tasks = options.tasks.child()
  const interrupting = new AbortController()
  const interrupt = (): void =>
    interrupting.abort(new ControllerError('unavailable', 'The controller is closed'))
  const parts = {
    ...options,
    tasks,
    onFailure,
    closing: interrupting.signal,
    service: (): ControllerService => unresolved,
  }
  const callers = new AsyncLocalStorage<Caller>()
  const queue = new KeyedQueue(() => callers.getStore())
  const assembled = assemble(parts, queue)
  const { scopes, streams, transactions, watermarks, resolver, tenants } = assembled
  const { autoScaler, retainer, sets, expirer, mirrors, calls, topics } = assembled
  const responses = new ResponseCache()
  /** A separate cache, because hundreds of commits per second would evict every other response. */
  const commitResponses = new ResponseCache()
  let prepared: Promise<void> | undefined
  let caughtUp: Promise<void> | undefined

  function catchUp(): Promise<void> {
    if (caughtUp === undefined) {
      const tried = new AbortController()
      caughtUp = pause(host.clock, CATCH_UP_MS_MAX, tried.signal, { weak: true })
      const attempt = async (): Promise<void> => {
        const done = await Promise.allSettled([streams.executor.resume(), tolerateCorruption(tenants.load())])
        tried.abort()
        for (const each of done) if (each.status === 'rejected') throw each.reason
      }
      void resume('postponed work', attempt)
    }
    return caughtUp
  }

  /** Runs once. After a failure, the next call tries again. */
  function prepare(): Promise<void> {
    prepared ??= prepareOnce().catch((error: unknown) => {
      prepared = undefined
      throw error
    })
    return prepared
  }

  async function prepareOnce(): Promise<void> {
    // Begun together, the tables of a new store share one write to the log.
    if (options.hasTable?.(SCOPES_TABLE) === false)
      tasks.track(assembled.tombstones.prepare()).catch(() => undefined)
    const steps = [scopes.prepare(), catchUp(), tolerateCorruption(transactions.unfinished.load())]
    const done = await Promise.allSettled(steps)
    for (const each of done) if (each.status === 'rejected') throw each.reason
    transactions.resume()
    void resume('scopes', () => unlessCorrupt(scopes.resume()))
  }

  /** Reports corruption instead of failing startup, so that it affects only the streams that need the table. */
  async function tolerateCorruption(work: Promise<void>): Promise<void> {
    try {
      await work
    } catch (error) {
      const mapped = toControllerError(error)
      if (!(mapped instanceof ControllerError) || mapped.code !== 'data-loss') throw error
      onFailure({ rpc: 'start', error: mapped })
    }
  }

  async function start(): Promise<void> {
    if (!options.isRescue) autoScaler?.start({ isUnused: !mayHaveAny(SCALED_STREAMS_TABLES) })
    await resume('metadata', prepare)
    retainer?.start({ isUnused: !mayHaveAny(RETAINED_STREAMS_TABLES) })
    if (!options.isRescue) expirer.start()
    void resume('sets', () => tolerateCorruption(sets.resume()))
    void resume('mirrors', () => tolerateCorruption(mirrors.resume()))
    await resume('watermarks', () => tolerateCorruption(watermarks.resume()))
  }

  /** A corrupt container may have lost a table. */
  function mayHaveAny(tables: readonly string[]): boolean {
    if (options.mayHaveCorruption?.() !== false) return true
    return tables.some((table) => options.hasTable?.(table) !== false)
  }

  /** A controller that is stopping leaves the work to the next one. */
  function resume(part: string, work: () => Promise<unknown>): Promise<void> {
    return tasks.retry({ name: 'startup', part }, RETRIES, () =>
      work().catch((error: unknown) => {
        if (!isSegmentError(error, 'closed') && !interrupting.signal.aborted) throw toControllerError(error)
      }),
    )
  }

  async function serve<T>(rpc: RpcName, context: CallContext, work: () => Promise<T>): Promise<T> {
    const { signal } = context
    const caller: Caller = { signal }
    try {
      const { servedBy } = CALLS[rpc]
      // Addresses and tokens are available even if the store is unreachable.
      if (servedBy !== 'roster' && servedBy !== 'guard') await prepare()
      return await callers.run(caller, work)
    } catch (error) {
      // A retry of this call may be waiting for it on another connection. Return a retryable error.
      if (signal?.aborted === true && error === signal.reason)
        throw new ControllerError('unavailable', 'The call was given up before it began')
      const mapped = toControllerError(error)
      if (!(mapped instanceof ControllerError) || NOT_CAUSED_BY_CALLER.has(mapped.code))
        onFailure({ rpc, error: mapped })
      throw mapped
    } finally {
      // Timers and background work started by the call must not be cancelled with it.
      caller.signal = undefined
    }
  }

  const unresolved = serviceOf(async (rpc, request, context) => {
    tasks.signal.throwIfAborted()
    if (context.signal?.aborted === true) throw cancelled(context.signal)
    const cache = rpc === 'commitTransaction' ? commitResponses : responses
    // Deduplicate only non-idempotent calls. A listing may reuse its id, and would get the first page forever.
    const id = CALLS[rpc].retry === 'with-id' ? context.metadata?.[CALL_ID] : undefined
    // Include the RPC and its resource in the key, so that a reused id cannot return another call's response.
    const call = id === undefined ? undefined : [rpc, subjectOf(rpc, request), id].join(' ')
    const answer = cache.answer(
      call,
      () => tasks.track(serve(rpc, context, () => callByName(calls, { rpc, request, context }))),
      accountOf(context.identity),
    )
    return orCancelled(answer, context)
  })

  async function readNames<T>({ rpc, context }: Call, work: () => Promise<T>): Promise<T> {
    tasks.signal.throwIfAborted()
    return orCancelled(tasks.track(serve(rpc, context, () => prepare().then(work))), context)
  }

  const withNames: Controller['resolving'] = (guarded) =>
    creatingIfMissing(resolving(guarded, resolver, readNames))

  return {
    service: withNames(unresolved),
    unresolved,
    resolving: withNames,
    stats: () => ({
      calls: tasks.running,
      changes: queue.busy,
      watermarkWriters: watermarks.writers,
      ...transactions.unfinished.stats(),
    }),
    tenants: () => tenants.all(),
    mirrors: () => mirrors.statuses(),
    scalingProblems: () => autoScaler?.problems() ?? [],
    keyUsage: () => transactions.outcomes.keys.budget.usage(),
    names: () => everyName({ scopes, streams, names: resolver.names }),
    start,
    catchUp,
    topics: (async (name, request) => {
      tasks.signal.throwIfAborted()
      // The broker shares one answer among its requests, so the mirror's call that has led here must not cancel it.
      const call = (): Promise<object> => topics[name](request as never)
      return tasks
        .track(prepare().then(() => callers.run({ signal: undefined }, call)))
        .catch((error: unknown) => {
          throw toControllerError(error)
        })
    }) as TopicCall,
    async prepareSegment(segment, write = { isEvents: false }) {
      tasks.signal.throwIfAborted()
      const name = userStreamOf(segment)
      const work = async (): Promise<void> => {
        if (name === undefined) return transactions.createSegment(segment, write.issuer)
        const { scope, name: stream } = parseScopedName(name)
        const open = await scopes.find(scope)
        if (open !== undefined) await streams.leaveLostHistory(open, stream, write)
      }
      await tasks.track(prepare().then(work))
    },
    takeKeys: async (name, keys, store) =>
      !tasks.signal.aborted &&
      tasks.track(transactions.keyedAppends.takeKeys(prepare(), name, checkedKeys(keys), store)),
    finishExpiry: async () => (options.isRescue ? undefined : expirer.finishOverdue()),
    interrupt,
    async close() {
      interrupt()
      const closed = tasks.close(interrupting.signal.reason)
      const running = [transactions, watermarks, tenants, autoScaler, retainer, sets, expirer, mirrors]
      await Promise.allSettled([closed, ...running.map(async (part) => part?.close())])
    },
  }
}

const RETRIES = { delayMsMin: 100, delayMsMax: 60_000, growth: 2 }
const CATCH_UP_MS_MAX = 10_000

/** Codes of failures that the caller did not cause. */
const NOT_CAUSED_BY_CALLER: ReadonlySet<string> = new Set([
  'internal',
  'data-loss',
  'resource-exhausted',
  'unknown',
])

const NO_LIMIT: ScopeMemory = { add: () => undefined, shortage: () => undefined }
const UNMEASURED: TenantEnv = { measure: async () => [], publish: async () => undefined }
const NEVER_FULL: Volume = {
  isDiskFull: false,
  measure: () => Promise.resolve(),
  mayGrow: () => true,
  takesSmallChanges: true,
}

interface Assembly {
  readonly tombstones: Tombstones
  readonly streams: Streams
  readonly transactions: Transactions
  readonly watermarks: Watermarks
  readonly scopes: Scopes
  readonly resolver: ResolverParts
  readonly tenants: Tenants
  readonly autoScaler: AutoScaler | undefined
  readonly retainer: Retainer | undefined
  readonly sets: Sets
  readonly expirer: Expirer
  readonly mirrors: Mirroring
  readonly calls: Omit<ControllerService, keyof NodeService | 'createStreamToken' | 'createPrefixToken'>
  readonly topics: TopicCalls
}

/**
 * Constructs the parts from the bottom up, in the order of their imports (`ORDERS` in scripts/tidy.ts). A part reaches a
 * later one through a callback. No constructor sends a request or starts a timer.
 */
function assemble(
  options: ControllerOptions & {
    onFailure: NonNullable<ControllerOptions['onFailure']>
    closing: AbortSignal
    service: () => ControllerService
  },
  queue: KeyedQueue,
): Assembly {
  const {
    host,
    containers,
    tasks,
    closing,
    hasTable,
    service,
    leaders,
    memory = NO_LIMIT,
    volume = NEVER_FULL,
  } = options
  const { sites, autoScaling, retention } = options
  const { random, clock } = host
  const time = options.time ?? wallTime(clock)
  const stale = new StaleTables({ segments: options.segments, random, containers })
  const throttled = withThrottledWrites(options.segments, () => volume.isDiskFull)
  const segments = withReplication(throttled, { random, containers, stale, isReplicated: isSharedTable })
  const stored = { segments, random, containers }
  const batched = { ...stored, segments: withBatching(segments) }
  const cacheBytesMax = RECORD_CACHE_BYTES
  const onFailure = ({ rpc, error }: { rpc: RpcName; error: unknown }): void =>
    options.onFailure({ rpc, error: toControllerError(error) })
  const tombstones = new Tombstones({ ...batched, clock, tasks }, { cacheBytesMax: cacheBytesMax / 16 })
  const postponed = new PostponedWork({ ...stored, clock })
  const streams: Streams = new Streams({
    containers,
    segments,
    clock,
    queue,
    records: new StreamRecords(batched, {
      cacheBytesMax: cacheBytesMax * (11 / 16),
      limits: options.history,
    }),
    tombstones,
    postponed,
    subscribers: new Subscribers(stored, {
      clock,
      cacheBytesMax: cacheBytesMax / 16,
      stale,
      isMissing: (table) => options.mayHaveCorruption?.() === false && options.hasTable?.(table) === false,
      findAll: (stream) => scopes.subscribersOf(stream),
    }),
    volume,
    mayHaveCorruption: options.mayHaveCorruption,
    lostHistory: new LostHistory({
      segments: options.segments,
      clock,
      random,
      restoredEra: () => (options.mayHaveLostWrites?.() ? options.era?.() : undefined),
    }),
    memory,
    isNameTaken: async (open, name) => (await names.find(open, name)) !== undefined,
    isOpen: async ({ scope, table }): Promise<boolean> => (await scopes.open(scope))?.table === table,
    namedRoles: async (...call) => ({
      ...(await aliases.rolesOf(...call)),
      ...(await sets.rolesOf(...call)),
    }),
    removeQueues: (...call) => queues.removeStream(...call),
    tenants: (): Tenants => tenants,
    sets: {
      defaultExpiry: (...call) => sets.defaultExpiry(...call),
      withPolicy: (...call) => sets.withPolicy(...call),
      onChange: (...call) => sets.onChange(...call),
    },
    topics: {
      drain: async (name, record, how) => (await leaders?.())?.drain(topicOf(name, record), how) ?? true,
      countJobs: async (name, record, how) => (await leaders?.())?.countJobs(topicOf(name, record), how),
      growthProblem: async (name, record) => (await leaders?.())?.growthProblem(topicOf(name, record)),
      mayCommit: (name) => barrier.mayCommit(name),
      pauseForGrowth: (name, grow) => barrier.pauseForGrowth(name, grow),
    },
    onScale: options.onScale,
    scaling: {
      canShrink,
      remember: async (name) => autoScaler?.remember(name),
      watch: (name) => autoScaler?.watch(name),
      onDeleted: (name) => autoScaler?.onDeleted(name),
    },
    expiry: () => expirer,
    retention: {
      remember: async (name) => retainer?.remember(name),
      onChange: (name, what) => retainer?.onChange(name, what),
    },
  })
  const findScope = (scope: string): Promise<ScopeTable | undefined> => scopes.find(scope)
  const transactions: Transactions = new Transactions(
    {
      ...stored,
      clock,
      time,
      queue,
      streams,
      memory,
      findScope,
      hasTable,
      isCluster: options.isCluster,
      format: sites.format,
      streamsBefore: (open, stream) => streamsBefore(streams, open, stream),
      noteTimes: (name, times) => watermarks.noteCommits(name, times),
      era: options.era,
      closing,
      tasks: tasks.child(),
    },
    transactionLimits(options.transactions),
  )
  const { barrier } = transactions
  // Clients read a table's record only when they open the table, so a cache would save little.
  const tableRecords = new Records(stored, { codec: TABLE_CODEC, cacheBytesMax: 0 })
  const tables = new Tables({
    segments,
    queue,
    tombstones,
    postponed,
    records: tableRecords,
    capacity: streams,
  })
  const heldIn = async (name: StreamName, record: StreamRecord): Promise<HeldRange[]> =>
    (await leaders?.())?.held(topicOf(name, record)) ?? []
  const watermarks = new Watermarks({
    segments,
    tasks: tasks.child(),
    streams,
    memory,
    volume,
    findScope,
    hasTable,
    heldIn,
    onFailure,
  })
  const openScope = (scope: string): Promise<ScopeTable | undefined> => scopes.open(scope)
  const registry = lazyRegistry({
    era: options.era,
    mayHaveLostWrites: options.mayHaveLostWrites,
    rollbackVersion: options.rollbackVersion,
    host,
    segments,
    queue,
    streams,
    openScope,
    async sourceOf(scope, stream) {
      const open = await openScope(scope)
      const site = open && (await streams.peek(open, stream))?.mirror?.site
      return site && (await mirrors.ownsSchemas(open!, stream, site)) ? site : undefined
    },
  })
  const names: Names = new Names({
    records: new Records(stored, { codec: NAMES_CODEC, cacheBytesMax: cacheBytesMax / 16 }),
    queue,
    streams,
  })
  const groupRecords = new Records(stored, { codec: GROUP_CODEC, cacheBytesMax: cacheBytesMax / 16 })
  const scopes: Scopes = new Scopes(
    {
      segments,
      random,
      queue,
      streams,
      barrier,
      tables,
      names,
      registry,
      closing,
      removeQueues: (open) => queues.removeUnused(open),
      clientTablesIn: options.tablesIn ?? (async () => []),
      onTenant: (scope, record) => tenants.onScope(scope, record),
      deleteRest: options.deleteAllIn ?? (async () => undefined),
      records: new Records(stored, { codec: SCOPE_CODEC, cacheBytesMax: cacheBytesMax / 8 }),
    },
    (scopes) =>
      new Groups({
        clock,
        segments: options.segments,
        streams,
        transactions,
        scopes,
        queue,
        records: groupRecords,
        names,
        streamsOf: (open, name) => streamsOf(resolver, open, name),
      }),
  )
  const resolver: ResolverParts = {
    streams,
    scopes,
    names,
    kinds: { alias: aliasKind(streams), set: setKind(streams) },
    chainOf: (open, stream) => chainOf(streams, open, stream),
  }
  const tenants: Tenants = new Tenants({
    ...(options.tenants ?? UNMEASURED),
    tasks: tasks.child(),
    clock,
    now: () => time.now(),
    scopes,
    streams,
    watchSize: (scope) => retainer?.watchScope(scope),
  })
  const autoScaler: AutoScaler | undefined =
    autoScaling &&
    new AutoScaler(
      {
        ...autoScaling,
        clock,
        tasks: tasks.child(),
        streams: scalableStreams(
          { scopes, streams, clock },
          { withinMs: autoScaleSettings(autoScaling.settings).holdOffMs },
        ),
        remembered: rememberedStreams({ segments: options.segments, random }),
        segments: options.segments,
      },
      autoScaling.settings,
    )
  const holds: Holds = new Holds({
    streams,
    segments,
    findQueueHold: queueHolds({ streams, segments, leaders }),
    releaseFinished: (at, record) => sets.releaseFinished({ open: at, stream: at.stream, record }),
    takesWritesOfSet: async (at) => (await sets.writingTo(at, at.stream)) !== undefined,
    hasTransactions: async (at, record) =>
      barrier.firstEpoch(at) !== Infinity ||
      ((record.settings.kind === 'topic' || record.topic?.hasInboxes === true) &&
        (await heldIn(at, record)).some(({ from, to }) => from < to)),
    mirrorsOfScope: (at) => ledger.holdersOf(at),
  })
  /** What the remaining parts work on. */
  const core = { host, clock, segments, streams, transactions, barrier, names, scopes, holds }
  const retainer =
    retention &&
    new Retainer({
      ...retention,
      isSuspended: options.isRescue,
      clock,
      tasks: tasks.child(),
      streams: retainableStreams(core, (inMs) => time.soonest(inMs)),
      retained: retainedStreams({ segments: options.segments, random, containers }),
      sizeOfScope: (scope) => tenants.sizeOf(scope),
      sizeOfSet: (name) => sets.sizeOf(name),
    })
  const sets: Sets = new Sets({
    ...core,
    tasks: tasks.child({ signal: closing }),
    closing,
    queue,
    service,
    watchSize: (name) => retainer?.watchSet(name),
  })
  const queueRecords = new Records(stored, { codec: QUEUE_CODEC, cacheBytesMax: 0 })
  const queues: Catalog = new Catalog({
    ...core,
    ...stored,
    format: sites.format,
    records: queueRecords,
    locks: queue,
  })
  const aliases: Aliases = new Aliases({
    ...core,
    format: sites.format,
    groupWithin: (open, stream) => sets.groupWithin(open, stream),
    catchUp: async (name, record) => (await leaders?.())?.catchUp(topicOf(name, record)),
  })
  const ledger = new MirrorLedger(batched)
  const expirer: Expirer = new Expirer({
    ...core,
    storeId: [sites.storeId, options.rollbackVersion].filter(Boolean).join('@'),
    time,
    aliases,
    ledger,
    hasTable,
    onExpired: options.onExpired,
    tasks: tasks.child({ signal: closing }),
  })
  const mirrors = lazyMirrors({
    ...sites,
    ...core,
    containers,
    watermarks,
    registry,
    queues,
    aliases,
    ledger,
    sizeOfScope: (scope) => tenants.sizeOf(scope),
    queue,
    closing,
    service,
    hasTable,
    tasks: tasks.child({ signal: closing }),
    onFailure: (error) => onFailure({ rpc: 'createMirror', error }),
  })
  const retentionOfNew = (): RetentionPolicy | undefined => retention?.ofNew?.()
  const calls = {
    ...scopeCalls(scopes, streams),
    ...streamCalls(scopes, streams, {
      aliases,
      sets,
      tenants,
      transactions,
      clock,
      retentionOfNew,
      defaultKind: options.defaultKind ?? 'metadata',
      retainer,
      autoScaler,
      watermarks,
      format: sites.format,
      hasArchive: options.hasArchive === true,
      isCluster: options.isCluster === true,
    }),
    ...segmentQueries(scopes, streams, options),
    ...transactionCalls(scopes, transactions, expirer, clock),
    ...tableCalls(scopes),
    ...watermarkCalls(watermarks),
    ...registry.calls,
    ...groupCalls(scopes, sets, random),
    ...processingCalls({ ...core, segments: options.segments, random, queue, service, format: sites.format }),
    ...tenantCalls(tenants),
    async reportPace(report: PaceReport): Promise<object> {
      await autoScaler?.addPace(report)
      return {}
    },
    ...sets.calls,
    ...aliases.calls,
    ...mirrors.calls,
  }
  const topics = {
    ...queues.calls,
    ...topicCalls({
      ...core,
      segments: options.segments,
      aliases,
      containers,
      format: sites.format,
      retentionOfNew,
      inUseSince: (stream) => barrier.firstEpoch(stream),
    }),
    async deleteDue(): Promise<object> {
      // A store that has just been opened may not have come to these yet.
      await Promise.all([scopes.resume(), sets.resume(), options.isRescue || expirer.finishOverdue()])
      await retainer?.enforceAll()
      return {}
    },
  }
  const background = { watermarks, tenants, autoScaler, retainer, sets, expirer, mirrors }
  return { tombstones, streams, transactions, scopes, resolver, ...background, calls, topics }
}

function wallTime(clock: Clock): StoreTime {
  return {
    now: () => clock.now(),
    ageOf: (ms) => Math.max(0, clock.now() - ms),
    soonest: (inMs) => inMs,
  }
}

/** Aborting the signal stops the wait for the response, but not work that has already started. */
async function orCancelled<T>(answer: Promise<T>, { signal, onAbandoned }: CallContext): Promise<T> {
  try {
    return await orAborted(answer, signal)
  } catch (error) {
    if (signal?.aborted !== true) throw error
    onAbandoned?.(answer)
    throw cancelled(signal)
  }
}

function cancelled(signal: AbortSignal): ControllerError {
  return new ControllerError('cancelled', 'The caller stopped waiting', { cause: signal.reason as unknown })
}
