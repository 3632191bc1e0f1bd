/**
 * Measures the time that the application spends on each segment's events. Balancing uses each segment's share of that time,
 * and auto-scaling uses the pace: the time that each stream's events take.
 */
import type { Clock } from '../../../base/host.ts'
import { ControllerError } from '../../../protocol/controller/service.ts'
import { parseScopedName, streamOfSegment } from '../../../protocol/names.ts'
import type { Meter } from '../../stats.ts'
import type { GroupIdentity } from '../state/access.ts'

/** An average covers 100 events, within these bounds. Over fewer events, chance would move segments. */
const AVERAGE = { events: 100, msMin: 8000, msMax: 120_000 }
const AVERAGE_STEP_MS = 1000
const SHARE_MIN = 0.0001
const PACE_MS = 5000
/** A stream that takes less of the reader's time is reported only now and then, to end the pace of an earlier, slower handler. */
const QUIET = { share: 0.02, everyMs: 60_000, streamsMax: 16 }
/** A longer turn counts as this long for the pace, so that one stuck event does not split a stream. */
const TURN_MS_MAX = 5000

interface Pace {
  busyMs: number
  events: number
  bytes: number
  isQuiet?: true
}

interface Turn {
  readonly segment: string
  readonly startMs: number
  /** The meter's counts at the start. */
  readonly before: Pick<Pace, 'events' | 'bytes'>
  /** The time until then is in `#recentMs` or in the shares. */
  countedMs: number
}

export class Workload {
  /** Counts the events that the application has taken. */
  readonly meter: Meter
  /** Each segment's fraction of the time, as a moving average. */
  readonly shares: Map<string, number> = new Map()
  readonly #identity: GroupIdentity
  readonly #clock: Clock
  /** By segment, since the last average. */
  readonly #recentMs = new Map<string, number>()
  /** By segment, since the last report. */
  readonly #paces = new Map<string, Pace>()
  #turn: Turn | undefined
  #eventMs = 0
  #averagedMs: number
  #reportedMs: number
  #quietReportedMs = -Infinity
  #isReportSupported = true

  constructor(identity: GroupIdentity, meter: Meter) {
    this.#identity = identity
    this.#clock = identity.context.host.clock
    this.meter = meter
    this.#averagedMs = this.#clock.monotonicMs()
    this.#reportedMs = this.#averagedMs
  }

  /** The fraction of the time in which the application had an event. */
  get busy(): number {
    return [...this.shares.values()].reduce((sum, share) => sum + share, 0)
  }

  /** The period that the shares cover. */
  get averageMs(): number {
    return Math.min(Math.max(AVERAGE.events * this.#eventMs, AVERAGE.msMin), AVERAGE.msMax)
  }

  /** How long the current turn has lasted. Infinite if there is none. */
  get turnMs(): number {
    return this.#clock.monotonicMs() - (this.#turn?.startMs ?? -Infinity)
  }

  /** Whether one event has taken as long as the shares cover. */
  get isStalled(): boolean {
    return this.#turn !== undefined && this.turnMs >= this.averageMs
  }

  /** From now on, time counts for this segment. */
  start(segment: string): void {
    this.stop()
    const startMs = this.#clock.monotonicMs()
    this.#turn = { segment, startMs, countedMs: startMs, before: this.meter.readerStats() }
  }

  /** A turn without events counts as busy time, but not for the pace. */
  stop(): void {
    const turn = this.#turn
    if (turn === undefined) return
    this.#countTime(turn, this.#clock.monotonicMs())
    this.#turn = undefined
    const { segment, startMs, countedMs, before } = turn
    const { events, bytes } = this.meter.readerStats()
    if (events === before.events) return
    const busyMs = Math.min(countedMs - startMs, TURN_MS_MAX)
    addPace(this.#paces, segment, { busyMs, events: events - before.events, bytes: bytes - before.bytes })
  }

  /** Another reader does this segment's work from now on. A finished segment keeps its share, which its successors take over. */
  forget(segment: string): void {
    this.shares.delete(segment)
    this.#recentMs.delete(segment)
  }

  /** Call every few seconds. It does not wait for the controller. */
  update({ readers, signal }: { readers: number; signal: AbortSignal }): void {
    const nowMs = this.#clock.monotonicMs()
    if (nowMs - this.#averagedMs >= AVERAGE_STEP_MS) this.#average(nowMs)
    if (nowMs - this.#reportedMs < PACE_MS) return
    const { context, name } = this.#identity
    const { scope: groupScope, name: readerGroup } = parseScopedName(name)
    for (const [scoped, pace] of this.#takePaces(nowMs)) {
      const { scope, name: stream } = parseScopedName(scoped)
      const busyMs = Math.max(1, Math.ceil(pace.busyMs))
      const report = { scope, stream, groupScope, readerGroup, readers, ...pace, busyMs }
      // The next report replaces a failed one. Pravega's server lacks the call.
      context.controllerOnce.reportPace(report, { signal }).catch((error: unknown) => {
        if (error instanceof ControllerError && error.code === 'unimplemented')
          this.#isReportSupported = false
      })
    }
  }

  #countTime(turn: Turn, nowMs: number): void {
    const { segment, countedMs } = turn
    this.#recentMs.set(segment, (this.#recentMs.get(segment) ?? 0) + nowMs - countedMs)
    turn.countedMs = nowMs
  }

  #average(nowMs: number): void {
    if (this.#turn !== undefined) this.#countTime(this.#turn, nowMs)
    const elapsedMs = nowMs - this.#averagedMs
    const weight = 1 - Math.exp(-elapsedMs / this.averageMs)
    for (const segment of new Set([...this.shares.keys(), ...this.#recentMs.keys()])) {
      const old = this.shares.get(segment) ?? 0
      const share = old + weight * ((this.#recentMs.get(segment) ?? 0) / elapsedMs - old)
      if (share < SHARE_MIN) this.shares.delete(segment)
      else this.shares.set(segment, share)
    }
    this.#recentMs.clear()
    this.#averagedMs = nowMs
  }

  /** By stream. */
  #takePaces(nowMs: number): readonly (readonly [string, Pace])[] {
    const paces = new Map<string, Pace>()
    const total = { busyMs: 0, events: 0 }
    for (const [segment, pace] of this.#paces) {
      addPace(paces, streamOfSegment(segment), pace)
      total.busyMs += pace.busyMs
      total.events += pace.events
    }
    if (total.events > 0) this.#eventMs = total.busyMs / total.events
    const busyMsMin = QUIET.share * (nowMs - this.#reportedMs)
    this.#paces.clear()
    this.#reportedMs = nowMs
    if (!this.#isReportSupported) return []
    const busy = [...paces].filter(([, { busyMs }]) => busyMs >= busyMsMin)
    if (busy.length === paces.size || nowMs - this.#quietReportedMs < QUIET.everyMs) return busy
    this.#quietReportedMs = nowMs
    const quiet = [...paces].filter(([, { busyMs }]) => busyMs < busyMsMin).slice(0, QUIET.streamsMax)
    for (const [, pace] of quiet) pace.isQuiet = true
    return [...busy, ...quiet]
  }
}

function addPace(paces: Map<string, Pace>, name: string, pace: Pace): void {
  const sum = paces.get(name)
  if (sum === undefined) return void paces.set(name, { ...pace })
  sum.busyMs += pace.busyMs
  sum.events += pace.events
  sum.bytes += pace.bytes
}
