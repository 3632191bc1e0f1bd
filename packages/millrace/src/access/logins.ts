/** Knows who calls, by the file of users. */
import type { Address, Host } from '../base/host.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import type { IdentityProvider, Identity, OpenLogins } from './identity.ts'
import { type BasicCredentials, PasswordChecks } from './password-checks.ts'
import { NO_PASSWORD } from './password-hash.ts'
import { digestOfToken } from './tokens.ts'
import {
  changedBetween,
  identityOf,
  identityOfOidcUser,
  identityOfToken,
  NO_USERS,
  ownerOf,
  parseUsers,
} from './users.ts'
import { WatchedFile } from './watched-file.ts'

/** Nobody has a name or a password that is longer. */
const HEADER_LENGTH_MAX = 4096

export type LoginEvent =
  | Refusal
  /** The file of users has changed, and is in force. */
  | { readonly kind: 'users-changed'; readonly users: number }
  /** The file of users has changed, but cannot be used. What was in force before still is. */
  | { readonly kind: 'users-failed'; readonly error: Error }

export interface Refusal {
  readonly kind: 'refused'
  /** Who the caller claimed to be, if that could be read. It may hold any characters. */
  readonly user: string | undefined
  readonly from: Address | undefined
  /** `ended`: the time of a token is over, or its owner is gone. `busy`: too many passwords are being checked. `unreachable`: the company's login is. */
  readonly reason: 'wrong' | 'ended' | 'busy' | 'unreachable'
  /** More about a token of the company's login, for the operator. */
  readonly detail?: string | undefined
}

export interface LoginsOptions {
  readonly host: Host
  /** The path of the file of users. */
  readonly file: string
  /** The company's login. With it everybody is asked who they are, even if there are no users. */
  readonly provider?: IdentityProvider | undefined
  /** Called after every change that took effect, so that those who are gone lose what they were given. */
  readonly onChange?: (names: readonly string[]) => void
  readonly onEvent?: (event: LoginEvent) => void
  /** The file has come while the server runs, and is taken like any other change. */
  readonly isLate?: boolean
}

/** Rejects with `UsersError` if the file has a wrong line, and with `DiskError` if there is one that cannot be read, unless it is late. */
export async function openLogins(options: LoginsOptions): Promise<OpenLogins> {
  const logins = new FileLogins(options)
  await logins.open()
  return logins
}

class FileLogins implements OpenLogins {
  readonly #options: LoginsOptions
  readonly #file: WatchedFile
  readonly #checks: PasswordChecks
  #users = NO_USERS
  #isAuthEnabled = false

  constructor(options: LoginsOptions) {
    const { host, file: path, onEvent } = options
    this.#options = options
    this.#isAuthEnabled = options.provider !== undefined
    this.#checks = new PasswordChecks(host, () => this.#users.byName)
    this.#file = new WatchedFile({
      host,
      path,
      onChange: (text) => this.#change(text),
      onFailure: (error) => onEvent?.({ kind: 'users-failed', error }),
    })
  }

  get isAuthEnabled(): boolean {
    return this.#isAuthEnabled
  }

  async open(): Promise<void> {
    if (this.#options.isLate === true) return this.#file.openAsNew()
    const text = await this.#file.open()
    try {
      this.#use(text)
    } catch (error) {
      this.close()
      throw error
    }
  }

  close(): void {
    this.#file.close()
    this.#checks.close()
    this.#options.provider?.close()
  }

  async refresh(): Promise<void> {
    await this.#file.refresh()
  }

  async identify(
    authorization: string | undefined,
    from: Address | undefined,
    peer?: string,
    signal?: AbortSignal,
  ): Promise<Identity | undefined> {
    if (!this.#isAuthEnabled) return undefined
    if (authorization === undefined) {
      const user = this.#users.byName.get(peer ?? '')
      // The authority may not know who has a password here, and give somebody else the same name.
      return user?.password !== NO_PASSWORD ? undefined : identityOf(user)
    }
    const token = BEARER.exec(authorization)?.[1]
    if (token !== undefined) return this.#identifyToken(token, from)
    const { provider } = this.#options
    const webToken = WEB_TOKEN.exec(authorization)?.[1]
    if (provider !== undefined && webToken !== undefined) {
      const oidcUser = await provider.find(webToken)
      if ('reason' in oidcUser) return this.#refuse({ user: undefined, from, ...oidcUser })
      return identityOfOidcUser(oidcUser, this.#users)
    }
    const claim = parseBasic(authorization)
    const user = claim === undefined ? 'wrong' : await this.#checks.userOf(claim, from, signal)
    if (typeof user === 'object') return identityOf(user)
    return this.#refuse({ user: claim?.name, from, reason: user })
  }

  /** Nobody can guess a token, so it costs a digest only, and attempts are not counted. */
  #identifyToken(secret: string, from: Address | undefined): Identity {
    const { byName, tokens } = this.#users
    const token = tokens.get(digestOfToken(secret) ?? '')
    if (token === undefined) return this.#refuse({ user: undefined, from, reason: 'wrong' })
    const owner = byName.get(ownerOf(token.name) ?? '')
    const { untilMs = Number.POSITIVE_INFINITY } = token.key
    if (owner === undefined || this.#options.host.clock.now() >= untilMs)
      return this.#refuse({ user: token.name, from, reason: 'ended' })
    return identityOfToken(token, owner)
  }

  #refuse(refusal: Omit<Refusal, 'kind'>): never {
    this.#options.onEvent?.({ kind: 'refused', ...refusal })
    throw REFUSALS[refusal.reason]()
  }

  #change(text: string | undefined): void {
    const { onChange, onEvent } = this.#options
    const before = this.#users
    try {
      this.#use(text)
    } catch (error) {
      return onEvent?.({ kind: 'users-failed', error: error as Error })
    }
    onEvent?.({ kind: 'users-changed', users: this.#users.byName.size })
    onChange?.(changedBetween(before, this.#users))
  }

  /** Once there has been a file, nobody gets in without a password, whatever becomes of the file: only a restart can open the server again. */
  #use(text: string | undefined): void {
    this.#users = text === undefined ? NO_USERS : parseUsers(text, this.#options.file)
    this.#isAuthEnabled ||= text !== undefined
  }
}

const REFUSALS: { readonly [R in Refusal['reason']]: () => ControllerError } = {
  wrong: () => new ControllerError('unauthenticated', 'The name, the password or the token is wrong'),
  ended: () => new ControllerError('unauthenticated', 'The token has ended'),
  // Clients try again.
  busy: () => new ControllerError('unavailable', 'Too many passwords are being checked'),
  unreachable: () => new ControllerError('unavailable', 'The login that has made the token does not answer'),
}

const BEARER = /^bearer +([\w-]+)$/i
const WEB_TOKEN = /^bearer +([\w-]+\.[\w-]+\.[\w-]+)$/i
const BASIC = /^basic +((?:[a-z\d+/]{4})*(?:[a-z\d+/]{2,3}={0,2})?)$/i

/** Undefined if the header has another form, or is too long. */
function parseBasic(authorization: string): BasicCredentials | undefined {
  if (authorization.length > HEADER_LENGTH_MAX) return undefined
  const [, encoded] = BASIC.exec(authorization) ?? []
  if (encoded === undefined) return undefined
  const text = Buffer.from(encoded, 'base64').toString()
  const colon = text.indexOf(':')
  return colon < 0 ? undefined : { name: text.slice(0, colon), password: text.slice(colon + 1) }
}
