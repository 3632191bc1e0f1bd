/** Where wrong passwords have come from lately. */
import type { Clock } from '../base/host.ts'

const REMEMBERED_MS = 10 * 60_000
const REMEMBERED_MAX = 10_000

export class FailedAttempts {
  readonly #clock: Clock
  /** When each source has failed; the last one to fail is last. */
  readonly #failedAtMs = new Map<string, number>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  add(source: string): void {
    const nowMs = this.#clock.monotonicMs()
    this.#failedAtMs.delete(source)
    this.#failedAtMs.set(source, nowMs)
    for (const [oldest, failedAtMs] of this.#failedAtMs) {
      if (failedAtMs + REMEMBERED_MS > nowMs && this.#failedAtMs.size <= REMEMBERED_MAX) return
      this.#failedAtMs.delete(oldest)
    }
  }

  /** Whether there were any from there. */
  has(source: string): boolean {
    return this.#failedAtMs.has(source)
  }

  delete(source: string): void {
    this.#failedAtMs.delete(source)
  }
}
