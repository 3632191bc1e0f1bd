import { assert } from './assert.ts'

/**
 * Limits the memory for one purpose. Callers acquire bytes before they read more input, so queues cannot grow with what clients
 * send.
 *
 * Invariants: (1) 0 <= bytesUsed <= bytesMax. (2) Requests are admitted in order: small ones must not overtake a large one, which
 * might otherwise wait for ever. (3) A request beyond the whole budget counts as the whole budget, both when it is acquired and
 * when it is released.
 */
export class ByteBudget {
  readonly bytesMax: number
  #bytesUsed = 0
  /** In the order of their requests. */
  readonly #waiters = new Set<Waiter>()

  constructor(options: { bytesMax: number }) {
    assert(
      Number.isSafeInteger(options.bytesMax) && options.bytesMax > 0,
      'A budget is a positive number of bytes',
    )
    this.bytesMax = options.bytesMax
  }

  get bytesUsed(): number {
    return this.#bytesUsed
  }

  get waiters(): number {
    return this.#waiters.size
  }

  /** Acquires the bytes if this is possible at once. */
  tryAcquire(bytes: number): boolean {
    const share = this.#share(bytes)
    if (this.#waiters.size > 0 || this.#bytesUsed + share > this.bytesMax) return false
    this.#bytesUsed += share
    return true
  }

  /** Resolves when the bytes are acquired; rejects with the signal's reason if it is aborted first. */
  acquire(bytes: number, options?: { signal?: AbortSignal | undefined }): Promise<void> {
    return new Promise((resolve, reject) => {
      const signal = options?.signal
      signal?.throwIfAborted()
      if (this.tryAcquire(bytes)) return resolve()
      const waiter: Waiter = {
        share: this.#share(bytes),
        admit: () => {
          signal?.removeEventListener('abort', onAbort)
          resolve()
        },
      }
      const onAbort = (): void => {
        this.#waiters.delete(waiter)
        reject(signal?.reason as Error)
        this.#admit() // Smaller requests may have waited only for this one.
      }
      signal?.addEventListener('abort', onAbort, { once: true })
      this.#waiters.add(waiter)
    })
  }

  /** An acquired amount beyond the whole budget must be released as a whole, others may be released in parts. */
  release(bytes: number): void {
    this.#bytesUsed -= this.#share(bytes)
    assert(this.#bytesUsed >= 0, 'Only acquired bytes are released')
    this.#admit()
  }

  #share(bytes: number): number {
    assert(Number.isSafeInteger(bytes) && bytes >= 0, `Not a number of bytes: ${bytes}`)
    return Math.min(bytes, this.bytesMax)
  }

  #admit(): void {
    for (const waiter of this.#waiters) {
      if (this.#bytesUsed + waiter.share > this.bytesMax) return
      this.#waiters.delete(waiter)
      this.#bytesUsed += waiter.share
      waiter.admit()
    }
  }
}

interface Waiter {
  readonly share: number
  readonly admit: () => void
}
