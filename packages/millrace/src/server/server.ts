/**
 * Assembles a server: a segment store, a controller that is a client of it, and their ports. Inside the process they communicate
 * over a network in memory; ports are opened only if `listen` is given.
 */
import { deferred } from '../base/deferred.ts'
import type { Address, Clock, Host, ServerTls } from '../base/host.ts'
import { LoopDelay, type LoopDelays } from './monitoring/loop-delay.ts'
import { pause } from '../base/waiting.ts'
import { memoryNetwork, overlayNetwork } from '../base/memory-network.ts'
import { type Retention, retentionPolicyOf } from '../client/metadata/policy.ts'
import { connectLocalController } from '../client/wire/local-controller.ts'
import type { SegmentCalls } from '../client/wire/segment-calls.ts'
import { Locations } from '../client/wire/locations.ts'
import { createSegmentCalls } from '../client/wire/segment-client.ts'
import type { AuditEvent } from '../access/guarded-calls.ts'
import type { AutoScaleEvent } from '../controller/autoscale/auto-scaler.ts'
import type { AutoScaleSettings } from '../controller/autoscale/settings.ts'
import {
  type Controller,
  type ControllerOptions,
  type ControllerStats,
  createController,
} from '../controller/controller.ts'
import type { RetentionEvent } from '../controller/retention/retainer.ts'
import { ReaderWatch } from '../controller/group/reader-watch.ts'
import { GroupReplicas } from '../controller/group/replicas.ts'
import { startLocalServer } from '../controller/calls/local-server.ts'
import type { ControllerClient, ControllerService } from '../protocol/controller/service.ts'
import { openSegmentStore, type SegmentStoreOptions } from '../segment-store/open-store.ts'
import type { SegmentStore } from '../segment-store/segment-store.ts'
import type { ClockEvent } from '../segment-store/store-time.ts'
import {
  type ConnectionStats,
  type SegmentServer,
  startSegmentServer,
} from '../segment-store/wire/segment-server.ts'
import { type Listeners, type ListenersOptions, openListeners } from './listeners.ts'
import { shareFiles } from './held-files.ts'
import type { AccessControl, LoginSource } from './access-control.ts'
import { locator } from './locate.ts'
import { listenForRequests, socketFiles, startHolding } from './socket-files.ts'

/** Addresses on the network inside the process. */
export const STORE_ADDRESS: Address = { host: 'store.millrace', port: 1 }
export const CONTROLLER_ADDRESS: Address = { host: 'controller.millrace', port: 1 }

export interface ServerOptions {
  readonly host: Host
  readonly data: string
  readonly memoryBytes?: number | undefined
  /** Memory for streams, writers and tables, see `StateMemory`. Without limit if absent. */
  readonly stateBytesMax?: number | undefined
  readonly containers?: number | undefined
  readonly holder?: string | undefined
  /** Whether a directory without a store is refused. Otherwise a new one is made there. */
  readonly mustExist?: boolean | undefined
  /** Ports for clients outside the process; none if absent. */
  readonly listen?: {
    readonly controller: Address
    readonly segmentStore: Address
    readonly advertise?: { readonly host: string; readonly port: number | undefined } | undefined
    /** The protocol of the controller's port: gRPC unless given; `local` between the nodes of a simulation. */
    readonly transport?: 'grpc' | 'local'
    /** Finds out who calls. Absent: nobody is asked, and everybody may do everything. */
    readonly logins?: LoginSource | undefined
    /** Encrypts both ports. Asked for each connection, so that the certificate can be replaced. */
    readonly tls?: (() => ServerTls) | undefined
  }
  /**
   * Called when a server with ports needs the directory. It waits until the promise has settled, by when this server has to be closed. Absent:
   * the directory is not given away.
   */
  readonly handOver?: (() => Promise<void>) | undefined
  /** The retention of new streams that have no policy of their own. */
  readonly retention?: Retention | undefined
  /** How many bytes each of these scopes may have. The oldest events go. */
  readonly scopeSizes?: ReadonlyMap<string, number> | undefined
  /** Settings for streams that scale automatically; missing ones have their defaults. */
  readonly autoScaling?: Partial<AutoScaleSettings> | undefined
  readonly onEvent?: (event: ServerEvent) => void
  /** Whether readers of groups are watched. Without it, they depend on each other, as with Pravega's own server. For tests. */
  readonly watchesReaders?: boolean | undefined
  /** For tests. */
  readonly log?: SegmentStoreOptions['log']
  readonly mergeCopyBytesMax?: number | undefined
  readonly history?: ControllerOptions['history']
}

/** Events for the operator of a server. */
export type ServerEvent =
  | { readonly kind: 'replaying'; readonly doneBytes: number; readonly totalBytes: number }
  | { readonly kind: 'connection-broken'; readonly remote: string; readonly reason: Error }
  | { readonly kind: 'call-failed'; readonly rpc: string; readonly error: unknown }
  | { readonly kind: 'container-shut'; readonly container: number; readonly error: Error }
  /** Damage was found in the log, but the lost bytes are known from elsewhere. */
  | { readonly kind: 'repaired'; readonly error: Error }
  | { readonly kind: 'store-failed'; readonly error: Error }
  | { readonly kind: 'auto-scaling'; readonly event: AutoScaleEvent }
  | { readonly kind: 'retention'; readonly event: RetentionEvent }
  | { readonly kind: 'clock'; readonly event: ClockEvent }
  | { readonly kind: 'audit'; readonly event: AuditEvent }

export interface Server {
  /** The host with the network inside the process added: it has the names that end in `.millrace`. */
  readonly host: Host
  readonly store: SegmentStore
  /** Addresses with the actual ports; undefined without `listen`. */
  readonly controllerAddress: Address | undefined
  readonly segmentStoreAddress: Address | undefined
  readonly connections: number
  /** Counts the automatic scales since the start. */
  readonly autoScales: AutoScaleCounts
  /** Counts what retention has done since the start. */
  readonly retention: RetentionCounts
  /** What clients take now. */
  stats(): ServerStats
  /** Delays of the event loop since the previous call, in microseconds. */
  takeLoopDelay(): LoopDelays
  /** Creates a client that reaches the controller inside the process. */
  connectController(): ControllerClient
  /** The controller itself, for those who only ask. Its answers are not copied: thousands of them may share one long list. */
  readonly controller: ControllerService
  readonly groupReplicas: GroupReplicas
  /** Finishes running requests, makes their results durable, and releases the directory. */
  close(): Promise<void>
}

export interface ServerStats extends ConnectionStats, ControllerStats {
  /** Memory of all gRPC calls under way. */
  readonly callBytes: number
}

export interface AutoScaleCounts {
  readonly splits: number
  readonly merges: number
  readonly failures: number
}

export interface RetentionCounts {
  readonly truncations: number
  readonly failures: number
}

/** Rejects with `DiskError` `locked` if another process holds the directory; with `listen` only if that one has ports, too. */
export async function startServer(options: ServerOptions): Promise<Server> {
  if (options.listen === undefined) return start(options)
  return startHolding(options.host, options.data, () => start(options))
}

async function start(options: ServerOptions): Promise<Server> {
  const { listen, data } = options
  const autoScales = { splits: 0, merges: 0, failures: 0 }
  const retention = { truncations: 0, failures: 0 }
  const storeFailed = deferred<void>()
  const started = deferred<SegmentStore>()
  started.promise.catch(() => undefined)
  const onEvent = (event: ServerEvent): void => {
    if (event.kind === 'store-failed') storeFailed.resolve()
    if (event.kind === 'auto-scaling') count(event.event, autoScales)
    if (event.kind === 'retention') {
      if (event.event.kind === 'truncated') retention.truncations++
      if (event.event.kind === 'failed') retention.failures++
    }
    options.onEvent?.(event)
  }
  const real = options.host
  const delay = new LoopDelay()
  const host: Host = {
    ...real,
    clock: delay.watch(real.clock),
    network: overlayNetwork(memoryNetwork(real.clock), real.network),
  }
  const closing: (() => Promise<void>)[] = []
  let locks: AccessControl | undefined
  let front: Listeners | undefined
  /** Socket files, for other processes in the same directory. */
  let door: Listeners | undefined
  let interrupt = (): void => undefined
  let closed: Promise<void> | undefined
  const close = (): Promise<void> => (closed ??= closeAll())
  const closeAll = async (): Promise<void> => {
    // The ports wait for the calls that are under way.
    interrupt()
    // Closes the ports first, then the parts in reverse order. If one fails to close, the others are still closed.
    const failures: unknown[] = []
    for (const open of [front, door]) if (open !== undefined) closing.push(() => open.close())
    for (const step of closing.toReversed()) await step().catch((error: unknown) => failures.push(error))
    if (failures.length > 0) throw failures[0]
  }
  const onFailure: ListenersOptions['onFailure'] = (failure) => onEvent({ kind: 'call-failed', ...failure })
  const onHeld = async (): Promise<void> => {
    if (listen?.logins !== undefined) {
      const onAudit = (event: AuditEvent): void => onEvent({ kind: 'audit', event })
      // Loaded only where somebody may be asked who they are.
      const { AccessControl } = await import('./access-control.ts')
      const opened = await AccessControl.open({ host, logins: listen.logins, onAudit, front: () => front })
      closing.push(async () => opened.close())
      locks = opened
    }
    if (listen !== undefined)
      front = await openListeners({
        ...listen,
        host,
        identify: locks?.identify,
        admit: locks?.admit,
        onFailure,
      })
    // Not every file system has sockets. Without them, other processes find the directory locked.
    door = await openListeners({
      ...socketFiles(data),
      host,
      transport: 'local',
      identify: locks?.identifyNeighbour,
      onFailure,
    }).catch(() => undefined)
    const files = await shareFiles(host, data, started.promise)
    closing.push(() => files.close())
    if (options.handOver === undefined) return
    // From now on, since nobody else can say who holds the directory.
    const requests = await listenForRequests(host, data, async () => {
      await started.promise
      await options.handOver?.()
    })
    closing.push(async () => requests?.close())
  }
  try {
    const store = await openStore({ ...options, host, onEvent }, onHeld)
    closing.push(() => store.close())
    for (const { id, failure } of store.containers)
      if (failure !== undefined) onEvent({ kind: 'container-shut', container: id, error: failure })
    const groupReplicas = new GroupReplicas(host, new Locations(STORE_ADDRESS))
    const readers = new ReaderWatch(host, groupReplicas)
    const segmentServer = await startSegmentServer({
      host,
      store,
      inside: STORE_ADDRESS,
      ...(options.watchesReaders === false ? {} : { groupWriters: readers }),
      createTransactionSegment: (segment) => controller.createTransactionSegment(segment),
      onBroken: (remote, reason) => onEvent({ kind: 'connection-broken', remote, reason }),
    })
    closing.push(() => segmentServer.close())
    closing.push(async () => readers.close())
    const segments = createSegmentCalls({ host, locate: STORE_ADDRESS })
    closing.push(() => segments.close())
    const controller = startController({ options, host, store, segments, front, onEvent })
    interrupt = () => controller.interrupt()
    closing.push(() => closeController({ clock: host.clock, store, segments, controller }))
    const service = locks?.watchDeletions(controller.service) ?? controller.service
    const local = await startLocalServer({ host, service, address: CONTROLLER_ADDRESS })
    closing.push(() => local.close())
    // A failed store no longer answers.
    await Promise.race([controller.catchUp(), storeFailed.promise])
    door?.serve({ controller: service, takeConnection: (connection) => segmentServer.take(connection) })
    locks?.watch(segmentServer)
    front?.serve({
      controller: locks?.guard(service) ?? service,
      takeConnection: (connection) => (locks ?? segmentServer).take(connection),
    })
    started.resolve(store)
    return serverOf({
      host,
      store,
      segmentServer,
      controller,
      groupReplicas,
      delay,
      autoScales,
      retention,
      front,
      close,
    })
  } catch (error) {
    started.reject(error)
    await close().catch(() => undefined)
    throw error
  }
}

/** `onHeld` is called when the directory is locked, before the log is read. */
async function openStore(
  options: ServerOptions & { readonly onEvent: (event: ServerEvent) => void },
  onHeld: () => Promise<void>,
): Promise<SegmentStore> {
  const { host, data, onEvent } = options
  return openSegmentStore({
    host,
    directory: data,
    ...(options.memoryBytes === undefined ? {} : { memoryBytesMax: options.memoryBytes }),
    stateBytesMax: options.stateBytesMax,
    ...(options.containers === undefined ? {} : { containers: options.containers }),
    mustExist: options.mustExist,
    ...(options.holder === undefined ? {} : { holder: options.holder }),
    ...(options.log === undefined ? {} : { log: options.log }),
    mergeCopyBytesMax: options.mergeCopyBytesMax,
    onHeld,
    onFailure: (error) => onEvent({ kind: 'store-failed', error }),
    onCorruption: (error) => onEvent({ kind: 'repaired', error }),
    onBroken: (container, error) => onEvent({ kind: 'container-shut', container, error }),
    onClock: (event) => onEvent({ kind: 'clock', event }),
    onProgress: (progress) => onEvent({ kind: 'replaying', ...progress }),
  })
}

const LOOK_MS = 100

/** A store that has failed no longer answers, and one without room may wait for ever: then the controller must not wait for its calls. */
async function closeController(parts: {
  readonly clock: Clock
  readonly store: SegmentStore
  readonly segments: { close(): Promise<void> }
  readonly controller: Controller
}): Promise<void> {
  const { clock, store, segments, controller } = parts
  const closed = new AbortController()
  const closing = controller.close().finally(() => closed.abort())
  closing.catch(() => undefined)
  while (!closed.signal.aborted && store.failure === undefined && !store.isDiskFull)
    await pause(clock, LOOK_MS, closed.signal)
  if (!closed.signal.aborted) await segments.close()
  await closing
}

function count(event: AutoScaleEvent, counts: { splits: number; merges: number; failures: number }): void {
  if (event.kind === 'failed') counts.failures++
  if (event.kind !== 'scaled') return
  if (event.direction === 'split') counts.splits++
  else counts.merges++
}

function startController(parts: {
  options: ServerOptions
  host: Host
  store: SegmentStore
  segments: SegmentCalls
  front: Listeners | undefined
  onEvent: (event: ServerEvent) => void
}): Controller {
  const { options, host, store, segments, front, onEvent } = parts
  const advertise = options.listen?.advertise
  const controller = createController({
    host,
    segments,
    containers: store.containers.length,
    locate: locator({ inside: STORE_ADDRESS, outside: front?.segmentStoreAddress, advertise }),
    self: locator({
      inside: CONTROLLER_ADDRESS,
      outside: front?.controllerAddress,
      advertise: advertise === undefined ? undefined : { ...advertise, port: undefined },
    }),
    onFailure: (failure) => onEvent({ kind: 'call-failed', ...failure }),
    time: store.time,
    volume: store,
    mayHaveCorruption: () => store.containers.some(({ failure }) => failure !== undefined),
    deleteAllIn: (scope) => store.deleteAllIn(scope),
    memory: store.stateMemory,
    history: options.history,
    autoScaling: {
      loads: store.loads,
      settings: options.autoScaling,
      onEvent: (event) => onEvent({ kind: 'auto-scaling', event }),
    },
    retention: {
      ofNew: retentionPolicyOf(options.retention ?? null),
      scopeSizes: options.scopeSizes,
      growth: store.loads.grown,
      onEvent: (event) => onEvent({ kind: 'retention', event }),
    },
  })
  // Continues operations that an earlier process did not finish.
  void controller.start()
  return controller
}

function serverOf(parts: {
  host: Host
  store: SegmentStore
  segmentServer: SegmentServer
  controller: Controller
  groupReplicas: GroupReplicas
  delay: LoopDelay
  autoScales: AutoScaleCounts
  retention: RetentionCounts
  front: Listeners | undefined
  close: () => Promise<void>
}): Server {
  const { host, store, segmentServer, controller, autoScales, retention, front, close } = parts
  return {
    host,
    store,
    autoScales,
    retention,
    controllerAddress: front?.controllerAddress,
    segmentStoreAddress: front?.segmentStoreAddress,
    get connections(): number {
      return segmentServer.stats().connections
    },
    stats: () => ({ ...segmentServer.stats(), ...controller.stats(), callBytes: front?.callBytes ?? 0 }),
    takeLoopDelay: () => parts.delay.take(),
    connectController: () => connectLocalController(host, CONTROLLER_ADDRESS),
    controller: controller.service,
    groupReplicas: parts.groupReplicas,
    close,
  }
}
