/** The request on whose behalf work is queued. */
export interface Caller {
  /** Cancels queued work. Cleared when the caller's first task starts, so a started operation runs to completion. */
  signal: AbortSignal | undefined
}

/** A per-key lock: serializes work on the same key, and runs work on different keys concurrently. */
export class KeyedQueue {
  /** Per key, a promise that resolves when the last queued task has finished. */
  readonly #tails = new Map<string, Promise<void>>()
  /** Maps the tail of a shared task to the start of its batch, so that the next shared task can join the batch. */
  readonly #sharedStarts = new WeakMap<Promise<void>, Promise<void>>()
  readonly #caller: () => Caller | undefined

  /** `caller` returns the current caller at the moment a task is queued. */
  constructor(caller: () => Caller | undefined = () => undefined) {
    this.#caller = caller
  }

  /** Number of keys with running or queued work. */
  get busy(): number {
    return this.#tails.size
  }

  /** Whether the key has running or queued work. */
  has(key: string): boolean {
    return this.#tails.has(key)
  }

  /** Runs `work` exclusively. Rejects with the abort reason if the caller cancels before any of its work starts. */
  run<T>(key: string, work: () => Promise<T>): Promise<T> {
    const before = this.#tails.get(key) ?? Promise.resolve()
    return this.#add(key, { before, start: this.#waitFor(before) }, work)
  }

  /** Runs `work` concurrently with adjacent shared tasks, as under a read lock. Ignores the caller's signal. */
  runShared<T>(key: string, work: () => Promise<T>): Promise<T> {
    const before = this.#tails.get(key) ?? Promise.resolve()
    const start = this.#sharedStarts.get(before) ?? before
    const result = this.#add(key, { before, start }, work)
    this.#sharedStarts.set(this.#tails.get(key)!, start)
    return result
  }

  #add<T>(
    key: string,
    { before, start }: Record<'before' | 'start', Promise<void>>,
    work: () => Promise<T>,
  ): Promise<T> {
    const result = start.then(work)
    const leave = (): void => {
      if (this.#tails.get(key) === tail) this.#tails.delete(key)
    }
    // A task that is cancelled, or finishes before the rest of its batch, must not let the next task start early.
    const tail = (start === before ? result : before.then(() => result)).then(leave, leave)
    this.#tails.set(key, tail)
    return result
  }

  /** Waits for `before`. A cancelled caller leaves the queue immediately, which frees the memory of its request. */
  #waitFor(before: Promise<void>): Promise<void> {
    const caller = this.#caller()
    const signal = caller?.signal
    if (caller === undefined || signal === undefined) return before
    return new Promise((resolve, reject) => {
      let hasLeft = false
      const leave = (): void => {
        hasLeft = caller.signal !== undefined
        if (hasLeft) reject(signal.reason as Error)
      }
      if (signal.aborted) return leave()
      signal.addEventListener('abort', leave, { once: true })
      void before.then(() => {
        if (hasLeft) return
        signal.removeEventListener('abort', leave)
        caller.signal = undefined
        resolve()
      })
    })
  }
}

/**
 * Coalesces concurrent requests for the same work. A run in flight may have missed a recent change, so new callers
 * wait for the next run and share its result.
 */
export class CoalescedRuns<T> {
  readonly #work: () => Promise<T>
  #running: Promise<unknown> = Promise.resolve()
  #next: Promise<T> | undefined

  constructor(work: () => Promise<T>) {
    this.#work = work
  }

  run(): Promise<T> {
    this.#next ??= this.#running.then(() => {
      this.#next = undefined
      const result = this.#work()
      this.#running = result.catch(() => undefined)
      return result
    })
    return this.#next
  }

  /** Resolves when the run in flight has finished. */
  async settle(): Promise<void> {
    await this.#running
  }
}

/**
 * Runs `work` for every item, at most `concurrency` at a time. After a failure it starts no new work, waits for the
 * work in flight, and rejects with the first error.
 */
export async function inParallel<T>(
  items: readonly T[],
  concurrency: number,
  work: (item: T) => Promise<void>,
): Promise<void> {
  const left = items.values()
  let failed: { readonly error: unknown } | undefined
  async function worker(): Promise<void> {
    for (const item of left) {
      try {
        await work(item)
      } catch (error) {
        failed ??= { error }
      }
      if (failed !== undefined) return
    }
  }
  await Promise.all(Array.from({ length: Math.min(concurrency, items.length) }, worker))
  if (failed !== undefined) throw failed.error
}

/** Like `inParallel`, but returns the results in the order of the items. */
export async function mapInParallel<T, R>(
  items: readonly T[],
  concurrency: number,
  work: (item: T) => Promise<R>,
): Promise<R[]> {
  const results: R[] = []
  await inParallel([...items.entries()], concurrency, async ([index, item]) => {
    results[index] = await work(item)
  })
  return results
}

/** A queue with amortized O(1) `shift`. `Array.shift` moves every remaining item, which is slow for long arrays. */
export class Fifo<T> {
  #items: (T | undefined)[] = []
  #first = 0

  get length(): number {
    return this.#items.length - this.#first
  }

  /** The item that `shift` takes next. */
  get next(): T | undefined {
    return this.#items[this.#first]
  }

  /** The item that has `nth` others before it. */
  at(nth: number): T | undefined {
    return this.#items[this.#first + nth]
  }

  push(item: T): void {
    this.#items.push(item)
  }

  shift(): T | undefined {
    const item = this.#items[this.#first]
    if (this.length === 0) return undefined
    this.#items[this.#first++] = undefined
    if (this.#first * 2 >= this.#items.length) {
      this.#items = this.#items.slice(this.#first)
      this.#first = 0
    }
    return item
  }
}
