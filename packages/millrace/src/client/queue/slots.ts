/** The running handlers of one worker, and their time limits. They share one timer, because most end long before it. */
import type { Clock, Timer } from '../../base/host.ts'
import type { Lease } from './leases.ts'

export interface Slot {
  readonly lease: Lease
  /** On the monotonic clock. */
  readonly startMs: number
  /** Stops waiting for the handler. */
  readonly abandon: (why: 'timeout' | 'stop') => void
}

export class Slots {
  readonly #clock: Clock
  readonly #timeoutMs: number
  /** The oldest first. */
  readonly #taken = new Set<Slot>()
  #stopMs = Infinity
  #timer: Timer | undefined

  constructor(clock: Clock, timeoutMs: number) {
    this.#clock = clock
    this.#timeoutMs = timeoutMs
  }

  get taken(): ReadonlySet<Slot> {
    return this.#taken
  }

  /** The time until the next handler is abandoned. */
  get leftMs(): number {
    const [oldest] = this.#taken
    if (oldest === undefined) return Infinity
    return Math.max(0, Math.min(oldest.startMs + this.#timeoutMs, this.#stopMs) - this.#clock.monotonicMs())
  }

  take(slot: Slot): void {
    this.#taken.add(slot)
    if (this.#timer === undefined) this.#setTimer()
  }

  free(slot: Slot): void {
    this.#taken.delete(slot)
  }

  /** Abandons the handlers that still run after this time. */
  stopIn(graceMs: number): void {
    this.#stopMs = this.#clock.monotonicMs() + graceMs
    this.#setTimer()
  }

  close(): void {
    this.#timer?.cancel()
  }

  #setTimer(): void {
    const { leftMs } = this
    this.#timer?.cancel()
    this.#timer =
      leftMs === Infinity
        ? undefined
        : this.#clock.setTimer(Math.ceil(leftMs), () => this.#abandonOverdue(), { patient: true })
  }

  #abandonOverdue(): void {
    const nowMs = this.#clock.monotonicMs()
    for (const slot of this.#taken) {
      const hasTimedOut = nowMs >= slot.startMs + this.#timeoutMs
      if (!hasTimedOut && nowMs < this.#stopMs) break
      this.#taken.delete(slot)
      slot.abandon(hasTimedOut ? 'timeout' : 'stop')
    }
    this.#setTimer()
  }
}
