/**
 * Decides what a client outside this process may do. Nobody reaches the system scope with the controller's tables. Where access is controlled, each request
 * shows a token for what it wants.
 */
import { showRight } from '../../protocol/access/access-list.ts'
import type { AuditedRequest, Claim, TokenCheck } from '../../protocol/access/claims.ts'
import { accountOf, isConcerned } from '../../protocol/access/identity.ts'
import { EVERYTHING, includes, type Right } from '../../protocol/access/resources.ts'
import { changesStream, needsToken, rightsOfRequest, segmentsOf } from '../../protocol/access/rights.ts'
import { SYSTEM_SCOPE } from '../../protocol/names.ts'
import type { AnyMessage } from '../../protocol/wire/commands.ts'

/** Codes of `auth-token-check-failed`. After the second one, clients ask for another token and try again. */
const REFUSED = 0
const ENDED = 1

const CHANGES_MADE: ReadonlySet<AnyMessage['kind']> = new Set([
  'segment-created',
  'segment-sealed',
  'segment-truncated',
  'segment-deleted',
  'segment-policy-updated',
  'segments-merged',
  'segments-batch-merged',
])

export class Authorizer {
  /** Undefined: whoever reaches the connection may do everything else. */
  readonly #tokens: TokenCheck | undefined
  /** That of the request in hand. */
  #claim: Claim | undefined
  #user: string | undefined
  /** The last good token of `#user`, for whom the connection counts; undefined again when they may have lost their rights. */
  #proof: Claim | undefined
  readonly #onAudit: ((request: AuditedRequest) => void) | undefined
  #onKnown: ((user?: string) => void) | undefined
  readonly #isOpen = (): boolean => this.#tokens?.areNeeded !== true

  /** `onKnown` is called as soon as the client has shown a good token, or when it need not. */
  constructor(
    tokens?: TokenCheck,
    onAudit?: (request: AuditedRequest) => void,
    onKnown?: (user?: string) => void,
  ) {
    this.#tokens = tokens
    this.#onAudit = onAudit
    if (this.#isOpen()) onKnown?.()
    else this.#onKnown = onKnown
  }

  /** Whether the client has never shown a good token where it has to. */
  get isOfStranger(): boolean {
    return this.#user === undefined && !this.#isOpen()
  }

  /** Whether the client has shown no good token since it may have lost its rights. */
  get isInDoubt(): boolean {
    return this.#proof === undefined && !this.#isOpen()
  }

  /** To be called every second, also if no rights have changed: a login may have ended. */
  review(names: ReadonlySet<string>): void {
    if (isConcerned(this.#proof?.name, names) || this.#proof?.hasLoginEnded?.() === true)
      this.#proof = undefined
  }

  /** Whose token the client has shown first. */
  get user(): string | undefined {
    return this.#user
  }

  /** Whether a request is allowed, by the fields up to its token. */
  admits(head: AnyMessage): boolean {
    return this.#refusalOf(head, () => undefined) === undefined
  }

  /** The reply to a request that is not allowed; undefined for any other message. */
  refusalOf(message: AnyMessage): AnyMessage | undefined {
    return this.#refusalOf(message, this.#onAudit)
  }

  #refusalOf(
    message: AnyMessage,
    onAudit: ((request: AuditedRequest) => void) | undefined,
  ): AnyMessage | undefined {
    if (!needsToken(message)) return undefined
    const { requestId, delegationToken } = message
    const refusal = (errorCode: number, serverStackTrace: string): AnyMessage => ({
      kind: 'auth-token-check-failed',
      requestId,
      serverStackTrace,
      errorCode,
    })
    if (segmentsOf(message).some(isOfSystem)) {
      const resource = `${EVERYTHING}scope:${SYSTEM_SCOPE}`
      onAudit?.({ ...callerOf(this.#proof), call: message.kind, resource, outcome: 'refused' })
      return refusal(REFUSED, 'The system scope belongs to the server')
    }
    this.#claim = undefined
    if (this.#isOpen()) return undefined
    const claim = this.#claimOf(delegationToken)
    if (claim === 'ended') return refusal(ENDED, 'The token has ended')
    const missing = firstMissing(rightsOfRequest(message), claim)
    if (missing === undefined) return undefined
    const { resource } = missing
    onAudit?.({
      ...callerOf(claim === 'refused' ? undefined : claim),
      call: message.kind,
      resource,
      outcome: 'refused',
    })
    return refusal(REFUSED, `it does not have the right to ${showRight(missing)}`)
  }

  /** Hears the answer to a request that was allowed. Whoever may write can also destroy events here, without asking the controller. */
  noteAnswer(message: AnyMessage, answer: AnyMessage): void {
    const isDone = CHANGES_MADE.has(answer.kind)
    // The merges before the one that failed are made.
    if (!isDone && message.kind !== 'merge-segments-batch') return
    if (!needsToken(message) || !changesStream(message)) return
    const [right] = rightsOfRequest(message)
    const outcome = isDone ? 'done' : 'unknown'
    this.#onAudit?.({
      ...callerOf(this.#claim),
      call: message.kind,
      resource: right?.resource ?? '',
      outcome,
    })
  }

  /** Tells a writer or a read that was admitted with this token whether it may go on. */
  stillAuthorized(token: string): () => boolean {
    if (this.#isOpen()) return this.#isOpen
    const claim = this.#claimOf(token)
    return typeof claim === 'string' ? () => false : claim.isGood
  }

  #claimOf(token: string): Claim | 'ended' | 'refused' {
    const claim = this.#tokens?.check(token) ?? 'refused'
    if (typeof claim === 'string') return claim
    this.#claim = claim
    if (this.#user === undefined) this.#onKnown?.(accountOf(claim))
    this.#user ??= accountOf(claim)
    if (this.#user === accountOf(claim)) this.#proof = claim
    return claim
  }
}

function callerOf(claim: Claim | undefined): Pick<AuditedRequest, 'who' | 'account'> {
  return { who: claim?.name, ...(claim?.account === undefined ? {} : { account: claim.account }) }
}

function isOfSystem(segment: string): boolean {
  return segment === SYSTEM_SCOPE || segment.startsWith(`${SYSTEM_SCOPE}/`)
}

function firstMissing(needed: Iterable<Right>, claim: Claim | 'refused'): Right | undefined {
  for (const right of needed) if (claim === 'refused' || !allows(claim, right)) return right
  return undefined
}

function allows(claim: Claim, { resource, permission }: Right): boolean {
  return claim.resource === resource && includes(claim.permission, permission)
}
