/**
 * Computes the lag of reader groups for the metrics, the same way as `group.lag()`. The in-process client opens on the
 * first scrape and closes after a minute without one, so a server that is not scraped pays nothing.
 */
import type { Host, Timer } from '../../base/host.ts'
import { nextLoopIteration, orAborted } from '../../base/concurrency/waiting.ts'
import { factsOfGroup } from '../../client/group/lag.ts'
import { problemsOfGroup } from '../../client/group/problems.ts'
import { progressOf } from '../../client/group/state/progress.ts'
import { StreamMetadata } from '../../client/metadata/metadata.ts'
import { Locations } from '../../client/wire/locations.ts'
import type { SegmentCalls } from '../../client/wire/segment-calls.ts'
import { segmentCalls } from '../../client/segment-client.ts'
import { StorePool } from '../../client/wire/store-pool.ts'
import type { GroupReplica, GroupReplicas } from '../../controller/group/replicas.ts'
import { callByName, type ControllerService, serviceOf } from '../../protocol/controller/service.ts'
import { groupOfSegment, parseScopedName } from '../../protocol/names.ts'
import { STORE_ADDRESS } from '../locate.ts'
import type { Server } from '../running.ts'
import { figuresOf, type GroupFigures, type Measured } from './group-figures.ts'
import type { GroupName } from './survey.ts'

/** Time limit for all groups in one scrape. Groups that were not refreshed in time keep their previous values. */
const TIMEOUT_MS = 1000
/** A feeder that hangs must not freeze the figures of the groups that wait for it. */
const DELAY_WITHIN_MS = TIMEOUT_MS / 2
const IDLE_MS = 60_000
/** The most active groups keep their replicas. The state of any other group is read again for each refresh. */
const HELD_MAX = 100
/** Readers and positions in the figures of all groups. */
const DETAILS_MAX = 20_000

interface TrackedGroup {
  readonly segment: string
  figures: GroupFigures | undefined
  /** False while its state cannot be read. The figures stay, so that their counters can continue. */
  isKnown: boolean
  refreshedMs: number
}

interface Client {
  readonly host: Host
  readonly pool: StorePool
  readonly segments: SegmentCalls
  readonly controller: ControllerService
}

type Source = Pick<Server, 'host' | 'store' | 'node' | 'controller' | 'groupReplicas'>

export class GroupLags {
  readonly #server: Source
  /** Keyed by the segment of the group's log. */
  #groups = new Map<string, TrackedGroup>()
  #held: readonly GroupName[] = []
  /** Loaded with the first group. */
  #replicas: GroupReplicas | undefined
  #client: Client | undefined
  #idleTimer: Timer | undefined
  #isClosed = false

  constructor(server: Source) {
    this.#server = server
  }

  /** Keyed by `scope/group`. Omits groups whose lag is unknown. */
  async of(names: readonly GroupName[]): Promise<ReadonlyMap<string, GroupFigures>> {
    if (names.length > 0) this.#replicas ??= await this.#server.groupReplicas()
    this.#track(names)
    if (names.length === 0 || this.#isClosed) return new Map()
    this.#idleTimer?.cancel()
    this.#client ??= this.#open()
    const client = this.#client
    this.#hold(names.slice(0, HELD_MAX))
    await this.#refreshAll(client)
    if (this.#client === client)
      this.#idleTimer = client.host.clock.setTimer(IDLE_MS, () => this.#disconnect(), { weak: true })
    return new Map(
      names.flatMap(({ group, segment }) => {
        const { figures, isKnown } = this.#groups.get(segment)!
        return isKnown ? [[group, figures!] as const] : []
      }),
    )
  }

  async close(): Promise<void> {
    this.#isClosed = true
    this.#disconnect()
  }

  /** Keeps the figures of exactly these groups. */
  #track(names: readonly GroupName[]): void {
    const known = this.#groups
    this.#groups = new Map(
      names.map(({ segment }) => [
        segment,
        known.get(segment) ?? { segment, figures: undefined, isKnown: false, refreshedMs: 0 },
      ]),
    )
  }

  /** Holds replicas of exactly these groups between scrapes. */
  #hold(names: readonly GroupName[]): void {
    for (const { segment } of names) this.#replicas!.acquire(segment)
    for (const { segment } of this.#held) this.#replicas!.release(segment)
    this.#held = names
  }

  /** Refreshes one group at a time, the stalest first, to keep the impact on clients small. */
  async #refreshAll(client: Client): Promise<void> {
    const [groupReplicas, { store }] = [this.#replicas!, this.#server]
    const { clock } = client.host
    const timeout = new AbortController()
    const { signal } = timeout
    const timer = clock.setTimer(TIMEOUT_MS, () => timeout.abort(), { weak: true })
    const groups = [...this.#groups.values()].toSorted((one, other) => one.refreshedMs - other.refreshedMs)
    let details = groups.reduce((sum, group) => sum + detailsOf(group), 0)
    for (const [nth, group] of groups.entries()) {
      details -= detailsOf(group)
      try {
        const measured = await orAborted(
          measure(client, groupOfSegment(group.segment)!, groupReplicas.acquire(group.segment), signal),
          signal,
        )
        const source = { store, segments: client.segments, signal }
        group.figures = await orAborted(figuresOf(source, measured, group.figures), signal)
        if (details + detailsOf(group) > DETAILS_MAX) group.figures = { ...group.figures, detail: undefined }
        group.isKnown = true
      } catch {
        // The group is being deleted, or its state is corrupt, invalid or too large.
        if (!signal.aborted) group.isKnown = false
      }
      groupReplicas.release(group.segment)
      details += detailsOf(group)
      // A group that timed out without having had the full time goes first in the next scrape.
      if (nth === 0 || !signal.aborted) group.refreshedMs = clock.monotonicMs()
      if (signal.aborted || this.#isClosed) break
    }
    timer.cancel()
  }

  #disconnect(): void {
    this.#idleTimer?.cancel()
    this.#hold([])
    this.#client?.pool.close()
    this.#client = undefined
  }

  #open(): Client {
    const { host, node } = this.#server
    const pool = new StorePool(host)
    const segments = segmentCalls({
      host,
      pool,
      locations: new Locations(node?.routes.locate ?? STORE_ADDRESS),
    })
    return { host, pool, segments, controller: yieldingController(this.#server) }
  }
}

/** Starts each call in its own loop iteration. The controller responds from memory, so a burst would stall clients. */
function yieldingController({ host, controller }: Source): ControllerService {
  let previous = Promise.resolve()
  return serviceOf(async (rpc, request, context) => {
    previous = previous.then(() => nextLoopIteration(host.clock))
    await previous
    context?.signal?.throwIfAborted()
    return callByName(controller, { rpc, request, context })
  })
}

function detailsOf({ figures }: TrackedGroup): number {
  return figures?.detail === undefined ? 0 : figures.detail.readers.size + figures.detail.positions.size
}

async function measure(
  client: Client,
  group: string,
  replica: GroupReplica,
  signal: AbortSignal,
): Promise<Measured> {
  const state = await replica.fetch()
  const { scope, name } = parseScopedName([...state.config.startingStreamCuts.keys()][0]!)
  const metadata = new StreamMetadata(client.controller, { scope, stream: name })
  const positions = new Map(
    [...state.positions().keys()].flatMap((stream) => [...progressOf(state, stream).positions]),
  )
  const parts = { context: client, metadata, name: group }
  const facts = await factsOfGroup(parts, state, { signal, delayWithinMs: DELAY_WITHIN_MS })
  const { unread, status } = facts
  const problems = await problemsOfGroup(parts, { ...facts, stuck: replica.stuck.current(state) }, { signal })
  return { state, positions, unread, problems, watermarkLagMs: status?.lagMs, uncounted: status?.uncounted }
}
