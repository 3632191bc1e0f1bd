/** The public keys with which a company's login signs its tokens, as it publishes them (OpenID Connect Discovery). */
import { createLocalJWKSet, type JSONWebKeySet } from 'jose'
import type { Clock, Timer } from '../base/host.ts'
import { pause } from '../base/waiting.ts'

/** Keys that are older are read again, since one may have been withdrawn. */
const FRESH_MS = 10 * 60_000
/** However many tokens name keys that nobody knows, the issuer is not asked more often. Whoever has a new key may have to wait for so long. */
const EACH_MS = 5000

export interface IssuerKeysOptions {
  readonly clock: Clock
  /** Its address, which is also its name in tokens. */
  readonly issuer: string
  readonly fetchJson: (url: string, signal: AbortSignal) => Promise<unknown>
  /** The issuer cannot be asked, and could be before. */
  readonly onFailure: (error: Error) => void
}

/** Two are the same object if they have the same keys. */
export interface KeySet {
  readonly text: string
  readonly find: ReturnType<typeof createLocalJWKSet>
}

export class IssuerKeys {
  readonly #options: IssuerKeysOptions
  readonly #closing = new AbortController()
  #known: KeySet | undefined
  #hasFailed = false
  #timer: Timer | undefined
  #renewing: Promise<KeySet | undefined> | undefined
  /** When the issuer was asked last. */
  #askedMs = Number.NEGATIVE_INFINITY

  constructor(options: IssuerKeysOptions) {
    this.#options = options
  }

  /** What was read last, however long the issuer has not answered since. Undefined: nothing yet. */
  known(): KeySet | undefined {
    return this.#known
  }

  /** Asks the issuer as soon as it may be asked, once for all who wait. Resolves with undefined if it does not answer as it should. */
  renew(): Promise<KeySet | undefined> {
    this.#renewing ??= this.#renew().finally(() => {
      this.#renewing = undefined
    })
    return this.#renewing
  }

  close(): void {
    this.#closing.abort()
    this.#timer?.cancel()
  }

  async #renew(): Promise<KeySet | undefined> {
    const { clock, onFailure } = this.#options
    const waitMs = this.#askedMs + EACH_MS - clock.monotonicMs()
    if (waitMs > 0) await pause(clock, waitMs, this.#closing.signal, { weak: true })
    if (this.#closing.signal.aborted) return undefined
    this.#askedMs = clock.monotonicMs()
    this.#timer?.cancel()
    // Not only when a token comes: that one would be checked with the old keys.
    this.#timer = clock.setTimer(FRESH_MS, () => void this.renew(), { weak: true })
    try {
      const keys = await this.#read()
      const text = JSON.stringify(keys)
      if (text !== this.#known?.text) this.#known = { text, find: createLocalJWKSet(keys) }
      this.#hasFailed = false
      return this.#known
    } catch (error) {
      if (!this.#hasFailed && !this.#closing.signal.aborted) onFailure(error as Error)
      this.#hasFailed = true
      return undefined
    }
  }

  async #read(): Promise<JSONWebKeySet> {
    const { issuer, fetchJson } = this.#options
    const { signal } = this.#closing
    const url = `${issuer.replace(/\/$/, '')}/.well-known/openid-configuration`
    const found = (await fetchJson(url, signal)) as { issuer?: unknown; jwks_uri?: unknown } | null
    if (found?.issuer !== issuer)
      throw new Error(`${url} is about the issuer ${String(found?.issuer)}, not ${issuer}`)
    const { jwks_uri: keys } = found
    if (typeof keys !== 'string') throw new Error(`${url} does not say where the keys are`)
    // Whoever could alter them on their way could be anybody.
    if (issuer.startsWith('https:') && !keys.startsWith('https:'))
      throw new Error(`${url} says that the keys are at ${keys}, which is not encrypted`)
    return (await fetchJson(keys, signal)) as JSONWebKeySet
  }
}
