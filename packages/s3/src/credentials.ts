/** Keeps credentials current. The SDK alone reads its files once, and keeps credentials without an expiry forever. */
import { setTimeout } from 'node:timers/promises'

export interface Identity {
  readonly accessKeyId: string
  readonly secretAccessKey: string
  readonly sessionToken?: string
  readonly expiration?: Date
}

const RELOAD_MS = 60_000
const BEFORE_EXPIRY_MS = 300_000
/** Enough to read a file. A slower source must not hold up requests while their credentials are valid. */
const RELOAD_WAIT_MS = 50
/** The least time between two loads that failures cause, which spares STS during an outage. */
const RENEW_MS = 2000
const LOAD_MS_MAX = 60_000

export class Credentials {
  readonly #source: () => Promise<Identity>
  #current: Identity | undefined
  #loading: Promise<Identity> | undefined
  #loadedMs = 0
  #renewal: { readonly result: Promise<Identity>; readonly atMs: number } | undefined

  /** `source` must not cache. */
  constructor(source: () => Promise<Identity>) {
    this.#source = source
  }

  /** Rejects if there are no unexpired credentials, and the source fails. */
  async get(): Promise<Identity> {
    if (this.#current === undefined) return this.#load()
    const { expiration } = this.#current
    const leftMs = expiration === undefined ? BEFORE_EXPIRY_MS : expiration.getTime() - Date.now()
    if (leftMs <= 0) return this.#renew()
    if (leftMs <= BEFORE_EXPIRY_MS && ageOf(this.#loadedMs) >= RELOAD_MS)
      await Promise.race([this.#load().catch(() => undefined), setTimeout(RELOAD_WAIT_MS)])
    return this.#current
  }

  /** Call after the server has refused credentials. Resolves with whether there are others now. */
  async replace(refused: Identity): Promise<boolean> {
    if (isSame(this.#current!, refused)) await this.#renew().catch(() => undefined)
    return !isSame(this.#current!, refused)
  }

  #renew(): Promise<Identity> {
    if (this.#renewal === undefined || ageOf(this.#renewal.atMs) >= RENEW_MS)
      this.#renewal = { result: this.#load(), atMs: Date.now() }
    return this.#renewal.result
  }

  #load(): Promise<Identity> {
    this.#loadedMs = Date.now()
    this.#loading ??= Promise.race([this.#source(), timeOut()])
      .then(
        (identity) => {
          this.#current = identity
          return identity
        },
        (cause: Error) => {
          const error = new Error(`no credentials (${cause.message.trim()})`, { cause })
          throw Object.assign(error, { name: 'NoCredentials' })
        },
      )
      .finally(() => {
        this.#loading = undefined
      })
    return this.#loading
  }
}

/** A `credential_process` that hangs must not block all later loads. */
async function timeOut(): Promise<never> {
  await setTimeout(LOAD_MS_MAX, undefined, { ref: false })
  throw new Error(`their source did not answer within ${LOAD_MS_MAX / 1000} s`)
}

/** A clock that steps back must not delay a load. */
function ageOf(ms: number): number {
  return Math.abs(Date.now() - ms)
}

function isSame(a: Identity, b: Identity): boolean {
  return (
    a.accessKeyId === b.accessKeyId &&
    a.secretAccessKey === b.secretAccessKey &&
    a.sessionToken === b.sessionToken
  )
}
