/** Where wrong passwords have come from lately. */
import type { Clock } from '../base/host.ts'

const REMEMBERED_MS = 10 * 60_000
const REMEMBERED_MAX = 10_000

export class RecentKeys {
  readonly #clock: Clock
  /** When each source has failed; the last one to fail is last. */
  readonly #failedAtMs = new Map<string, number>()
  #incompleteUntilMs = 0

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
      this.#incompleteUntilMs = failedAtMs + REMEMBERED_MS
    }
  }

  /** Whether there were any from there. */
  has(source: string): boolean {
    return this.#failedAtMs.has(source)
  }

  /** Also true for any other source while some have had to be forgotten early: whoever has that many could guess from those. */
  mayHave(source: string): boolean {
    return this.has(source) || this.#clock.monotonicMs() < this.#incompleteUntilMs
  }

  delete(source: string): void {
    this.#failedAtMs.delete(source)
  }
}
