/** Opens the segment store of a server, and the ports of the native protocols. */
import { budgetOf } from '../../admission/budget.ts'
import type { Host } from '../../base/host.ts'
import { createSegmentCalls } from '../../client/segment-client.ts'
import type { Restarts } from '../../cluster/database/node-database.ts'
import type { ClusterNode, NodeUsers } from '../../cluster/node.ts'
import type { Controller } from '../../controller/controller.ts'
import { tokenSecret } from '../../controller/token-secret.ts'
import type { Validator } from '../../protocol/admin/schemas.ts'
import type { ControllerService } from '../../protocol/controller/service.ts'
import { openSegmentStore, type SegmentStoreOptions } from '../../segment-store/open-store.ts'
import type { SegmentStore } from '../../segment-store/segment-store.ts'
import type { Leaders } from '../../segment-store/wire/leaders.ts'
import { type SegmentServer, startSegmentServer } from '../../segment-store/wire/segment-server.ts'
import { shareFiles } from '../directory/held-files.ts'
import { listenForRequests, socketFiles } from '../directory/socket-files.ts'
import { type Listeners, openListeners } from '../listeners.ts'
import { STORE_ADDRESS } from '../locate.ts'
import type { ServerEvent } from '../logging/events.ts'
import type { ServerOptions } from '../options.ts'
import type { AccessControl } from '../security/access-control.ts'
import { validatorOf } from '../validator.ts'
import type { Context } from './context.ts'
import { GroupWatch } from './group-watch.ts'
import { StartOutage } from './start-outage.ts'

/** The ports are bound, but serve nothing before `serveCalls`. */
interface Ports {
  access?: AccessControl
  listeners?: Listeners
  /** Socket files, for other processes in the same directory. */
  localListeners?: Listeners | undefined
}

export interface OpenStore extends Readonly<Ports> {
  readonly store: SegmentStore
  readonly node: ClusterNode | undefined
  readonly start: StartOutage
}

export interface ServedStore extends OpenStore {
  readonly segmentServer: SegmentServer
  /** Its network reaches the segment stores of all nodes, with all rights. */
  readonly insideHost: Host
  readonly segments: ReturnType<typeof createSegmentCalls>
  readonly validator: Validator
  readonly readers: GroupWatch
}

export async function openStore(context: Context, restarts?: Restarts): Promise<OpenStore> {
  const { options, host, shutdown, tasks, onEvent } = context
  const openingMs = host.clock.monotonicMs()
  let ports: Ports = {}
  const storeOptions = (users?: NodeUsers): SegmentStoreOptions =>
    storeOptionsOf({ ...options, host, onEvent }, async () => {
      ports = await openPorts(context, users)
    })
  if (options.cluster === undefined) {
    const store = await openSegmentStore({ ...storeOptions(), tasks })
    shutdown.add('parts', () => store.close())
    for (const { id, failure } of store.containers)
      if (failure !== undefined) onEvent({ kind: 'container-quarantined', container: id, error: failure })
    return { ...ports, store, node: undefined, start: new StartOutage(context, store, openingMs) }
  }
  const { ClusterNode, NodeUsers } = await import('../../cluster/node.ts')
  const users = new NodeUsers()
  const logins = options.listen?.logins
  const node = await ClusterNode.open({
    ...storeOptions(users),
    writeLimit: () => context.admission.tenants.writeLimit,
    uploadLimit: () => context.admission.tenants.uploadLimit,
    tasks,
    cluster: options.cluster,
    users,
    restarts,
    logins: logins && { ...logins, load: () => ports.access!.loadIfWanted() },
    stopping: options.stopping,
    hasAuthentication: () => ports.access?.requiresLogin() ?? false,
    onEvent: (event) => onEvent({ kind: 'cluster', event }),
  })
  shutdown.add('hand-over', () => node.hasOthers && node.drain())
  shutdown.add('drain', () => node.drain())
  shutdown.add('parts', () => node.store.close())
  return { ...ports, store: node.store, node, start: new StartOutage(context, node.store, openingMs) }
}

/** A journal with such an interval is assumed to be in a bucket that bills each upload. */
const BILLED_INTERVAL_MS = 50

/** The controller is a client of the store and starts after it, so `plane` is called only for requests. */
export async function serveStore(
  { options, host, admission, tasks, shutdown, secret, onBroken }: Context,
  opened: OpenStore,
  plane: () => {
    readonly forLocal: ControllerService
    readonly control: Pick<Controller, 'prepareSegment'>
    readonly own: Pick<Controller, 'takeKeys'> | undefined
    readonly loadBroker: () => Promise<{ readonly leaders: Leaders }>
  },
): Promise<ServedStore> {
  const { store, node } = opened
  admission.tenants.onOutage = (...outage) => store.outages.watch(...outage)
  admission.watchStalls({
    hasWaitingWrites: () => store.inFlightBytes > 0 || store.isStalled || admission.tenants.hasWaitingWrites,
    onStall: (problem) =>
      problem === undefined
        ? tasks.clear({ name: 'admission' })
        : tasks.fail({ name: 'admission' }, new Error(problem)),
  })
  const readers = new GroupWatch({
    host,
    segments: () => segments,
    era: () => store.era,
    isBatched: (node?.journalIntervalMs ?? 0) >= BILLED_INTERVAL_MS,
  })
  if (options.listen !== undefined) await readers.load()
  const validator = validatorOf(host, () => plane().forLocal, admission.budget.validator)
  const segmentServer = await startSegmentServer({
    validator,
    host,
    store,
    admission,
    inside: STORE_ADDRESS,
    ...(options.watchesReaders === false ? {} : { groupWriters: readers }),
    checkGroupAppend: (append, isJava) => readers.checkGroupAppend(append, isJava),
    loadLeaders: async () => (await plane().loadBroker()).leaders,
    prepareSegment: (segment, write) => plane().control.prepareSegment(segment, write),
    takeKeys: async (...asked) => (await plane().own?.takeKeys(...asked)) ?? false,
    onBroken,
  })
  shutdown.add('parts', () => segmentServer.close())
  shutdown.add('parts', () => readers.close())
  const insideHost = node?.routes.hostFor({ kind: 'inside' }) ?? host
  const locate = node?.routes.locate ?? STORE_ADDRESS
  const segments = createSegmentCalls({ host: insideHost, locate, keepAliveMs: options.keepAliveMs })
  shutdown.add('parts', () => segments.close())
  secret.resolve(
    tokenSecret(
      { segments, random: host.random },
      { instance: store.publicId, isShared: node !== undefined },
    ),
  )
  return { ...opened, segmentServer, insideHost, segments, validator, readers }
}

async function openPorts(context: Context, clusterUsers: NodeUsers | undefined): Promise<Ports> {
  const { options, host, admission, streamTokens, shutdown, onEvent, onBroken, onFailure } = context
  const { listen, data } = options
  const ports: Ports = {}
  shutdown.add('ports', () => ports.listeners?.close())
  shutdown.add('ports', () => ports.localListeners?.close())
  if (listen?.logins !== undefined) {
    // Loaded only if authentication can be enabled.
    const { AccessControl } = await import('../security/access-control.ts')
    ports.access = await AccessControl.open({
      host,
      admission,
      logins: listen.logins,
      clusterUsers,
      streamTokens,
      onAudit: (event) => onEvent({ kind: 'audit', event }),
      listeners: () => ports.listeners,
    })
    shutdown.add('parts', () => ports.access?.close())
  }
  const { access } = ports
  if (listen !== undefined)
    ports.listeners = await openListeners({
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
  if (options.cluster !== undefined) return ports
  // Not every file system has sockets. Without them, other processes find the directory locked.
  ports.localListeners = await openListeners({
    ...socketFiles(data),
    host,
    admission,
    transport: 'local',
    identify: access?.identifyNeighbour,
    onFailure,
  }).catch(() => undefined)
  await shareDirectory(context)
  return ports
}

/** Lets other processes back the directory up, or ask for it. */
async function shareDirectory({ options, host, running, shutdown }: Context): Promise<void> {
  const { listen, data } = options
  const started = running.promise.then(({ store }) => store)
  started.catch(() => undefined)
  const files = await shareFiles(host, data, started, listen?.logins?.file)
  shutdown.add('parts', () => files.close())
  if (options.handOver === undefined) return
  // Listens before the log is replayed, so that a second process learns who holds the directory.
  const requests = await listenForRequests(host, data, async () => {
    await started
    await options.handOver?.()
  })
  shutdown.add('parts', () => requests?.close())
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
    formatNewest: options.formatNewest,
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
    onBroken: (container, error) => onEvent({ kind: 'container-quarantined', container, error }),
    onClock: (event) => onEvent({ kind: 'clock', event }),
    onProgress: (progress) => onEvent({ kind: 'replaying', ...progress }),
  }
}
