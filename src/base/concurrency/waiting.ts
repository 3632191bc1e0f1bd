/** Abortable waits and retry backoff. An aborted wait rejects with the signal's reason, unless stated otherwise. */
import type { Clock, Host } from '../host.ts'

/** JavaScript callers may pass `null`, as `fetch` allows. */
type MaybeSignal = AbortSignal | undefined | null

export function isSignal(signal: MaybeSignal): signal is AbortSignal {
  return signal !== undefined && signal !== null
}

/** Returns a signal that aborts when any of the given signals does. */
export function anyOf(...signals: readonly MaybeSignal[]): AbortSignal {
  const given = signals.filter(isSignal)
  return given.length === 1 ? given[0]! : AbortSignal.any(given)
}

export function throwIfAborted(signals: readonly MaybeSignal[]): void {
  for (const signal of signals) signal?.throwIfAborted()
}

/** Whether the error comes from this signal. Node's own functions wrap the reason in an `AbortError`. */
export function isAbortOf(signal: MaybeSignal, error: unknown): boolean {
  if (signal?.aborted !== true) return false
  return error === signal.reason || (error as Error | undefined)?.cause === signal.reason
}

export function sleep(clock: Clock, delayMs: number, ...signals: readonly MaybeSignal[]): Promise<void> {
  return untilAborted((resolve) => {
    const timer = clock.setTimer(delayMs, () => resolve())
    return () => timer.cancel()
  }, signals)
}

/** Yields to the event loop, so that other work can run. */
export function nextLoopIteration(clock: Pick<Clock, 'defer'>): Promise<void> {
  return new Promise((resolve) => clock.defer(resolve))
}

/** Resolves after the delay, or as soon as the signal aborts. A `weak` pause does not keep the process alive. */
export function pause(
  clock: Clock,
  delayMs: number,
  signal: AbortSignal,
  options?: { weak?: boolean; patient?: boolean },
): Promise<void> {
  return new Promise((resolve) => {
    if (signal.aborted) return resolve()
    const end = (): void => {
      timer.cancel()
      unregister()
      resolve()
    }
    const timer = clock.setTimer(delayMs, end, options)
    const unregister = onAborted(signal, end)
  })
}

interface Waiting {
  readonly callbacks: Set<() => void>
  readonly onAbort: () => void
}

/**
 * Abort callbacks by signal, multiplexed over one listener each. `addEventListener` scans all existing listeners, which
 * is quadratic when thousands of calls wait on the same signal.
 */
const waitingFor = new WeakMap<AbortSignal, Waiting>()

/** Registers an abort callback on a signal that has not aborted yet. Returns a function that unregisters it. */
export function onAborted(signal: AbortSignal, callback: () => void): () => void {
  const waiting = waitingFor.get(signal) ?? beginToWait(signal)
  const { callbacks, onAbort } = waiting
  callbacks.add(callback)
  return () => {
    callbacks.delete(callback)
    if (callbacks.size > 0) return
    // A remaining listener can keep the signal from being garbage collected.
    signal.removeEventListener('abort', onAbort)
    if (waitingFor.get(signal) === waiting) waitingFor.delete(signal)
  }
}

function beginToWait(signal: AbortSignal): Waiting {
  const callbacks = new Set<() => void>()
  const onAbort = (): void => {
    for (const callback of callbacks) callback()
  }
  const waiting = { callbacks, onAbort }
  waitingFor.set(signal, waiting)
  signal.addEventListener('abort', onAbort)
  return waiting
}

/** Settles like `promise`, unless a signal is aborted first; then the result of `promise` is ignored. */
export function orAborted<T>(promise: Promise<T>, ...signals: readonly MaybeSignal[]): Promise<T> {
  if (!signals.some(isSignal)) return promise
  // Avoids an unhandled rejection if a signal has already aborted.
  promise.catch(() => undefined)
  return untilAborted<T>((resolve, reject) => {
    // The promise may stay pending for days. It must not keep the abort's reason, whose stack refers to a whole connection.
    let waiter: { resolve: typeof resolve; reject: typeof reject } | undefined = { resolve, reject }
    promise.then(
      (value) => waiter?.resolve(value),
      (error: unknown) => waiter?.reject(error),
    )
    return () => {
      waiter = undefined
    }
  }, signals)
}

/**
 * Returns a promise that `start` settles, unless a signal aborts first. `start` may return a cleanup function, which is
 * called on abort.
 */
export function untilAborted<T>(
  start: (resolve: (value: T) => void, reject: (error: unknown) => void) => (() => void) | void,
  signals: readonly MaybeSignal[],
): Promise<T> {
  return new Promise((resolve, reject) => {
    throwIfAborted(signals)
    const unregisters: (() => void)[] = []
    let settled = false
    const settle = <V>(how: (value: V) => void): ((value: V) => void) => {
      return (value) => {
        settled = true
        for (const unregister of unregisters) unregister()
        how(value)
      }
    }
    const cancel = start(settle(resolve), settle(reject))
    if (settled) return
    const onAbort = (): void => {
      cancel?.()
      settle(reject)(signals.find((signal) => signal?.aborted)?.reason)
    }
    for (const signal of signals) if (isSignal(signal)) unregisters.push(onAborted(signal, onAbort))
  })
}

/** Each iterator gets a signal that aborts when its loop is left. A generator alone would first finish its pending `next`. */
export function untilLeft<T>(generate: (left: AbortSignal) => AsyncGenerator<T, void>): AsyncIterable<T> {
  return {
    [Symbol.asyncIterator]() {
      const left = new AbortController()
      const items = generate(left.signal)
      return {
        next: () => items.next(),
        return: () => {
          left.abort()
          return items.return(undefined)
        },
      }
    },
  }
}

export interface Deadline {
  readonly ms: number
  /** Creates the error for when the time is up. */
  readonly error: () => Error
  /** Ends the wait earlier. */
  readonly signal?: MaybeSignal
  /** The timer does not keep the process alive. */
  readonly weak?: boolean
}

/** Rejects on time even if `work` ignores its signal. That signal aborts whenever this rejects. */
export async function withDeadline<T>(
  clock: Clock,
  { ms, error, signal, weak = false }: Deadline,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  signal?.throwIfAborted()
  const over = new AbortController()
  const timer = clock.setTimer(ms, () => over.abort(error()), { weak })
  try {
    return await orAborted(work(over.signal), over.signal, signal)
  } catch (reason) {
    over.abort(reason)
    throw reason
  } finally {
    timer.cancel()
  }
}

const TIME_IS_UP = new Error('The time is up')

/** Resolves when the work has ended, however it ends, or after the time. The signal aborts then. */
export async function within(
  clock: Clock,
  ms: number,
  work: (over: AbortSignal) => Promise<unknown>,
): Promise<void> {
  const over = new AbortController()
  const end = (): void => over.abort(TIME_IS_UP)
  work(over.signal).then(end, end)
  await pause(clock, ms, over.signal)
  end()
}

export interface Pauses {
  readonly delayMsMin: number
  readonly delayMsMax: number
  /** Factor by which each delay exceeds the previous one. */
  readonly growth: number
}

/**
 * Retry delays after a failed call. They grow slowly, to about a quarter of the time since the failure and at most one
 * second, so clients reconnect quickly after a short outage.
 */
const AFTER_FAILURE: Pauses = { delayMsMin: 10, delayMsMax: 1000, growth: 1.25 }

/** Delays for polling the controller until an operation finishes. Most operations take a few milliseconds. */
export const UNTIL_DONE: Pauses = { delayMsMin: 2, delayMsMax: 100, growth: 2 }

/** Exponential backoff with jitter, so that clients that lost the same server do not all retry at the same moment. */
export class Backoff {
  readonly #host: Pick<Host, 'clock' | 'random'>
  readonly #pauses: Pauses
  #delayMs: number

  constructor(host: Pick<Host, 'clock' | 'random'>, pauses: Pauses = AFTER_FAILURE) {
    this.#host = host
    this.#pauses = pauses
    this.#delayMs = pauses.delayMsMin
  }

  /** Returns to the shortest delay. */
  reset(): void {
    this.#delayMs = this.#pauses.delayMsMin
  }

  nextDelayMs(): number {
    const delayMs = this.#delayMs * (0.5 + this.#host.random.ratio() / 2)
    this.#delayMs = Math.min(this.#delayMs * this.#pauses.growth, this.#pauses.delayMsMax)
    return delayMs
  }

  wait(...signals: readonly MaybeSignal[]): Promise<void> {
    return sleep(this.#host.clock, this.nextDelayMs(), ...signals)
  }
}
