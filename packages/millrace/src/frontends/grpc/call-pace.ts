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
/** Large requests get a fifth of the time: their rights are known only when they have been decoded, which may take 100 ms. */
const PAUSE_PER_DECODING = 4
const DECODING_PAUSE_MS = { free: 50, max: 1000 }

export class CallPace {
  readonly #clock: Clock
  readonly #userReads = new Turns(READS_PER_LOOP)
  readonly #strangerReads = new Turns(STRANGER_READS_PER_MS)
  readonly #checks = new Turns(1)
  /** When the refusals so far would have been made at the allowed pace. */
  #paidAtMs = Number.NEGATIVE_INFINITY
  readonly #decodings = new Turns(1)
  /** When the pauses that large requests owe will be over. */
  #restedAtMs = Number.NEGATIVE_INFINITY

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

  /** For a large request: at most one in each turn of the event loop. */
  turnToDecode(whose: unknown, signal: AbortSignal): Promise<void> {
    const rest = async (): Promise<void> => {
      // The one before is decoded meanwhile.
      await this.#pause(0)
      const owedMs = this.#restedAtMs - this.#clock.monotonicMs() - DECODING_PAUSE_MS.free
      if (owedMs > 0) await this.#pause(owedMs)
    }
    return this.#decodings.run(whose, rest, signal)
  }

  /** Does the work, and has the next large requests wait for the time that it blocks. */
  decode<T>(work: () => T): T {
    const beganMs = this.#clock.monotonicMs()
    try {
      return work()
    } finally {
      const nowMs = this.#clock.monotonicMs()
      const restedAtMs = Math.max(this.#restedAtMs, nowMs) + (nowMs - beganMs) * PAUSE_PER_DECODING
      this.#restedAtMs = Math.min(restedAtMs, nowMs + DECODING_PAUSE_MS.max)
    }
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
