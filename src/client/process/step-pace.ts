/**
 * A step takes about ten durable writes, however few events it has. So a worker that keeps up with a steady input lets the events
 * gather between its steps.
 */
import { sleep } from '../../base/concurrency/waiting.ts'
import type { Clock } from '../../base/host.ts'

/** The longest that an event waits for it. */
const INTERVAL_MS = 95
/** So many steps may follow each other without it after a quiet time. */
const BURST = 20
/** An input of this size is worth a step. */
const ENOUGH_BYTES = 64 * 1024
/** A segment's reader holds only a few replies, and fetches more when they are taken. */
const GATHER_MS = 10
/** A wait is idle if no event arrives in this last part of it. */
const IDLE_SHARE = 0.75
const FREE_STEPS_MAX = 1024

export class StepPace {
  readonly #clock: Clock
  #dueMs = -Infinity
  /** The events may be waiting for the last step's outputs. So each idle wait doubles the steps before the next. */
  #free = { left: 0, next: 1 }

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Resolves when the next step may begin. `gather` takes the events that have arrived, and returns the bytes of all so far, or Infinity if it takes no more. */
  async wait(gather: () => number, signal: AbortSignal): Promise<void> {
    const first = gather()
    if (first >= ENOUGH_BYTES || this.#free.left-- > 0) return
    const clock = this.#clock
    const nowMs = clock.monotonicMs()
    const dueMs = this.#dueMs
    this.#dueMs = Math.max(dueMs, nowMs - BURST * INTERVAL_MS) + INTERVAL_MS
    if (dueMs <= nowMs) return
    let bytes = first
    let earlyBytes = first
    for (
      let leftMs = dueMs - nowMs;
      leftMs > 0 && bytes < ENOUGH_BYTES;
      leftMs = dueMs - clock.monotonicMs()
    ) {
      await sleep(clock, Math.min(Math.ceil(leftMs), GATHER_MS), signal)
      bytes = gather()
      if (leftMs > IDLE_SHARE * (dueMs - nowMs)) earlyBytes = bytes
    }
    if (bytes >= ENOUGH_BYTES) this.#dueMs = dueMs
    const left = bytes > earlyBytes || bytes >= ENOUGH_BYTES ? 0 : this.#free.next
    this.#free = { left, next: Math.min(2 * left || 1, FREE_STEPS_MAX) }
  }
}
