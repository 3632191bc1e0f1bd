/**
 * The lag of reader groups, as `group.lag()` tells it, for whoever watches the server. It comes from a client inside the process, which is opened
 * when somebody asks, and closed when nobody has asked for a while: then it takes neither memory nor time.
 */
import type { Host, Timer } from '../../base/host.ts'
import { ByteBudget } from '../../base/byte-budget.ts'
import { nextLoopIteration, orAborted } from '../../base/waiting.ts'
import { unreadOf } from '../../client/group/lag.ts'
import { GroupLog } from '../../client/group/state/log.ts'
import { StreamMetadata } from '../../client/metadata/metadata.ts'
import { Locations } from '../../client/wire/locations.ts'
import type { SegmentCalls } from '../../client/wire/segment-calls.ts'
import { segmentCalls } from '../../client/wire/segment-client.ts'
import { StorePool } from '../../client/wire/store-pool.ts'
import { callByName, type ControllerService, serviceOf } from '../../protocol/controller/service.ts'
import { type Server, STORE_ADDRESS } from '../server.ts'
import { GroupProgress } from './group-progress.ts'
import type { GroupName } from './survey.ts'

/** After this time, groups that have not answered keep their last figures. */
const ANSWER_MS_MAX = 1000
const IDLE_MS = 60_000
/** A group whose whole state is larger has no lag here. */
const CHANGE_BYTES_MAX = 4 * 1024 * 1024

/** Of all streams that the group reads. */
export interface GroupLag {
  readonly events: number
  readonly bytes: number
  readonly ms: number
}

interface WatchedGroup {
  readonly log: GroupLog
  readonly progress: GroupProgress
  /** How far the log has been read. */
  end: number
  lag: GroupLag | undefined
  /** When it last had its turn. */
  askedMs: number
}

interface Client {
  readonly host: Host
  readonly pool: StorePool
  readonly locations: Locations
  readonly segments: SegmentCalls
  readonly controller: ControllerService
  readonly changes: ByteBudget
  /** By the segment that holds their state. */
  readonly groups: Map<string, WatchedGroup>
}

export class GroupLags {
  readonly #server: Pick<Server, 'host' | 'controller'>
  #client: Client | undefined
  #idleTimer: Timer | undefined
  #isClosed = false

  constructor(server: Pick<Server, 'host' | 'controller'>) {
    this.#server = server
  }

  /** By `scope/group`. Those that cannot be told are left out. */
  async of(names: readonly GroupName[]): Promise<ReadonlyMap<string, GroupLag>> {
    if (names.length === 0 || this.#isClosed) return new Map()
    this.#idleTimer?.cancel()
    const client = (this.#client ??= this.#open())
    const { groups } = client
    const segments = new Set(names.map(({ segment }) => segment))
    for (const segment of groups.keys()) if (!segments.has(segment)) groups.delete(segment)
    await askAll(client, names)
    if (this.#client === client)
      this.#idleTimer = client.host.clock.setTimer(IDLE_MS, () => void this.#disconnect(), { weak: true })
    return new Map(
      names.flatMap(({ group, segment }) => {
        const lag = groups.get(segment)?.lag
        return lag === undefined ? [] : [[group, lag] as const]
      }),
    )
  }

  async close(): Promise<void> {
    this.#isClosed = true
    await this.#disconnect()
  }

  async #disconnect(): Promise<void> {
    this.#idleTimer?.cancel()
    const client = this.#client
    this.#client = undefined
    client?.pool.close()
  }

  #open(): Client {
    const { host } = this.#server
    const controller = callAfterCall(this.#server)
    const changes = new ByteBudget({ bytesMax: CHANGE_BYTES_MAX })
    const connections = {
      host,
      pool: new StorePool(host),
      locations: new Locations(STORE_ADDRESS),
    }
    return { ...connections, segments: segmentCalls(connections), controller, changes, groups: new Map() }
  }
}

/** Each call begins in a turn of the event loop of its own: the controller answers from memory, and clients would wait for all of them. */
function callAfterCall({ host, controller }: Pick<Server, 'host' | 'controller'>): ControllerService {
  let turn = Promise.resolve()
  return serviceOf(async (rpc, request, context) => {
    await (turn = turn.then(() => nextLoopIteration(host.clock)))
    context?.signal?.throwIfAborted()
    return callByName(controller, { rpc, request, context })
  })
}

/** One after the other: their states take memory on their way, and answers that come together hold up clients. */
async function askAll(client: Client, names: readonly GroupName[]): Promise<void> {
  const patience = new AbortController()
  const timer = client.host.clock.setTimer(ANSWER_MS_MAX, () => patience.abort(), { weak: true })
  const lastAsked = ({ segment }: GroupName): number => client.groups.get(segment)?.askedMs ?? 0
  const inTurn = names.toSorted((one, other) => lastAsked(one) - lastAsked(other))
  for (const [nth, name] of inTurn.entries()) {
    const watched = await ask(client, name, patience.signal)
    // Who had only the rest of the time comes first the next time.
    if (nth === 0 || !patience.signal.aborted) watched.askedMs = client.host.clock.monotonicMs()
    if (patience.signal.aborted) break
  }
  timer.cancel()
}

async function ask(
  client: Client,
  { group, segment }: GroupName,
  signal: AbortSignal,
): Promise<WatchedGroup> {
  const watched = client.groups.get(segment) ?? newWatched(client, { group, segment })
  client.groups.set(segment, watched)
  try {
    watched.lag = await orAborted(lagNow(client, watched, signal), signal)
  } catch {
    // The group is being deleted, damage hides its state, or somebody has invented that: its readers are told what is wrong.
    if (!signal.aborted) watched.lag = undefined
  }
  return watched
}

function newWatched(client: Client, name: Pick<GroupName, 'group' | 'segment'>): WatchedGroup {
  const progress = new GroupProgress(() => [...client.groups.values()].map((other) => other.progress))
  return { log: new GroupLog(client, name), progress, end: 0, lag: undefined, askedMs: 0 }
}

/** Undefined for a group that has no state yet, or an invented one. */
async function lagNow(
  client: Client,
  watched: WatchedGroup,
  signal: AbortSignal,
): Promise<GroupLag | undefined> {
  await catchUp(watched, signal)
  const { streams } = watched.progress
  if (streams === undefined) return undefined
  const sum = { events: 0, bytes: 0, ms: 0 }
  for (const [name, progress] of streams) {
    signal.throwIfAborted()
    const metadata = new StreamMetadata(client.controller, name)
    const { events, bytes, ms } = await unreadOf({ context: client, metadata }, progress, { signal })
    sum.events += events
    sum.bytes += bytes
    sum.ms = Math.max(sum.ms, ms)
  }
  return sum
}

/** Begins at the last whole state, if that is new. What is left when the time is over is read the next time. */
async function catchUp(watched: WatchedGroup, signal: AbortSignal): Promise<void> {
  const { log, progress } = watched
  const start = await log.start()
  signal.throwIfAborted()
  if (start > watched.end) {
    progress.forget()
    watched.end = start
  }
  const outcome = await log.read(watched.end, (payload, { end }) => {
    signal.throwIfAborted()
    progress.apply(payload)
    watched.end = end
  })
  if (outcome !== 'truncated') return
  // Whoever has truncated it need not have moved the mark.
  if ((await log.start()) <= watched.end) progress.forget()
  else await catchUp(watched, signal)
}
