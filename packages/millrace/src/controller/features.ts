/**
 * The features that a store may never use. The first call that needs a feature loads it. So does the start of a controller, if
 * the store's tables show that the feature has been used, because its background work must continue without any call.
 */
import { deferred } from '../base/concurrency/deferred.ts'
import type { KeyedQueue } from '../base/concurrency/queues.ts'
import type { Tasks } from '../base/concurrency/tasks.ts'
import type { Host, Random, Timer } from '../base/host.ts'
import { forwarded, Lazy, lazyModule } from '../base/lazy.ts'
import { isSegmentError, type SegmentCalls } from '../client/wire/segment-calls.ts'
import type { RetentionPolicy } from '../protocol/controller/messages.ts'
import type { ControllerService, RpcName } from '../protocol/controller/service.ts'
import type { HeldRange, TopicCalls, TopicLeaders } from '../protocol/kafka/topics.ts'
import { isInternalName, type StreamName } from '../protocol/names.ts'
import type { Aliases } from './aliases/aliases.ts'
import type { AutoScaleEvent, AutoScaler, LoadSource } from './autoscale/auto-scaler.ts'
import { type AutoScaleSettings, autoScaleSettings } from './autoscale/settings.ts'
import { toControllerError } from './calls/failures.ts'
import type { Expirer } from './expiry/expirer.ts'
import { lazyMirrors, type Mirroring, type SiteOptions } from './mirroring.ts'
import type { NameOverview } from './name-overview.ts'
import type { NameRecord, Names } from './names/names.ts'
import type { NameKind } from './names/resolver.ts'
import { withFallbacks } from './records/fallback-tables.ts'
import {
  KEY_INDEX_TABLE,
  NUMBER_TABLES,
  RETAINED_STREAMS_TABLES,
  SCALED_STREAMS_TABLES,
  SLICES_TABLES,
  WRITER_TABLES,
} from './records/feature-tables.ts'
import { Records } from './records/records.ts'
import type { LazyRegistry } from './registry/lazy.ts'
import type { Holds } from './retention/holds.ts'
import type { GrowthSource, Retainer, RetentionEvent } from './retention/retainer.ts'
import type { Scopes } from './scopes.ts'
import type { Sets } from './sets/sets.ts'
import { concernsExpiry, EXPIRING_TABLE, type ExpiryHooks } from './stream/expiry.ts'
import type { StreamRecord } from './stream/lifecycle.ts'
import type { NamedRoles } from './stream/rules.ts'
import type { ScopeMemory, Volume } from './stream/segment-budget.ts'
import type { RetentionHooks, ScopeTable, SetHooks, Streams } from './stream/streams.ts'
import { topicOf } from './topics.ts'
import { type TransactionLimits, transactionLimits } from './transaction/lifecycle.ts'
import { TRANSACTIONS_TABLE } from './transaction/record.ts'
import type { Transactions } from './transaction/transactions.ts'

export interface StoreTime {
  now(): number
  ageOf(ms: number): number
  /** See `retainableStreams`. */
  soonest(inMs: number): number
}

/** The options of the controller that its features read. */
export interface FeatureOptions {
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
    /** Size limit in bytes, by scope. */
    readonly scopeSizes?: ReadonlyMap<string, number> | undefined
    /** See `RetainerParts`. */
    readonly isScopeSizeShared?: (scope: string, bytes: number) => boolean
    readonly onEvent?: (event: RetentionEvent) => void
  }
}

interface Stored {
  readonly segments: SegmentCalls
  readonly random: Random
  readonly containers: number
}

interface Parts extends FeatureOptions {
  readonly tasks: Tasks
  readonly closing: AbortSignal
  readonly time: StoreTime
  readonly memory: ScopeMemory
  readonly volume: Volume
  readonly queue: KeyedQueue
  /** With replication. */
  readonly stored: Stored
  /** With replication and batching. */
  readonly batched: Stored
  readonly service: () => ControllerService
  readonly onFailure: (failure: { rpc: RpcName | 'start'; error: unknown }) => void
}

/** What every controller has. These call the features, so they are created later. */
interface Core {
  readonly scopes: Scopes
  readonly streams: Streams
  readonly names: Names
  readonly registry: LazyRegistry
}

const MODULES = {
  aliases: lazyModule(() => import('./aliases/aliases.ts')),
  aliasKind: lazyModule(() => import('./names/through-alias.ts')),
  autoScaler: lazyModule(() => import('./autoscale/auto-scaler.ts')),
  rememberedStreams: lazyModule(() => import('./autoscale/remembered-streams.ts')),
  scalableStreams: lazyModule(() => import('./autoscale/scalable-streams.ts')),
  catalog: lazyModule(() => import('./queue/catalog.ts')),
  expirer: lazyModule(() => import('./expiry/expirer.ts')),
  groupCalls: lazyModule(() => import('./calls/groups.ts')),
  holds: lazyModule(() => import('./retention/holds.ts')),
  queueHolds: lazyModule(() => import('./queue/holds.ts')),
  ledger: lazyModule(() => import('./expiry/mirror-ledger.ts')),
  nameOverview: lazyModule(() => import('./name-overview.ts')),
  processingCalls: lazyModule(() => import('./calls/processing.ts')),
  retainer: lazyModule(() => import('./retention/retainer.ts')),
  retainableStreams: lazyModule(() => import('./retention/retainable-streams.ts')),
  retainedStreams: lazyModule(() => import('./retention/retained-streams.ts')),
  sets: lazyModule(() => import('./sets/sets.ts')),
  setKind: lazyModule(() => import('./sets/through-set.ts')),
  tableCalls: lazyModule(() => import('./calls/tables.ts')),
  topicCalls: lazyModule(() => import('./calls/topics.ts')),
  transactions: lazyModule(() => import('./transaction/transactions.ts')),
  transactionCalls: lazyModule(() => import('./calls/transactions.ts')),
  watermarks: lazyModule(() => import('./watermark/watermarks.ts')),
  watermarkCalls: lazyModule(() => import('./calls/watermarks.ts')),
}

const ALIAS_CALLS = ['pointAlias', 'switchAlias', 'deleteAlias', 'listAliases'] as const
const SET_CALLS = ['createSet', 'updateSet', 'deleteSet', 'describeSet', 'listSets', 'mayGroupRead'] as const
const GROUP_CALLS = [
  'createReaderGroup',
  'getReaderGroupConfig',
  'updateReaderGroup',
  'deleteReaderGroup',
] as const
const PROCESSING_CALLS = ['startProcessing', 'getProcessedOffsets', 'skipInRun', 'decideSteps'] as const
const TABLE_CALLS = [
  'createKeyValueTable',
  'deleteKeyValueTable',
  'getKeyValueTableConfiguration',
  'getCurrentSegmentsKeyValueTable',
  'listKeyValueTablesInScope',
  'listTables',
] as const
const WATERMARK_CALLS = ['noteTimestampFromWriter', 'removeWriter'] as const
const TRANSACTION_CALLS = [
  'createTransaction',
  'commitTransaction',
  'abortTransaction',
  'pingTransaction',
  'checkTransactionState',
  'listCompletedTransactions',
  'listUnfinishedTransactions',
] as const
const TRANSACTION_METHODS = [
  'createSegment',
  'deleteStream',
  'deleteUnlessInUse',
  'endSteps',
  'endStream',
  'pauseForGrowth',
  'retryWhilePrepared',
] as const

type FeatureCall = [
  ...typeof ALIAS_CALLS,
  ...typeof SET_CALLS,
  ...typeof GROUP_CALLS,
  ...typeof PROCESSING_CALLS,
  ...typeof TABLE_CALLS,
  ...typeof WATERMARK_CALLS,
  ...typeof TRANSACTION_CALLS,
][number]

const EXPIRING_TABLES = withFallbacks(EXPIRING_TABLE)
const TRANSACTION_TABLES = [...NUMBER_TABLES, ...SLICES_TABLES, KEY_INDEX_TABLE]

export class Features {
  readonly #parts: Parts
  readonly #core: () => Core
  readonly #autoScaleSettings: AutoScaleSettings
  /** True if the store had no transactions when this controller started. */
  #hadNoTransactions = false
  /** Resolves once retention and expiry may delete events. */
  readonly #isReady = deferred<void>()
  #autoScalingTimer: Timer | undefined

  readonly calls: Pick<ControllerService, FeatureCall> & Mirroring['calls']
  readonly mirrors: Mirroring
  readonly transactions: Pick<
    Transactions,
    (typeof TRANSACTION_METHODS)[number] | 'lifetimeMs' | 'firstEpoch' | 'mayCommit'
  >
  readonly aliases: Pick<Aliases, 'endStream' | 'list'>
  readonly sets: SetHooks &
    Pick<Sets, 'tagCheck' | 'inheritedLimits' | 'joinedAtStart' | 'refreshGroup' | 'writingTo'>
  readonly expiry: ExpiryHooks
  readonly retention: RetentionHooks & Pick<Retainer, 'holdingQueue'>

  /** `core` is first called after the constructor has returned. */
  constructor(parts: Parts, core: () => Core) {
    this.#parts = parts
    this.#core = core
    this.#autoScaleSettings = autoScaleSettings(parts.autoScaling?.settings)
    this.transactions = {
      ...forwarded(this.#transactions, TRANSACTION_METHODS),
      lifetimeMs: transactionLimits(parts.transactions).executionMsMax,
      firstEpoch: (name) =>
        this.#transactions.loaded?.firstEpoch(name) ?? (this.#hadNoTransactions ? Infinity : 0),
      mayCommit: (name) => this.#unreadTransactions.loaded?.mayCommit(name) ?? false,
    }
    this.aliases = forwarded(this.#aliases, ['endStream', 'list'])
    this.sets = this.#setHooks()
    this.expiry = {
      ...forwarded(this.#expirer, ['announce', 'release', 'confirm']),
      prepare: async (key, before, next) =>
        concernsExpiry(next) ? (await this.#expirer.get()).prepare(key, before, next) : next,
    }
    this.retention = {
      ...forwarded(this.#retainer, ['remember']),
      // A retainer that is loaded later reads the stream's record then.
      onChange: (name, what) => this.#retainer.loaded?.onChange(name, what),
      holdingQueue: (name) => this.#retainer.loaded?.holdingQueue(name),
    }
    this.mirrors = this.#mirrors()
    this.calls = { ...this.#calls(), ...this.mirrors.calls }
  }

  // Starting and stopping.

  /** Reads the unfinished transactions of an earlier controller, if there can be any. */
  async loadTransactions(): Promise<void> {
    const { segments } = this.#parts.stored
    if (!this.#mayHaveAny(TRANSACTION_TABLES)) {
      // See `Transactions.load`.
      const isNew = (await segments.createTable(TRANSACTIONS_TABLE)) === 'created'
      this.#hadNoTransactions =
        isNew || (await segments.listTable(TRANSACTIONS_TABLE, { count: 1 })).entries.length === 0
    }
    if (!this.#hadNoTransactions) await this.#transactions.get()
  }

  resumeTransactions(): void {
    this.#transactions.loaded?.resume()
  }

  /** Unless a stream has been split before, there is nothing to decide until the first poll after an append. */
  async startAutoScaling(): Promise<void> {
    const { autoScaling, isRescue, host, tasks } = this.#parts
    if (autoScaling === undefined || isRescue) return
    if (this.#mayHaveAny(SCALED_STREAMS_TABLES)) return void (await this.#autoScaler.get())
    const load = async (): Promise<void> => {
      if (!(await tasks.run({ name: 'auto-scaling' }, async () => void (await this.#autoScaler.get()))))
        awaitAppend()
    }
    const awaitAppend = (): void =>
      autoScaling.loads.onceAppended(() => {
        if (tasks.signal.aborted) return
        this.#autoScalingTimer = host.clock.setTimer(this.#autoScaleSettings.pollMs, () => void load(), {
          weak: true,
        })
      })
    awaitAppend()
  }

  /** Starts retention and expiry, now or when they are first used. Call it after `loadTransactions`. */
  async startDeleting(): Promise<void> {
    const { retention, isRescue } = this.#parts
    this.#isReady.resolve()
    if (retention !== undefined && (retention.scopeSizes?.size || this.#mayHaveAny(RETAINED_STREAMS_TABLES)))
      await this.#retainer.get()
    if (!isRescue) await this.#expirerIfUsed()
  }

  async resumeSets(): Promise<void> {
    for await (const open of this.#core().scopes.everyScope())
      if (await this.#hasNames(open).catch(() => true)) return (await this.#sets.get()).resume()
  }

  async resumeWatermarks(): Promise<void> {
    if (this.#mayHaveAny(WRITER_TABLES)) await (await this.#watermarks.get()).resume()
  }

  /** See `Expirer.finishOverdue`. */
  async finishExpiry(): Promise<void> {
    if (!this.#parts.isRescue) await (await this.#expirerIfUsed())?.finishOverdue()
  }

  /** Call after `closing` has aborted. */
  async close(): Promise<void> {
    this.#autoScalingTimer?.cancel()
    const all: Pick<Lazy<{ close(): Promise<void> }>, 'close'>[] = [
      this.#unreadTransactions,
      this.#watermarks,
      this.#sets,
      this.#autoScaler,
      this.#retainer,
      this.#expirer,
    ]
    await Promise.allSettled([
      this.mirrors.close(),
      ...all.map((one) => one.close((loaded) => loaded.close())),
    ])
  }

  /** A corrupt container may have lost a table. */
  #mayHaveAny(tables: readonly string[]): boolean {
    const { hasTable, mayHaveCorruption } = this.#parts
    return (
      hasTable === undefined || mayHaveCorruption?.() !== false || tables.some((table) => hasTable(table))
    )
  }

  // What the other parts of the controller ask.

  stats(): { transactions: number; leases: number; watermarkWriters: number } {
    return {
      watermarkWriters: this.#watermarks.loaded?.writers ?? 0,
      ...(this.#unreadTransactions.loaded?.stats() ?? { transactions: 0, leases: 0 }),
    }
  }

  async rolesOf(open: ScopeTable, stream: string, record: StreamRecord): Promise<NamedRoles> {
    if (!(await this.#hasNames(open))) return {}
    return {
      ...(await (await this.#aliases.get()).rolesOf(open, stream, record)),
      ...(await (await this.#sets.get()).rolesOf(open, stream, record)),
    }
  }

  async kindOf({ kind }: NameRecord): Promise<NameKind<NameRecord>> {
    return (await this.#kinds.get())[kind]
  }

  async *everyName(): AsyncGenerator<NameOverview> {
    yield* (await MODULES.nameOverview(this.#parts.host)).everyName(this.#core())
  }

  async removeQueuesOf(open: ScopeTable, stream: string, record: StreamRecord): Promise<void> {
    if (record.queues !== undefined) await (await this.#catalog.get()).removeStream(open, stream, record)
  }

  async removeUnusedQueues(open: ScopeTable): Promise<boolean> {
    return (await this.#catalog.get()).removeUnused(open)
  }

  readonly topics: Lazy<TopicCalls> = new Lazy(async () => {
    const { host, segments, containers, retention } = this.#parts
    const { topicCalls } = await MODULES.topicCalls(host)
    return {
      ...(await this.#catalog.get()).calls,
      ...topicCalls({
        ...this.#core(),
        holds: await this.#holds.get(),
        aliases: this.aliases,
        segments,
        clock: host.clock,
        containers,
        retentionOfNew: () => retention?.ofNew?.(),
        inUseSince: (stream) => this.transactions.firstEpoch(stream),
      }),
    }
  })

  /** Whether the scope has, or has had, an alias or a set. */
  async #hasNames(open: ScopeTable): Promise<boolean> {
    const { names } = this.#core()
    await names.all(open)
    return names.mayHaveAny(open.scope)
  }

  #setHooks(): Features['sets'] {
    const sets = this.#sets
    const setsOf = async (open: ScopeTable): Promise<Sets | undefined> =>
      (await this.#hasNames(open)) ? sets.get() : undefined
    const mayHaveSets = (scope: string): boolean => this.#core().names.mayHaveAny(scope)
    return {
      defaultExpiry: async (open, ...rest) => (await setsOf(open))?.defaultExpiry(open, ...rest),
      withPolicy: async (open, stream, record) =>
        (await setsOf(open))?.withPolicy(open, stream, record) ?? record,
      writingTo: async (open, stream) => (await setsOf(open))?.writingTo(open, stream),
      refreshGroup: async (open, group) => (await setsOf(open))?.refreshGroup(open, group),
      tagCheck: async (name, call) =>
        call?.identity && mayHaveSets(name.scope) ? (await sets.get()).tagCheck(name, call) : undefined,
      ...forwarded(sets, ['inheritedLimits']),
      joinedAtStart: async (open, config, how) =>
        config.startingStreamCuts.some(({ streamInfo }) => mayHaveSets(streamInfo.scope))
          ? (await sets.get()).joinedAtStart(open, config, how)
          : undefined,
      onChange: (open, stream, tags) => {
        if (sets.loaded !== undefined) return sets.loaded.onChange(open, stream, tags)
        if (isInternalName(stream) || !mayHaveSets(open.scope)) return
        const task = { name: 'sets', part: 'load', isObsolete: () => sets.loaded !== undefined } as const
        void this.#parts.tasks.run(task, async () => (await sets.get()).onChange(open, stream, tags))
      },
    }
  }

  async #expirerIfUsed(): Promise<Expirer | undefined> {
    return this.#mayHaveAny(EXPIRING_TABLES) ? this.#expirer.get() : this.#expirer.loaded
  }

  #calls(): Pick<ControllerService, FeatureCall> {
    const { host, segments } = this.#parts
    const { transactions, sets } = this
    const core = this.#core
    const expirer: Pick<Expirer, 'keepIfCommitted'> = {
      keepIfCommitted: async (name, ask) => {
        const used = await this.#expirerIfUsed()
        return used === undefined ? ask() : used.keepIfCommitted(name, ask)
      },
    }
    const ofTransactions = new Lazy(async () => {
      const { transactionCalls } = await MODULES.transactionCalls(host)
      return transactionCalls(core().scopes, await this.#transactions.get(), expirer, host.clock)
    })
    const ofWatermarks = new Lazy(async () =>
      (await MODULES.watermarkCalls(host)).watermarkCalls(await this.#watermarks.get()),
    )
    const ofGroups = new Lazy(async () =>
      (await MODULES.groupCalls(host)).groupCalls(core().scopes, sets, host.random),
    )
    const ofProcessing = new Lazy(async () => {
      const { processingCalls } = await MODULES.processingCalls(host)
      return processingCalls({ ...core(), transactions, segments, random: host.random })
    })
    const ofTables = new Lazy(async () => (await MODULES.tableCalls(host)).tableCalls(core().scopes))
    return {
      ...forwarded(new Lazy(async () => (await this.#aliases.get()).calls), ALIAS_CALLS),
      ...forwarded(new Lazy(async () => (await this.#sets.get()).calls), SET_CALLS),
      ...forwarded(ofTransactions, TRANSACTION_CALLS),
      ...forwarded(ofWatermarks, WATERMARK_CALLS),
      ...forwarded(ofGroups, GROUP_CALLS),
      ...forwarded(ofProcessing, PROCESSING_CALLS),
      ...forwarded(ofTables, TABLE_CALLS),
    }
  }

  // The features.

  readonly #unreadTransactions = new Lazy(async () => {
    const { host, stored, time, queue, memory, hasTable, era, closing, tasks, transactions } = this.#parts
    const { Transactions } = await MODULES.transactions(host)
    const { scopes, streams } = this.#core()
    return new Transactions(
      {
        ...stored,
        clock: host.clock,
        time,
        queue,
        streams,
        memory,
        findScope: (scope) => scopes.find(scope),
        hasTable,
        noteTimes: forwarded(this.#watermarks, ['noteCommits']).noteCommits,
        era,
        closing,
        tasks: tasks.child(),
      },
      transactionLimits(transactions),
    )
  })

  /** They have read their table. If that is corrupt, only the calls that need it fail. */
  readonly #transactions = new Lazy(async () => {
    const transactions = await this.#unreadTransactions.get()
    await transactions.load().catch((error: unknown) => {
      if (!isSegmentError(error, 'data-loss')) throw error
      this.#parts.onFailure({ rpc: 'start', error: toControllerError(error) })
    })
    return transactions
  })

  readonly #watermarks = new Lazy(async () => {
    const { host, stored, tasks, memory, volume, hasTable, onFailure } = this.#parts
    const { Watermarks } = await MODULES.watermarks(host)
    const { scopes, streams } = this.#core()
    return new Watermarks({
      segments: stored.segments,
      tasks: tasks.child(),
      streams,
      memory,
      volume,
      findScope: (scope) => scopes.find(scope),
      hasTable,
      heldIn: (name, record) => this.#heldIn(name, record),
      onFailure: ({ rpc, error }) => onFailure({ rpc, error: toControllerError(error) }),
    })
  })

  async #heldIn(name: StreamName, record: StreamRecord): Promise<HeldRange[]> {
    return (await this.#parts.leaders?.())?.held(topicOf(name, record)) ?? []
  }

  readonly #kinds: Lazy<{ readonly [K in NameRecord['kind']]: NameKind<Extract<NameRecord, { kind: K }>> }> =
    new Lazy(async () => {
      const { host } = this.#parts
      const { streams } = this.#core()
      return {
        alias: (await MODULES.aliasKind(host)).aliasKind(streams),
        set: (await MODULES.setKind(host)).setKind(streams),
      }
    })

  readonly #aliases: Lazy<Aliases> = new Lazy(async () => {
    const { host } = this.#parts
    const { Aliases } = await MODULES.aliases(host)
    return new Aliases({
      ...this.#core(),
      ...forwarded(this.#sets, ['groupWithin']),
      transactions: await this.#transactions.get(),
      clock: host.clock,
    })
  })

  readonly #ledger = new Lazy(async () => {
    const { MirrorLedger } = await MODULES.ledger(this.#parts.host)
    return new MirrorLedger(this.#parts.batched)
  })

  readonly #holds: Lazy<Holds> = new Lazy(async () => {
    const { host, leaders } = this.#parts
    const { Holds } = await MODULES.holds(host)
    const { queueHolds } = await MODULES.queueHolds(host)
    const [{ segments }, { streams }] = [this.#parts.stored, this.#core()]
    return new Holds({
      streams,
      segments,
      findQueueHold: queueHolds({ streams, segments, leaders }),
      releaseFinished: async (at, record) =>
        (await this.#sets.get()).releaseFinished({ open: at, stream: at.stream, record }),
      takesWritesOfSet: async (at) => (await this.sets.writingTo(at, at.stream)) !== undefined,
      hasTransactions: async (at, record) =>
        this.transactions.firstEpoch(at) !== Infinity ||
        (record.topic?.layout !== undefined &&
          (await this.#heldIn(at, record)).some(({ from, to }) => from < to)),
      mirrorsOfScope: async (at) => (await this.#ledger.get()).holdersOf(at),
    })
  })

  readonly #sets: Lazy<Sets> = new Lazy(async () => {
    const { host, stored, tasks, closing, queue, service, retention } = this.#parts
    const { Sets } = await MODULES.sets(host)
    return new Sets({
      ...this.#core(),
      holds: await this.#holds.get(),
      tasks: tasks.child({ signal: closing }),
      host,
      closing,
      queue,
      segments: stored.segments,
      transactions: this.transactions,
      service,
      watchSize: async (name) => retention && (await this.#retainer.get()).watchSet(name),
    })
  })

  readonly #autoScaler: Lazy<AutoScaler> = new Lazy(async () => {
    const { host, segments, tasks, autoScaling } = this.#parts
    const { AutoScaler } = await MODULES.autoScaler(host)
    const { scalableStreams } = await MODULES.scalableStreams(host)
    const { rememberedStreams } = await MODULES.rememberedStreams(host)
    const { loads, onEvent } = autoScaling!
    const { clock, random } = host
    const settings = this.#autoScaleSettings
    const autoScaler = new AutoScaler(
      {
        clock,
        loads,
        tasks: tasks.child(),
        streams: scalableStreams({ ...this.#core(), clock }, { withinMs: settings.holdOffMs }),
        remembered: rememberedStreams({ segments, random }),
        ...(onEvent === undefined ? {} : { onEvent }),
      },
      settings,
    )
    autoScaler.start()
    return autoScaler
  })

  readonly #retainer: Lazy<Retainer> = new Lazy(async () => {
    const { host, segments, stored, containers, tasks, retention, time, isRescue } = this.#parts
    const { Retainer } = await MODULES.retainer(host)
    const { retainableStreams } = await MODULES.retainableStreams(host)
    const { retainedStreams } = await MODULES.retainedStreams(host)
    const { growth, scopeSizes = new Map(), isScopeSizeShared, onEvent } = retention!
    const controlled = {
      ...this.#core(),
      transactions: this.transactions,
      segments: stored.segments,
      holds: await this.#holds.get(),
    }
    const retainer = new Retainer({
      isSuspended: isRescue,
      clock: host.clock,
      growth,
      tasks: tasks.child(),
      streams: retainableStreams(controlled, (inMs) => time.soonest(inMs)),
      retained: retainedStreams({ segments, random: host.random, containers }),
      scopeSizes,
      isScopeSizeShared,
      sizeOfSet: async (name) => (await this.#sets.get()).sizeOf(name),
      onEvent,
    })
    void this.#isReady.promise.then(() => retainer.start())
    return retainer
  })

  readonly #expirer: Lazy<Expirer> = new Lazy(async () => {
    const { host, stored, tasks, closing, sites, rollbackVersion, isRescue } = this.#parts
    const { Expirer } = await MODULES.expirer(host)
    const expirer = new Expirer({
      ...this.#parts,
      ...this.#core(),
      storeId: [sites.storeId, rollbackVersion].filter(Boolean).join('@'),
      aliases: this.aliases,
      transactions: this.transactions,
      ledger: await this.#ledger.get(),
      holds: await this.#holds.get(),
      segments: stored.segments,
      clock: host.clock,
      tasks: tasks.child({ signal: closing }),
    })
    if (!isRescue) void this.#isReady.promise.then(() => expirer.start())
    return expirer
  })

  readonly #catalog = new Lazy(async () => {
    const { host, stored, queue } = this.#parts
    const { Catalog, QUEUE_CODEC } = await MODULES.catalog(host)
    const records = new Records(stored, { codec: QUEUE_CODEC, cacheBytesMax: 0 })
    return new Catalog({ ...this.#core(), ...stored, records, locks: queue })
  })

  #mirrors(): Mirroring {
    const { host, stored, queue, closing, service, hasTable, tasks, sites, onFailure } = this.#parts
    return lazyMirrors({ segments: stored.segments, hasTable }, async () =>
      sites.openMirrors({
        ...sites,
        ...this.#core(),
        ...stored,
        transactions: await this.#transactions.get(),
        aliases: await this.#aliases.get(),
        holds: await this.#holds.get(),
        ledger: await this.#ledger.get(),
        queues: await this.#catalog.get(),
        watermarks: forwarded(this.#watermarks, ['flush']),
        scopeSizes: this.#parts.retention?.scopeSizes,
        host,
        queue,
        closing,
        service,
        hasTable,
        tasks: tasks.child({ signal: closing }),
        onFailure: (error) => onFailure({ rpc: 'createMirror', error: toControllerError(error) }),
      }),
    )
  }
}
