/**
 * A node of a cluster. It joins as a member, serves the containers that the roster gives it, and leaves when it is drained.
 * If its journal is fenced or stays silent, it drops its containers and joins as a new member. Its ports stay open meanwhile.
 * It does the same if a partition isolates it, but turns clients away until it has joined.
 */
import { assert } from '../base/assert.ts'
import type { RelayedCaller } from '../access/caller.ts'
import {
  type Address,
  type Connection,
  type HandshakeGuard,
  type Host,
  type Run,
  showAddress,
} from '../base/host.ts'
import { VERSION } from '../base/version.ts'
import { orAborted, pause, sleep, within } from '../base/concurrency/waiting.ts'
import type { Tasks } from '../base/concurrency/tasks.ts'
import { serveLocalCalls } from '../controller/calls/local-server.ts'
import type { ArchivedChunk } from '../protocol/segment/archived-chunk.ts'
import type { ClusterStatus, DatabaseFigures } from '../protocol/admin/cluster-status.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import type { Arrivals, ArrivalsQuery } from '../protocol/admin/stream-history.ts'
import { showProblem } from '../protocol/admin/activity.ts'
import { arrivalsIn } from '../segment-store/container/arrivals.ts'
import { LogError } from '../segment-store/log/durable-log.ts'
import type { SegmentStore } from '../segment-store/segment-store.ts'
import { collect } from '../segment-store/shared-log/collector.ts'
import { Containers } from './containers.ts'
import { ClusterController, type ControllerHost } from './controller.ts'
import { noteFailOver } from './fail-overs.ts'
import { IDENTITY_NAME, lockCluster, NO_LOGINS } from './identity.ts'
import { DatabaseWatch, placesOf } from './database/health.ts'
import { ClusterErasure } from './erasure.ts'
import { Holds } from './hold.ts'
import { copyOfRunningError, isProofOfCopy, withLocation } from './copies/original.ts'
import { runObjectCollector } from './copies/run-objects.ts'
import type { Dependency } from './liveness/dependencies.ts'
import { PARTITION_CHECK_MS, Partitions } from './liveness/partitions.ts'
import { type NodeOptions, type OpenedNode, openNode, refuseNewerCluster } from './open.ts'
import { ClusterError } from './options.ts'
import type { NodeState, PeerCalls, ServerState } from './peer-calls.ts'
import { isRefusal, type PeerConnection, PeerPort, type Purpose } from './peer-port.ts'
import { type Peer, Peers } from './peers.ts'
import {
  activated,
  admitted,
  CONTROLLER_CONTAINER,
  draining,
  evicted,
  type KafkaAddress,
  type Member,
  type Roster,
} from './roster.ts'
import { SpareKeeper } from './spares.ts'
import { Routes } from './routes.ts'
import { statusOf, Vitals } from './status.ts'
import { ClusterTime, requireSimilarClock } from './time.ts'
import type { NodeUsers } from './users/node-users.ts'

export { NodeUsers } from './users/node-users.ts'

/** A bookie may forget a fence after a minute, so a node gives up well before. */
const SILENT_MS_MAX = 30_000
/** Heartbeats spread the roster. Polling finds one whose proposer died before it could. */
const POLL_MS = 2000
/** The time that an operator has to copy a file of static users to all nodes. */
const USERS_DIFFER_MS = 10_000
/** Longer than a fail-over of the controller takes. */
const NO_CONTROLLER_MS = 15_000
const DAMAGE_CHECK_MS = 10_000
const JOIN = { retryMs: 1000, firstMsMax: 20_000, shareMsMax: 10_000 }
const DRAIN = { msMax: 15_000, lingerMs: 25_000, leaveMsMax: 5000 }

/** What the server provides once its segment server runs. */
export interface NodeServices extends ControllerHost {
  readonly guard: HandshakeGuard
  /** As clients reach them. */
  readonly addresses: Pick<Member, 'controller' | 'store'>
  /** Known before `join`. */
  readonly kafkaAddress: () => KafkaAddress | undefined
  takeFrontend(connection: Connection): void
  takeKafka(connection: Connection, caller: RelayedCaller): void
  serveBroker(request: object, signal: AbortSignal | undefined): Promise<object>
  serveReader(request: object, signal: AbortSignal): Promise<object>
  locateReaders(name: { scope: string; group: string }): { reader: string; host: string }[]
  serveActivity(part: 'vitals' | 'lists' | 'tasks'): Promise<object>
  readonly purge: PeerCalls['purge']
  /** Called after containers have left this node. */
  onUnloaded(): void
  /** Closes the connections of all clients, on all ports. */
  disconnectClients(reason: Error): void
  state(): ServerState
}

export interface MemberStatus extends Member {
  readonly isSelf: boolean
  /** From its last heartbeat. Undefined if it has never answered. */
  readonly last: NodeState | undefined
  readonly silentMs: number
  /** How far its clock is ahead of this node's. */
  readonly aheadMs: number
  /** Why this node cannot reach it. */
  readonly problem: string | undefined
}

/** One membership of this node. */
interface Tenure {
  readonly run: Run
  /** Aborts with the reason why it has ended. */
  readonly ended: AbortController
}

export class ClusterNode {
  readonly store: SegmentStore
  readonly routes: Routes
  readonly peers: Peers
  readonly users: NodeUsers
  readonly databaseWatch: DatabaseWatch = new DatabaseWatch()
  /** Counts since the start. */
  readonly counts = { rejoins: 0, adopted: 0, released: 0 }
  /** The nodes whose users have differed from this node's for a while. */
  differingUsers: readonly string[] = []
  /** A partition keeps this node out of the cluster. Its ports must send clients elsewhere, instead of letting them wait. */
  isIsolated = false
  readonly #options: NodeOptions
  readonly #opened: OpenedNode
  readonly #host: Host
  readonly #port: PeerPort
  readonly #tasks: Tasks
  readonly #vitals: Vitals
  readonly #time: ClusterTime
  readonly #spares: SpareKeeper
  readonly #calls = {} as PeerCalls
  readonly #stateBytesMax: number
  #started:
    | {
        readonly services: NodeServices
        readonly controller: ClusterController
        readonly containers: Containers
        readonly erasure: ClusterErasure
      }
    | undefined
  #tenure: Tenure | undefined
  #usersAgreedMs = 0
  #serving: Promise<void> | undefined
  #draining: Promise<void> | undefined

  static async open(options: NodeOptions): Promise<ClusterNode> {
    const vitals = new Vitals(options.host.clock)
    const onEvent: NodeOptions['onEvent'] = (event) => {
      vitals.note(event)
      options.onEvent(event)
    }
    const onCorruptRead: NodeOptions['onCorruptRead'] = (read, persists) => {
      vitals.noteDamage(read, persists)
      options.onCorruptRead?.(read, persists)
    }
    return new ClusterNode(options, await openNode({ ...options, onEvent, onCorruptRead }), vitals)
  }

  private constructor(options: NodeOptions, opened: OpenedNode, vitals: Vitals) {
    const { host } = options
    const { rosters, backend, identity, log, store } = opened
    const closing = opened.closing.signal
    const onEvent: NodeOptions['onEvent'] = (event) => {
      if (event.kind === 'rejoining') this.counts.rejoins++
      if (event.kind === 'adopted' || event.kind === 'released')
        this.counts[event.kind] += event.containers.length
      options.onEvent(event)
    }
    this.#options = { ...options, onEvent }
    this.#opened = opened
    this.#vitals = vitals
    this.#host = host
    this.store = store
    this.#stateBytesMax = store.stateMemory.bytesMax
    this.#port = new PeerPort({
      host,
      identity,
      runObject: opened.runObject,
      instance: () => this.self && this.roster.instance,
      guard: (abort) => this.#started!.services.guard(abort),
      run: () => this.#tenure?.run.name,
      onConnection: (connection, purpose) => this.#take(connection, purpose),
    })
    this.#tasks = options.tasks.child({ signal: closing })
    this.peers = new Peers({
      tasks: this.#tasks,
      host,
      rosters,
      backend,
      closing,
      onEvent,
      port: this.#port,
      calls: this.#calls,
      self: () => this.self,
      silentMs: () => log.progress?.silentMs ?? Infinity,
      onHeartbeat: (peer) => {
        const compareTime = this.#time.onHeartbeat(peer)
        return () => {
          compareTime()
          opened.database?.learn(peer.state?.databaseServer)
        }
      },
    })
    this.#time = new ClusterTime({
      clock: host.clock,
      time: store.time,
      rosters,
      peers: this.peers,
      self: () => this.self,
      rejoin: (reason) => this.#stopServing(reason),
    })
    this.users = options.users
    this.users.peers = this.peers
    this.routes = new Routes({ host, rosters, peers: this.peers, closing, isIsolated: () => this.isIsolated })
    this.#spares = new SpareKeeper({
      objects: opened.objects,
      membership: backend.membership,
      identity,
      rosters,
      id: opened.runObject.name.split('/').at(-1)!,
      onLoss: (lost) => this.#onLoss(lost),
      onReplaced: () => this.#onReplaced(),
    })
    opened.selfCheck.onIdentity = (bytes) =>
      void this.#tasks.run({ name: 'cluster', part: 'identity' }, () => this.#spares.check(bytes))
    rosters.onChange((roster, before) => this.#onRoster(roster, before))
  }

  /** See `Pace`. */
  get journalIntervalMs(): number {
    return this.#opened.backend.journals.pace.intervalMs
  }

  get roster(): Roster {
    return this.#opened.rosters.current
  }

  /** Undefined while this node is not a member. */
  get self(): Member | undefined {
    const run = this.#tenure?.run.name
    return this.roster.members.find((member) => member.run === run)
  }

  get controller(): ClusterController {
    return this.#started!.controller
  }

  get erasure(): ClusterErasure {
    return this.#started!.erasure
  }

  /** Whether another node could take this one's containers. */
  get hasOthers(): boolean {
    return this.roster.members.some(({ id, state }) => state === 'active' && id !== this.self?.id)
  }

  /** See `Containers.served`. */
  get served(): number[] {
    return this.#started?.containers.served ?? []
  }

  /** See `RecordWriter.silentMs`. Undefined without a journal. */
  get journalSilentMs(): number | undefined {
    return this.#opened.log.progress?.silentMs
  }

  /** Why a load balancer should prefer other nodes. It names nothing, because a probe needs no login. */
  get unreadiness(): string | undefined {
    if (this.#draining !== undefined) return 'The node is draining'
    if (this.isIsolated || this.self?.isIsolated === true) return 'The node is isolated from its cluster'
    if (this.self?.state !== 'active' || this.#tenure!.ended.signal.aborted)
      return 'The node is joining its cluster'
    if (this.store.isStalled) return 'The node cannot write its journal'
    const { member } = this.roster.owners[CONTROLLER_CONTAINER]!
    const heardMs = this.peers.all.find((peer) => peer.member.id === member)?.heardMs ?? Infinity
    if (this.#host.clock.monotonicMs() - heardMs > NO_CONTROLLER_MS)
      return 'The node cannot reach the controller'
    return undefined
  }

  /** See `Archive.chunksOf`. */
  async chunksOf(segment: string, after: number, signal: AbortSignal): Promise<ArchivedChunk[]> {
    const { chunks } = await this.routes.forward(
      this.store.containerOf(segment).id,
      (to) => this.peers.call(to, 'chunks', { segment, after }, { signal }),
      signal,
    )
    return chunks
  }

  /** All segments must be in the container. They are `unavailable` if its owner does not answer. */
  async arrivalsIn(
    container: number,
    queries: readonly ArrivalsQuery[],
    signal: AbortSignal,
  ): Promise<Arrivals[]> {
    const reply = await this.routes
      .forward(container, (to) => this.peers.call(to, 'arrivals', { container, queries }, { signal }), signal)
      .catch(() => undefined)
    return reply?.arrivals ?? queries.map(() => 'unavailable')
  }

  dependencies(): Dependency[] {
    return this.#opened.dependencies()
  }

  members(): MemberStatus[] {
    const nowMs = this.#host.clock.monotonicMs()
    return this.roster.members.map((member) => {
      const peer = this.peers.all.find((one) => one.member.id === member.id)
      const {
        state: last = peer === undefined ? this.#state() : undefined,
        heardMs = nowMs,
        aheadMs = 0,
      } = peer ?? {}
      return {
        ...member,
        isSelf: peer === undefined,
        last,
        silentMs: nowMs - heardMs,
        aheadMs,
        problem: peer?.problem?.message,
      }
    })
  }

  get standbyProblem(): string | undefined {
    return this.#opened.database?.standbys.problem
  }

  /** Only the node that measures the table has them. */
  get databaseFigures(): DatabaseFigures | undefined {
    const { figures } = this.databaseWatch
    return figures && { ...figures, hasSynchronousStandby: this.#opened.database!.standbys.hasSynchronous }
  }

  /** Asks all members. */
  status(options?: { withTasks: boolean }): Promise<ClusterStatus> {
    const { identity, objects } = this.#opened
    return statusOf({
      clock: this.#host.clock,
      seenBy: this.self?.name ?? this.#options.cluster.name ?? 'this node',
      backend: identity.backend,
      ...placesOf(objects.store),
      roster: this.roster,
      members: this.members(),
      isMember: this.self !== undefined,
      isIsolated: this.isIsolated,
      standbys: this.#opened.database?.standbys,
      warnings: this.store.format.problems(this.store).map(showProblem),
      ...options,
      ask: (id, signal) => this.peers.call(id, 'health', {}, { signal }),
    })
  }

  /** The answers of the other members. Those that do not answer within the time are left out. */
  async askPeers<N extends keyof PeerCalls>(
    name: N,
    request: Parameters<PeerCalls[N]>[0],
    msMax: number,
  ): Promise<Awaited<ReturnType<PeerCalls[N]>>[]> {
    const answers: Awaited<ReturnType<PeerCalls[N]>>[] = []
    const reachable = this.peers.all.filter(({ problem }) => problem === undefined)
    await within(this.#host.clock, msMax, (signal) =>
      Promise.allSettled(
        reachable.map(async ({ member }) =>
          answers.push(await this.peers.call(member.id, name, request, { signal })),
        ),
      ),
    )
    return [...answers]
  }

  /** Makes `controller` usable. Its calls wait until `join` has found one. */
  attach(services: NodeServices): void {
    const { rosters, backend, checkpoints, log, newContainer } = this.#opened
    const { store, peers, routes } = this
    const { onEvent } = this.#options
    const holds = new Holds({
      clock: this.#host.clock,
      log,
      holdChunks: () => store.archive!.holdChunks(),
      rosterVersion: () => this.roster.version,
    })
    const collecting = {
      journals: backend.journals,
      checkpoints,
      isHeld: () => holds.holdsJournals,
      readRoster: () => rosters.read(),
    }
    const controller = new ClusterController({
      ...services,
      tasks: this.#tasks,
      host: this.#host,
      store,
      log,
      rosters,
      peers,
      routes,
      onEvent,
      served: () => containers.served,
      collectRunObjects: runObjectCollector(this.#opened.objects, () => rosters.read()),
      collect: () => collect(collecting),
    })
    const containers: Containers = new Containers({
      clock: this.#host.clock,
      store,
      log,
      rosters,
      time: this.#time,
      newContainer,
      controller,
      onEvent,
      announce: () => peers.announce(),
      onUnloaded: services.onUnloaded,
      onQuarantined: (id, error) => this.#options.onBroken?.(id, error),
    })
    const hasAllContainers = (): boolean =>
      this.roster.owners.every(({ member }, id) => member !== this.self?.id || this.served.includes(id))
    const erasure = new ClusterErasure({ ...collecting, store, log, routes, hasAllContainers })
    this.#started = { services, controller, containers, erasure }
    Object.assign(this.#calls, controller.calls, holds.calls, this.users.calls, this.#ownCalls)
  }

  /** Resolves once this node has its share of the containers, or after a few seconds. Rejects with `ClusterError`. */
  async join(): Promise<void> {
    const { cluster } = this.#options
    const { services, containers } = this.#started!
    const { rosters, closing } = this.#opened
    const { clock } = this.#host
    const { port } = await this.#port.listen(cluster.peer)
    const isAnyHost = ['0.0.0.0', '::'].includes(cluster.peer.host)
    const peer = {
      host: cluster.peerHost ?? (isAnyHost ? services.addresses.store.host : cluster.peer.host),
      port,
    }
    this.#opened.database?.start({
      rosters,
      archive: this.store.archive!,
      tasks: this.#tasks,
      runObject: this.#opened.runObject.name,
      users: () => this.users.version,
      isAnswering: ({ id }) => !this.peers.isFailing(id),
      peerTimelines: () =>
        this.peers.all
          .filter(({ member }) => !this.peers.isFailing(member.id))
          .map(({ state }) => state?.databaseServer?.timeline ?? 0),
      interrupt: () => {
        services.disconnectClients(new Error('The node starts again, because its database has changed'))
        this.interrupt()
      },
    })
    this.peers.start()
    void this.#poll()
    this.#watchPartitions()
    this.databaseWatch.start(this.#opened.objects.store, clock, this.#tasks, () => this.controller.isHere)
    this.#tasks.every({ name: 'cluster', part: 'damage' }, DAMAGE_CHECK_MS, () =>
      this.#vitals.recheckDamage(),
    )
    this.#tasks.every({ name: 'cluster', part: 'marks' }, POLL_MS, () =>
      this.erasure.spreadMarks(closing.signal),
    )
    const first = await this.#admit(peer, clock.monotonicMs() + JOIN.firstMsMax)
    this.#serving = this.#serveAndRejoin(first, peer)
    const hasShare = (): boolean =>
      this.self?.state === 'active' &&
      rosters.current.owners.every(
        ({ member, next }, id) => (next ?? member) !== this.self?.id || containers.served.includes(id),
      )
    await within(clock, JOIN.shareMsMax, async (over) => {
      while (!hasShare()) await sleep(clock, 10, over, closing.signal)
    })
  }

  /** Hands all containers over, redirects clients for a while, and leaves. It takes a bounded time even in an outage. */
  drain(): Promise<void> {
    this.#draining ??= this.#drain()
    return this.#draining
  }

  /** Ends all calls and all work. */
  interrupt(): void {
    const reason = new ControllerError('unavailable', 'The node is stopping')
    this.#opened.closing.abort(reason)
    this.#end(reason)
    this.peers.close()
  }

  /** The server closes the store afterwards. */
  async close(): Promise<void> {
    this.interrupt()
    await this.#port.close()
    await this.#serving
    await this.#started?.controller.stop({ isGraceful: false })
    await this.#opened.backend.close()
  }

  async #drain(): Promise<void> {
    const { rosters } = this.#opened
    const { clock } = this.#host
    const [self, ended] = [this.self, this.#tenure?.ended.signal]
    if (self === undefined || ended === undefined) return
    await this.#handOver(self.id, ended)
    await within(clock, this.#options.cluster.lingerMs ?? DRAIN.lingerMs, (over) =>
      rosters.until(() => !this.hasOthers, over, ended),
    )
    await within(clock, DRAIN.leaveMsMax, async () => {
      await this.#leave(self.id, new Error('it was stopped'))
      await Promise.all(this.peers.all.map(({ heartbeats }) => heartbeats.run()))
    })
    await this.#tasks.run({ name: 'cluster', part: 'remember roster' }, async () =>
      this.#opened.database?.remember(rosters.current),
    )
  }

  /** Gives up after a while. The next owners then replay the journal. */
  #handOver(id: Member['id'], ended: AbortSignal): Promise<void> {
    const { rosters } = this.#opened
    return within(this.#host.clock, DRAIN.msMax, async (over) => {
      await orAborted(
        rosters.change((next) => draining(next, id)),
        ended,
      )
      this.peers.announce()
      await rosters.until(({ owners }) => owners.every(({ member }) => member !== id), over, ended)
    })
  }

  async #leave(id: Member['id'], reason: Error): Promise<void> {
    const { rosters, backend, log } = this.#opened
    const position = log.progress?.position
    this.#stopServing(reason)
    assert(this.served.length === 0, 'A node serves no container while it fences its own journal')
    const end = await backend.journals.fence(id, position)
    if (end !== 'alive') await rosters.change((next) => evicted(next, { member: id, end }))
  }

  #watchPartitions(): void {
    const partitions = new Partitions({
      clock: this.#host.clock,
      rosters: this.#opened.rosters,
      peers: this.peers,
      self: () => this.self,
      members: () => this.members(),
      onEvent: this.#options.onEvent,
    })
    this.#tasks.every({ name: 'cluster', part: 'partitions' }, PARTITION_CHECK_MS, () => partitions.check())
  }

  /** Rejects when the roster has isolated this member, and it has handed its containers over. */
  async #untilIsolated(id: Member['id'], ended: AbortSignal): Promise<never> {
    await this.#opened.rosters.until(() => this.self?.isIsolated === true, ended)
    await this.#handOver(id, ended)
    throw new Error('A partition separates it from other nodes')
  }

  #turnClientsAway(): void {
    if (this.isIsolated) return
    this.isIsolated = true
    this.#options.onEvent({ kind: 'isolated' })
    this.#started!.services.disconnectClients(new Error('The node is isolated from its cluster'))
  }

  async #serveAndRejoin(first: Tenure, peer: Address): Promise<void> {
    const { closing } = this.#opened
    for (let tenure = first; ;) {
      const reason = await this.#serve(tenure).catch((error: Error) => error)
      if (closing.signal.aborted || this.#draining !== undefined) return this.#stopServing(reason)
      this.#options.onEvent({ kind: 'rejoining', reason: reason.message })
      const { self } = this
      if (self?.isIsolated === true) {
        this.#turnClientsAway()
        await within(this.#host.clock, DRAIN.leaveMsMax, () => this.#leave(self.id, reason))
      }
      this.#end(reason)
      try {
        tenure = await this.#admit(peer, Infinity)
        this.isIsolated = false
      } catch {
        return
      }
    }
  }

  async #serve({ ended }: Tenure): Promise<never> {
    const { rosters, log } = this.#opened
    const { signal } = ended
    signal.throwIfAborted()
    const { id } = this.self!
    await orAborted(
      log.begin(id, (error) => this.#stopServing(error)),
      signal,
    )
    await orAborted(
      rosters.change((next) => activated(next, id)),
      signal,
    )
    this.peers.announce()
    return Promise.race([this.#started!.containers.run(id, signal), this.#untilIsolated(id, signal)])
  }

  /** Tries until the time by the monotonic clock. */
  async #admit(peer: Address, untilMs: number): Promise<Tenure> {
    const { rosters, selfCheck, formatMax, closing, objects, runObject } = this.#opened
    const { cluster, onEvent } = this.#options
    const { clock, processes } = this.#host
    assert(this.#tenure === undefined, 'A node ends one membership before it begins the next')
    this.#tenure = { run: processes.begin(), ended: new AbortController() }
    const tenure = this.#tenure
    const { addresses, kafkaAddress } = this.#started!.services
    const member = {
      ...addresses,
      run: tenure.run.name,
      runObject: runObject.name,
      name: cluster.name ?? showAddress(peer),
      release: VERSION,
      formatMax,
      peer,
    }
    const checkRoster = ({ format, takenOverAt }: Roster): void => {
      if (takenOverAt !== this.#opened.takenOverAt)
        throw new ClusterError(
          '`millrace cluster take-over` has run since this node started. Restart the node with the archive that was taken over',
        )
      refuseNewerCluster(format, formatMax)
    }
    for (let told = '', endMs = untilMs; ;) {
      const errorsBefore = objects.errors
      try {
        await orAborted(selfCheck.run(), closing.signal)
        checkRoster(await rosters.read())
        const problems = await Promise.all(this.peers.all.map((other) => this.#problemWith(other, member)))
        const problem = problems.find((one) => one !== undefined)
        if (problem !== undefined) throw new UnreachableError(problem)
        // It may have been collected while this node was no member.
        await objects.create(runObject.name, [])
        closing.signal.throwIfAborted()
        if (this.#draining !== undefined) throw new ControllerError('unavailable', 'The node is stopping')
        await rosters.change((next) => {
          checkRoster(next)
          return admitted(withLocation(next, objects.store, runObject.name), member, kafkaAddress())
        })
        await this.#opened.database?.remember(rosters.current)
        // A change that was made before the admission has not been sent to this node.
        await this.users.refresh()
        return tenure
      } catch (error) {
        // Nodes cannot greet each other while the bucket fails, so that time does not count.
        if (objects.errors > errorsBefore) endMs = clock.monotonicMs() + JOIN.firstMsMax
        const mayPass =
          untilMs === Infinity || (error instanceof UnreachableError && clock.monotonicMs() < endMs)
        if (!mayPass || closing.signal.aborted || this.#draining !== undefined) throw error
        const { message: reason } = error as Error
        if (reason !== told) onEvent({ kind: 'waiting', reason })
        told = reason
        if (untilMs === Infinity && error instanceof UnreachableError) this.#turnClientsAway()
        await sleep(clock, JOIN.retryMs, closing.signal)
      }
    }
  }

  /** Evicts the member if it is dead. Throws `ClusterError` if waiting would not help. */
  async #problemWith(other: Peer, { peer, run }: Pick<Member, 'peer' | 'run'>): Promise<string | undefined> {
    const { name } = other.member
    if (!(await other.heartbeats.run())) {
      if (isProofOfCopy(other.problem, this.roster))
        throw copyOfRunningError(this.#opened.objects.store, other.member)
      await this.peers.judge(other)
      if (other.left.signal.aborted) return undefined
      return `This node cannot reach the running node ${name} at ${showAddress(other.member.peer)}: ${other.problem?.message ?? 'it does not answer'}. Open its peer port, or start it with a --peer-host or --advertise host that the other nodes reach`
    }
    requireSimilarClock(other)
    if (other.state?.hasTls !== this.#started!.services.state().hasTls)
      throw new ClusterError(
        `${name} serves clients ${other.state?.hasTls === true ? 'with' : 'without'} TLS, unlike this node, so no client could use both. Start it like the others. To turn TLS on or off, stop all nodes first`,
      )
    const reply = await this.#time.dialBack(other, { peer, run })
    if (reply.problem !== undefined)
      return `The node ${name} cannot reach this node at ${showAddress(peer)}: ${reply.problem}. Open the peer port, or start this node with a --peer-host or --advertise host that the other nodes reach`
    return undefined
  }

  /** Drops the containers and the journal. The member is still in the roster. */
  #stopServing(reason: Error): void {
    const tenure = this.#tenure
    if (tenure === undefined || tenure.ended.signal.aborted) return
    tenure.ended.abort(reason)
    this.#started?.containers.follow(undefined)
    this.#opened.log.end(new LogError('moved', `This node has lost its containers: ${reason.message}`))
    this.store.onDiskSpace()
  }

  /** From now on the member counts as dead, also for this node. */
  #end(reason: Error): void {
    this.#stopServing(reason)
    this.#tenure?.run.end()
    this.#tenure = undefined
    this.#port.disconnectCallers()
    this.peers.follow()
  }

  #onRoster(roster: Roster, before: Roster): void {
    const { onEvent } = this.#options
    const { self } = this
    if (roster.users !== before.users && this.#options.logins === undefined) return this.#fail(NO_LOGINS)
    const wasMember = before.members.some(({ run }) => run === this.#tenure?.run.name)
    if (wasMember && self === undefined) this.#stopServing(new Error('Another node has evicted this one'))
    this.#started?.containers.follow(this.#tenure?.ended.signal.aborted === false ? self?.id : undefined)
    const onlyIn = (one: Roster, other: Roster): Member[] =>
      one.members.filter(({ id }) => !other.members.some((member) => member.id === id))
    for (const { name } of onlyIn(before, roster)) onEvent({ kind: 'left', node: name })
    for (const { name } of onlyIn(roster, before)) onEvent({ kind: 'joined', node: name })
    noteFailOver(this.store, roster, before)
    if (roster.format > before.format) onEvent({ kind: 'format', format: roster.format })
    // The survivors need memory for the containers of a node that fails.
    const count = roster.members.length
    this.store.stateMemory.bytesMax = this.#stateBytesMax * (count > 1 ? (count - 1) / count : 1)
  }

  async #poll(): Promise<void> {
    const { rosters, log, closing } = this.#opened
    let isReading = false
    while (!closing.signal.aborted) {
      if (this.#mustGiveUpJournal)
        this.#stopServing(new Error(`Its journal has not been written for ${SILENT_MS_MAX / 1000} s`))
      this.#checkSelf()
      this.#compareUsers()
      this.#vitals.sample(log.stats.frameBytes)
      if (!isReading) {
        isReading = true
        void this.#tasks
          .run({ name: 'cluster', part: 'roster' }, () => rosters.read())
          .finally(() => {
            isReading = false
          })
      }
      await pause(this.#host.clock, POLL_MS, closing.signal, { weak: true })
    }
  }

  /**
   * A fence in a bucket lasts, so there a node can sit out an outage. But if it has lost a peer too, it may have been evicted
   * without hearing of it, and its clients would wait in vain.
   */
  get #mustGiveUpJournal(): boolean {
    if ((this.journalSilentMs ?? 0) <= SILENT_MS_MAX) return false
    return (
      this.#opened.identity.backend === 'bookkeeper' ||
      this.peers.all.some(({ problem }) => problem !== undefined)
    )
  }

  /** If all nodes fail the check, as in an outage of the bucket, each serves what it still can. */
  #checkSelf(): void {
    const { selfCheck } = this.#opened
    const isFit = ({ member, state, problem }: Peer): boolean =>
      member.state === 'active' && problem === undefined && state !== undefined && state.failure === undefined
    selfCheck.noteJournal(this.journalSilentMs ?? 0)
    if (selfCheck.isLasting && this.peers.all.some(isFit))
      this.#stopServing(new Error(`It ${selfCheck.failure}`))
    selfCheck.runIfDue()
  }

  async #onLoss(objects: readonly string[]): Promise<void> {
    this.#options.onEvent({ kind: 'lost', objects })
    if (!objects.includes(IDENTITY_NAME)) return
    // The whole archive may be gone, and no later write could be recovered without a checkpoint.
    for (const container of this.store.containers)
      if (container.failure === undefined) container.checkpointDue()
    if (this.#options.hasAuthentication()) await lockCluster(this.#opened.objects)
  }

  /** Even leaving would fence a journal and change the roster, which are now those of the other cluster. */
  #onReplaced(): void {
    const { url } = this.#opened.objects.store
    this.#fail(
      `${url} has a new identity: a cluster was founded, restored or repaired there while this node ran. Restart the node. It joins that cluster unless it is a new one`,
    )
  }

  #fail(reason: string): void {
    this.interrupt()
    this.#options.onFailure?.(new LogError('fenced', reason))
  }

  #compareUsers(): void {
    const nowMs = this.#host.clock.monotonicMs()
    const { users } = this.#started!.services.state()
    const differing = this.peers.all.flatMap(({ member, state }) =>
      state?.usersNumber !== this.users.number || (state.users ?? users) === users ? [] : [member.name],
    )
    if (differing.length === 0) this.#usersAgreedMs = nowMs
    else if (nowMs - this.#usersAgreedMs < USERS_DIFFER_MS) return
    if (differing.join() === this.differingUsers.join()) return
    this.differingUsers = differing
    this.#options.onEvent({ kind: 'users', differing })
  }

  #take(connection: PeerConnection, purpose: Purpose): void {
    const { services, controller } = this.#started!
    if (purpose.kind === 'calls')
      serveLocalCalls({ service: this.#calls }, connection, () => this.peers.onCallerLost())
    else if (purpose.kind === 'inside') controller.take(connection, purpose.term)
    else if (purpose.kind === 'kafka') services.takeKafka(connection, purpose.caller)
    else services.takeFrontend(connection)
  }

  readonly #ownCalls: Pick<
    PeerCalls,
    | 'heartbeat'
    | 'dialBack'
    | 'health'
    | 'rewrite'
    | 'giveUp'
    | 'chunks'
    | 'arrivals'
    | 'broker'
    | 'reader'
    | 'activity'
    | 'locateReaders'
    | 'purge'
  > = {
    purge: (request) => this.#started!.services.purge(request),
    locateReaders: async (name) => ({ readers: this.#started!.services.locateReaders(name) }),
    activity: async ({ part }) => ({ share: await this.#started!.services.serveActivity(part) }),

    broker: async ({ request }, { signal }) => ({
      response: await this.#started!.services.serveBroker(request, signal),
    }),

    reader: async ({ request }, { signal }) => ({
      response: await this.#started!.services.serveReader(request, signal!),
    }),

    rewrite: async ({ container, file }) => ({
      isBegun: await this.#started!.containers.rewrite(container, file),
    }),

    giveUp: async ({ container: number, id, holes }) => {
      const container = this.store.containers[number]!
      if (!this.served.includes(number))
        throw new ControllerError('unavailable', `Container ${number} is moving to another node`)
      const chunks = await this.store.archive!.giveUp(container, id, holes).catch((error: unknown) => {
        throw error instanceof LogError ? new ControllerError('unavailable', error.message) : error
      })
      return { chunks }
    },

    health: async () => ({
      ...this.#vitals.health(this.store, this.peers.all, this.dependencies(), this.#options.tasks.failing()),
      damaged: [...this.#spares.lost, ...this.users.damaged, ...this.#vitals.damaged],
      database: this.databaseFigures,
    }),

    chunks: async ({ segment, after }) => {
      const container = this.store.containerOf(segment)
      if (!this.served.includes(container.id)) return { isElsewhere: true }
      return { chunks: this.store.archive!.chunksOf(container, segment, after) }
    },

    arrivals: async ({ container, queries }) => {
      if (!this.served.includes(container)) return { isElsewhere: true }
      return { arrivals: queries.map((query) => arrivalsIn(this.store.containers[container]!, query)) }
    },

    heartbeat: async ({ version, roster }) => {
      this.#opened.rosters.learn(roster)
      return { ...this.#state(), roster: this.roster.version > version ? this.roster : undefined }
    },

    dialBack: async (destination) => {
      const { time } = this.store
      try {
        ;(await this.#port.connect(destination, { kind: 'calls' }, this.#opened.closing.signal)).destroy()
      } catch (error) {
        return { problem: (error as Error).message, isRefused: isRefusal(error) }
      }
      return time.record === undefined ? {} : { time: { record: time.record.toString(), lastMs: time.now() } }
    },
  }

  #state(): NodeState {
    const quarantined = this.store.containers.flatMap(({ id, failure }) =>
      failure?.code === 'damaged' ? [id] : [],
    )
    const own = {
      version: this.roster.version,
      usersNumber: this.users.number,
      wallMs: this.#host.clock.now(),
      time: this.#time.state,
      databaseServer: this.#opened.database?.server,
      journal: this.#opened.log.progress,
      failure: this.#opened.selfCheck.failure,
      memory: { bytes: this.store.stateMemory.bytes, bytesMax: this.#stateBytesMax },
    }
    return { ...this.#started?.services.state(), ...own, quarantined }
  }
}

/** The network may recover, so a first start keeps trying for a while. */
class UnreachableError extends ClusterError {}
