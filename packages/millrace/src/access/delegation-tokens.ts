/**
 * Delegation tokens: the controller gives them to its clients, who show them to the segment store. They are signed with keys that only this process has,
 * so none of an earlier process is good any more. A client that shows one is told to ask for another.
 *
 * They are JSON web tokens as Pravega's clients expect them, which only read when they end. All that a client gets end at the same time, since the segment store
 * closes a connection when one ends that it relies on.
 */
import { createHmac, timingSafeEqual } from 'node:crypto'
import type { Host } from '../base/host.ts'
import { parentOf } from '../protocol/access/identity.ts'
import type { Claim, TokenCheck } from '../protocol/access/claims.ts'
import { showPermission } from '../protocol/access/access-list.ts'
import type { Right } from '../protocol/access/resources.ts'

/** Each takes up to 2 KiB. */
const CHECKED_MAX = 10_000
/** A token is good for one to two of these. */
const PERIOD_MS = 10 * 60_000
/** A key signs for so long, which is longer than a token lasts: so only the key before it is still needed. */
const KEY_MS = 6 * PERIOD_MS

/** If more end within the life of a token, all those for the scope with the most become worthless together, or all that there are. */
const ENDED_MAX = 10_000

interface Payload {
  readonly sub: string
  /** See `Identity`. */
  readonly account: string | undefined
  readonly aud: 'segmentstore'
  readonly iat: number
  readonly exp: number
  /** The right; the same as the claim that has the resource's name, which is how Pravega writes it. */
  readonly right: Right
  /** Grows with each token. */
  readonly seq: number
  /** By the monotonic clock of this process, which nobody can set. */
  readonly endsAtMs: number
  /** See `Identity`. JSON has null for infinity. */
  readonly untilMs: number | null | undefined
}

interface Key {
  readonly secret: Buffer
  /** The first part of its tokens. Others are not looked at, whatever algorithm they name. */
  readonly header: string
  readonly madeAtMs: number
}

export class DelegationTokens implements TokenCheck {
  /** Good tokens, oldest first. Here and not with each connection, of which there may be tens of thousands. */
  readonly #checked = new Map<string, Claim>()
  readonly #host: Pick<Host, 'clock' | 'random'>
  readonly #areNeeded: () => boolean
  /** Decides when the tokens of a holder end. */
  readonly #salt: Buffer
  /** The newest one first. */
  #keys: readonly Key[] = []
  #seq = 0
  /** Tokens up to this one are worthless. */
  #endedUpTo = 0
  /** How often tokens were made worthless. */
  #ends = 0
  /** The same for tokens for these resources and all that is in them, and for those of these callers. The oldest entry comes first. */
  readonly #ended = new Map<string, { readonly upTo: number; readonly atMs: number }>()

  constructor(host: Pick<Host, 'clock' | 'random'>, areNeeded: () => boolean) {
    this.#host = host
    this.#areNeeded = areNeeded
    this.#salt = host.random.bytes(16)
  }

  get areNeeded(): boolean {
    return this.#areNeeded()
  }

  /** The number of a token that is issued later, for rights that were looked up now: if its holder loses them until then, it is worthless. */
  nextSeq(): number {
    return ++this.#seq
  }

  /** Empty if no tokens are needed. `holder` is whose tokens end together, and `untilMs` the time at which they end in any case. */
  issue(
    right: Right,
    options: {
      readonly name: string
      readonly account?: string | undefined
      readonly holder: string
      readonly untilMs?: number | undefined
      readonly seq?: number
    },
  ): string {
    if (!this.areNeeded) return ''
    const { clock } = this.#host
    const { name, account, holder, untilMs = Number.POSITIVE_INFINITY, seq = this.nextSeq() } = options
    const nowMs = clock.monotonicMs()
    const shiftMs = createHmac('sha512', this.#salt).update(holder).digest().readUInt32BE() % PERIOD_MS
    const periodMs = (Math.floor((nowMs + shiftMs) / PERIOD_MS) + 2) * PERIOD_MS - shiftMs
    const endsAtMs = Math.min(periodMs, nowMs + untilMs - clock.now())
    const iat = Math.floor(clock.now() / 1000)
    const exp = iat + Math.floor((endsAtMs - nowMs) / 1000)
    const payload: Payload = {
      sub: name,
      account,
      aud: 'segmentstore',
      iat,
      exp,
      right,
      seq,
      endsAtMs,
      untilMs: options.untilMs,
    }
    const key = this.#keyAt(nowMs)
    const signed = `${key.header}.${encode({ ...payload, [right.resource]: showPermission(right.permission) })}`
    return `${signed}.${sign(key, signed)}`
  }

  #keyAt(nowMs: number): Key {
    const [last] = this.#keys
    if (last !== undefined && nowMs - last.madeAtMs < KEY_MS) return last
    const { random } = this.#host
    const header = encode({ alg: 'HS512', typ: 'JWT', kid: random.bytes(8).toString('hex') })
    const key = { secret: random.bytes(64), header, madeAtMs: nowMs }
    this.#keys = last === undefined ? [key] : [key, last]
    return key
  }

  check(token: string): Claim | 'ended' | 'refused' {
    const known = this.#checked.get(token)
    if (known?.isGood() === true) return known
    this.#checked.delete(token)
    const claim = this.#verify(token)
    if (typeof claim === 'string') return claim
    if (this.#checked.size >= CHECKED_MAX) this.#checked.delete(this.#checked.keys().next().value!)
    this.#checked.set(token, claim)
    return claim
  }

  #verify(token: string): Claim | 'ended' | 'refused' {
    const [header, payload, signature, ...more] = token.split('.')
    if (header === undefined || payload === undefined || signature === undefined || more.length > 0)
      return 'refused'
    const key = this.#keys.find((one) => one.header === header)
    if (key === undefined) return 'ended'
    // As texts, since several of them would stand for the same bytes.
    const expected = Buffer.from(sign(key, `${header}.${payload}`))
    const given = Buffer.from(signature)
    if (given.length !== expected.length || !timingSafeEqual(given, expected)) return 'refused'
    const {
      sub: name,
      account,
      right,
      seq,
      endsAtMs,
      untilMs,
    } = JSON.parse(Buffer.from(payload, 'base64url').toString()) as Payload
    const isGood = this.#isGoodWhile({ name, resource: right.resource, seq, endsAtMs })
    if (!isGood()) return 'ended'
    const login =
      typeof untilMs === 'number' ? { hasLoginEnded: () => this.#host.clock.now() >= untilMs } : {}
    return { ...right, name, ...(account === undefined ? {} : { account }), ...login, isGood }
  }

  /**
   * Makes the tokens of a caller worthless, since they may have lost rights. Whoever still has theirs gets another token. With the owner of a token,
   * such as `alice` of `alice/billing`, all tokens of that owner are meant, and with `oidc` all people of the company's login.
   */
  revokeForPrincipal(name: string): void {
    this.#end(`of ${name}`)
  }

  /** Makes the tokens for a stream or a scope worthless, since another one may get its name. */
  revokeForResource(resource: string): void {
    this.#end(resource)
  }

  #end(whose: string): void {
    const nowMs = this.#host.clock.monotonicMs()
    for (const [before, { atMs }] of this.#ended) {
      if (nowMs - atMs < 2 * PERIOD_MS) break
      this.#ended.delete(before)
    }
    this.#ends++
    this.#ended.delete(whose)
    this.#ended.set(whose, { upTo: this.#seq, atMs: nowMs })
    if (this.#ended.size <= ENDED_MAX) return
    // Whoever deletes streams all day harms only those who use the same scope.
    const byScope = Map.groupBy(this.#ended.keys(), (name) => /^(prn::\/scope:[^/]+)\//.exec(name)?.[1])
    byScope.delete(undefined)
    const [largest] = [...byScope].toSorted(([, one], [, other]) => other.length - one.length)
    if (largest?.[0] !== undefined) {
      const [scope, names] = largest
      for (const name of [...names, scope]) this.#ended.delete(name)
      this.#ended.set(scope, { upTo: this.#seq, atMs: nowMs })
    }
    if (this.#ended.size <= ENDED_MAX) return
    this.#endedUpTo = this.#seq
    this.#ended.clear()
  }

  /** Every second it is asked for each writer and each read, of which there may be hundreds of thousands. */
  #isGoodWhile(token: { name: string; resource: string; seq: number; endsAtMs: number }): () => boolean {
    let knownEnds: number | undefined
    let isEnded = false
    return () => {
      if (knownEnds !== this.#ends) isEnded ||= this.#isEnded(token)
      knownEnds = this.#ends
      return !isEnded && this.#host.clock.monotonicMs() < token.endsAtMs
    }
  }

  #isEnded({ name, resource, seq }: { name: string; resource: string; seq: number }): boolean {
    if (seq <= this.#endedUpTo) return true
    const scope = resource.slice(0, resource.lastIndexOf('/'))
    const all = [resource, scope, `of ${name}`, `of ${parentOf(name)}`]
    return all.some((whose) => seq <= (this.#ended.get(whose)?.upTo ?? 0))
  }
}

function sign({ secret }: Key, text: string): string {
  return createHmac('sha512', secret).update(text).digest('base64url')
}

function encode(part: object): string {
  return Buffer.from(JSON.stringify(part)).toString('base64url')
}
