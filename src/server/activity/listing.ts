/** The streams and groups of the whole cluster at one time. All viewers share it, and each sees a part. */
import { HeapCache } from '../../base/collections/lru.ts'
import type { Clock } from '../../base/host.ts'
import { visitInSlices } from '../../base/concurrency/slices.ts'
import type { StuckJobs } from '../../broker/queues/monitoring/stuck.ts'
import type { Identity } from '../../protocol/access/identity.ts'
import { streamResource, subscriberResource } from '../../protocol/access/resources.ts'
import {
  type Activity,
  type ActivityQuery,
  type GroupActivity,
  type Problem,
  RECENT_MAX,
  type StreamActivity,
  type Totals,
} from '../../protocol/admin/activity.ts'
import { problemOfFeeder } from '../../protocol/admin/delays.ts'
import { problemsOfStream } from '../../protocol/admin/scaling-problems.ts'
import { type Lists, type OwnGroup, rounded } from './own.ts'
import { bySeverity, problemOfGroup, problemsOfQueues } from './problems.ts'
import { scopedName, storedName, unescaped } from '../../protocol/names.ts'

/** For each of streams, groups, mirrors and queues. */
const PROBLEMS_MAX = 5
const VIEWS_BYTES = 16 * 1024 * 1024
const STREAM_KEYS = {
  written: 'writtenEvents',
  read: 'readEvents',
  bytes: 'bytes',
  events: 'events',
  segments: 'segments',
} as const

export interface Viewer {
  readonly identity: Identity
  /** Changes when any rights change. */
  readonly usersDigest: string | undefined
}

type StreamRow = { -readonly [K in keyof Omit<StreamActivity, 'recentTimesMs'>]: StreamActivity[K] }
type GroupRow = OwnGroup & Pick<GroupActivity, 'recent'>

export class Listing {
  readonly counts: Pick<Totals, 'streams' | 'groups'> & { segments: number; storedBytes: number } = {
    streams: 0,
    groups: 0,
    segments: 0,
    storedBytes: 0,
  }
  /** The CPU time that it has taken so far, on all nodes. */
  costMs = 0
  /** Whether it has only the largest streams, those with traffic and those of groups. Their sizes are then only good for sorting. */
  isPartial = false
  readonly timeMs: number
  readonly #clock: Clock
  readonly #streams = new Map<string, StreamRow>()
  readonly #groups = new Map<string, GroupRow>()
  #mirrorProblems: readonly Problem[] = []
  #scalingProblems: ReadonlyMap<string, NonNullable<Lists['scalingProblems']>> = new Map()
  #stuckJobs: readonly StuckJobs[] = []
  /** The times of this listing and of those before it. The `recent` of each row ends with this listing. */
  #timesMs: readonly number[] = []
  /** The `recent` of all streams without recent writes. */
  #zeros: readonly number[] = []
  /** Lists by viewer and order. A poll then only takes its page. */
  readonly #views = new HeapCache<Promise<readonly unknown[]>>(VIEWS_BYTES)

  /** It continues the recent values of `previous`. */
  static async of(clock: Clock, shares: readonly Lists[], previous: Listing | undefined): Promise<Listing> {
    const listing = new Listing(clock)
    // The clock may have been set back.
    const before = previous !== undefined && previous.timeMs < listing.timeMs ? previous : undefined
    listing.#timesMs = extended(before && before.#timesMs, listing.timeMs)
    listing.#zeros = extended(before && before.#zeros, 0)
    listing.isPartial = shares.some(({ omitted }) => omitted !== undefined)
    for (const share of shares) await listing.#addSizes(share)
    for (const share of shares) await listing.#addRates(share)
    await listing.#visit(listing.#streams.values(), (row) => {
      const recent = before && before.#streams.get(row.name)?.recent
      if (row.writtenEvents === 0 && (recent === undefined || recent === before!.#zeros)) return
      const next = extended(recent, row.writtenEvents)
      if (next.some((value) => value > 0)) row.recent = next
    })
    for (const group of shares.flatMap(({ groups }) => groups)) {
      if (listing.isPartial) for (const name of group.streams) listing.#add(name)
      const key = `${group.type} ${group.name}`
      listing.#groups.set(key, {
        ...group,
        recent: extended(before && before.#groups.get(key)?.recent, group.lag),
      })
    }
    listing.#mirrorProblems = shares.flatMap((share) => share.mirrorProblems ?? []).toSorted(bySeverity)
    listing.#scalingProblems = Map.groupBy(
      shares.flatMap((share) => share.scalingProblems ?? []),
      ({ scope, stream }) => scopedName(scope, stream),
    )
    listing.#stuckJobs = shares.flatMap((share) => share.stuckJobs ?? [])
    const streams = listing.isPartial
      ? shares.reduce((sum, { streamCount = 0 }) => sum + streamCount, 0)
      : listing.#streams.size
    Object.assign(listing.counts, { streams, groups: listing.#groups.size })
    return listing
  }

  private constructor(clock: Clock) {
    this.#clock = clock
    this.timeMs = Math.floor(clock.now())
  }

  /**
   * Without `viewer`, everything is visible. The problems are those of streams, mirrors, queues and groups, whatever
   * the filters. Those of the stream or group that the query names are all included.
   */
  async select(
    query: ActivityQuery,
    viewer: Viewer | undefined,
  ): Promise<Pick<Activity, 'streams' | 'groups' | 'problems' | 'omittedProblems'>> {
    const { scope, stream, group, sort = 'written', groupSort = 'lag', limit = 20, offset = 0 } = query
    const maySee = (resource: string | undefined): boolean =>
      viewer === undefined || (resource !== undefined && viewer.identity.permissionOn(resource) !== undefined)
    const maySeeStream = (name: string): boolean =>
      viewer === undefined || maySee(streamResource(...(name.split('/') as [string, string])))
    const maySeeFeeder = ({ feeder }: Problem): boolean =>
      feeder === undefined || maySee(subscriberResource(feeder))
    const { name, account, variant } = viewer?.identity ?? {}
    const who = JSON.stringify([name, account, variant, viewer?.usersDigest])
    const streams = await this.#view(
      `streams ${sort} ${who}`,
      this.#streams,
      (row) => maySeeStream(row.name),
      (row) => (sort === 'name' ? 0 : row[STREAM_KEYS[sort]]),
    )
    const groups = await this.#view(
      `groups ${groupSort} ${who}`,
      this.#groups,
      // A group's lag reveals the traffic of its streams.
      (row) => maySee(row.resource) && row.streams.every(maySeeStream),
      (row) => (groupSort === 'name' ? 0 : (row[groupSort] ?? 0)),
    )

    const filter = folded(query.filter ?? '')
    const prefix = scope === undefined ? '' : `${scope}/`
    const matches = (row: { name: string }): boolean =>
      row.name.startsWith(prefix) && (filter === '' || folded(row.name).includes(filter))
    const named =
      group === undefined
        ? groups
        : groups.filter((row) => row.name === (row.type === 'kafka' ? group : storedName(group)))
    const read = group === undefined ? undefined : new Set(named.flatMap((row) => row.streams))
    const isAll = prefix === '' && filter === '' && (stream ?? group) === undefined
    const someStreams = isAll
      ? streams
      : streams.filter(
          (row) => (stream ?? row.name) === row.name && read?.has(row.name) !== false && matches(row),
        )
    const someGroups = named.filter(
      (row) =>
        matches(row) && (stream === undefined || (row.streams.includes(stream) && maySeeStream(stream))),
    )
    const kinds = [
      [...this.#scalingProblems]
        .filter(([one]) => maySeeStream(one))
        .flatMap(([, found]) => problemsOfStream(found[0]!, found, viewer?.identity)),
      this.#mirrorProblems.filter(({ mirror }) => maySeeStream(mirror!)),
      problemsOfQueues(
        this.#stuckJobs.filter(
          (one) => maySee(one.resource) && maySee(streamResource(one.scope, one.stream)),
        ),
      ),
      groups.flatMap(({ type, name, problems = [] }) =>
        problems
          .filter((one) => one.stream === undefined || maySeeStream(one.stream))
          .map((one) => (maySeeFeeder(one) ? one : problemOfFeeder(name, { code: one.code })))
          .map((one) => ({ ...one, group: { type, name } })),
      ),
      // The advice to add readers would be wrong for a group whose cause is known.
      groups.flatMap((row) => (row.problems ? [] : (problemOfGroup(row, this.#peakRate(row)) ?? []))),
    ]
    const isOwn = (problem: Problem): boolean =>
      (group !== undefined && named.some((row) => row.name === problem.group?.name)) ||
      (stream !== undefined && storedName(problem.stream ?? problem.mirror ?? '') === stream)
    const problems = kinds.flatMap((all) => {
      const own = all.filter(isOwn)
      return [...own, ...all.filter((one) => !isOwn(one))].slice(0, Math.max(PROBLEMS_MAX, own.length))
    })
    const omittedProblems = kinds.flat().length - problems.length
    return {
      problems,
      ...(omittedProblems > 0 && { omittedProblems }),
      streams: {
        total: someStreams.length,
        items: someStreams.slice(offset, offset + limit).map((row) => this.#withTimes(row)),
      },
      groups: {
        total: someGroups.length,
        items: someGroups.slice(offset, offset + limit).map((row) => ({
          ...this.#withTimes(row),
          resource: undefined,
          problems: undefined,
          streams: row.streams.filter(maySeeStream),
        })),
      },
    }
  }

  /** All zero for a stream that the listing lacks. */
  rowOf(name: string): StreamActivity {
    return this.#withTimes(this.#streams.get(name) ?? emptyRow(name, this.#zeros))
  }

  #withTimes<T extends StreamRow | GroupRow>(row: T): T & Pick<StreamActivity, 'recentTimesMs'> {
    return { ...row, recentTimesMs: this.#timesMs.slice(-row.recent.length) }
  }

  #peakRate({ streams }: GroupRow): number {
    return streams.reduce((sum, name) => sum + Math.max(0, ...(this.#streams.get(name)?.recent ?? [])), 0)
  }

  /** The visible rows, the highest rank first, and then by name. */
  #view<T extends { name: string }>(
    key: string,
    rows: ReadonlyMap<string, T>,
    isVisible: (row: T) => boolean,
    rankOf: (row: T) => number,
  ): Promise<readonly T[]> {
    const make = async (): Promise<T[]> => {
      const visible: T[] = []
      await this.#visit(rows.values(), (row) => isVisible(row) && visible.push(row))
      const startMs = this.#clock.monotonicMs()
      visible.sort((one, other) => rankOf(other) - rankOf(one) || (one.name < other.name ? -1 : 1))
      this.costMs += this.#clock.monotonicMs() - startMs
      return visible
    }
    const view = this.#views.get(key) ?? make()
    // The rows are shared, so a view has only pointers.
    this.#views.set(key, view, 200 + 8 * rows.size)
    return view as Promise<readonly T[]>
  }

  #add(name: string): StreamRow {
    return this.#streams.getOrInsertComputed(name, () => emptyRow(name, this.#zeros))
  }

  #addSizes({ sizes, omitted, costMs }: Lists): Promise<void> {
    this.counts.segments += omitted?.segments ?? 0
    this.counts.storedBytes += omitted?.bytes ?? 0
    this.costMs += costMs
    return this.#visit(sizes, ([name, bytes, localBytes, archivedBytes, events, segments]) => {
      const row = this.#add(name)
      row.bytes += bytes
      row.localBytes += localBytes
      row.archivedBytes += archivedBytes
      row.events += events
      row.segments += segments
      this.counts.segments += segments
      this.counts.storedBytes += bytes
    })
  }

  #addRates({ rates }: Lists): Promise<void> {
    return this.#visit(rates, ({ name, writtenEvents, writtenBytes, readEvents, readBytes }) => {
      const row = this.isPartial ? this.#add(name) : this.#streams.get(name)
      // The stream has been deleted since.
      if (row === undefined) return
      row.writtenEvents = rounded(row.writtenEvents + writtenEvents)
      row.writtenBytes += writtenBytes
      row.readEvents = rounded(row.readEvents + readEvents)
      row.readBytes += readBytes
    })
  }

  async #visit<T>(items: Iterable<T>, visit: (item: T) => void): Promise<void> {
    const busyMs = await visitInSlices(this.#clock, items, visit)
    this.costMs += busyMs
  }
}

function folded(text: string): string {
  return unescaped(text).toLowerCase()
}

function emptyRow(name: string, recent: readonly number[]): StreamRow {
  // biome-ignore format: all zero
  return { name, writtenEvents: 0, writtenBytes: 0, readEvents: 0, readBytes: 0, bytes: 0, localBytes: 0, archivedBytes: 0, events: 0, segments: 0, recent }
}

function extended(recent: readonly number[] = [], value: number): number[] {
  return [...recent.slice(1 - RECENT_MAX), value]
}
