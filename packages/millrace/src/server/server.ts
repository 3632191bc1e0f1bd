/**
 * Assembles a server: a segment store, a controller that is a client of it, admission control and the listeners. The parts
 * communicate over an in-memory network. Ports are opened only if `listen` is given.
 */
import { hostname } from 'node:os'
import { type Budget, budgetOf } from '../admission/budget.ts'
import { AdmissionControl } from '../admission/control.ts'
import type { Capacity } from '../admission/tenants.ts'
import { deferred } from '../base/concurrency/deferred.ts'
import { type Address, type Host, type ServerTls, showAddress } from '../base/host.ts'
import { LoopDelay } from './monitoring/loop-delay.ts'
import { memoryNetwork, overlayNetwork } from '../base/memory-network.ts'
import { connectLocalController } from '../client/wire/local-controller.ts'
import { Locations } from '../client/wire/locations.ts'
import { createSegmentCalls } from '../client/wire/segment-client.ts'
import type { AuditEvent } from '../access/guarded-calls.ts'
import type { ServedController } from '../cluster/controller.ts'
import type { ClusterNode } from '../cluster/node.ts'
import type { ClusterEvent, ClusterOptions } from '../cluster/options.ts'
import type { Controller, ControllerEnv } from '../controller/controller.ts'
import { ReaderWatch } from '../controller/group/reader-watch.ts'
import { GroupReplicas } from '../controller/group/replicas.ts'
import { startLocalServer } from '../controller/calls/local-server.ts'
import { type TokenSecret, tokenSecret } from '../controller/token-secret.ts'
import { watchDeletions } from '../protocol/access/deletions.ts'
import { ControllerError, type ControllerService } from '../protocol/controller/service.ts'
import type { ArchiveOptions } from '../segment-store/archive/archive.ts'
import { openSegmentStore, type SegmentStoreOptions } from '../segment-store/open-store.ts'
import type { SegmentStore } from '../segment-store/segment-store.ts'
import { type SegmentServer, startSegmentServer } from '../segment-store/wire/segment-server.ts'
import type { ActivityService } from './activity/service.ts'
import { transactionLimits } from '../controller/transaction/lifecycle.ts'
import { withNodeCalls } from './node-calls.ts'
import { closeController, type ControllerSettings, envOf, startController } from './controller.ts'
import { EventCounts, type ServerEvent } from './logging/events.ts'
import { type Listeners, type ListenersOptions, openListeners } from './listeners.ts'
import { shareFiles } from './directory/held-files.ts'
import type { AccessControl, LoginSource } from './security/access-control.ts'
import type { HttpOptions } from '../frontends/http/context.ts'
import type { Caller } from '../frontends/backend.ts'
import type { Activity, ActivityQuery } from '../protocol/admin/activity.ts'
import type { TopicService } from '../protocol/kafka/service.ts'
import type { Broker } from '../kafka/broker.ts'
import type { KafkaListener, KafkaOptions } from '../kafka/listener.ts'
import type { HttpServer } from '../frontends/http/http-server.ts'
import type { Reporters } from './reporters/reporters.ts'
import type { ReportTarget } from './reporters/targets.ts'
import type { Measures, Server } from './running.ts'
import { CONTROLLER_ADDRESS, STORE_ADDRESS } from './locate.ts'
import { listenForRequests, socketFiles, startHolding } from './directory/socket-files.ts'
import { LOCAL_ISSUER, StreamTokens } from './security/stream-tokens.ts'
import { validatorOf } from './validator.ts'

export { CONTROLLER_ADDRESS, STORE_ADDRESS } from './locate.ts'
export type { ServerEvent } from './logging/events.ts'
export type { Server } from './running.ts'

/** Options of {@link startServer}. */
export interface ServerOptions extends ControllerSettings {
  /** The clock, disk and network to use. Pass `nodeHost()`. */
  readonly host: Host
  /** The data directory. */
  readonly data: string
  /** Sizes the block cache and all memory for traffic. Default: 256 MiB. Smaller values than 16 MiB count as 16 MiB. */
  readonly memoryBytes?: number | undefined
  /**
   * The limit on client connections, on all ports together. Default: one per 32 KiB of `memoryBytes`, at least 2,048,
   * and below the descriptor limit of the process.
   */
  readonly maxConnections?: number | undefined
  /** The bytes per second that this process can write. Weights and guarantees need it. */
  readonly capacity?: number | undefined
  /** The limit on memory for streams, writers and tables, in bytes. Default: no limit. */
  readonly stateBytesMax?: number | undefined
  /** The number of segment containers of a new store. Default: 16. It cannot be changed later. */
  readonly containers?: number | undefined
  /** The name that another process sees when it finds the directory locked. */
  readonly holder?: string | undefined
  /** Refuse a directory without a store, instead of creating one there. */
  readonly mustExist?: boolean | undefined
  /** Ports for clients outside the process. Default: none. */
  readonly listen?: {
    /** The gRPC port. Port 0 picks a free one. */
    readonly controller: Address
    /** The port for appends and reads. Port 0 picks a free one. */
    readonly segmentStore: Address
    /** The HTTP port, and the web origins that may call it. Default: none. */
    readonly http?: Pick<HttpOptions, 'address' | 'otherPorts' | 'origins' | 'consoleDirectory'> | undefined
    /** The Kafka port. Default: none. */
    readonly kafka?: KafkaOptions | undefined
    /** The segment store address to give to clients. Default: the host that they connected to. */
    readonly advertise?: { readonly host: string; readonly port: number | undefined } | undefined
    /** The protocol of the controller's port. Default: gRPC. Simulations use `local`. */
    readonly transport?: 'grpc' | 'local'
    /** Enables authentication. Without it, every client has all rights. */
    readonly logins?: LoginSource | undefined
    /** Enables TLS on all ports. Called for each connection, so that the certificate can be replaced. */
    readonly tls?: (() => ServerTls) | undefined
  }
  /**
   * Called when a server with ports asks for the directory. This server must be closed by the time the promise settles.
   * Without this option, the directory is not handed over.
   */
  readonly handOver?: (() => Promise<void>) | undefined
  /** Receivers to push metrics to. Default: none. OTLP needs the package `@millrace/otlp`. */
  readonly report?: readonly ReportTarget[] | undefined
  /** The time between two pushes of metrics. Default: 10 seconds. */
  readonly reportIntervalMs?: number | undefined
  /** Long-term storage. A directory that has an archive keeps using it without this option. */
  readonly archive?: ArchiveOptions | undefined
  /** Makes this server a node of a cluster. It needs `listen` and `archive`, and uses `data` only as scratch space. */
  readonly cluster?: ClusterOptions | undefined
  /** Receives events for the operator's log. The server itself prints nothing. */
  readonly onEvent?: (event: ServerEvent) => void
  /** For tests. With `false`, readers in a group must detect each other's failures, as with Pravega's own server. */
  readonly watchesReaders?: boolean | undefined
  /** For tests. */
  readonly log?: SegmentStoreOptions['log']
  readonly keepAliveMs?: number | undefined
  readonly mergeCopyBytesMax?: number | undefined
}

/**
 * Opens or creates the store in `data`, replays its log, and starts serving.
 *
 * @throws `DiskError` with code `locked` if another process holds the directory. A server with `listen` takes the directory
 *   over from an embedded store without ports.
 * @throws `NetworkError` with code `in-use` if a port is taken.
 * @throws `MissingPackageError` if a reporter needs a package that is not installed.
 * @throws `ObjectStoreError` if an archive that the directory has not used before is unusable.
 * @throws `ClusterError` if a node cannot join its cluster.
 * @throws `LogError` if the files have an unknown version, or are too corrupt to open.
 */
export async function startServer(options: ServerOptions): Promise<Server> {
  if (options.cluster !== undefined && options.listen === undefined) {
    const { ClusterError } = await import('../cluster/options.ts')
    throw new ClusterError('A node of a cluster needs ports. Pass `listen`')
  }
  if (options.listen === undefined || options.cluster !== undefined) return start(options)
  return startHolding(options.host, options.data, () => start(options))
}

async function start(options: ServerOptions): Promise<Server> {
  const { listen, data } = options
  const counts = new EventCounts()
  const startedMs = options.host.clock.now()
  const storeFailed = deferred<void>()
  const started = deferred<SegmentStore>()
  started.promise.catch(() => undefined)
  const running = deferred<Server>()
  running.promise.catch(() => undefined)
  const onEvent = (event: ServerEvent): void => {
    if (event.kind === 'store-failed') storeFailed.resolve()
    counts.add(event, options.host.clock.now())
    options.onEvent?.(event)
  }
  const real = options.host
  const delay = new LoopDelay()
  const host: Host = {
    ...real,
    clock: delay.watch(real.clock),
    network: overlayNetwork(memoryNetwork(real.clock), real.network),
  }
  const admission = new AdmissionControl(host.clock, budgetFor(options), capacityFor(options))
  const secret = deferred<TokenSecret>()
  secret.promise.catch(() => undefined)
  const streamTokens = new StreamTokens(host.clock, secret.promise)
  const closing: (() => Promise<void>)[] = []
  let access: AccessControl | undefined
  let listeners: Listeners | undefined
  /** Socket files, for other processes in the same directory. */
  let localListeners: Listeners | undefined
  let http: HttpServer | undefined
  let kafka: KafkaListener | undefined
  let broker: Promise<Broker> | undefined
  let activity: Promise<ActivityService> | undefined
  let reporters: Reporters | undefined
  let node: ClusterNode | undefined
  let interrupt = (): void => undefined
  let closed: Promise<void> | undefined
  const close = (): Promise<void> => (closed ??= closeAll())
  const closeAll = async (): Promise<void> => {
    // HTTP clients go on through the other nodes while this one drains.
    if (node?.hasOthers === true) await node.drain()
    // First, because its writes in flight still need the controller.
    await http?.close()
    await kafka?.close()
    // The last export also needs the controller.
    await reporters?.close()
    await node?.drain()
    await broker?.then(
      (one) => one.close(),
      () => undefined,
    )
    // Otherwise the listeners would wait for long-running calls.
    interrupt()
    // Closes the ports first, then the parts in reverse order. If one fails to close, the others are still closed.
    const failures: unknown[] = []
    for (const open of [listeners, localListeners]) if (open !== undefined) closing.push(() => open.close())
    for (const step of closing.toReversed()) await step().catch((error: unknown) => failures.push(error))
    if (failures.length > 0) throw failures[0]
  }
  const onFailure: ListenersOptions['onFailure'] = (failure) => onEvent({ kind: 'call-failed', ...failure })
  const onBroken = (remote: string, reason: Error): void =>
    onEvent({ kind: 'connection-broken', remote, reason })
  const onAudit = (event: AuditEvent): void => onEvent({ kind: 'audit', event })
  const onHeld = async (): Promise<void> => {
    if (listen?.logins !== undefined) {
      // Loaded only if authentication can be enabled.
      const { AccessControl } = await import('./security/access-control.ts')
      const opened = await AccessControl.open({
        host,
        logins: listen.logins,
        streamTokens,
        onAudit,
        listeners: () => listeners,
      })
      closing.push(async () => opened.close())
      access = opened
    }
    if (listen !== undefined)
      listeners = await openListeners({
        ...listen,
        host,
        admission,
        onBroken,
        identify: access?.identify,
        requiresLogin: access?.requiresLogin,
        admit: access?.admit,
        onFailure,
      })
    // The directory of a node is not a store that other processes could share.
    if (options.cluster !== undefined) return
    // Not every file system has sockets. Without them, other processes find the directory locked.
    localListeners = await openListeners({
      ...socketFiles(data),
      host,
      admission,
      transport: 'local',
      identify: access?.identifyNeighbour,
      onFailure,
    }).catch(() => undefined)
    const files = await shareFiles(host, data, started.promise, listen?.logins?.file)
    closing.push(() => files.close())
    if (options.handOver === undefined) return
    // Listens before the log is replayed, so that a second process learns who holds the directory.
    const requests = await listenForRequests(host, data, async () => {
      await started.promise
      await options.handOver?.()
    })
    closing.push(async () => requests?.close())
  }
  // Imported before the store starts: it is busy afterwards, and would delay every step of module loading.
  const frontends = (listen?.http ?? listen?.kafka) && (await import('./frontends.ts'))
  const kafkaModule = listen?.kafka && (await import('./kafka.ts'))
  const reporting = (options.report ?? []).length === 0 ? undefined : await import('./reporters/reporters.ts')
  const receivers = await reporting?.loadReceivers(real.clock, options.report ?? [])
  const monitor = (listen?.http ?? reporting) && (await import('./monitoring/metrics.ts'))
  const activityModule = listen?.http && (await import('./activity/service.ts'))
  const loadActivity = (): Promise<ActivityService> =>
    (activity ??= (async () => {
      const { ActivityService } = activityModule ?? (await import('./activity/service.ts'))
      const server = await running.promise
      if (closed !== undefined) throw new ControllerError('unavailable', 'The server is stopping')
      const service = new ActivityService(server, { keepsHistory: listen?.http !== undefined })
      closing.push(() => service.close())
      return service
    })())
  /** Without `guard`, the caller has all rights. */
  const activityFor = async (
    query: ActivityQuery,
    caller: Caller,
    guard?: AccessControl,
  ): Promise<Activity> => {
    guard?.authorize(caller, 'activity')
    const viewer = guard && caller.identity && { identity: caller.identity, usersDigest: guard.usersDigest }
    return (await loadActivity()).query(query, viewer)
  }
  try {
    const storeOptions = storeOptionsOf({ ...options, host, onEvent }, onHeld)
    if (options.cluster !== undefined) {
      const { ClusterNode } = await import('../cluster/node.ts')
      const onCluster = (event: ClusterEvent): void => onEvent({ kind: 'cluster', event })
      node = await ClusterNode.open({
        ...storeOptions,
        cluster: options.cluster,
        hasAuthentication: () => access?.requiresLogin() ?? false,
        onEvent: onCluster,
      })
    }
    const store = node?.store ?? (await openSegmentStore(storeOptions))
    closing.push(() => store.close())
    for (const { id, failure } of node === undefined ? store.containers : [])
      if (failure !== undefined) onEvent({ kind: 'container-shut', container: id, error: failure })
    const groupReplicas = new GroupReplicas(host, new Locations(STORE_ADDRESS))
    const readers = new ReaderWatch(host, groupReplicas)
    const validator = validatorOf(host, () => forLocal)
    const segmentServer = await startSegmentServer({
      validator,
      host,
      store,
      admission,
      inside: STORE_ADDRESS,
      ...(options.watchesReaders === false ? {} : { groupWriters: readers }),
      createTransactionSegment: (segment) => control.createTransactionSegment(segment),
      onBroken,
    })
    closing.push(() => segmentServer.close())
    closing.push(async () => readers.close())
    const insideHost = node?.routes.hostFor({ kind: 'inside' }) ?? host
    const locate = node?.routes.locate ?? STORE_ADDRESS
    const segments = createSegmentCalls({ host: insideHost, locate, keepAliveMs: options.keepAliveMs })
    closing.push(() => segments.close())
    secret.resolve(tokenSecret({ segments, random: host.random }, { isShared: node !== undefined }))
    const create = (env: ControllerEnv): ServedController => {
      const topics = async (): Promise<Broker['mirrors']> => (await loadBroker()).mirrors
      const controller = startController({ settings: options, host, store, env, onEvent, topics })
      const watched = watchDeletions(controller.unresolved, (resource) =>
        onEvent({ kind: 'deleted', resource }),
      )
      const service = access?.watchDeletions(watched) ?? watched
      const forLocal = streamTokens.serve(service, () => LOCAL_ISSUER)
      const forNetwork = streamTokens.serve(access?.guard(service) ?? service, (caller, right) =>
        access?.issuerOf(caller, right),
      )
      return {
        controller,
        forLocal: controller.resolving(forLocal),
        forNetwork: controller.resolving(forNetwork),
      }
    }
    const httpUrl = (): string | undefined =>
      http &&
      `${listen!.tls === undefined ? 'http' : 'https'}://${showAddress({ ...http.addresses[0]!, host: advertisedHost(listen!) })}`
    const kafkaAddress = (): Address | undefined =>
      kafka && { host: advertisedHost(listen!), port: listen!.kafka!.advertisedPort ?? kafka.address.port }
    const loadBroker = (): Promise<Broker> =>
      (broker ??= (async () => {
        const { openBroker } = kafkaModule ?? (await import('./kafka.ts'))
        if (closed !== undefined) throw new ControllerError('unavailable', 'The server is stopping')
        const transactionMsMax = transactionLimits(options.transactions).leaseMsMax
        const { tenants } = admission
        const env = {
          host,
          store,
          segments,
          topics: control.topics,
          tenants,
          validator,
          transactionMsMax,
          onFailure,
        }
        return openBroker(env, node, kafkaAddress)
      })())
    /** Without `guard`, the caller has all rights. */
    const topicsOf = async (caller: Caller, guard?: AccessControl): Promise<TopicService> => {
      const { topicService, settingsOf } = kafkaModule ?? (await import('./kafka.ts'))
      const backend = {
        controller: forNetwork,
        requiresLogin: () => guard?.requiresLogin() ?? false,
        audit: (...call: Parameters<AccessControl['audit']>) => guard?.audit(...call),
        authorize: (...call: Parameters<AccessControl['authorize']>) => guard?.authorize(...call),
      }
      return topicService(await loadBroker(), { backend, caller, settings: settingsOf(listen?.kafka) })
    }
    const fixedState = node && {
      hasTls: listen!.tls !== undefined,
      settings: {
        '--retention': JSON.stringify(options.retention ?? {}),
        '--scope-size': JSON.stringify(
          [...(options.scopeSizes ?? [])].toSorted(([a], [b]) => a.localeCompare(b)),
        ),
        ...(options.capacity !== undefined && { '--capacity': String(options.capacity) }),
        'the settings of transactions': JSON.stringify(options.transactions ?? {}),
        'the settings of auto-scaling': JSON.stringify(options.autoScaling ?? {}),
      },
    }
    node?.attach({
      create,
      access,
      guard: admission.guard,
      tenants: admission.tenants,
      addresses: advertisedAddresses(listen!, listeners!),
      takeInside: segmentServer.takeInside,
      takeFrontend: (connection) => (access ?? segmentServer).take(connection, { isFrontend: true }),
      onUnloaded: () => readers.forgetGroups((log) => store.containerOf(log).failure?.code === 'moved'),
      serveBroker: async (request) => (await loadBroker()).serve(request),
      serveActivity: async (part) => (await loadActivity()).own[part](),
      state: () => ({
        http: httpUrl(),
        kafka: kafkaAddress(),
        users: access?.usersDigest ?? 'none',
        ...fixedState,
      }),
    })
    const own =
      node === undefined
        ? create(
            envOf({ advertise: listen?.advertise, store, segments, listeners, tenants: admission.tenants }),
          )
        : undefined
    const control = own?.controller ?? node!.controller
    const { forLocal, forNetwork } = own ?? node!.controller
    interrupt = () => (own === undefined ? node?.interrupt() : own.controller.interrupt())
    closing.push(() =>
      own === undefined ? node!.close() : closeController({ clock: host.clock, store, segments, ...own }),
    )
    const nodeCalls = { node, activityFor, topicsOf }
    const forCommands = withNodeCalls(forLocal, nodeCalls)
    const local = await startLocalServer({ host, service: forCommands, address: CONTROLLER_ADDRESS })
    closing.push(() => local.close())
    // A failed store no longer answers.
    await Promise.race([own?.controller.catchUp(), storeFailed.promise])
    localListeners?.serve({
      controller: forCommands,
      takeConnection: (connection) => segmentServer.take(connection, { isLocal: true }),
    })
    access?.watch(segmentServer)
    const acls = store.archive?.acls
    if (acls !== undefined) access?.watchReaders((readersOf) => acls.follow(readersOf))
    listeners?.serve({
      controller: withNodeCalls(forNetwork, nodeCalls, access),
      takeConnection: (connection) => (access ?? segmentServer).take(connection),
    })
    const backend = await frontends?.openBackend({
      host,
      admission,
      access,
      trusted: forLocal,
      controller: forNetwork,
      topics: control.topics,
      store,
      segmentServer,
      node,
      onFailure,
    })
    // Before the node joins, so that the others know the port as soon as it has containers.
    if (listen?.kafka !== undefined)
      kafka = await kafkaModule!.listenForKafka(listen.kafka, {
        host,
        broker: await loadBroker(),
        backend: backend!,
        tls: listen.tls,
        advertisedHost: listen.advertise?.host,
        onBroken,
      })
    await node?.join()
    started.resolve(store)
    const server = serverOf({
      admission,
      host: insideHost,
      store,
      node,
      segmentServer,
      controller: {
        stats: () => control.stats(),
        tenants: () => control.tenants(),
        mirrors: () => control.mirrors(),
        names: () => control.names(),
        service: own?.controller.service ?? forLocal,
      },
      groupReplicas,
      measures: {
        ...counts.totals,
        startedMs,
        loopDelay: delay,
        failedLogins: () => access?.failedLogins ?? 0,
        certificate: () => listen?.tls?.().cert,
        writers: () => segmentServer.writers(),
      },
      requiresLogin: () => access?.requiresLogin() ?? false,
      listeners,
      httpAddresses: () => http?.addresses ?? [],
      kafkaAddress: kafka?.address,
      broker: loadBroker,
      loadedBroker: () => broker,
      exportCounts: () => reporters?.counts ?? [],
      close,
    })
    running.resolve(server)
    if (monitor === undefined) return server
    const metrics = new monitor.Metrics(server)
    closing.push(() => metrics.close())
    if (frontends !== undefined && backend !== undefined && listen?.http !== undefined) {
      await loadActivity()
      const monitoring = {
        activity: (query: ActivityQuery, caller: Caller) => activityFor(query, caller, access),
        failure: () => store.failure,
        unreadiness: () => node?.unreadiness,
        page: () => metrics.page(),
        cluster: node?.status.bind(node),
        requests: metrics.requests,
      }
      const topics = (caller: Caller): Promise<TopicService> => topicsOf(caller, access)
      http = await frontends.startHttpServer({ ...listen.http, tls: listen.tls, backend, monitoring, topics })
    }
    if (reporting !== undefined && receivers !== undefined)
      reporters = new reporting.Reporters({
        clock: real.clock,
        receivers,
        intervalMs: options.reportIntervalMs,
        collect: () => metrics.collect(),
        onEvent,
      })
    return server
  } catch (error) {
    started.reject(error)
    running.reject(error)
    secret.reject(new ControllerError('unavailable', 'The server could not start'))
    await close().catch(() => undefined)
    throw error
  }
}

function budgetFor({ host, listen, memoryBytes, maxConnections }: ServerOptions): Budget {
  const budget = budgetOf(memoryBytes)
  if (maxConnections !== undefined) return { ...budget, connections: maxConnections }
  // Asking for the descriptor limit takes milliseconds, which an embedded store without ports need not spend.
  const possible = listen === undefined ? undefined : host.network.connectionsMax?.()
  return { ...budget, connections: Math.min(budget.connections, possible ?? Infinity) }
}

/** A journal in a bucket takes much longer to confirm a write than a disk does. */
function capacityFor({ capacity, cluster }: ServerOptions): Capacity | undefined {
  return capacity === undefined
    ? undefined
    : { bytesPerSecond: capacity, windowMs: cluster === undefined ? 50 : 250 }
}

/** `onHeld` is called when the directory is locked, before the log is read. */
function storeOptionsOf(
  options: ServerOptions & { readonly onEvent: (event: ServerEvent) => void },
  onHeld: () => Promise<void>,
): SegmentStoreOptions {
  const { host, data, onEvent } = options
  return {
    host,
    directory: data,
    cacheBytesMax: budgetOf(options.memoryBytes).cache,
    stateBytesMax: options.stateBytesMax,
    ...(options.containers === undefined ? {} : { containers: options.containers }),
    mustExist: options.mustExist,
    ...(options.holder === undefined ? {} : { holder: options.holder }),
    ...(options.log === undefined ? {} : { log: options.log }),
    mergeCopyBytesMax: options.mergeCopyBytesMax,
    archive: options.archive,
    onArchive: (event) => onEvent({ kind: 'archive', event }),
    onHeld,
    onFailure: (error) => onEvent({ kind: 'store-failed', error }),
    onCorruption: (error) => onEvent({ kind: 'repaired', error }),
    onCorruptRead: (read) => onEvent({ kind: 'corrupt-read', ...read }),
    onRecovered: (summary) => onEvent({ kind: 'recovered', summary }),
    onBroken: (container, error) => onEvent({ kind: 'container-shut', container, error }),
    onClock: (event) => onEvent({ kind: 'clock', event }),
    onProgress: (progress) => onEvent({ kind: 'replaying', ...progress }),
  }
}

/** Any node tells clients about any other, so a node cannot use the host by which a client happened to reach it. */
function advertisedHost({ advertise, segmentStore }: NonNullable<ServerOptions['listen']>): string {
  return advertise?.host ?? (['0.0.0.0', '::'].includes(segmentStore.host) ? hostname() : segmentStore.host)
}

function advertisedAddresses(
  listen: NonNullable<ServerOptions['listen']>,
  { controllerAddress, segmentStoreAddress }: Listeners,
): { controller: Address; store: Address } {
  const host = advertisedHost(listen)
  return {
    controller: { host, port: controllerAddress.port },
    store: { host, port: listen.advertise?.port ?? segmentStoreAddress.port },
  }
}

function serverOf(parts: {
  host: Host
  store: SegmentStore
  admission: AdmissionControl
  node: ClusterNode | undefined
  segmentServer: SegmentServer
  controller: Pick<Controller, 'stats' | 'tenants' | 'mirrors' | 'names'> & { service: ControllerService }
  groupReplicas: GroupReplicas
  measures: Measures
  requiresLogin: () => boolean
  listeners: Listeners | undefined
  httpAddresses: () => readonly Address[]
  kafkaAddress: Address | undefined
  broker: Server['broker']
  loadedBroker: Server['loadedBroker']
  exportCounts: Server['exportCounts']
  close: () => Promise<void>
}): Server {
  const { host, store, segmentServer, controller, listeners, close } = parts
  return {
    host,
    store,
    node: parts.node,
    admission: parts.admission,
    ...parts.measures,
    requiresLogin: parts.requiresLogin,
    exportCounts: parts.exportCounts,
    controllerAddress: listeners?.controllerAddress,
    segmentStoreAddress: listeners?.segmentStoreAddress,
    kafkaAddress: parts.kafkaAddress,
    broker: parts.broker,
    loadedBroker: parts.loadedBroker,
    get httpAddress(): Address | undefined {
      return parts.httpAddresses()[0]
    },
    get httpAddresses(): readonly Address[] {
      return parts.httpAddresses()
    },
    get connections(): number {
      return segmentServer.stats().connections
    },
    stats: () => ({ ...segmentServer.stats(), ...controller.stats() }),
    tenants: () => controller.tenants(),
    mirrors: () => controller.mirrors(),
    names: () => controller.names(),
    connectController: () => connectLocalController(host, CONTROLLER_ADDRESS),
    controller: controller.service,
    groupReplicas: parts.groupReplicas,
    close,
  }
}
