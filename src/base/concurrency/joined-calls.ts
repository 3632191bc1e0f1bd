/** Makes one request of the calls of one tick. Each call still gets its own answer, error and abort. */
import type { Clock } from '../host.ts'
import { isSignal, onAborted, orAborted } from './waiting.ts'

export interface Joining<T, R> {
  /** Resolves with a result for each item. The signal aborts once those of all callers have. */
  readonly send: (
    items: readonly T[],
    wait: { readonly signal: AbortSignal | undefined },
  ) => Promise<readonly R[]>
  /** The part of a request that an item fills, where 1 is all of it. Default: 0. */
  readonly shareOf?: (item: T) => number
  /** Whether the request has changed nothing, and one item may be the cause. Its halves are then sent again. */
  readonly mayBeOfItem?: (error: unknown) => boolean
}

interface Call<T, R> {
  readonly item: T
  readonly signal: AbortSignal | undefined
  readonly resolve: (result: R) => void
  readonly reject: (error: unknown) => void
}

export class JoinedCalls<T, R> {
  readonly #clock: Pick<Clock, 'afterMicrotasks' | 'defer'>
  readonly #joining: Joining<T, R>
  /** A flush is scheduled unless this is empty. */
  #waiting: Call<T, R>[] = []

  constructor(clock: Pick<Clock, 'afterMicrotasks' | 'defer'>, joining: Joining<T, R>) {
    this.#clock = clock
    this.#joining = joining
  }

  /**
   * A call never joins a request that is in flight, because that may have missed a change. An item is not sent after its abort.
   * Once it is sent, the call lasts as long as the request, so that the caller knows when it can no longer take effect.
   */
  call(item: T, signal?: AbortSignal): Promise<R> {
    if (this.#waiting.length === 0)
      (this.#clock.afterMicrotasks ?? this.#clock.defer).call(this.#clock, this.#flush)
    return new Promise((resolve, reject) => {
      // This also rejects what is no signal, before it can fail the others.
      signal?.throwIfAborted()
      this.#waiting.push({ item, signal: isSignal(signal) ? signal : undefined, resolve, reject })
    })
  }

  readonly #flush = (): void => {
    const calls = this.#waiting
    this.#waiting = []
    let first = 0
    let share = 0
    for (const [nth, { item }] of calls.entries()) {
      const own = this.#joining.shareOf?.(item) ?? 0
      if (share + own > 1 && nth > first) {
        void this.#send(calls.slice(first, nth))
        first = nth
        share = 0
      }
      share += own
    }
    void this.#send(calls.slice(first))
  }

  async #send(all: readonly Call<T, R>[]): Promise<void> {
    const calls = all.filter(({ signal }) => signal?.aborted !== true)
    if (calls.length < all.length)
      for (const { signal, reject } of all) if (signal?.aborted) reject(signal.reason)
    if (calls.length === 0) return
    using wait = untilAllAborted(calls)
    try {
      const items = calls.map(({ item }) => item)
      const results = await this.#joining.send(items, wait)
      calls.forEach(({ resolve }, nth) => resolve(results[nth]!))
    } catch (error) {
      const isAbort = wait.signal?.aborted === true && error === wait.signal.reason
      if (isAbort || calls.length === 1 || this.#joining.mayBeOfItem?.(error) !== true)
        return calls.forEach(({ signal, reject }) => reject(isAbort ? signal!.reason : error))
      const half = calls.length >> 1
      void this.#send(calls.slice(0, half))
      void this.#send(calls.slice(half))
    }
  }
}

type Send<R> = (wait: { readonly signal: AbortSignal | undefined }) => Promise<R>

/** For calls without arguments, which share one result. */
export function sharedCalls<R>(
  clock: Pick<Clock, 'afterMicrotasks' | 'defer'>,
  send: Send<R>,
): (signal: AbortSignal | undefined) => Promise<R> {
  const calls = new JoinedCalls(clock, sharing(send))
  return (signal) => orAborted(calls.call(undefined, signal), signal)
}

function sharing<R>(send: Send<R>): Joining<undefined, R> {
  return { send: async (items, wait) => Array<R>(items.length).fill(await send(wait)) }
}

/**
 * Joins the calls that have the same name. The first caller's request serves all. It waits for the input
 * that has already arrived, so that the requests which a server has just received are joined, too.
 */
export class CallsByName {
  readonly #clock: Pick<Clock, 'defer'>
  readonly #waiting = new Map<string, unknown>()

  constructor(clock: Pick<Clock, 'defer'>) {
    this.#clock = clock
  }

  join<T, R>(name: string, joining: Joining<T, R>): JoinedCalls<T, R> {
    const defer = (flush: () => void): void =>
      this.#clock.defer(() => {
        this.#waiting.delete(name)
        flush()
      })
    return this.#waiting.getOrInsertComputed(name, () => new JoinedCalls({ defer }, joining)) as JoinedCalls<
      T,
      R
    >
  }

  /** See `sharedCalls`. */
  share<R>(name: string, signal: AbortSignal | undefined, send: Send<R>): Promise<R> {
    return orAborted(this.join(name, sharing(send)).call(undefined, signal), signal)
  }
}

function untilAllAborted(
  calls: readonly { readonly signal: AbortSignal | undefined }[],
): Disposable & { readonly signal: AbortSignal | undefined } {
  const left = new Set<AbortSignal | undefined>()
  for (const { signal } of calls) left.add(signal)
  if (left.has(undefined)) return { signal: undefined, [Symbol.dispose]: () => undefined }
  const all = new AbortController()
  const ends = Array.from(left, (signal) =>
    onAborted(signal!, () => {
      left.delete(signal)
      if (left.size === 0) all.abort(signal!.reason)
    }),
  )
  return { signal: all.signal, [Symbol.dispose]: () => ends.forEach((end) => end()) }
}
