/** Knows people by the tokens of their company's login (OpenID Connect): JSON web tokens, which its issuer has signed. */
import { hash } from 'node:crypto'
import { decodeJwt, errors, type JWTPayload, jwtVerify } from 'jose'
import { dateOf } from '../base/date.ts'
import type { Host } from '../base/host.ts'
import type { IdentityProvider, TokenRejection, OidcUser } from './identity.ts'
import { IssuerKeys, type IssuerKeysOptions, type KeySet } from './issuer-keys.ts'

/** With a key that everybody knows, only these prove anything. */
const ALGORITHMS = ['RS', 'PS', 'ES'].flatMap((kind) => [`${kind}256`, `${kind}384`, `${kind}512`])
ALGORITHMS.push('EdDSA', 'Ed25519')

const TOKEN_LENGTH_MAX = 16 * 1024
const NAME_LENGTH_MAX = 200
/** The most that OpenID Connect allows. */
const SUBJECT_LENGTH_MAX = 255
const REMEMBERED_MAX = 1000
/** So many may wait for new keys. Each takes memory, and strangers can invent keys without end. */
const WAITING_MAX = 1000

/** The clocks of the issuer and of this machine may differ by this. */
const TOLERANCE_MS = 60_000

export interface OidcProviderOptions extends Omit<IssuerKeysOptions, 'clock'> {
  readonly host: Pick<Host, 'clock' | 'random'>
  /** For whom the tokens must have been made. */
  readonly audience: string
  /** The claim that has the groups, or the path to it, with dots. */
  readonly groups: string
}

export class OidcProvider implements IdentityProvider {
  readonly #options: OidcProviderOptions
  readonly #keys: IssuerKeys
  /** Begins whatever is digested. */
  readonly #secret: string
  /** By the digests of tokens that were right, according to these keys. The one that was asked for last is last. */
  readonly #people = new Map<string, OidcUser>()
  #peopleKeys: KeySet | undefined
  #waiting = 0

  constructor(options: OidcProviderOptions) {
    const { host, ...issuer } = options
    this.#options = options
    this.#keys = new IssuerKeys({ ...issuer, clock: host.clock })
    this.#secret = host.random.bytes(32).toString('base64')
    // So that its operator soon hears of a wrong address.
    void this.#keys.renew()
  }

  close(): void {
    this.#keys.close()
  }

  async find(token: string): Promise<OidcUser | TokenRejection> {
    if (token.length > TOKEN_LENGTH_MAX) return { reason: 'wrong', detail: 'the token is too long' }
    const keys = this.#keys.known()
    if (keys !== this.#peopleKeys) this.#people.clear()
    this.#peopleKeys = keys
    const digest = hash('sha256', this.#secret + token)
    const person = this.#people.get(digest) ?? (await this.#check(token, keys))
    if ('reason' in person) return person
    this.#people.delete(digest)
    if (this.#nowMs >= person.untilMs) return { reason: 'ended' }
    // Other keys may be in force by now.
    if (this.#peopleKeys === keys) this.#people.set(digest, person)
    if (this.#people.size > REMEMBERED_MAX) this.#people.delete(this.#people.keys().next().value!)
    return person
  }

  get #nowMs(): number {
    return this.#options.host.clock.now()
  }

  async #check(token: string, known: KeySet | undefined): Promise<OidcUser | TokenRejection> {
    const rejection = this.#atSight(token)
    if (rejection !== undefined) return rejection
    const first = known === undefined ? undefined : await this.#checkWith(known, token)
    if (first !== undefined) return first
    // The key may be new.
    if (this.#waiting >= WAITING_MAX)
      return { reason: 'unreachable', detail: 'too many others wait for new keys' }
    this.#waiting++
    const renewed = await this.#keys.renew().finally(() => this.#waiting--)
    if (renewed === undefined) return { reason: 'unreachable' }
    const second = await this.#checkWith(renewed, token)
    return second ?? { reason: 'wrong', detail: 'the issuer does not have the key of the token' }
  }

  /** What needs no key comes first: nobody should have to ask the issuer because of it. */
  #atSight(token: string): TokenRejection | undefined {
    // Several texts stand for the same signature, of which an issuer writes one.
    const signature = token.slice(token.lastIndexOf('.') + 1)
    if (Buffer.from(signature, 'base64url').toString('base64url') !== signature)
      return { reason: 'wrong', detail: 'the signature of the token is altered' }
    try {
      const { iss, exp = 0 } = decodeJwt(token)
      if (iss !== this.#options.issuer) return { reason: 'wrong', detail: 'the token has another issuer' }
      if (typeof exp !== 'number') return { reason: 'wrong', detail: 'the end of the token is no number' }
      return exp * 1000 + TOLERANCE_MS <= this.#nowMs ? { reason: 'ended' } : undefined
    } catch (error) {
      return rejectionOf(error)
    }
  }

  /** Undefined if the key of the token is not among these. */
  async #checkWith({ find }: KeySet, token: string): Promise<OidcUser | TokenRejection | undefined> {
    const { issuer, audience, groups } = this.#options
    try {
      const { payload } = await jwtVerify(token, find, {
        issuer,
        audience,
        algorithms: ALGORITHMS,
        requiredClaims: ['exp', 'sub'],
        clockTolerance: TOLERANCE_MS / 1000,
        currentDate: dateOf(this.#nowMs),
      })
      return {
        name: nameIn(payload),
        subject: String(payload.sub).slice(0, SUBJECT_LENGTH_MAX),
        groups: groupsIn(payload, groups),
        untilMs: payload.exp! * 1000 + TOLERANCE_MS,
      }
    } catch (error) {
      if (error instanceof errors.JWKSNoMatchingKey) return undefined
      if (error instanceof RangeError) return { reason: 'wrong', detail: 'the token is nested too deeply' }
      // For a key that is too weak or malformed, the library throws these instead of its own errors.
      if (error instanceof TypeError || error instanceof DOMException)
        return { reason: 'wrong', detail: `the key of the token cannot be used: ${error.message}` }
      return rejectionOf(error)
    }
  }
}

/** Throws whatever is not the fault of the token. */
function rejectionOf(error: unknown): TokenRejection {
  if (!(error instanceof errors.JOSEError)) throw error
  return error instanceof errors.JWTExpired ? { reason: 'ended' } : { reason: 'wrong', detail: error.message }
}

function nameIn({ preferred_username: username, email, sub }: JWTPayload): string {
  const name = [username, email, sub].find((text) => typeof text === 'string' && text !== '')
  return String(name).slice(0, NAME_LENGTH_MAX)
}

/** Some issuers write a single group without a list. */
function groupsIn(payload: JWTPayload, claim: string): readonly string[] {
  // Names of claims may be addresses, which have dots, too.
  const found = Object.hasOwn(payload, claim) ? payload[claim] : claim.split('.').reduce(partOf, payload)
  return [found].flat().filter((group) => typeof group === 'string')
}

function partOf(whole: unknown, name: string): unknown {
  return typeof whole === 'object' && whole !== null && Object.hasOwn(whole, name)
    ? (whole as Record<string, unknown>)[name]
    : undefined
}
