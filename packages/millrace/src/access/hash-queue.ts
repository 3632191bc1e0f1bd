/**
 * Decides whose password is hashed next: there is one hash at a time, since they take long and share their threads with the disk. Whoever guesses
 * passwords keeps nobody else out, however many guesses there are, and even if they come from the same address.
 */
import type { Address, Clock, Host, Random, Timer } from '../base/host.ts'
import { addressPrefix } from '../base/address-prefix.ts'
import { RecentKeys } from './recent-keys.ts'

/** In each of the two queues. */
const WAITING_MAX = 1000
/** If more names wait, those that nobody has are no longer worth a hash each. */
const CROWD = 5
/** After each hash for those who have failed lately there is a pause for them, which is so many times as long as the hash. */
const PAUSE_FACTOR = 9

/** `wrong`: the name or the password. `busy`: nothing was checked, since too many others wait. */
export type Outcome = 'right' | 'wrong' | 'busy'

export interface Attempt {
  readonly from: Address | undefined
  readonly name: string
  /** Whether somebody has this name. */
  readonly isKnown: boolean
  /** Tells whether the password is right. */
  hash(): Promise<boolean>
}

interface Waiting extends Attempt {
  readonly region: string
  resolve(outcome: Outcome): void
  reject(error: unknown): void
}

export class HashQueue {
  readonly #clock: Clock
  readonly #failed: RecentKeys
  readonly #random: Random
  readonly #waiting = new Set<Waiting>()
  /** They are from where others have failed lately. They take little of the time, but nobody can take that from them. */
  readonly #suspects = new Set<Waiting>()
  #isHashing = false
  #pausedUntilMs = 0
  #pause: Timer | undefined

  constructor({ clock, random }: Pick<Host, 'clock' | 'random'>) {
    this.#clock = clock
    this.#random = random
    this.#failed = new RecentKeys(clock)
  }

  /** An attempt that becomes `unwanted` before its turn takes no chance from others. */
  check(attempt: Attempt, unwanted?: AbortSignal): Promise<Outcome> {
    const region = addressPrefix(attempt.from)
    return new Promise((resolve, reject) => {
      const one = { ...attempt, region, resolve, reject }
      unwanted?.addEventListener('abort', () => {
        if (this.#waiting.delete(one) || this.#suspects.delete(one)) resolve('busy')
      })
      this.#add(this.#failed.has(region) ? this.#suspects : this.#waiting, one)
      this.#next()
    })
  }

  #add(queue: Set<Waiting>, one: Waiting): void {
    queue.add(one)
    if (queue.size <= WAITING_MAX) return
    const dropped = this.#oneOf([...queue])
    queue.delete(dropped)
    dropped.resolve('busy')
  }

  /** Whoever guesses on hundreds of connections at once has them all waiting before the first one is wrong. */
  #moveSuspects(): void {
    for (const one of this.#waiting) {
      if (!this.#failed.has(one.region)) continue
      this.#waiting.delete(one)
      this.#add(this.#suspects, one)
    }
  }

  /** A server that stops hashes nothing more. */
  close(): void {
    this.#pause?.cancel()
    for (const queue of [this.#waiting, this.#suspects]) {
      for (const { resolve } of queue) resolve('busy')
      queue.clear()
    }
  }

  #next(): void {
    if (this.#isHashing) return
    const pauseMs = this.#pausedUntilMs - this.#clock.monotonicMs()
    if (this.#suspects.size > 0 && pauseMs <= 0) return void this.#hash(this.#suspects)
    if (this.#waiting.size > 0) return void this.#hash(this.#waiting)
    if (this.#suspects.size === 0) return
    this.#pause?.cancel()
    this.#pause = this.#clock.setTimer(pauseMs, () => this.#next())
  }

  async #hash(queue: Set<Waiting>): Promise<void> {
    this.#isHashing = true
    const { hashed, answered } = this.#draw(queue)
    for (const one of answered) queue.delete(one)
    const startMs = this.#clock.monotonicMs()
    const isRight = await hashed.hash().catch((error: unknown) => hashed.reject(error))
    // In the order in which they came, which does not tell whose password was hashed.
    for (const one of answered) {
      const outcome = one === hashed && isRight === true ? 'right' : 'wrong'
      if (outcome === 'wrong') this.#failed.add(one.region)
      one.resolve(outcome)
    }
    this.#moveSuspects()
    const endMs = this.#clock.monotonicMs()
    if (queue === this.#suspects) this.#pausedUntilMs = endMs + PAUSE_FACTOR * (endMs - startMs)
    this.#isHashing = false
    this.#next()
  }

  /**
   * By lot, and each name has the same chance, and for a name each region: in any order, somebody could arrange to be always the first. In a crowd, only passwords of users are hashed.
   * The others hear with one of these that they are wrong, each as likely as if it were one, too: so how long a name waits does not tell whether somebody has it.
   * Only who fills the queue again and again, and compares, might find out names. It is the price for letting their owners in.
   */
  #draw(queue: ReadonlySet<Waiting>): { readonly hashed: Waiting; readonly answered: readonly Waiting[] } {
    const drawnBy = (
      some: Iterable<Waiting>,
      field: 'name' | 'region',
      draw: (same: Waiting[]) => Waiting,
    ): Waiting[] => [...Map.groupBy(some, (one) => one[field]).values()].map(draw)
    const drawn = drawnBy(queue, 'name', (same) =>
      this.#oneOf(drawnBy(same, 'region', (near) => this.#oneOf(near))),
    )
    if (drawn.length <= CROWD) {
      const hashed = this.#oneOf(drawn)
      return { hashed, answered: [hashed] }
    }
    const known = drawn.filter(({ isKnown }) => isKnown)
    const hashed = this.#oneOf(known.length > 0 ? known : drawn)
    const isAnswered = (one: Waiting): boolean =>
      one === hashed || (!one.isKnown && this.#random.integer(known.length + 1) === 0)
    return { hashed, answered: drawn.filter(isAnswered) }
  }

  #oneOf(some: readonly Waiting[]): Waiting {
    return some[some.length === 1 ? 0 : this.#random.integer(some.length)]!
  }
}
