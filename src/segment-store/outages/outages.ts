/**
 * Notices the outages of one process: the times in which writers wait or are refused through no fault of their own. It remembers only
 * the latest of each scope. The containers store those that have delayed an event (history.ts).
 */
import type { Clock, Timer } from '../../base/host.ts'
import { OUTAGE_MS_MIN, type OutageCause, RECOVERY_MS } from '../../protocol/segment/holds.ts'
import type { StoreTime } from '../store-time.ts'

/** In place of a scope, for an outage of the whole process. */
export const ALL_SCOPES = ''

const TICK_MS = 2000
/** Only a timer can tell a frozen process from a silent one. It stops after so many ticks without a client, so an idle process stays idle. */
const IDLE_TICKS_MAX = 30

/** From the start of an outage to the end of its recovery, in store time. */
export interface Span {
  readonly fromMs: number
  readonly untilMs: number
}

export interface Outage extends Span {
  /** The last one that was seen. */
  readonly cause: OutageCause
}

interface Watch {
  readonly cause: OutageCause
  readonly scope: string
  readonly lasts: () => boolean
}

export class Outages {
  readonly #clock: Clock
  readonly #time: StoreTime
  /** By scope. */
  readonly #latest = new Map<string, Outage>()
  /** By cause and scope. */
  readonly #watches = new Map<string, Watch>()
  /** When the last recovery of any scope ends. */
  #untilMs = 0
  #restartedMs = 0
  #timer: Timer | undefined
  /** When the process was last seen running, while it has a timer. */
  #tickedMs = 0
  #idleTicks = 0
  #isClosed = false

  constructor(clock: Clock, time: StoreTime) {
    this.#clock = clock
    this.#time = time
  }

  /** An outage that was noticed before this time may have begun earlier, in another process. */
  get knownFromMs(): number {
    return Math.max(this.#time.startedMs ?? 0, this.#restartedMs) + RECOVERY_MS
  }

  /** Records an outage that has lasted for `lastedMs` until now. */
  note(cause: OutageCause, scope: string = ALL_SCOPES, lastedMs = 0): void {
    // A node without store time has no containers, and notes their arrival.
    if (!this.#time.isStarted) return
    const nowMs = this.#time.now()
    let fromMs = Math.floor(nowMs - lastedMs)
    // Writers that have not caught up yet still have events from the earlier outage.
    for (const earlier of this.affecting(scope))
      if (earlier.untilMs > fromMs) fromMs = Math.min(fromMs, earlier.fromMs)
    this.#untilMs = Math.ceil(nowMs + RECOVERY_MS)
    this.#latest.set(scope, { cause, fromMs, untilMs: this.#untilMs })
    if (cause === 'restart') this.#restartedMs = nowMs
  }

  /** Call while or after writers wait for the storage. Only a long wait is an outage. */
  noteWait(waitedMs: number, scope: string = ALL_SCOPES): void {
    if (waitedMs > OUTAGE_MS_MIN) this.note('stall', scope, waitedMs)
  }

  /** Like `noteWait`. A step of the clock is no wait. */
  noteWaitSince(sinceMs: number, nowMs: number): void {
    if (nowMs - sinceMs > OUTAGE_MS_MIN) this.noteWait(this.#time.ageOf(sinceMs))
  }

  /** Like `note`, and the outage goes on while `lasts` returns true. */
  watch(cause: OutageCause, scope: string, lasts: () => boolean, lastedMs = 0): void {
    this.note(cause, scope, lastedMs)
    this.#watches.set(`${cause} ${scope}`, { cause, scope, lasts })
    this.noteClient()
  }

  /** Call when a client is heard from. It may be waiting if the process freezes soon. */
  noteClient(): void {
    this.#idleTicks = 0
    if (this.#timer === undefined) this.#tickLater()
  }

  /** Whether an outage of any scope lasts, or its recovery does. */
  hasAny(nowMs: number): boolean {
    // After a freeze, requests may be served before the timer.
    this.#noteFreeze(nowMs)
    return nowMs < this.#untilMs
  }

  /** It may be over. */
  latest(scope: string): Outage | undefined {
    return this.#latest.get(scope)
  }

  /** The latest outages of the whole process and of this scope. */
  affecting(scope: string): Outage[] {
    return [this.latest(ALL_SCOPES), this.latest(scope)].filter((one) => one !== undefined)
  }

  close(): void {
    this.#isClosed = true
    this.#timer?.cancel()
  }

  #noteFreeze(nowMs: number): void {
    if (this.#timer === undefined) return
    this.noteWaitSince(this.#tickedMs, nowMs)
    this.#tickedMs = nowMs
  }

  #tickLater(): void {
    if (this.#isClosed || !this.#time.isStarted) return
    this.#tickedMs = this.#time.now()
    this.#timer = this.#clock.setTimer(TICK_MS, () => this.#tick(), { weak: true })
  }

  #tick(): void {
    const nowMs = this.#time.now()
    this.#noteFreeze(nowMs)
    for (const [key, { cause, scope, lasts }] of this.#watches) {
      // It has lasted until the previous tick, and maybe until now.
      this.note(cause, scope, nowMs - (this.latest(scope)?.fromMs ?? nowMs))
      if (!lasts()) this.#watches.delete(key)
    }
    // An outage that is over still matters if one of the whole process has followed it closely.
    const whole = this.latest(ALL_SCOPES)
    const neededMs = whole !== undefined && nowMs < whole.untilMs ? whole.fromMs : nowMs
    for (const [scope, { untilMs }] of this.#latest) if (untilMs <= neededMs) this.#latest.delete(scope)
    this.#idleTicks++
    this.#timer = undefined
    if (this.#watches.size > 0 || this.#idleTicks < IDLE_TICKS_MAX) this.#tickLater()
  }
}
