/**
 * Finds out whether passwords are right, and remembers it: some clients send their password with every call, and some go on with a wrong one.
 */
import { hash as digestOf } from 'node:crypto'
import type { Address, Host } from '../base/host.ts'
import { SharedAnswers } from '../base/sharing/shared-answers.ts'
import { addressPrefix } from '../base/address-prefix.ts'
import { RecentKeys } from './recent-keys.ts'
import { HashQueue, type Outcome } from './hash-queue.ts'
import { NO_PASSWORD, type PasswordHash } from './password-hash.ts'
import type { User } from './users.ts'

const REMEMBERED_MAX = 10_000

/** What a client says of itself. */
export interface Claim {
  readonly name: string
  readonly password: string
}

interface Asked {
  /** A digest of name and password. */
  readonly question: string
  /** The name, and where it is claimed. */
  readonly onConnection: string
  readonly inRegion: string
  readonly isKnown: boolean
}

type Check = (unwanted: AbortSignal) => Promise<Outcome>

export class PasswordChecks {
  readonly #turns: HashQueue
  readonly #users: () => ReadonlyMap<string, User>
  /** Begins whatever is digested, so that nobody who can see a digest could guess passwords by it. */
  readonly #key: string
  readonly #right = new Remembered()
  /** Apart from the others, which guesses cannot drive out. */
  readonly #wrong = new Remembered()
  /** The question that was right, by `onConnection`. */
  readonly #proved = new Remembered()
  /** The question that was right, by `inRegion`, if no other has come from there since. Guesses from elsewhere cannot drive it out. */
  readonly #unchallenged = new Remembered()
  /** By `inRegion`. Names that nobody has are left out: they could drive out the others. */
  readonly #guessed: RecentKeys
  /** By `onConnection`. */
  readonly #waiting = new Map<string, { readonly question: string; calls: number }>()
  /** A program that starts makes many connections with the same password. */
  readonly #running = new SharedAnswers<Outcome>()

  /** `users` returns those that there are now, by their names. */
  constructor(host: Pick<Host, 'clock' | 'random'>, users: () => ReadonlyMap<string, User>) {
    this.#turns = new HashQueue(host)
    this.#guessed = new RecentKeys(host.clock)
    this.#key = host.random.bytes(32).toString('base64')
    this.#users = users
  }

  close(): void {
    this.#turns.close()
  }

  /** Resolves with why it was refused, if it was. A name that nobody has is as wrong as a password. */
  async userOf(
    claim: Claim,
    from: Address | undefined,
    signal?: AbortSignal,
  ): Promise<User | Exclude<Outcome, 'right'>> {
    // First, or guesses that are given up at once would be compared with what is remembered, and wrong ones cost nothing.
    signal?.throwIfAborted()
    const { name, password } = claim
    const stored = this.#users().get(name)?.password
    // With another stored hash it is another question.
    const question = this.#digest(`${stored?.text}:${name}:${password}`)
    const isKnown = stored !== undefined
    const asked = {
      question,
      onConnection: `${from?.host} ${from?.port} ${name}`,
      inRegion: `${addressPrefix(from)} ${name}`,
      isKnown,
    }
    const check = async (unwanted: AbortSignal): Promise<Outcome> => {
      const hash = stored ?? this.#another(name)
      const fits = async (): Promise<boolean> => (await hash.fits(password)) && isKnown
      const found = await this.#turns.check({ from, name, isKnown, hash: fits }, unwanted)
      if (found === 'right') this.#right.set(question, question)
      if (found === 'wrong') this.#wrong.set(question, question)
      return found
    }
    const outcome = this.#remembered(asked) ?? (await this.#await(asked, check, signal))
    if (outcome !== 'right') return outcome
    // The file may have changed meanwhile.
    const user = this.#users().get(name)
    return user !== undefined && user.password.text === stored?.text ? user : 'wrong'
  }

  /**
   * Where a password is being guessed, the right one has to wait like the wrong ones, unless its connection has proved it: otherwise whoever is not let in
   * at once could try the next one.
   */
  #remembered({ question, onConnection, inRegion }: Asked): Outcome | undefined {
    if (this.#proved.get(onConnection) === question) return 'right'
    if (this.#wrong.get(question) !== undefined) return 'wrong'
    this.#proved.delete(onConnection)
    const isTrusted = this.#unchallenged.get(inRegion) === question || !this.#guessed.mayHave(inRegion)
    if (this.#right.get(question) === undefined || !isTrusted) return undefined
    this.#unchallenged.set(inRegion, question)
    this.#proved.set(onConnection, question)
    return 'right'
  }

  async #await(asked: Asked, check: Check, signal: AbortSignal | undefined): Promise<Outcome> {
    const { question, onConnection, inRegion } = asked
    // Before anything has failed: whoever gives up each guess before its hash must not have the next one for free.
    if (asked.isKnown) this.#guessed.add(inRegion)
    this.#unchallenged.delete(inRegion)
    // Those who guess the password of one user have as many chances as connections, and so has the user.
    const own = this.#waiting.get(onConnection) ?? { question, calls: 0 }
    if (own.question !== question) return 'busy'
    this.#waiting.set(onConnection, own)
    own.calls++
    try {
      const outcome = await this.#running.ask(question, check, signal)
      if (outcome === 'right') {
        this.#proved.set(onConnection, question)
        this.#guessed.delete(inRegion)
        this.#unchallenged.set(inRegion, question)
      }
      return outcome
    } finally {
      if (--own.calls === 0) this.#waiting.delete(onConnection)
    }
  }

  /** An unknown user takes as long as a known one, and always as long as the same one. */
  #another(name: string): PasswordHash {
    const all = [...this.#users().values()]
    return all[Number.parseInt(this.#digest(name).slice(0, 8), 16) % all.length]?.password ?? NO_PASSWORD
  }

  #digest(text: string): string {
    return digestOf('sha256', this.#key + text)
  }
}

/** The last ones that were used. */
class Remembered {
  /** The one that was used last is last. */
  readonly #questions = new Map<string, string>()

  get(key: string): string | undefined {
    const question = this.#questions.get(key)
    if (question !== undefined) this.set(key, question)
    return question
  }

  set(key: string, question: string): void {
    this.#questions.delete(key)
    this.#questions.set(key, question)
    if (this.#questions.size <= REMEMBERED_MAX) return
    const [oldest] = this.#questions.keys()
    this.#questions.delete(oldest!)
  }

  delete(key: string): void {
    this.#questions.delete(key)
  }
}
