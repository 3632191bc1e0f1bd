/** What a front end needs from its server. */
import type { ScramKeys, ScramMechanism } from '../access/scram.ts'
import type { UserAdmin } from '../access/users/admin.ts'
import type { AdmissionControl } from '../admission/control.ts'
import type { Address, Host } from '../base/host.ts'
import type { ObjectStore } from '../base/object-store.ts'
import type { AuditedRequest } from '../protocol/access/claims.ts'
import type { Identity } from '../protocol/access/identity.ts'
import type { UserReference } from '../protocol/access/user-reference.ts'
import type { Right } from '../protocol/access/resources.ts'
import type { ArchivedChunk } from '../protocol/segment/archived-chunk.ts'
import type { ControllerService, Identify } from '../protocol/controller/service.ts'
import type { StreamName } from '../protocol/names.ts'
import type { Arrivals, ArrivalsQuery } from '../protocol/admin/stream-history.ts'

export interface Backend {
  /**
   * Its connections to segment stores are authorized like those of any client, but are not charged to admission
   * control. The front end charges the flows of its own clients instead.
   */
  readonly host: Host
  /** Public, in hexadecimal. All nodes of a cluster have the same. */
  readonly storeId: string
  readonly admission: AdmissionControl
  /** Authorizes and audits each call by the `identity` of its context. */
  readonly controller: ControllerService
  readonly identify: Identify
  readonly requiresLogin: () => boolean
  /** Whether a partition keeps this node out of its cluster. Clients must then use another node. */
  readonly isIsolated: () => boolean
  /**
   * Issues a token that `identify` accepts on every node, with the current rights of this user or API token. It ends after
   * 12 hours, with the identity, or when its password is replaced. Call it right after `identify`.
   */
  readonly openSession: (identity: Identity) => Promise<{ token: string; untilMs: number }>
  /** Does not reveal whether the user exists. Undefined on a server without users. */
  readonly scramKeys: (mechanism: ScramMechanism, name: string) => ScramKeys | undefined
  /** The listener gets the principals whose entries have changed. It is also called when authentication is turned on. */
  readonly watchUsers: (listener: (names: ReadonlySet<string>) => void) => void
  /** Records an administrative request that has not gone through `controller`. */
  readonly audit: (caller: Caller, request: Pick<AuditedRequest, 'call' | 'resource' | 'outcome'>) => void
  /**
   * For a request that needs a right without calling the controller or a segment store. Audits a refusal.
   *
   * @throws `ControllerError` with code `unauthenticated` or `permission-denied`.
   */
  readonly authorize: (caller: Caller, call: string, right?: Right) => void
  /** Undefined if the store has no archive. It checks no rights. */
  readonly archive:
    | {
        readonly store: Pick<ObjectStore, 'sign'>
        /** The first few chunks that end after the offset, ascending. Rejects with `data-loss` if the container is corrupt. */
        chunksOf(segment: string, after: number, signal: AbortSignal): Promise<readonly ArchivedChunk[]>
      }
    | undefined
  /** Answers in the order of the queries, with one call per container. It checks no rights. */
  readonly arrivals: (queries: readonly ArrivalsQuery[], signal: AbortSignal) => Promise<Arrivals[]>
  /** Whether the stream has been used as a topic. It does not load the Kafka broker, and checks no rights. */
  readonly isTopic: (name: StreamName) => Promise<boolean>
  /**
   * The streams of an alias or a set. `any` gives all that a call can reach, and none for any other name. `heads` gives those
   * where readers begin. It checks no rights.
   */
  readonly streamsOf: (name: StreamName, which: 'any' | 'heads') => Promise<readonly string[]>
  /** The users of the users file, without API tokens and OIDC groups. It checks no rights. */
  readonly users: () => readonly Identity[]
  /** With the rights that it has now. An OIDC user keeps the groups that it had. Undefined if it was removed. */
  readonly findUser: (user: UserReference) => Identity | undefined
  /** Lists and changes users. Throws `failed-precondition` while authentication is off. */
  readonly userAdmin: () => UserAdmin
  /** Reports a request that failed through no fault of the client. */
  readonly onFailure: (failure: { rpc: string; error: unknown }) => void
}

/** A client of a front end, with what it presented. */
export interface Caller {
  /** Undefined without credentials, and on a server without authentication. */
  readonly identity: Identity | undefined
  /** The arguments of `Identify`. */
  readonly authorization: string | undefined
  readonly peer: string | undefined
  readonly remoteAddress: Address | undefined
}
