/** What a stream's record holds for `expireAfterMs`, and how its writes reach expiry/expirer.ts. */
import type { ExpiryObstacle } from '../../protocol/admin/policy.ts'
import type { StreamRecord } from './lifecycle.ts'
import type { StreamKey } from './streams.ts'
import type { ReadByAll } from './subscribers.ts'

export const EXPIRING_TABLE = '_system/_tables/expiring-streams'

/** Both times are in store time. */
export interface ExpiryRecord {
  /** The period starts no earlier: when the setting took effect, or the last write to a segment that was truncated away. */
  readonly sinceMs: number
  /** The next check. `EXPIRING_TABLE` has an entry with this time. */
  readonly dueMs: number
  /** What kept the stream at its last check, although its period was over. */
  readonly obstacle?: ExpiryObstacle | undefined
}

export interface ExpiryHooks {
  /** Called under the stream's lock, before each change. Resolves with the record to store instead of `next`. */
  prepare(key: StreamKey, before: StreamRecord | undefined, next: StreamRecord): Promise<StreamRecord>
  /** Called without the lock, after a change that has replaced or removed this `expiry`. Never rejects. */
  release(key: StreamKey, expiry: ExpiryRecord): Promise<void>
  /** Decides the state `expiring`, under the stream's lock. True deletes the stream. Never rejects. */
  confirm(key: StreamKey, record: StreamRecord, readByAll: () => Promise<ReadByAll>): Promise<boolean>
}

/** Why a stream with `expireAfterMs` does not expire, as far as its record knows. */
export function obstacleOf({ settings, mirror, expiry }: StreamRecord): ExpiryObstacle | undefined {
  if (settings.expireAfterMs === undefined) return undefined
  if (mirror !== undefined) return 'mirror'
  return settings.isProtected ? 'protected' : expiry?.obstacle
}

/** `expireAfterMs`, unless the stream needs no checks until its record changes. */
export function periodInForce({ settings, mirror, state }: StreamRecord): number | undefined {
  const isSuspended = mirror !== undefined || settings.isProtected || state.kind === 'deleting'
  return isSuspended || settings.expireAfterMs === undefined ? undefined : Number(settings.expireAfterMs)
}
