/**
 * Lets so much work run at once, and no more. The rest waits, and everybody has one piece of theirs begun in turn: whoever has a lot of work
 * keeps others waiting for a little of it only. Work may take long, so nobody has more than a share of the places.
 */
import { FairShare } from '../fair-share.ts'

export class Turns {
  /** How much runs. */
  readonly #running: FairShare<unknown>
  /** What waits, by whose it is. Whose turn is next is first. */
  readonly #waiting = new Map<unknown, (() => void)[]>()

  constructor(atOnce: number) {
    this.#running = new FairShare(atOnce)
  }

  /** Rejects with the reason of the signal if that is aborted before the turn has come. */
  async run(whose: unknown, work: () => Promise<void>, signal?: AbortSignal): Promise<void> {
    if (this.#running.mayTakeMore(whose)) this.#running.take(whose, 1)
    else await this.#turnOf(whose, signal)
    try {
      await work()
    } finally {
      this.#running.take(whose, -1)
      this.#next()
    }
  }

  #turnOf(whose: unknown, signal: AbortSignal | undefined): Promise<void> {
    signal?.throwIfAborted()
    return new Promise((resolve, reject) => {
      const begin = (): void => {
        signal?.removeEventListener('abort', leave)
        resolve()
      }
      const leave = (): void => {
        const left = (this.#waiting.get(whose) ?? []).filter((one) => one !== begin)
        if (left.length > 0) this.#waiting.set(whose, left)
        else this.#waiting.delete(whose)
        reject(signal?.reason as Error)
      }
      signal?.addEventListener('abort', leave, { once: true })
      const theirs = this.#waiting.get(whose)
      if (theirs === undefined) this.#waiting.set(whose, [begin])
      else theirs.push(begin)
    })
  }

  #next(): void {
    for (const [whose, theirs] of this.#waiting) {
      if (!this.#running.mayTakeMore(whose)) continue
      this.#waiting.delete(whose)
      this.#running.take(whose, 1)
      theirs.shift()!()
      if (theirs.length > 0) this.#waiting.set(whose, theirs)
      return
    }
  }
}
