/** The JSON of the HTTP API. */
import type { MirrorStatus } from '../../../../src/protocol/admin/mirror-health.ts'
import type { ExpiryObstacle, StreamPolicy } from '../../../../src/protocol/admin/policy.ts'

export { RECENT_MAX, TICK_MS } from '../../../../src/protocol/admin/activity.ts'
export type * from '../../../../src/protocol/admin/activity.ts'
export type * from '../../../../src/protocol/admin/aliases.ts'
export type * from '../../../../src/protocol/admin/cluster-status.ts'
export { grantNameOfId } from '../../../../src/protocol/kafka/group-name.ts'
export { parseValue, stringifyValue } from '../../../../src/protocol/json-values.ts'
export { unescaped } from '../../../../src/protocol/stored-names.ts'
export { withSegmentNumbers } from '../../../../src/protocol/admin/segment-numbers.ts'
export { healthOf, REMEDIES } from '../../../../src/protocol/admin/mirror-health.ts'
export type * from '../../../../src/protocol/admin/mirror-health.ts'
export { EXPIRY_OBSTACLES } from '../../../../src/protocol/admin/policy.ts'
export type * from '../../../../src/protocol/admin/policy.ts'
export { QUEUE_HISTORY, type QueueSample } from '../../../../src/protocol/admin/queue-history.ts'
export type { RedriveCounts } from '../../../../src/protocol/admin/queue-operations.ts'
export type * from '../../../../src/protocol/admin/queue-views.ts'
export type { JobStatus } from '../../../../src/protocol/admin/queues.ts'
export type * from '../../../../src/protocol/admin/resource-views.ts'
export { withGaps } from '../../../../src/protocol/admin/samples.ts'
export type { ScheduleView } from '../../../../src/protocol/admin/schedules.ts'
export type * from '../../../../src/protocol/admin/sets.ts'
export type * from '../../../../src/protocol/admin/stream-history.ts'
export type * from '../../../../src/protocol/admin/tenants.ts'
export type {
  Grant,
  NewPassword,
  NewToken,
  NewUser,
  TokenInfo,
  UserInfo,
} from '../../../../src/protocol/admin/users.ts'

/** One page of a list. Pass `next` as `after`. */
export interface Listed<T> {
  readonly items: readonly T[]
  readonly next?: string
}

export interface KeyRange {
  readonly low: number
  readonly high: number
}

export interface StreamInfo {
  /** `scope/stream` */
  readonly name: string
  readonly sealed: boolean
  readonly continuedIn?: string
  readonly mirror?: MirrorStatus
  readonly head: string
  readonly tail: string
  readonly bytes: number
  readonly tiers?: { readonly local: number; readonly archived: number; readonly waiting: number }
  readonly events: number
  readonly oldest?: string
  readonly createdAt: string
  readonly lastWriteAt?: string
  readonly expiryBlockedBy?: ExpiryObstacle
  readonly heldByQueue?: string
  readonly watermark?: { readonly time: string; readonly writer?: string }
  readonly damaged: readonly string[]
  readonly policy: StreamPolicy
  readonly topology: {
    readonly epoch: number
    readonly segments: readonly { readonly id: string; readonly range: KeyRange }[]
  }
}
