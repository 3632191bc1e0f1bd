/**
 * Store time, used for arrival times and ages. The wall clock can be wrong: a machine without a battery boots in 1970,
 * or an operator briefly sets the clock a year ahead. Neither must delete data early or keep it forever.
 *
 * Store time follows the wall clock but never goes back. While the wall clock is behind, it advances with the machine's
 * uptime, which cannot be set. A forward step of the clock is recorded, and does not count towards the age of earlier
 * data.
 *
 * Downtime that the machine's uptime cannot confirm is recorded as an unverified step. It counts as elapsed time once
 * the clock has run normally for an hour, in one process or several. An application may run for only a second a day, so
 * three more startups that span at least an hour also verify it.
 *
 * A container logs each step before any later operation (container.ts), so a crash cannot lose it.
 *
 * The nodes of a cluster compare each other's timestamps. So a running node's store time follows no step of its clock, in
 * either direction, and cluster/time.ts keeps it equal to the controller's.
 */
import type { Host } from '../base/host.ts'

/** A forward step of `byMs` that ended at `atMs`. Stored as JSON, so the field names are part of the format. */
export interface ClockStep {
  readonly atMs: number
  readonly byMs: number
  /** The step is unverified downtime, which may yet count as elapsed time. */
  readonly isDoubted: boolean
  /** Number of later startups that followed further downtime. */
  readonly starts?: number
}

/** The persisted state, stored as JSON. */
interface TimeRecord {
  readonly knownMs: number
  /** Wall clock and machine uptime at `knownMs`. */
  readonly wallMs?: number
  readonly machineMs?: number
  /** The wall clock differed from store time, so the next step may just be that difference and cannot count as elapsed time. */
  readonly isAhead?: boolean
  /** The oldest first. */
  readonly leaps: readonly ClockStep[]
}

/** The time information recovered from one container. */
export interface StoredTime {
  /** Its last time record. */
  readonly record: Buffer | undefined
  /** The latest modification time of its segments. */
  readonly lastMs: number
}

export type ClockEvent =
  /** The clock stepped forward. Existing data does not age by the step. */
  | { readonly kind: 'clock-jumped'; readonly byMs: number }
  /** Unverified downtime. Existing data does not age by it until `waitMs` after startup. */
  | { readonly kind: 'clock-doubted'; readonly byMs: number; readonly waitMs: number }

/** The start of 2025. A clock that shows an earlier time is wrong. */
const EARLIEST_MS = 1_735_689_600_000

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS
const DAY_MS = 24 * HOUR_MS

/** Drift against the machine's uptime that is tolerated as normal clock correction, per day or per startup. */
const JUMP_MS_MIN = MINUTE_MS
/** Uptime is too expensive to read on every append, so it is read only after the clock has moved by this much. */
const NOTICED_MS_MIN = 1000
/** A node follows smaller steps of its clock, because some systems report their uptime in whole seconds. */
const NODE_JUMP_MS_MIN = 2000
const VERIFY_MS = HOUR_MS
const VERIFY_STARTS = 3
const TOLD_MS_MIN = DAY_MS
/** Bounds on the interval between time records, which prove how long a process ran. The interval grows with its age. */
const RECORDED_MS_MIN = 15 * MINUTE_MS
const RECORDED_MS_MAX = 6 * HOUR_MS
/** Upper bound on the time that elapsed after the last record. The process may have slept before writing the next. */
const SEEN_MS_MAX = 2 * RECORDED_MS_MAX
/** Steps are merged if the time between them is at most this fraction of their age. */
const PART_OF_AGE = 1 / 20

export class StoreTime {
  readonly #clock: Host['clock']
  readonly #machineMs: () => number
  readonly #onEvent: (event: ClockEvent) => void
  readonly #isNode: boolean
  #aheadMs = 0
  #dateOffsetMs = 0
  /** The `aheadMs` of the other nodes. */
  #peersAheadMs: readonly number[] = []
  #steps: readonly ClockStep[] = []
  /** The clock readings at the last comparison. */
  #compared: { readonly wallMs: number; readonly machineMs: number }
  /** Wall clock minus monotonic clock at the last sample. */
  #offsetMs = 0
  #record: Buffer | undefined
  #startedMs: number | undefined
  #hasJumped = false

  constructor(
    { clock, processes }: Pick<Host, 'clock' | 'processes'>,
    onEvent: (event: ClockEvent) => void = () => undefined,
    { isNode = false }: { readonly isNode?: boolean } = {},
  ) {
    this.#isNode = isNode
    this.#clock = clock
    this.#machineMs = () => processes.machineMs()
    this.#onEvent = onEvent
    this.#compared = this.#sample()
  }

  /** Resumes from the records of earlier processes. Without a record, existing data is treated as arriving now. */
  start(stored: readonly StoredTime[]): void {
    const lastMs = Math.max(...stored.map((one) => one.lastMs))
    let known: TimeRecord = { knownMs: 0, leaps: [] }
    for (const { record } of stored) {
      const found = record === undefined ? known : readRecord(record)
      if (found.knownMs > known.knownMs) known = found
    }
    const isNew = known.knownMs === 0
    // A larger gap can only come from a version without time records, whose clock may have been wrong.
    const seenMs = isNew ? 0 : Math.min(Math.max(0, lastMs - known.knownMs), SEEN_MS_MAX)
    const seenUntilMs = known.knownMs + seenMs
    this.#steps = known.leaps
    this.#stepTo(lastMs, { byMs: lastMs - seenUntilMs, isDoubted: false })
    const isSeen = isNew || known.isAhead === true
    const byMs = this.#resume(Math.max(seenUntilMs, lastMs, this.#confirmedMs(known)), { isSeen })
    this.#startedMs = this.now()
    if (!isSeen && byMs > TOLD_MS_MIN) this.#onEvent({ kind: 'clock-doubted', byMs, waitMs: VERIFY_MS })
  }

  get startedMs(): number | undefined {
    return this.#startedMs
  }

  get isStarted(): boolean {
    return this.#startedMs !== undefined
  }

  /** How far store time is ahead of this machine's clock. It can be negative only in a cluster. */
  get aheadMs(): number {
    this.now()
    return this.#aheadMs
  }

  /** Store time minus `wallNow()`. It changes only when clocks step or drift apart. */
  get dateOffsetMs(): number {
    this.now()
    return this.#dateOffsetMs
  }

  /** The wall-clock time to compare with a user's date. In a cluster, most nodes' clocks must step to change it. */
  wallNow(): number {
    return this.now() - this.#dateOffsetMs
  }

  /** Takes over the time of another node, which is `byMs` ahead. This node must not serve any container. */
  adopt(record: Buffer, byMs: number, dateOffsetMs: number | undefined): void {
    this.shift(byMs)
    this.#steps = readRecord(record).leaps
    this.#dateOffsetMs = dateOffsetMs ?? significant(this.#aheadMs)
    this.#startedMs ??= this.now()
  }

  /** Corrects a node's drift from the controller. */
  shift(byMs: number): void {
    this.#aheadMs += Math.round(byMs)
    this.#record = undefined
  }

  /** Takes the `aheadMs` of the other nodes. The last node keeps the date, because its own clock may be the wrong one. */
  notePeers(aheadMs: readonly number[]): void {
    this.#peersAheadMs = aheadMs
    this.now()
    if (aheadMs.length > 0) this.#chooseDate()
  }

  /** Follows the median of the clocks. An even number has two medians, and any date between them stays. */
  #chooseDate(): void {
    const all = [this.#aheadMs, ...this.#peersAheadMs].toSorted((a, b) => a - b)
    const [lowMs, highMs] = [all[(all.length - 1) >> 1]!, all[all.length >> 1]!]
    const offsetMs = significant(Math.min(Math.max(this.#dateOffsetMs, lowMs), highMs))
    if (Math.abs(offsetMs - this.#dateOffsetMs) > JUMP_MS_MIN) {
      this.#distrustSteps()
      this.#hasJumped = true
    }
    this.#dateOffsetMs = offsetMs
  }

  /** A misbehaving clock was wrong before or is wrong now, so the unverified steps can never be verified. */
  #distrustSteps(): void {
    this.#steps = this.#steps.map((step) => ({ ...step, isDoubted: false }))
    this.#record = undefined
  }

  /**
   * The current time if the wall clock and uptime have advanced equally since the record, otherwise 0. They differ
   * after a reboot or on another machine.
   */
  #confirmedMs({ knownMs, wallMs = knownMs, machineMs = Number.NaN }: TimeRecord): number {
    const now = this.#sample()
    const passedMs = now.wallMs - wallMs
    return Math.abs(passedMs - (now.machineMs - machineMs)) <= JUMP_MS_MIN ? knownMs + passedMs : 0
  }

  /** Whether some downtime is still unverified. If so, this startup must be logged, since startups verify it. */
  get hasUnverifiedStep(): boolean {
    return this.#steps.some(({ isDoubted }) => isDoubted)
  }

  /** Whether the clock has stepped since the last call. */
  takeJump(): boolean {
    this.now()
    const hasJumped = this.#hasJumped
    this.#hasJumped = false
    return hasJumped
  }

  now(): number {
    const wallMs = this.#clock.now()
    const movedMs = wallMs - this.#clock.monotonicMs() - this.#offsetMs
    if (Math.abs(movedMs) < NOTICED_MS_MIN) return wallMs + this.#aheadMs
    this.#compare()
    return this.#clock.now() + this.#aheadMs
  }

  /** The record that containers log before any later operation. Its identity changes whenever its content does. */
  get record(): Buffer | undefined {
    if (this.#startedMs === undefined) return undefined
    this.#record ??= writeRecord({
      knownMs: this.now(),
      wallMs: this.#clock.now(),
      machineMs: Math.round(this.#machineMs()),
      isAhead: Math.abs(this.#aheadMs) > JUMP_MS_MIN || this.now() < EARLIEST_MS,
      leaps: this.#steps,
    })
    return this.#record
  }

  /** Starts a new record of the elapsed time. Returns the milliseconds until the next one is due. */
  renewRecord(): number {
    this.#settle()
    this.#record = undefined
    const runMs = this.now() - (this.#startedMs ?? 0)
    return Math.min(RECORDED_MS_MAX, Math.max(RECORDED_MS_MIN, runMs))
  }

  /** The cutoff time: data that arrived before it is older than `ageMs`. */
  before(ageMs: number): number {
    this.#settle()
    let untilMs = this.now()
    let leftMs = ageMs
    for (const { atMs, byMs } of this.#steps.toReversed()) {
      if (untilMs - atMs >= leftMs) break
      leftMs -= untilMs - atMs
      untilMs = atMs - byMs
    }
    return Math.max(0, untilMs - leftMs)
  }

  /** A lower bound on the age of data that arrived at this time. */
  ageOf(arrivedMs: number): number {
    this.#settle()
    return this.#seenSince(arrivedMs)
  }

  /** The earliest delay after which data may have aged by `inMs`. Verifying a step can make that sooner than `inMs`. */
  soonest(inMs: number): number {
    this.#settle()
    const doubted = this.#steps.filter(({ isDoubted }) => isDoubted)
    if (doubted.length === 0) return inMs
    const byMs = doubted.reduce((sum, step) => sum + step.byMs, 0)
    return Math.min(inMs, Math.max(inMs - byMs, VERIFY_MS - this.#seenSince(doubted[0]!.atMs)))
  }

  /** Converts a correct wall-clock time to store time. */
  ofWall(wallMs: number): number {
    const agoMs = this.wallNow() - wallMs
    if (Math.abs(this.#dateOffsetMs) <= JUMP_MS_MIN) return wallMs + this.#dateOffsetMs
    // A caller that asks about the future has a better clock than this machine.
    if (agoMs < -JUMP_MS_MIN) return wallMs
    return this.before(Math.max(0, agoMs))
  }

  /** Converts store time to wall-clock time, assuming that the wall clock is correct now. */
  toWall(ms: number): number {
    const { dateOffsetMs } = this
    return Math.abs(dateOffsetMs) <= JUMP_MS_MIN
      ? Math.max(0, ms - dateOffsetMs)
      : this.wallNow() - this.ageOf(ms)
  }

  #seenSince(ms: number): number {
    let seenMs = this.now() - ms
    for (const { atMs, byMs } of this.#steps) if (atMs > ms) seenMs -= Math.min(byMs, atMs - ms)
    return Math.max(0, seenMs)
  }

  /** Drops the steps that are now verified, so that they count as elapsed time. */
  #settle(): void {
    // `now` may record a new step, so call it first.
    const nowMs = this.now()
    const left = this.#steps.filter(
      ({ atMs, isDoubted, starts = 0 }) =>
        !isDoubted || (starts < VERIFY_STARTS ? this.#seenSince(atMs) : nowMs - atMs) < VERIFY_MS,
    )
    if (left.length === this.#steps.length) return
    this.#steps = left
    this.#record = undefined
  }

  #compare(): void {
    const before = this.#compared
    const now = this.#sample()
    const passedMs = Math.round(now.machineMs - before.machineMs)
    const movedMs = now.wallMs - before.wallMs - passedMs
    if (this.#isNode) {
      this.#compared = now
      if (Math.abs(movedMs) > NODE_JUMP_MS_MIN) this.#absorb(movedMs)
    } else if (Math.abs(movedMs) > JUMP_MS_MIN) {
      const byMs = this.#resume(before.wallMs + passedMs + this.#aheadMs, { isSeen: true })
      this.#hasJumped = true
      if (byMs > 0) this.#onEvent({ kind: 'clock-jumped', byMs })
    } else if (passedMs > DAY_MS) this.#compared = now
  }

  #absorb(byMs: number): void {
    this.#aheadMs = significant(Math.round(this.#aheadMs - byMs))
    this.#record = undefined
    this.#hasJumped = true
    this.#chooseDate()
    if (byMs > JUMP_MS_MIN) this.#onEvent({ kind: 'clock-jumped', byMs })
  }

  #sample(): { readonly wallMs: number; readonly machineMs: number } {
    const wallMs = this.#clock.now()
    this.#offsetMs = wallMs - this.#clock.monotonicMs()
    return { wallMs, machineMs: this.#machineMs() }
  }

  /**
   * Resumes at `expectedMs`, the time that was observed to pass, or at the wall clock if that is later. Returns the
   * size of the forward step.
   */
  #resume(expectedMs: number, { isSeen }: { readonly isSeen: boolean }): number {
    this.#compared = this.#sample()
    const { wallMs } = this.#compared
    const behindMs = expectedMs - wallMs
    const isBehind = behindMs > JUMP_MS_MIN
    this.#dateOffsetMs = isBehind ? behindMs : 0
    this.#aheadMs = this.#dateOffsetMs
    this.#record = undefined
    if (isSeen || isBehind) this.#distrustSteps()
    else if (-behindMs > JUMP_MS_MIN) this.#steps = this.#steps.map(afterStart)
    this.#stepTo(wallMs, { byMs: -behindMs, isDoubted: !isSeen })
    return Math.max(0, -behindMs)
  }

  #stepTo(atMs: number, { byMs, isDoubted }: Omit<ClockStep, 'atMs'>): void {
    if (byMs > JUMP_MS_MIN) this.#steps = joined([...this.#steps, { atMs, byMs, isDoubted }])
  }
}

/** A small difference between two clocks is an error of measurement. */
function significant(ms: number): number {
  return Math.abs(ms) < NOTICED_MS_MIN ? 0 : ms
}

function afterStart(step: ClockStep): ClockStep {
  return step.isDoubted ? { ...step, starts: (step.starts ?? 0) + 1 } : step
}

/**
 * Merges steps that are close together relative to their age, which keeps at most a few hundred. Data that arrived
 * between merged steps does not age by the time between them.
 */
function joined(leaps: readonly ClockStep[]): readonly ClockStep[] {
  const kept: ClockStep[] = []
  /** Elapsed time between this step and the last kept one, and from there to the newest. */
  let [sinceMs, ageMs] = [0, 0]
  let fromMs = leaps.at(-1)!.atMs
  for (const step of leaps.toReversed()) {
    sinceMs += fromMs - step.atMs
    fromMs = step.atMs - step.byMs
    const next = kept.at(-1)
    if (next?.isDoubted === step.isDoubted && sinceMs <= ageMs * PART_OF_AGE)
      kept[kept.length - 1] = { ...next, byMs: next.byMs + step.byMs }
    else {
      kept.push(step)
      ageMs += sinceMs
      sinceMs = 0
    }
  }
  return kept.toReversed()
}

function writeRecord(record: TimeRecord): Buffer {
  return Buffer.from(JSON.stringify(record))
}

function readRecord(bytes: Buffer): TimeRecord {
  return JSON.parse(bytes.toString()) as TimeRecord
}
