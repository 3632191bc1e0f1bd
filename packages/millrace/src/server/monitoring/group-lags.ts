/**
 * The lag of reader groups, as `group.lag()` tells it, for whoever watches the server. It comes from a client inside the process, which is opened
 * when somebody asks, and closed when nobody has asked for a while: then it takes neither memory nor time.
 */
import type { Host, Timer } from '../../base/host.ts'
import { orAborted } from '../../base/waiting.ts'
import { lagOf } from '../../client/group/lag.ts'
import { GroupLog } from '../../client/group/state/log.ts'
import { GroupSynchronizer } from '../../client/group/state/synchronizer.ts'
import { StreamMetadata } from '../../client/metadata/metadata.ts'
import { Locations } from '../../client/wire/locations.ts'
import type { SegmentCalls } from '../../client/wire/segment-calls.ts'
import { segmentCalls } from '../../client/wire/segment-client.ts'
import { StorePool } from '../../client/wire/store-pool.ts'
import type { ControllerService } from '../../protocol/controller/service.ts'
import { SEGMENTS_MAX } from '../../protocol/limits.ts'
import { parseScopedName } from '../../protocol/names.ts'
import { decodeGroupChange, type GroupChange } from '../../protocol/reader-group/group-changes.ts'
import { GroupCheckpoints } from '../../protocol/reader-group/group-checkpoints.ts'
import { GroupReaders } from '../../protocol/reader-group/group-readers.ts'
import type { GroupUpdate } from '../../protocol/reader-group/group-updates.ts'
import { type Server, STORE_ADDRESS } from '../server.ts'
import type { GroupName } from './survey.ts'

/** After this time, groups that have not answered keep their last figures. */
const ANSWER_MS_MAX = 1000
const IDLE_MS = 60_000

/** Of all streams that the group reads. */
export interface GroupLag {
  readonly events: number
  readonly bytes: number
  readonly ms: number
}

interface WatchedGroup {
  readonly synchronizer: GroupSynchronizer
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
    const { host, controller } = this.#server
    const connections = {
      host,
      pool: new StorePool(host),
      locations: new Locations(STORE_ADDRESS),
    }
    return { ...connections, segments: segmentCalls(connections), controller, groups: new Map() }
  }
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
  const known = client.groups.get(segment)
  const watched = known ?? {
    synchronizer: new GroupSynchronizer(client.host, new GroupLog(client, { group, segment }), {
      decode: decoder(),
    }),
    lag: undefined,
    askedMs: 0,
  }
  client.groups.set(segment, watched)
  try {
    watched.lag = await orAborted(lagNow(client, watched.synchronizer, signal), signal)
  } catch {
    // The group is being deleted, damage hides its state, or somebody has invented that: its readers are told what is wrong.
    if (!signal.aborted) watched.lag = undefined
  }
  return watched
}

/**
 * Refuses the state of a group with more readers than any real one, and leaves out checkpoints. They say nothing of the lag, and each takes as
 * much memory as all readers and segments.
 */
function decoder(): (payload: Buffer) => GroupChange {
  const readers = new GroupReaders()
  return (payload) => {
    readers.apply(payload)
    const change = decodeGroupChange(payload)
    if (change.kind === 'init') return { ...change, init: withoutCheckpoints(change.init) }
    const updates = change.updates.filter(({ kind }) => kind !== 'create-checkpoint')
    return { ...change, updates: updates.map(withoutCheckpoints) }
  }
}

function withoutCheckpoints<U extends GroupUpdate>(update: U): U {
  return update.kind === 'compact' ? { ...update, checkpoints: new GroupCheckpoints().record() } : update
}

/** Undefined for a group that has no state yet, or one with more segments than any real one. */
async function lagNow(
  client: Client,
  synchronizer: GroupSynchronizer,
  signal: AbortSignal,
): Promise<GroupLag | undefined> {
  await synchronizer.fetch()
  if (!synchronizer.isInitialized) return undefined
  const { state } = synchronizer
  const { startingStreamCuts } = state.config
  if (state.segmentCount + state.future.size + startingStreamCuts.size > SEGMENTS_MAX) return undefined
  const lags = await Promise.all(
    [...startingStreamCuts.keys()].map((stream) => {
      const { scope, name } = parseScopedName(stream)
      const metadata = new StreamMetadata(client.controller, { scope, stream: name })
      return lagOf({ context: client, metadata }, state, { signal })
    }),
  )
  return {
    events: lags.reduce((sum, { events }) => sum + events, 0),
    bytes: lags.reduce((sum, { bytes }) => sum + bytes, 0),
    ms: Math.max(0, ...lags.map(({ ms }) => ms)),
  }
}
