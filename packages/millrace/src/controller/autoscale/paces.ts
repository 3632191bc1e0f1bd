/**
 * How fast one reader of each group handles a stream's events. The slowest group lowers the stream's target.
 * Any reader may claim any pace, so everything that follows from a report is bounded.
 */
import { FairShare } from '../../base/concurrency/fair-share.ts'
import type { PaceReport } from '../../protocol/controller/admin.ts'
import { type ScalingPolicy, ScaleType } from '../../protocol/controller/messages.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { scopedName, type StreamName, userNameProblem } from '../../protocol/names.ts'

/** A segment should need at most this much of one reader's time. */
const READER_SHARE = 0.5
const TARGET_EVENTS_MIN = 0.2
const AVERAGE_MS = 30_000
/** A pace outlasts its readers, so that the backlog of an outage is divided too. */
const KEPT_MS = 3_600_000
/** A quiet reader ends a pace that is so many times slower than its own, unless another reader has confirmed it this recently. */
const OUTDATED = { times: 4, afterMs: 10_000 }
const GROUPS_MAX = 16
const STREAMS_MAX = 10_000
const SEGMENTS_PER_READER = 4
const SEGMENTS_ALWAYS_ALLOWED = 16
/** A load that needs more than the limit is spread over this much fewer segments, because parts are never quite equal. */
const HEADROOM = 1.5

const NUMBERS = ['readers', 'busyMs', 'events', 'bytes'] as const

/** `busyMs`, `events` and `bytes` are sums in which older reports weigh less. */
type Pace = Pick<PaceReport, (typeof NUMBERS)[number]> & { readonly atMs: number }

/** What a group asks of a stream. Rates are in the unit of the policy. */
export interface Demand {
  /** `scope/group` */
  readonly group: string
  readonly targetRate: number
  /** What one reader can handle. */
  readonly readerRate: number
  /** The stream's own target, which is higher. */
  readonly policyRate: number
  /** The group causes no split beyond this. */
  readonly segmentsMax: number
  /** Says where `segmentsMax` comes from. */
  readonly limit: string
}

/** Throws `invalid-argument`. */
export function requireValidReport(report: PaceReport): void {
  const wrong = NUMBERS.find((name) => !Number.isSafeInteger(report[name]) || report[name] < 1)
  const problem =
    (wrong && `'${wrong}' of a pace report must be a positive integer`) ??
    userNameProblem('scope', report.scope) ??
    userNameProblem('stream', report.stream) ??
    userNameProblem('scope', report.groupScope) ??
    userNameProblem('reader group', report.readerGroup)
  if (problem !== undefined) throw new ControllerError('invalid-argument', problem)
}

export class Paces {
  readonly #segmentsMax: number
  /** By `scope/stream`, in the order of their last reports. `groups` is by `scope/group`. */
  readonly #streams = new Map<string, { name: StreamName; atMs: number; groups: Map<string, Pace> }>()
  /** By scope. */
  readonly #slots = new FairShare<string>(STREAMS_MAX)

  constructor(readerSegmentsMax: number) {
    this.#segmentsMax = readerSegmentsMax
  }

  /** `stream` is `scope/stream`. */
  has(stream: string): boolean {
    return this.#streams.has(stream)
  }

  /** Ignores the report if the stream's scope has no room for another stream. */
  add(report: PaceReport, nowMs: number): void {
    const { scope, stream, readers } = report
    this.expire(nowMs)
    const key = scopedName(scope, stream)
    const known = this.#streams.get(key)
    const groups = known?.groups ?? new Map<string, Pace>()
    const group = scopedName(report.groupScope, report.readerGroup)
    const before = groups.get(group)
    if (report.isQuiet === true) {
      const isOld = before !== undefined && nowMs - before.atMs >= OUTDATED.afterMs
      if (isOld && eventMsOf(before) > OUTDATED.times * eventMsOf(report)) groups.delete(group)
      return
    }
    if (known === undefined && !this.#slots.mayTakeMore(scope)) return
    const sum = (name: (typeof NUMBERS)[number]): number =>
      report[name] + (before === undefined ? 0 : before[name] * Math.exp((before.atMs - nowMs) / AVERAGE_MS))
    const sums = { busyMs: sum('busyMs'), events: sum('events'), bytes: sum('bytes') }
    groups.set(group, { ...sums, readers, atMs: nowMs })
    // The fastest group goes, so that no number of other groups can hide a slow one.
    if (groups.size > GROUPS_MAX) groups.delete(fastestOf(groups, nowMs))
    this.deleteStream(report)
    this.#streams.set(key, { name: { scope, stream }, atMs: nowMs, groups })
    this.#slots.take(scope, 1)
  }

  expire(nowMs: number): void {
    for (const { name, atMs } of this.#streams.values()) {
      if (nowMs - atMs < KEPT_MS) return
      this.deleteStream(name)
    }
  }

  deleteStream({ scope, stream }: StreamName): void {
    if (this.#streams.delete(scopedName(scope, stream))) this.#slots.take(scope, -1)
  }

  deleteGroup(scope: string, group: string): void {
    const key = scopedName(scope, group)
    for (const { groups } of this.#streams.values()) groups.delete(key)
  }

  /** The lowest target that a group asks for; undefined if the policy's is lower. `rate` is the load of the whole stream. */
  demandOf(
    { scope, stream }: StreamName,
    { policy, rate, nowMs }: { policy: ScalingPolicy; rate: number; nowMs: number },
  ): Demand | undefined {
    let demand: Demand | undefined
    for (const [group, pace] of this.#streams.get(scopedName(scope, stream))?.groups ?? []) {
      const { readers, busyMs, events, bytes, atMs } = pace
      const perEvent = policy.scaleType === ScaleType.BY_RATE_IN_KBYTES_PER_SEC ? bytes / events / 1024 : 1
      const readerRate = perEvent * Math.max((1000 * events) / busyMs, TARGET_EVENTS_MIN / READER_SHARE)
      const allowed = Math.max(SEGMENTS_ALWAYS_ALLOWED, SEGMENTS_PER_READER * readers)
      const segmentsMax = Math.min(allowed, this.#segmentsMax)
      const targetRate = Math.max(READER_SHARE * readerRate, (HEADROOM * rate) / segmentsMax)
      if (nowMs - atMs >= KEPT_MS || targetRate >= (demand ?? policy).targetRate) continue
      const limit =
        allowed < this.#segmentsMax
          ? `The group ${group} has too few readers for more than ${segmentsMax} segments`
          : `The group ${group} may cause at most ${segmentsMax} segments (--reader-segments-max)`
      demand = { group, targetRate, readerRate, policyRate: policy.targetRate, segmentsMax, limit }
    }
    return demand
  }
}

function eventMsOf({ busyMs, events }: Pick<Pace, 'busyMs' | 'events'>): number {
  return busyMs / events
}

/** An expired pace counts as the fastest. */
function fastestOf(groups: ReadonlyMap<string, Pace>, nowMs: number): string {
  const eventMs = (pace: Pace): number => (nowMs - pace.atMs < KEPT_MS ? eventMsOf(pace) : 0)
  return [...groups].toSorted(([, a], [, b]) => eventMs(a) - eventMs(b))[0]![0]
}
