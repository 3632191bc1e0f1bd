/** Starts the controller of a server, or connects a node to its cluster's. Kafka's broker starts on demand. */
import { hostname } from 'node:os'
import type { Caller } from '../../access/caller.ts'
import { type Address, showAddress } from '../../base/host.ts'
import { loading } from '../../base/lazy.ts'
import type { ServedController } from '../../cluster/controller.ts'
import type { ClusterNode } from '../../cluster/node.ts'
import { startLocalServer } from '../../controller/calls/local-server.ts'
import type { Controller, ControllerEnv } from '../../controller/controller.ts'
import { transactionLimits } from '../../controller/transaction/lifecycle.ts'
import type { KafkaAddress } from '../../cluster/roster.ts'
import type { Broker } from '../../broker/broker.ts'
import { watchDeletions } from '../../protocol/access/deletions.ts'
import type { UserReference } from '../../protocol/access/user-reference.ts'
import type { Problem } from '../../protocol/admin/activity.ts'
import type { QueueService } from '../../protocol/controller/queues.ts'
import type { TopicService } from '../../protocol/kafka/service.ts'
import { parsePartitionSegment } from '../../protocol/kafka/topics.ts'
import { orderLogOf } from '../../segment-store/container/computed.ts'
import { LogError } from '../../segment-store/log/durable-log.ts'
import { isComputed, type Segment } from '../../segment-store/state/segment.ts'
import { closeController, envOf, startController } from '../controller.ts'
import { limitsAsText } from '../shared-limits.ts'
import type { Listeners } from '../listeners.ts'
import { CONTROLLER_ADDRESS, withAddresses } from '../locate.ts'
import { withNodeCalls } from '../node-calls.ts'
import type { ServerOptions } from '../options.ts'
import type { Purges } from '../purge.ts'
import type { AccessControl } from '../security/access-control.ts'
import { LOCAL_ISSUER } from '../security/stream-tokens.ts'
import type { Context } from './context.ts'
import { withEraCheck } from './era-check.ts'
import { type Activities, activitiesOf } from './monitoring.ts'
import type { ServedStore } from './store.ts'

export interface ControlPlane
  extends Pick<ServedController, 'forLocal' | 'forNetwork'>,
    Activities,
    LazyBroker {
  readonly control: Controller | ClusterNode['controller']
  /** Undefined in a cluster, where the controller moves between nodes. */
  readonly own: Controller | undefined
  readonly loadPurges: () => Promise<Purges>
}

interface LazyBroker {
  readonly loadBroker: () => Promise<Broker>
  readonly loadedBroker: () => Promise<Broker> | undefined
  /** Without `guard`, the caller has all rights. */
  readonly topicsOf: (caller: Caller, guard?: AccessControl) => Promise<TopicService>
  readonly queuesOf: (caller: Caller, guard?: AccessControl) => Promise<QueueService>
}

export function createControlPlane(context: Context, served: ServedStore): ControlPlane {
  const { options, host, admission, streamTokens, shutdown, onEvent } = context
  const { store, node, segments, listeners, access } = served
  let purges: Purges | undefined
  shutdown.add('frontends', () => purges?.close())
  const loadPurges = async (): Promise<Purges> => {
    const { Purges } = await loading(host, import('../purge.ts'))
    shutdown.requireRunning()
    purges ??= new Purges({ store, node, topics: control.topics, broker: lazy.loadedBroker })
    return purges
  }
  const lazy = { ...activitiesOf(context), ...lazyBroker(context, served, () => plane), loadPurges }
  const create = (env: ControllerEnv): ServedController => {
    const topics = async (): Promise<Broker['mirrors']> => (await lazy.loadBroker()).mirrors
    const controller = startController({
      settings: options,
      peers: () => node?.peers.all.map(({ state }) => state && (state.settings ?? {})) ?? [],
      host,
      store,
      env,
      onEvent,
      topics,
      siteBytes: admission.budget.site,
      leaders: async () => (await lazy.loadBroker()).leaders,
      tasks: context.tasks,
      onExpired: (name) => {
        access?.onExpired(name)
        onEvent({ kind: 'expired', stream: `${name.scope}/${name.stream}` })
      },
    })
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
  if (node !== undefined) attachNode(context, { ...served, ...lazy, node, create })
  const own =
    node === undefined
      ? create(
          envOf({
            advertise: options.listen?.advertise,
            store,
            segments,
            listeners,
            tenants: admission.tenants,
          }),
        )
      : undefined
  const control = own?.controller ?? node!.controller
  const services = own ?? node!.controller
  const [forLocal, forNetwork] = [withAddresses(services.forLocal), withAddresses(services.forNetwork)]
  if (own !== undefined) shutdown.add('expiry', () => own.controller.finishExpiry())
  shutdown.add('interrupt', () => (own?.controller ?? node!).interrupt())
  shutdown.add('parts', () =>
    own === undefined ? node!.close() : closeController({ clock: host.clock, store, segments, ...own }),
  )
  const plane: ControlPlane = { ...lazy, control, own: own?.controller, forLocal, forNetwork }
  return plane
}

/** Begins to answer on the ports of the native protocols, and inside the process. */
export async function serveCalls(
  { host, shutdown, storeFailed }: Context,
  { store, node, segments, segmentServer, access, listeners, localListeners, readers, start }: ServedStore,
  { own, forLocal, forNetwork, activityFor, failingTasksFor, topicsOf, queuesOf, loadPurges }: ControlPlane,
): Promise<void> {
  const nodeCalls = { node, readers, activityFor, failingTasksFor, topicsOf, queuesOf, loadPurges }
  const forCommands = withNodeCalls(forLocal, nodeCalls)
  const local = await startLocalServer({ host, service: forCommands, address: CONTROLLER_ADDRESS })
  shutdown.add('parts', () => local.close())
  // A failed store no longer answers.
  await Promise.race([own?.catchUp(), storeFailed])
  start.onServing()
  localListeners?.serve({
    controller: forCommands,
    takeConnection: (connection) => {
      start.onNeighbour()
      segmentServer.take(connection, { isLocal: true })
    },
  })
  access?.watch(segmentServer)
  const acls = store.archive?.acls
  if (acls !== undefined) access?.watchReaders((readersOf) => acls.follow(readersOf))
  listeners?.serve({
    controller: withEraCheck(withNodeCalls(forNetwork, nodeCalls, access), { store, segments }),
    // An isolated node gets no keys, so it would refuse valid tokens, and clients would not retry.
    takeConnection: (connection) =>
      node?.isIsolated === true ? connection.destroy() : (access ?? segmentServer).take(connection),
  })
}

function lazyBroker(
  context: Context,
  { store, node, segments, validator, insideHost, access }: ServedStore,
  plane: () => ControlPlane,
): LazyBroker {
  const { options, host, admission, modules, shutdown, onFailure } = context
  let { kafka } = modules
  let broker: Promise<Broker> | undefined
  shutdown.add('broker', async () => (await broker?.catch(() => undefined))?.close())
  const loadBroker = (): Promise<Broker> => {
    broker ??= (async () => {
      kafka ??= await loading(host, import('../kafka.ts'))
      const { openBroker } = kafka
      shutdown.requireRunning()
      const transactionMsMax = transactionLimits(options.transactions).leaseMsMax
      const { tenants } = admission
      const env = {
        host,
        store,
        segments,
        topics: plane().control.topics,
        tenants,
        validator,
        users: {
          requiresLogin: () => access?.requiresLogin() ?? false,
          findUser: (user: UserReference) => access?.findUser(user),
        },
        transactionMsMax,
        partitionIdleMs: options.partitionIdleMs,
        budget: admission.budget.broker,
        compactionBytes: admission.budget.compaction,
        isRescue: options.rescue,
        hasPort: options.listen?.kafka !== undefined,
        isEmbedded: options.listen === undefined,
        tasks: context.tasks.child(),
        onFailure,
        onProblem: (problem: Problem) => context.onEvent({ kind: 'store-problem', problem }),
      }
      return openBroker(env, node, insideHost)
    })()
    return broker
  }
  /** Only the broker frees and compacts a topic's batches, and moves dead letters. So it runs wherever a topic or a queue is. */
  const onSegment = (segment: Segment): void => {
    // At a mirror, a node may have an order log without its homes.
    const isOfPartition =
      (store.isNode || (segment.table?.size ?? 0) > 0) && parsePartitionSegment(segment.name) !== undefined
    if (!isOfPartition && !isComputed(segment)) return
    const adopt = async (): Promise<void> =>
      (await loadBroker()).partitions.adopt(isOfPartition ? segment.name : orderLogOf(segment))
    const task = { name: 'kafka-cleaner', part: 'start', isObsolete: () => shutdown.hasBegun } as const
    context.running.promise.then(
      () => context.tasks.run(task, adopt),
      () => undefined,
    )
  }
  for (const container of store.containers) for (const segment of container.segments) onSegment(segment)
  let decoder: Broker['partitions']['decoder'] | undefined
  async function partitionsOf(home: Segment): Promise<Broker['partitions']> {
    const { partitions } = await loadBroker().catch((cause: unknown) => {
      throw new LogError('closed', `The events of ${home.name} cannot be computed now`, { cause })
    })
    decoder = partitions.decoder
    return partitions
  }
  store.topics = {
    onSegment,
    compactedTo: (home) => decoder?.compactedTo(home),
    heldSince: async (home, offset) => (await partitionsOf(home)).heldSince(home, offset),
    decode: async (read) => (await partitionsOf(read.segment)).decoder.decode(read),
    border: async (home, ms) => (await partitionsOf(home)).decoder.border(home, ms),
  }
  const servicesOf = async (caller: Caller, guard?: AccessControl) => {
    const loaded = await loadBroker()
    const { topicService, queueService, settingsOf } = kafka!
    const backend = {
      controller: plane().forNetwork,
      requiresLogin: () => guard?.requiresLogin() ?? false,
      audit: (...call: Parameters<AccessControl['audit']>) => guard?.audit(...call),
      isLocal: guard === undefined,
      authorize: (...call: Parameters<AccessControl['authorize']>) => guard?.authorize(...call),
    }
    const client = { backend, caller, settings: settingsOf(options.listen?.kafka) }
    return { topics: () => topicService(loaded, client), queues: () => queueService(loaded, client) }
  }
  return {
    loadBroker,
    loadedBroker: () => broker,
    topicsOf: async (caller, guard) => (await servicesOf(caller, guard)).topics(),
    queuesOf: async (caller, guard) => (await servicesOf(caller, guard)).queues(),
  }
}

function attachNode(
  context: Context,
  parts: ServedStore &
    Activities &
    Pick<ControlPlane, 'loadPurges'> &
    LazyBroker & { node: ClusterNode; create: (env: ControllerEnv) => ServedController },
): void {
  const { options, admission } = context
  const { node, store, access, listeners, segmentServer, readers, create, loadBroker, loadActivity } = parts
  const listen = options.listen!
  const fixedState = {
    hasTls: listen.tls !== undefined,
    settings: {
      '--rescue': String(options.rescue ?? false),
      ...limitsAsText(options),
      ...(options.capacity !== undefined && { '--capacity': String(options.capacity) }),
      ...(listen.kafka && { '--kafka-scope': listen.kafka.scope ?? 'default' }),
      'the settings of transactions': JSON.stringify(options.transactions ?? {}),
      'the settings of auto-scaling': JSON.stringify(options.autoScaling ?? {}),
    },
  }
  node.attach({
    create,
    access,
    guard: admission.guard,
    tenants: admission.tenants,
    addresses: advertisedAddresses(listen, listeners!),
    kafkaAddress: () => kafkaAddress(context),
    takeInside: segmentServer.takeInside,
    takeFrontend: (connection) => (access ?? segmentServer).take(connection, { isFrontend: true }),
    takeKafka(connection, caller) {
      if (context.late.kafka === undefined) connection.destroy()
      else context.late.kafka.takeRelayed(connection, caller)
    },
    onUnloaded: () => readers.forgetGroups((log) => store.containerOf(log).failure?.code === 'moved'),
    disconnectClients: (reason) => admission.disconnectClients(reason),
    serveBroker: async (request, signal) => (await loadBroker()).serve(request, signal),
    serveReader: (request, signal) => context.late.http!.serveReader(request, signal),
    locateReaders: (name) => readers.locate(name),
    purge: async (request) => (await parts.loadPurges()).ask(request),
    serveActivity: async (part) => (await loadActivity()).own[part](),
    state: () => ({
      http: httpUrl(context),
      users: access?.usersDigest ?? 'none',
      ...fixedState,
    }),
  })
}

function httpUrl({ options: { listen }, late: { http } }: Context): string | undefined {
  return (
    http &&
    `${listen!.tls === undefined ? 'http' : 'https'}://${showAddress({ ...http.addresses[0]!, host: advertisedHost(listen!) })}`
  )
}

function kafkaAddress({ options: { listen }, late: { kafka } }: Context): KafkaAddress | undefined {
  if (kafka === undefined) return undefined
  const { advertised: first, listeners = [] } = listen!.kafka!
  return {
    ...(first ?? { host: advertisedHost(listen!), port: kafka.address.port }),
    ...(listeners.length > 0 && { listeners: listeners.map(({ advertised }) => advertised) }),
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
