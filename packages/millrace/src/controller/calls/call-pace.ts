/**
 * Decides when a call is looked at, so that nobody keeps the event loop from others. Users have some calls begun in each of its turns. Strangers
 * are refused at a pace, on all connections together: finding out that a token is forged takes time, and a limit for each connection is none for
 * whoever makes another one.
 */
import type { Clock } from '../../base/host.ts'
import { Turns } from '../../base/sharing/turns.ts'

/** Of all users together. */
const CALLS_PER_LOOP = 16
const MS_PER_REFUSAL = 5
/** So many refusals at once cost no wait. Checks that were under way together cost at most as long again: others wait for that, too. */
const BURST_MS = 100 * MS_PER_REFUSAL

export class CallPace {
  readonly #clock: Clock
  readonly #users = new Turns(CALLS_PER_LOOP)
  readonly #strangers = new Turns(1)
  /** When the refusals so far would have been made at the allowed pace. */
  #paidAtMs = Number.NEGATIVE_INFINITY

  constructor(clock: Clock) {
    this.#clock = clock
  }

  turnOfUser(user: string, signal: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      const begin = (): Promise<void> => {
        resolve()
        return this.#pause(0)
      }
      this.#users.run(user, begin, signal).catch(reject)
    })
  }

  /** Hosts take turns. One in each turn of the event loop also while nothing is owed: a refusal counts only when its check has ended. */
  turnOfStranger(host: string | undefined, signal: AbortSignal): Promise<void> {
    const owedMs = (): number => this.#paidAtMs - this.#clock.monotonicMs()
    return this.#strangers.run(host, () => this.#pause(owedMs() - BURST_MS), signal)
  }

  noteRefusedStranger(): void {
    const nowMs = this.#clock.monotonicMs()
    this.#paidAtMs = Math.min(Math.max(this.#paidAtMs, nowMs) + MS_PER_REFUSAL, nowMs + 2 * BURST_MS)
  }

  /** Until the next turn of the event loop at least. */
  #pause(ms: number): Promise<void> {
    return new Promise((resolve) => {
      if (ms > 0) this.#clock.setTimer(ms, resolve)
      else this.#clock.defer(resolve)
    })
  }
}
