/** Finds out who calls. */
import type { Identify } from '../protocol/controller/service.ts'

export type { Identity } from '../protocol/access/identity.ts'

export interface Logins {
  /** False while there are no users: then nobody is asked who they are, and everybody may do everything. */
  readonly isAuthEnabled: boolean
  /**
   * `authorization` is the header of a call, such as `Basic YWxpY2U6c2VjcmV0`, and `from` the other end of its connection. Without a header, the name in the
   * client's certificate tells who it is. Resolves with undefined if there is no such user. Rejects with a `ControllerError` `unauthenticated` if the header is
   * wrong, which says neither why nor whether there is such a user, or with `unavailable` if the client should try again: so many others are being checked, or
   * the company's login does not answer.
   */
  readonly identify: Identify
}

export interface OpenLogins extends Logins {
  /** Resolves when every change that was made before is in force. */
  refresh(): Promise<void>
  close(): void
}

/** Whom the company's login knows. */
export interface OidcUser {
  /** For people to read. Somebody else may have it, too. */
  readonly name: string
  /** Only theirs, and never another one. */
  readonly subject: string
  readonly groups: readonly string[]
  /** When the token ends, by the wall clock of this machine. */
  readonly untilMs: number
}

/** Why somebody is not known. */
export interface TokenRejection {
  /** `unreachable`: the issuer does not answer, and without it nobody can tell. */
  readonly reason: 'wrong' | 'ended' | 'unreachable'
  /** For the operator. */
  readonly detail?: string
}

/** A company's login. */
export interface IdentityProvider {
  /** Whose token this is. */
  find(token: string): Promise<OidcUser | TokenRejection>
  close(): void
}
