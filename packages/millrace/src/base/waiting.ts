/** Waiting that signals can abort. An aborted function rejects with the reason of the signal. */
import type { Clock, Host } from './host.ts'

/** Programs in JavaScript may pass `null`, as to `fetch`. */
type MaybeSignal = AbortSignal | undefined | null

export function isSignal(signal: MaybeSignal): signal is AbortSignal {
  return signal !== undefined && signal !== null
}

/** Aborted when the first of them is. */
export function anyOf(...signals: readonly MaybeSignal[]): AbortSignal {
  const given = signals.filter(isSignal)
  return given.length === 1 ? given[0]! : AbortSignal.any(given)
}

export function throwIfAborted(signals: readonly MaybeSignal[]): void {
  for (const signal of signals) signal?.throwIfAborted()
}

export function sleep(clock: Clock, delayMs: number, ...signals: readonly MaybeSignal[]): Promise<void> {
  return untilAborted((resolve) => {
    const timer = clock.setTimer(delayMs, () => resolve())
    return () => timer.cancel()
  }, signals)
}

/** Resolves in the next turn of the event loop, so that others have theirs. */
export function nextLoopIteration(clock: Pick<Clock, 'defer'>): Promise<void> {
  return new Promise((resolve) => clock.defer(resolve))
}

/** Resolves after the delay, or as soon as the signal aborts. A `weak` pause does not keep the process alive. */
export function pause(
  clock: Clock,
  delayMs: number,
  signal: AbortSignal,
  options?: { weak?: boolean },
): Promise<void> {
  return new Promise((resolve) => {
    if (signal.aborted) return resolve()
    const end = (): void => {
      timer.cancel()
      forget()
      resolve()
    }
    const timer = clock.setTimer(delayMs, end, options)
    const forget = onAborted(signal, end)
  })
}

interface Waiting {
  readonly callbacks: Set<() => void>
  readonly onAbort: () => void
}

/**
 * What waits for each signal. A signal looks through all of its listeners whenever one is added, which takes long if thousands of calls wait
 * for it. So each has one listener.
 */
const waitingFor = new WeakMap<AbortSignal, Waiting>()

/** Calls back when the signal, which is not aborted yet, is aborted. Returns a function that prevents it. */
function onAborted(signal: AbortSignal, callback: () => void): () => void {
  const waiting = waitingFor.get(signal) ?? beginToWait(signal)
  const { callbacks, onAbort } = waiting
  callbacks.add(callback)
  return () => {
    callbacks.delete(callback)
    if (callbacks.size > 0) return
    // A signal that has listeners may stay in memory.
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
  // If a signal is aborted already, nothing else handles a rejection.
  promise.catch(() => undefined)
  return untilAborted<T>((resolve, reject) => {
    promise.then(resolve, reject)
  }, signals)
}

/**
 * Returns a promise that `start` settles, unless a signal is aborted first. Then the function that `start` returned is called to
 * undo what `start` began.
 */
export function untilAborted<T>(
  start: (resolve: (value: T) => void, reject: (error: unknown) => void) => (() => void) | void,
  signals: readonly MaybeSignal[],
): Promise<T> {
  return new Promise((resolve, reject) => {
    throwIfAborted(signals)
    const forgets: (() => void)[] = []
    let settled = false
    const settle = <V>(how: (value: V) => void): ((value: V) => void) => {
      return (value) => {
        settled = true
        for (const forget of forgets) forget()
        how(value)
      }
    }
    const cancel = start(settle(resolve), settle(reject))
    if (settled) return
    const onAbort = (): void => {
      cancel?.()
      settle(reject)(signals.find((signal) => signal?.aborted)?.reason)
    }
    for (const signal of signals) if (isSignal(signal)) forgets.push(onAborted(signal, onAbort))
  })
}

export interface Pauses {
  readonly delayMsMin: number
  readonly delayMsMax: number
  /** Ratio of each pause to the previous one. */
  readonly growth: number
}

/**
 * Pauses after a failed call. They grow slowly, to a quarter of the time since the failure and at most a second, so that a server
 * that returns soon is found soon.
 */
const AFTER_FAILURE: Pauses = { delayMsMin: 10, delayMsMax: 1000, growth: 1.25 }

/** Pauses between questions to a controller whether an operation is finished. Most take some milliseconds. */
export const UNTIL_DONE: Pauses = { delayMsMin: 2, delayMsMax: 100, growth: 2 }

/**
 * Growing pauses between attempts. Their lengths are random, so that clients that lost the same server do not return all at once.
 */
export class Backoff {
  readonly #host: Pick<Host, 'clock' | 'random'>
  readonly #pauses: Pauses
  #delayMs: number

  constructor(host: Pick<Host, 'clock' | 'random'>, pauses: Pauses = AFTER_FAILURE) {
    this.#host = host
    this.#pauses = pauses
    this.#delayMs = pauses.delayMsMin
  }

  /** Starts again with the shortest pause. */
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
