/** The client on whose behalf a front end or the broker acts, and the checks of its rights. */
import type { Address } from '../base/host.ts'
import type { AuditedRequest } from '../protocol/access/claims.ts'
import type { Identity } from '../protocol/access/identity.ts'
import type { Right } from '../protocol/access/resources.ts'
import type { UserReference } from '../protocol/access/user-reference.ts'
import type { ControllerService } from '../protocol/controller/service.ts'

/** A client of a front end, with what it presented. */
export interface Caller {
  /** Undefined without credentials, and on a server without authentication. */
  readonly identity: Identity | undefined
  /** The arguments of `Identify`. */
  readonly authorization: string | undefined
  readonly peer: string | undefined
  readonly remoteAddress: Address | undefined
}

/** The part of a server that authorizes and audits the requests of a `Caller`. */
export interface CallerBackend {
  /** Authorizes and audits each call by the `identity` of its context. */
  readonly controller: ControllerService
  readonly requiresLogin: () => boolean
  /** Records an administrative request that has not gone through `controller`. */
  readonly audit: (caller: Caller, request: Pick<AuditedRequest, 'call' | 'resource' | 'outcome'>) => void
  /**
   * For a request that needs a right without calling the controller or a segment store. Audits a refusal.
   *
   * @throws `ControllerError` with code `unauthenticated` or `permission-denied`.
   */
  readonly authorize: (caller: Caller, call: string, right?: Right) => void
  /** With the rights that it has now. An OIDC user keeps the groups that it had. Undefined if it was removed. */
  readonly findUser: (user: UserReference) => Identity | undefined
}
