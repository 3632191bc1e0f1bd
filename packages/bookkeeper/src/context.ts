import type { BookKeeperOptions, DependencyRequest, Host, LogErrorCode, Tls } from './contract.ts'

/** A request got no usable answer. It may have been executed, and may be repeated. */
export class Unavailable extends Error {
  override readonly name = 'Unavailable'
}

const RETRY_MS_MIN = 20
const RETRY_MS_MAX = 1000

/** What all parts of one back end share: its settings, its reports, and its end. */
export class Context {
  readonly host: Host
  readonly quorum: BookKeeperOptions['quorum']
  /** Undefined for plain text. */
  readonly tls: Tls | undefined
  /** The newest error that was reported. */
  problem: Error | undefined
  readonly #options: BookKeeperOptions
  readonly #stopped = new AbortController()
  readonly #listeners = new Set<(reason: Error) => void>()

  constructor(options: BookKeeperOptions, isSecure: boolean) {
    this.host = options.host
    this.quorum = options.quorum
    this.tls = isSecure ? (options.tls ?? {}) : undefined
    this.#options = options
  }

  error(code: LogErrorCode, message: string, options?: { path: string; remedy?: string }): Error {
    return new this.#options.LogError(code, message, options)
  }

  report(request: DependencyRequest): void {
    if (this.#stopped.signal.aborted) return
    this.problem = request.error ?? this.problem
    this.#options.onRequest(request)
  }

  /** Makes all calls reject with the reason. */
  stop(reason: Error): void {
    if (this.#stopped.signal.aborted) return
    this.#stopped.abort(reason)
    for (const listener of this.#listeners) listener(reason)
  }

  throwIfStopped(): void {
    this.#stopped.signal.throwIfAborted()
  }

  /** Returns a function that removes the listener. */
  onStop(listener: (reason: Error) => void): () => void {
    this.#listeners.add(listener)
    return () => void this.#listeners.delete(listener)
  }

  /** `onStart` gets a function that ends the pause early. */
  pause(delayMs: number, onStart?: (end: () => void) => void): Promise<void> {
    return new Promise((resolve, reject) => {
      this.throwIfStopped()
      const end = (reason?: Error): void => {
        timer.cancel()
        forget()
        if (reason === undefined) resolve()
        else reject(reason)
      }
      const timer = this.host.clock.setTimer(delayMs, () => end())
      const forget = this.onStop(end)
      onStart?.(() => end())
    })
  }

  /** Repeats the attempt for as long as it fails with `Unavailable`. */
  async retry<T>(attempt: () => Promise<T>): Promise<T> {
    for (let delayMs = RETRY_MS_MIN; ; delayMs = Math.min(2 * delayMs, RETRY_MS_MAX)) {
      this.throwIfStopped()
      try {
        return await attempt()
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error
      }
      await this.pause(delayMs)
    }
  }
}

/** Whether something stored is missing or corrupt. A server that does not answer never causes such an error. */
export function isDamage(error: unknown): error is Error & { code: 'not-found' | 'damaged' } {
  const { name, code } = error as Error & { code?: unknown }
  return name === 'LogError' && (code === 'not-found' || code === 'damaged')
}
