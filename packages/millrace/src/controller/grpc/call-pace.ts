/**
 * Decides whose frames and calls are looked at next, so that nobody keeps the event loop from others. Users take turns by name, however many
 * connections they have, and strangers by region. Strangers are also refused at a pace, on all connections together: finding out that a token is forged
 * takes time, and a limit for each connection is none for whoever makes another one.
 */
import type { Clock } from '../../base/host.ts'
import { Turns } from '../../base/sharing/turns.ts'

/** Turns to be read, of all users together, in each turn of the event loop. */
const READS_PER_LOOP = 16
/** Strangers have little to say, so their turns go by time, and cannot keep a processor busy. */
const STRANGER_READS_PER_MS = 4
const MS_PER_REFUSAL = 5
/** So many refusals at once cost no wait. Checks that were under way together cost at most as long again: others wait for that, too. */
const BURST_MS = 100 * MS_PER_REFUSAL

export class CallPace {
  readonly #clock: Clock
  readonly #userReads = new Turns(READS_PER_LOOP)
  readonly #strangerReads = new Turns(STRANGER_READS_PER_MS)
  readonly #checks = new Turns(1)
  /** When the refusals so far would have been made at the allowed pace. */
  #paidAtMs = Number.NEGATIVE_INFINITY

  constructor(clock: Clock) {
    this.#clock = clock
  }

  turnToReadUser(user: string, signal: AbortSignal): Promise<void> {
    return this.#turnToRead(this.#userReads, { whose: user, forMs: 0, signal })
  }

  turnToReadStranger(region: string, signal: AbortSignal): Promise<void> {
    return this.#turnToRead(this.#strangerReads, { whose: region, forMs: 1, signal })
  }

  /** One in each turn of the event loop also while nothing is owed: a refusal counts only when its check has ended. */
  turnToCheckStranger(region: string, signal: AbortSignal): Promise<void> {
    const owedMs = (): number => this.#paidAtMs - this.#clock.monotonicMs()
    return this.#checks.run(region, () => this.#pause(owedMs() - BURST_MS), signal)
  }

  noteRefusedStranger(): void {
    const nowMs = this.#clock.monotonicMs()
    this.#paidAtMs = Math.min(Math.max(this.#paidAtMs, nowMs) + MS_PER_REFUSAL, nowMs + 2 * BURST_MS)
  }

  /** Resolves when the turn begins. */
  #turnToRead(
    turns: Turns,
    { whose, forMs, signal }: { whose: string; forMs: number; signal: AbortSignal },
  ): Promise<void> {
    return new Promise((resolve, reject) => {
      const begin = (): Promise<void> => {
        resolve()
        return this.#pause(forMs)
      }
      turns.run(whose, begin, signal).catch(reject)
    })
  }

  /** Until the next turn of the event loop at least. */
  #pause(ms: number): Promise<void> {
    return new Promise((resolve) => {
      if (ms > 0) this.#clock.setTimer(ms, resolve)
      else this.#clock.defer(resolve)
    })
  }
}
