/** What a segment store has to know of the delegation tokens that clients get from the controller. */
import type { Right } from './resources.ts'

/** What a token allows. */
export interface Claim extends Right {
  /** Who got the token. */
  readonly name: string
  /** See `Identity`. */
  readonly account?: string
  /** Whether what proved who they are has run out, which may be long after this token has. Absent if it does not run out. */
  hasLoginEnded?(): boolean
  /** False once the token has run out, or was made worthless before. */
  isGood(): boolean
}

export interface TokenCheck {
  /** False while everybody may do everything. */
  readonly areNeeded: boolean
  /** `ended` if the controller would have given out a token like this: its client should ask for another one. */
  check(token: string): Claim | 'ended' | 'refused'
}

/** What a client was not allowed to do, or has changed. */
export interface AuditedRequest {
  /** Undefined if the client has shown no token that was ever given out. */
  readonly who: string | undefined
  /** See `Identity`. */
  readonly account?: string | undefined
  readonly call: string
  readonly resource: string
  /** `unknown`: something may have changed, although the caller was not told of a success. */
  readonly outcome: 'refused' | 'done' | 'failed' | 'unknown'
}
