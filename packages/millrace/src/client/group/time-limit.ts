/** The option `timeoutMs` of `consume()` and `process()`. */
import type { Clock, Timer } from '../../base/host.ts'
import { MillraceError } from '../errors.ts'
import type { Event } from '../read/events.ts'

/** An event of `group.consume()` or `group.process()`. */
export interface HandlerEvent<T> extends Event<T> {
  /**
   * Aborts with a `TimeoutError` when this call of the handler reaches `timeoutMs`. It also aborts when the worker no longer
   * waits for the call, as after a skip. `{ ...event }` does not copy it.
   */
  readonly signal: AbortSignal
}

/** A handler that ignores its signal is given up after this many times the limit. */
const LIMITS_MAX = 4

export interface TimeLimitParts {
  readonly clock: Clock
  readonly group: string
  readonly timeoutMs: number
  /** Whether the process may exit while a call hangs. */
  readonly weak: boolean
}

/** Watches the calls of a handler, one at a time. A call costs no timer and no `AbortController` of its own. */
export class TimeLimit {
  /** Called when a call has run for four times the limit. */
  onStuck: ((error: MillraceError) => void) | undefined
  readonly #parts: TimeLimitParts
  /** The event of the last call. */
  #pointer: string | undefined
  /** Undefined between calls. */
  #startMs: number | undefined
  #aborter: AbortController | undefined
  #timer: Timer | undefined

  constructor(parts: TimeLimitParts) {
    this.#parts = parts
  }

  /** The signal of an earlier call never aborts. */
  signalOf(pointer: string): AbortSignal {
    if (pointer !== this.#pointer) return new AbortController().signal
    this.#aborter ??= new AbortController()
    return this.#aborter.signal
  }

  start(pointer: string, nowMs: number): void {
    // After an abort, the timer waits for the later limit.
    if (this.#aborter?.signal.aborted === true) this.close()
    this.#pointer = pointer
    this.#startMs = nowMs
    this.#aborter = undefined
    if (this.#timer === undefined) this.#checkIn(this.#parts.timeoutMs)
  }

  stop(pointer: string): void {
    if (pointer === this.#pointer) this.#startMs = undefined
  }

  /** Aborts the signal of a running call, and stops the timer. Another call may start afterwards. */
  close(reason?: unknown): void {
    if (this.#startMs !== undefined) this.#abort(reason)
    this.#startMs = undefined
    this.#timer?.cancel()
    this.#timer = undefined
  }

  #abort(reason: unknown): void {
    this.#aborter ??= new AbortController()
    this.#aborter.abort(reason)
  }

  #checkIn(delayMs: number): void {
    const { clock, weak } = this.#parts
    if (delayMs < Infinity)
      this.#timer = clock.setTimer(Math.ceil(delayMs), () => this.#check(), { weak, patient: true })
  }

  #check(): void {
    const { clock, group, timeoutMs } = this.#parts
    const pointer = this.#pointer
    this.#timer = undefined
    if (this.#startMs === undefined) return
    const leftMs = this.#startMs + timeoutMs - clock.monotonicMs()
    if (leftMs > 0) return this.#checkIn(leftMs)
    const subject = `The handler of the event ${pointer} in the group ${group}`
    if (this.#aborter?.signal.aborted !== true) {
      // This counts from the abort, so that the handler can react to it even after a blocked event loop.
      this.#checkIn((LIMITS_MAX - 1) * timeoutMs)
      const error = new Error(`${subject} has exceeded its timeoutMs of ${timeoutMs}`)
      return this.#abort(Object.assign(error, { name: 'TimeoutError' }))
    }
    const problem = `${subject} has not ended after ${LIMITS_MAX} times its timeoutMs of ${timeoutMs}. Pass event.signal to whatever it waits for, raise timeoutMs, or skip the event`
    this.onStuck?.(new MillraceError('handler-stuck', problem, { group, pointer }))
  }
}
