/**
 * The streams to which starting groups may write. Their workers renew them, so those of a dead worker expire. They are only in memory:
 * a new controller hears of them while its start still holds all windows as an outage.
 */
import type { Clock } from '../../base/host.ts'
import { OUTPUTS_MAX, POSSIBLE_RENEWAL_MS } from '../../protocol/steps.ts'

const LEASE_MS = 3 * POSSIBLE_RENEWAL_MS

interface Lease {
  readonly streams: readonly string[]
  readonly untilMs: number
}

export class PossibleOutputs {
  readonly #clock: Clock
  /** By `scope/group`, in the order in which they expire. */
  readonly #leases = new Map<string, Lease>()
  /** By `scope/stream`. */
  readonly #groups = new Map<string, Set<string>>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Keeps the streams of the group's other workers, as far as there is room. */
  renew(group: string, added: readonly string[]): void {
    this.#expire()
    const streams = [...new Set([...added, ...(this.#leases.get(group)?.streams ?? [])])].slice(
      0,
      OUTPUTS_MAX,
    )
    this.#remove(group)
    this.#leases.set(group, { streams, untilMs: this.#clock.monotonicMs() + LEASE_MS })
    for (const stream of streams) this.#groups.getOrInsertComputed(stream, () => new Set()).add(group)
  }

  isEmpty(): boolean {
    this.#expire()
    return this.#leases.size === 0
  }

  has(group: string): boolean {
    return this.#leases.has(group)
  }

  groupsOf(stream: string): readonly string[] {
    return [...(this.#groups.get(stream) ?? [])]
  }

  #expire(): void {
    for (const [group, { untilMs }] of this.#leases) {
      if (untilMs > this.#clock.monotonicMs()) return
      this.#remove(group)
    }
  }

  #remove(group: string): void {
    for (const stream of this.#leases.get(group)?.streams ?? []) {
      const groups = this.#groups.get(stream)!
      groups.delete(group)
      if (groups.size === 0) this.#groups.delete(stream)
    }
    this.#leases.delete(group)
  }
}
