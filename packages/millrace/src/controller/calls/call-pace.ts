/**
 * Limits how many calls of strangers are refused in a second, on all connections together. Finding out that a token is forged takes time, and a
 * limit for each connection is none for whoever makes another one. Connections on which somebody was admitted never wait.
 */
import type { Clock } from '../../base/host.ts'
import { Turns } from '../../base/sharing/turns.ts'

const MS_PER_REFUSAL = 5
/** So many at once cost no wait. */
const BURST = 100

export class StrangerPace {
  readonly #clock: Clock
  readonly #turns = new Turns(1)
  /** When all refusals so far would have been made at the allowed pace. */
  #paidAtMs = Number.NEGATIVE_INFINITY

  constructor(clock: Clock) {
    this.#clock = clock
  }

  noteRefusal(): void {
    this.#paidAtMs = Math.max(this.#paidAtMs, this.#clock.monotonicMs()) + MS_PER_REFUSAL
  }

  /** Resolves when a call from this host may be checked. Hosts take turns. Undefined while nobody is refused. */
  turnOf(host: string | undefined, signal: AbortSignal): Promise<void> | undefined {
    if (this.#paidAtMs <= this.#clock.monotonicMs()) return undefined
    // One in each turn of the event loop at most.
    const pause = (): Promise<void> =>
      new Promise((resolve) => {
        const pauseMs = this.#paidAtMs - this.#clock.monotonicMs() - BURST * MS_PER_REFUSAL
        if (pauseMs > 0) this.#clock.setTimer(pauseMs, resolve)
        else this.#clock.defer(resolve)
      })
    return this.#turns.run(host, pause, signal)
  }
}
