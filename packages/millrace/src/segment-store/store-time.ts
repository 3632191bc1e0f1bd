/**
 * The time of a store: when events arrived, and how old they are for certain. The wall clock can be wrong: a machine without a battery starts
 * in 1970, and somebody sets the clock to next year for a minute. Nothing may be deleted or forgotten because of that, nor be kept for ever.
 *
 * The time of the store is that of the wall clock, but never goes back: while the wall clock is behind, it goes on as the machine's own
 * does, which nobody can set. When it leaps ahead, that is remembered, and what lies before the leap does not grow old by it.
 *
 * While no process runs, only the machine sees time pass. Unless its own time confirms a pause between two processes, that is a leap, too, which is
 * doubted at first. The time has passed after all if the clock goes on as it should for an hour, in one process or several. Programs may run for only a second
 * a day, so it is also enough that three more starts, over an hour at least, find the clock going on.
 *
 * A container stores the leaps before any operation that comes after them (container.ts), so no crash can make them forgotten.
 */
import type { Host } from '../base/host.ts'

/** Time went on at `atMs`, `byMs` later than where it was. */
export interface ClockStep {
  readonly atMs: number
  readonly byMs: number
  /** Whether the time may have passed. */
  readonly isDoubted: boolean
  /** How many starts after further pauses have followed. */
  readonly starts?: number
}

/** What the next process has to know. */
interface TimeRecord {
  readonly knownMs: number
  /** What the wall clock and the machine's own time were then. */
  readonly wallMs?: number
  readonly machineMs?: number
  /** The wall clock was behind. So nobody knows how much of the time until its next right one had passed before. */
  readonly isAhead?: boolean
  /** The oldest first. */
  readonly leaps: readonly ClockStep[]
}

/** What a container knows of the time. */
export interface StoredTime {
  /** The last one that it has stored. */
  readonly record: Buffer | undefined
  /** The time of its last operation, as far as its segments tell. */
  readonly lastMs: number
}

export type ClockEvent =
  /** What is there does not grow old by this time. */
  | { readonly kind: 'clock-jumped'; readonly byMs: number }
  /** Neither does it for `waitMs` after a start. */
  | { readonly kind: 'clock-doubted'; readonly byMs: number; readonly waitMs: number }

/** The beginning of 2025: no right clock shows an earlier time to this program. */
const EARLIEST_MS = 1_735_689_600_000

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS
const DAY_MS = 24 * HOUR_MS

/** The clock may move by this much a day against the time of the machine, or with a start: that is how clocks are corrected. */
const JUMP_MS_MIN = MINUTE_MS
/** A look at the time of the machine costs too much for each append. */
const NOTICED_MS_MIN = 1000
const VERIFY_MS = HOUR_MS
const VERIFY_STARTS = 3
const TOLD_MS_MIN = DAY_MS
/** A process has seen as much time as its latest record says. An idle store writes none in its first minutes, and ever fewer later. */
const RECORDED_MS_MIN = 15 * MINUTE_MS
const RECORDED_MS_MAX = 6 * HOUR_MS
/** Time that has passed after the last record: a process may have slept before its next one. */
const SEEN_MS_MAX = 2 * RECORDED_MS_MAX
/** Leaps are joined if the time between them is at most this part of their age. */
const PART_OF_AGE = 1 / 20

export class StoreTime {
  readonly #clock: Host['clock']
  readonly #machineMs: () => number
  readonly #onEvent: (event: ClockEvent) => void
  /** How far the time of the store is ahead of the wall clock. */
  #aheadMs = 0
  #steps: readonly ClockStep[] = []
  /** What the clocks showed when they were last compared. */
  #compared: { readonly wallMs: number; readonly machineMs: number }
  /** How far the wall clock was ahead of the monotonic one at the last look. */
  #offsetMs = 0
  #record: Buffer | undefined
  #startedMs: number | undefined
  #hasJumped = false

  constructor(
    { clock, processes }: Pick<Host, 'clock' | 'processes'>,
    onEvent: (event: ClockEvent) => void = () => undefined,
  ) {
    this.#clock = clock
    this.#machineMs = () => processes.machineMs()
    this.#onEvent = onEvent
    this.#compared = this.#sample()
  }

  /** Goes on where earlier processes have stopped. Without a record, what is there counts as if it had arrived now. */
  start(stored: readonly StoredTime[]): void {
    const lastMs = Math.max(...stored.map((one) => one.lastMs))
    let known: TimeRecord = { knownMs: 0, leaps: [] }
    for (const { record } of stored) {
      const found = record === undefined ? known : readRecord(record)
      if (found.knownMs > known.knownMs) known = found
    }
    const isNew = known.knownMs === 0
    // More can only be from a version that keeps no records. Its clock may have been wrong.
    const seenMs = isNew ? 0 : Math.min(Math.max(0, lastMs - known.knownMs), SEEN_MS_MAX)
    const seenUntilMs = known.knownMs + seenMs
    this.#steps = known.leaps
    this.#stepTo(lastMs, { byMs: lastMs - seenUntilMs, isDoubted: false })
    const isSeen = isNew || known.isAhead === true
    const byMs = this.#resume(Math.max(seenUntilMs, lastMs, this.#confirmedMs(known)), { isSeen })
    this.#startedMs = this.now()
    if (!isSeen && byMs > TOLD_MS_MIN) this.#onEvent({ kind: 'clock-doubted', byMs, waitMs: VERIFY_MS })
  }

  /** The present time, if the wall clock has gone on as far as the time of the machine since the record. On another machine, or after a boot, they differ. */
  #confirmedMs({ knownMs, wallMs = knownMs, machineMs = Number.NaN }: TimeRecord): number {
    const now = this.#sample()
    const passedMs = now.wallMs - wallMs
    return Math.abs(passedMs - (now.machineMs - machineMs)) <= JUMP_MS_MIN ? knownMs + passedMs : 0
  }

  /** Whether time may have passed that does not count yet. The next start has to know of this one then. */
  get hasUnverifiedStep(): boolean {
    return this.#steps.some(({ isDoubted }) => isDoubted)
  }

  /** Whether the clock has jumped since the last call. */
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

  /** Containers store it before anything that comes later. It is another buffer whenever it has changed. */
  get record(): Buffer | undefined {
    if (this.#startedMs === undefined) return undefined
    return (this.#record ??= writeRecord({
      knownMs: this.now(),
      wallMs: this.#clock.now(),
      machineMs: Math.round(this.#machineMs()),
      isAhead: this.#aheadMs > 0 || this.now() < EARLIEST_MS,
      leaps: this.#steps,
    }))
  }

  /** Makes a new record of the time that has passed. The next one is due after so many ms. */
  renewRecord(): number {
    this.#settle()
    this.#record = undefined
    const runMs = this.now() - (this.#startedMs ?? 0)
    return Math.min(RECORDED_MS_MAX, Math.max(RECORDED_MS_MIN, runMs))
  }

  /** What arrived before this time is older than `ageMs`. */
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

  /** How old something is at least that arrived at this time. */
  ageOf(arrivedMs: number): number {
    this.#settle()
    return this.#seenSince(arrivedMs)
  }

  /** When to look again for something that is older by `inMs`: that may come earlier, when doubted time is believed. */
  soonest(inMs: number): number {
    this.#settle()
    const doubted = this.#steps.filter(({ isDoubted }) => isDoubted)
    if (doubted.length === 0) return inMs
    const byMs = doubted.reduce((sum, step) => sum + step.byMs, 0)
    return Math.min(inMs, Math.max(inMs - byMs, VERIFY_MS - this.#seenSince(doubted[0]!.atMs)))
  }

  /** The time of the store when the wall clock was right and showed this time. */
  ofWall(wallMs: number): number {
    const agoMs = this.#clock.now() - wallMs
    // Whoever asks for a time that is yet to come has a better clock.
    if (this.#aheadMs === 0 || agoMs < -JUMP_MS_MIN) return wallMs
    return this.before(Math.max(0, agoMs))
  }

  /** What a wall clock that is right now would have shown at this time of the store. */
  toWall(ms: number): number {
    return this.#aheadMs === 0 ? ms : this.#clock.now() - this.ageOf(ms)
  }

  #seenSince(ms: number): number {
    let seenMs = this.now() - ms
    for (const { atMs, byMs } of this.#steps) if (atMs > ms) seenMs -= Math.min(byMs, atMs - ms)
    return Math.max(0, seenMs)
  }

  /** Believes what was doubted for long enough. */
  #settle(): void {
    // It may have jumped meanwhile.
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
    if (Math.abs(movedMs) > JUMP_MS_MIN) {
      const byMs = this.#resume(before.wallMs + passedMs + this.#aheadMs, { isSeen: true })
      this.#hasJumped = true
      if (byMs > 0) this.#onEvent({ kind: 'clock-jumped', byMs })
    } else if (passedMs > DAY_MS) this.#compared = now
  }

  #sample(): { readonly wallMs: number; readonly machineMs: number } {
    const wallMs = this.#clock.now()
    this.#offsetMs = wallMs - this.#clock.monotonicMs()
    return { wallMs, machineMs: this.#machineMs() }
  }

  /** The time is `expectedMs` as far as somebody has seen it pass, and later if the wall clock is. Returns by how much. */
  #resume(expectedMs: number, { isSeen }: { readonly isSeen: boolean }): number {
    this.#compared = this.#sample()
    const { wallMs } = this.#compared
    const behindMs = expectedMs - wallMs
    const isBehind = behindMs > JUMP_MS_MIN
    this.#aheadMs = isBehind ? behindMs : 0
    this.#record = undefined
    // A clock that does not go on as it should proves that it was wrong before, or is now.
    if (isSeen || isBehind) this.#steps = this.#steps.map((step) => ({ ...step, isDoubted: false }))
    else if (-behindMs > JUMP_MS_MIN) this.#steps = this.#steps.map(afterStart)
    this.#stepTo(wallMs, { byMs: -behindMs, isDoubted: !isSeen })
    return Math.max(0, -behindMs)
  }

  #stepTo(atMs: number, { byMs, isDoubted }: Omit<ClockStep, 'atMs'>): void {
    if (byMs > JUMP_MS_MIN) this.#steps = joined([...this.#steps, { atMs, byMs, isDoubted }])
  }
}

function afterStart(step: ClockStep): ClockStep {
  return step.isDoubted ? { ...step, starts: (step.starts ?? 0) + 1 } : step
}

/**
 * Joins leaps that lie close to each other for their age, so that there are some hundred at most. The time between them counts as if it had not
 * passed for what arrived then.
 */
function joined(leaps: readonly ClockStep[]): readonly ClockStep[] {
  const kept: ClockStep[] = []
  /** Time that has passed since the last one that is kept, and before that. */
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
