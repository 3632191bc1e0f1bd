/**
 * Answers `GET /api/activity` and `millrace top`. It adds up the shares of all nodes once per interval, for all viewers,
 * and only on request.
 */
import { EVERYTHING, includes, scopeResource, streamResource } from '../../protocol/access/resources.ts'
import {
  type Activity,
  type ActivityQuery,
  type FailingTask,
  type GroupActivity,
  type Problem,
  TICK_MS,
} from '../../protocol/admin/activity.ts'
import { distinctTasks } from '../../protocol/admin/failing-tasks.ts'
import type { Server } from '../running.ts'
import { problemsOfStore } from '../store-problems.ts'
import { Listing, type Viewer } from './listing.ts'
import { Lookup } from './lookup.ts'
import { IDLE_MS, type Lists, nodeCountOf, OwnActivity, tickOf, type Vitals } from './own.ts'
import { bySeverity, problemOfCluster, problemOfTask } from './problems.ts'
import { type Sums, sumOf } from './sums.ts'
import { storedName, withWrittenNames, writtenName } from '../../protocol/names.ts'
import { orAborted, withDeadline } from '../../base/concurrency/waiting.ts'

/** The share of a core that the lists may take. The requests themselves and garbage collection take about as much again. */
const CPU_SHARE = 0.004
const INTERVAL_MS_MAX = 60_000
/** The lowest of this many costs counts, because a cold start or a busy machine inflates some. */
const COSTS_KEPT = 3
/** A node needs up to a second for the lag of its groups. */
const PEER_MS_MAX = { vitals: 1000, tasks: 1000, lists: 3000 }
const LOOKUP_MS_MAX = 5000
const POLICIES_MS_MAX = 1000
const TASK_PROBLEMS_MAX = 10

type AllVitals = Sums & Pick<Vitals, 'problems'>

/** Computes a value at most once per interval, and never twice at the same time. */
class Periodic<T> {
  intervalMs: number = TICK_MS
  readonly #compute: (before: T | undefined) => Promise<T>
  #last: { readonly tickMs: number; readonly value: T } | undefined
  #running: Promise<T> | undefined

  constructor(compute: (before: T | undefined) => Promise<T>) {
    this.#compute = compute
  }

  async get(nowMs: number): Promise<T> {
    const tickMs = tickOf(nowMs)
    const ageMs = Math.abs(tickMs - (this.#last?.tickMs ?? Infinity))
    if (ageMs < this.intervalMs) return this.#last!.value
    this.#running ??= this.#compute(ageMs < IDLE_MS ? this.#last?.value : undefined)
      .then((value) => {
        this.#last = { tickMs, value }
        return this.#last.value
      })
      .finally(() => {
        this.#running = undefined
      })
    return this.#running
  }
}

export class ActivityService {
  readonly own: OwnActivity
  readonly #server: Server
  readonly #lookup: Lookup
  readonly #vitals = new Periodic<AllVitals>((before) => this.#gatherVitals(before))
  readonly #lists = new Periodic<Listing>((before) => this.#gatherLists(before))
  /** Apart from the lists, whose interval grows with the store. */
  readonly #tasks = new Periodic(async () =>
    distinctTasks((await this.#shares<FailingTask[]>('tasks')).flat()),
  )
  #costsMs: number[] = []
  /** The last listing with the shares of all nodes. The trends continue it, so that a missing share is a gap and not a dip. */
  #complete: Listing | undefined

  /** With `keepsHistory`, the totals are sampled from now on. Otherwise only while there are requests. */
  constructor(server: Server, { keepsHistory }: { readonly keepsHistory: boolean }) {
    this.#server = server
    this.#lookup = new Lookup(server)
    this.own = new OwnActivity(server, keepsHistory)
  }

  /** Without `viewer`, everything is visible. */
  async query(asked: ActivityQuery, viewer: Viewer | undefined): Promise<Activity> {
    const query = { ...asked, ...(asked.stream !== undefined && { stream: storedName(asked.stream) }) }
    const { host, node } = this.#server
    const nowMs = host.clock.now()
    const [listing, vitals, tasks] = await Promise.all([
      this.#lists.get(nowMs),
      isOperator(viewer) ? this.#vitals.get(nowMs) : undefined,
      this.failingTasks(viewer),
    ])
    const { problems, omittedProblems: omittedOfLists = 0, ...lists } = await listing.select(query, viewer)
    const unreported = tasks.filter(
      ({ name, subject }) => name !== 'mirroring' || !problems.some(({ mirror }) => mirror === subject),
    )
    const ofTasks = unreported
      .filter(
        ({ subject }, nth) => nth < TASK_PROBLEMS_MAX || (subject !== undefined && subject === query.stream),
      )
      .map((task) => problemOfTask(task, nowMs))
    const omittedProblems = omittedOfLists + unreported.length - ofTasks.length
    const listed = lists.streams
    const streams = listing.isPartial
      ? await this.#promptly(LOOKUP_MS_MAX, listed, (signal) =>
          this.#lookup.page({ listing, listed }, query, { viewer, signal }),
        )
      : listed
    const items = query.withPolicy
      ? await this.#promptly(POLICIES_MS_MAX, streams.items, (signal) =>
          this.#lookup.withPolicies(streams.items, signal),
        )
      : streams.items
    const latest = vitals?.latest
    return {
      timeMs: listing.timeMs,
      intervalMs: this.#lists.intervalMs,
      problems: [...(vitals?.problems ?? []), ...problems, ...ofTasks]
        .map(writtenProblem)
        .toSorted(bySeverity),
      ...(omittedProblems > 0 && { omittedProblems }),
      totals: latest && { ...latest, ...listing.counts, nodes: node?.roster.members.length ?? 1 },
      history: vitals?.history.filter((sample) => sample.timeMs > (query.since ?? 0)) ?? [],
      ...lists,
      streams: { ...streams, items: items.map((row) => ({ ...row, name: writtenName(row.name) })) },
      groups: { ...lists.groups, items: lists.groups.items.map(writtenGroup) },
      ...(listing.isPartial && { isPartial: true }),
    }
  }

  /** The figures matter most during an outage, so they do not wait long for the controller. */
  #promptly<T>(ms: number, fallback: T, ask: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const deadline = { ms, error: () => new Error('The controller did not respond') }
    return withDeadline(this.#server.host.clock, deadline, (signal) => orAborted(ask(signal), signal)).catch(
      () => fallback,
    )
  }

  /** Of all nodes, at most 2 s old. A user who may not read everything gets only those of visible subjects, without causes. */
  async failingTasks(viewer: Viewer | undefined): Promise<FailingTask[]> {
    const all = await this.#tasks.get(this.#server.host.clock.now())
    if (isOperator(viewer)) return all
    return all.flatMap(({ name, subject, sinceMs }) => {
      const [scope, stream] = subject?.split('/') ?? []
      const resource = scope && (stream === undefined ? scopeResource(scope) : streamResource(scope, stream))
      return resource && viewer!.identity.permissionOn(resource) !== undefined
        ? { name, subject, sinceMs }
        : []
    })
  }

  async close(): Promise<void> {
    await Promise.all([this.own.close(), this.#lookup.close()])
  }

  /** A node that does not answer is left out. The status of the cluster reports it. */
  async #shares<T>(part: keyof typeof PEER_MS_MAX): Promise<T[]> {
    const [own, others = []] = await Promise.all([
      this.own[part](),
      this.#server.node?.askPeers('activity', { part }, PEER_MS_MAX[part]),
    ])
    return [own, ...others.map(({ share }) => share)] as T[]
  }

  async #gatherVitals(before: AllVitals | undefined): Promise<AllVitals> {
    const [shares, status] = await Promise.all([
      this.#shares<Vitals>('vitals'),
      this.#server.node?.status({ withTasks: false }),
    ])
    const all = [
      ...(status?.problems.map(problemOfCluster) ?? []),
      ...shares.flatMap((share) => share.problems),
      ...(await problemsOfStore(this.#server.store)),
    ]
    // Several nodes may have evicted the same one.
    const problems = all.filter(
      (one, nth) =>
        one.code !== 'node-failed' || all.findIndex(({ summary }) => summary === one.summary) === nth,
    )
    return { problems, ...sumOf(shares, before?.history ?? []) }
  }

  async #gatherLists(before: Listing | undefined): Promise<Listing> {
    const { clock } = this.#server.host
    if (before === undefined) this.#complete = undefined
    const nodes = nodeCountOf(this.#server)
    const shares = await this.#shares<Lists>('lists')
    const listing = await Listing.of(clock, shares, this.#complete)
    if (shares.length >= nodes) this.#complete = listing
    if (before !== undefined) this.#costsMs = [...this.#costsMs, before.costMs].slice(-COSTS_KEPT)
    if (this.#costsMs.length > 1) {
      const ticks = Math.max(1, Math.round(Math.min(...this.#costsMs) / CPU_SHARE / TICK_MS))
      this.#lists.intervalMs = Math.min(ticks * TICK_MS, INTERVAL_MS_MAX)
    }
    return listing
  }
}

/** A Kafka group's id is not escaped. */
function writtenGroupName<G extends Pick<GroupActivity, 'type' | 'name'>>(group: G): G {
  return group.type === 'reader' ? { ...group, name: writtenName(group.name) } : group
}

function writtenGroup(group: GroupActivity): GroupActivity {
  return { ...writtenGroupName(group), streams: group.streams.map(writtenName) }
}

function writtenProblem(problem: Problem): Problem {
  const { summary, remedy, group, mirror, task } = problem
  // Its names are converted already, and a hot key may look like a stored name.
  if (problem.stream !== undefined) return problem
  return {
    ...problem,
    summary: withWrittenNames(summary),
    remedy: withWrittenNames(remedy),
    ...(task?.subject !== undefined && { task: { ...task, subject: writtenName(task.subject) } }),
    ...(group && { group: writtenGroupName(group) }),
    ...(mirror !== undefined && { mirror: writtenName(mirror) }),
  }
}

/** The same right as for the metrics. */
function isOperator(viewer: Viewer | undefined): boolean {
  return viewer === undefined || includes(viewer.identity.permissionOn(EVERYTHING), 'view')
}
