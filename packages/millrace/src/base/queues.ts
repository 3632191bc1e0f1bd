/** Who waits for work. */
export interface Caller {
  /** When it is aborted, work that has not begun is given up. Undefined from the first work on that has: the rest belongs to that. */
  signal: AbortSignal | undefined
}

/** Runs work on the same key one after the other, and work on different keys concurrently. */
export class KeyedQueue {
  /** Settles when the last queued work of the key has ended. */
  readonly #tails = new Map<string, Promise<void>>()
  /** For tails whose work shares its turn: when that begins. */
  readonly #sharedTurns = new WeakMap<Promise<void>, Promise<void>>()
  readonly #caller: () => Caller | undefined

  /** `caller` tells who asks for the work that is queued now. */
  constructor(caller: () => Caller | undefined = () => undefined) {
    this.#caller = caller
  }

  /** Number of keys with running or queued work. */
  get busy(): number {
    return this.#tails.size
  }

  /** Rejects with the reason of the caller's signal if that is aborted before anything has begun. */
  run<T>(key: string, work: () => Promise<T>): Promise<T> {
    const before = this.#tails.get(key) ?? Promise.resolve()
    return this.#add(key, { before, turn: this.#turnAfter(before) }, work)
  }

  /** Runs beside the work that was queued last, if that was queued this way, too. The caller's signal is ignored. */
  runShared<T>(key: string, work: () => Promise<T>): Promise<T> {
    const before = this.#tails.get(key) ?? Promise.resolve()
    const turn = this.#sharedTurns.get(before) ?? before
    const result = this.#add(key, { before, turn }, work)
    this.#sharedTurns.set(this.#tails.get(key)!, turn)
    return result
  }

  #add<T>(
    key: string,
    { before, turn }: Record<'before' | 'turn', Promise<void>>,
    work: () => Promise<T>,
  ): Promise<T> {
    const result = turn.then(work)
    const leave = (): void => {
      if (this.#tails.get(key) === tail) this.#tails.delete(key)
    }
    // Who leaves early, or ends before those beside it, does not make the turn of the next one come earlier.
    const tail = (turn === before ? result : before.then(() => result)).then(leave, leave)
    this.#tails.set(key, tail)
    return result
  }

  /** Whoever has gone leaves at once: what they have asked for would take memory until their turn. */
  #turnAfter(before: Promise<void>): Promise<void> {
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
 * Work whose result many need at once. A run that is under way may miss what has just changed, so callers wait for the next one, and
 * share it.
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

  /** Resolves when the run that is under way has ended. */
  async settle(): Promise<void> {
    await this.#running
  }
}

/**
 * Runs `work` for every item, at most `atOnce` at a time. After a failure it starts no more work, waits for what is running,
 * and rejects with the first error.
 */
export async function inParallel<T>(
  items: readonly T[],
  atOnce: number,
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
  await Promise.all(Array.from({ length: Math.min(atOnce, items.length) }, worker))
  if (failed !== undefined) throw failed.error
}

/** The same, with the results in the order of the items. */
export async function mapInParallel<T, R>(
  items: readonly T[],
  atOnce: number,
  work: (item: T) => Promise<R>,
): Promise<R[]> {
  const results: R[] = []
  await inParallel([...items.entries()], atOnce, async ([index, item]) => {
    results[index] = await work(item)
  })
  return results
}

/** First in, first out. `Array.shift` moves all that is left each time, which takes long with thousands of items. */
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
