/** A scope's quota and weight: how they change, and what they allow. Pure functions. */
import { ControllerError } from '../../protocol/controller/service.ts'
import type {
  Quota,
  ScopeRules,
  ScopeSettings,
  ScopeUpdate,
  SoftLimit,
  StoredBytes,
} from '../../protocol/admin/tenants.ts'

/** Part of the scope's record. */
export interface TenantRecord extends ScopeSettings {
  /** The start of each running grace period, in store time. */
  readonly exceededSinceMs: { readonly [Limit in SoftLimit]?: number }
}

/** See `ScopeRecord`. */
export interface TenantScope {
  readonly state: { readonly kind: 'creating' | 'active' | 'deleting' | 'deleted' }
  readonly tenant?: TenantRecord
}

export const NO_SETTINGS: TenantRecord = { quota: {}, weight: 1, exceededSinceMs: {} }

export const SOFT_LIMITS: readonly SoftLimit[] = ['bytes', 'streams', 'segments']

const WEIGHT_MAX = 1000

/** A scope over its quota may have this much metadata, and as much state of queues. A group compacts its state at about 0.5 MiB. */
const ALLOWANCE = { bytes: 16 * 1024 * 1024, shareOfQuota: 0.1 }

/** Open windows may exceed the quota by this much, whatever else the scope stores. */
const WINDOWS_EXCESS_BYTES = 16 * 1024 * 1024

/** The lowest value of each field. A rate of 0 would delay a client for ever. */
const QUOTA_MIN: Readonly<Record<keyof Quota, number>> = {
  bytes: 0,
  streams: 0,
  segments: 0,
  graceMs: 0,
  writeBytesPerSecond: 1,
  readBytesPerSecond: 1,
  guaranteedBytesPerSecond: 0,
  retentionBytesMax: 1,
}

/** Throws `invalid-argument`. */
export function updated(before: TenantRecord, update: ScopeUpdate): TenantRecord {
  if (update.quota !== undefined && typeof update.quota !== 'object') throw invalid('quota must be an object')
  const quota: Record<string, number> = update.quota === null ? {} : { ...before.quota }
  for (const [name, value] of Object.entries(update.quota ?? {})) {
    if (!Object.hasOwn(QUOTA_MIN, name))
      throw invalid(`A quota has no field '${name}'. Use ${Object.keys(QUOTA_MIN).join(', ')}`)
    if (value === null) delete quota[name]
    else if (value !== undefined)
      quota[name] = integer(`quota.${name}`, value, QUOTA_MIN[name as keyof Quota])
  }
  const weight = update.weight === undefined ? before.weight : (update.weight ?? NO_SETTINGS.weight)
  if (integer('weight', weight, 1) > WEIGHT_MAX) throw invalid(`weight must be at most ${WEIGHT_MAX}`)
  return { ...before, quota, weight }
}

export function hasQuota(record: TenantRecord | undefined): boolean {
  return Object.keys(record?.quota ?? {}).length > 0
}

/** The most that the scope's guarantees may add up to. A rate above its own write limit could not be kept. */
export function allowanceOf({
  guaranteedBytesPerSecond = Infinity,
  writeBytesPerSecond = Infinity,
}: Quota): number {
  return Math.min(guaranteedBytesPerSecond, writeBytesPerSecond)
}

/** Starts and ends grace periods. Returns the same record if none does. */
export function observed(
  record: TenantRecord,
  used: Readonly<Record<SoftLimit, number>>,
  nowMs: number,
): TenantRecord {
  const exceeded = SOFT_LIMITS.filter((limit) => used[limit] > (record.quota[limit] ?? Infinity))
  if (exceeded.join() === Object.keys(record.exceededSinceMs).join()) return record
  const entries = exceeded.map((limit) => [limit, record.exceededSinceMs[limit] ?? nowMs] as const)
  return { ...record, exceededSinceMs: Object.fromEntries(entries) }
}

export function hasGraceEnded(
  { quota, exceededSinceMs }: TenantRecord,
  limit: SoftLimit,
  nowMs: number,
): boolean {
  const sinceMs = exceededSinceMs[limit]
  if (sinceMs === undefined || quota[limit] === undefined) return false
  return nowMs - sinceMs >= (quota.graceMs ?? Infinity)
}

export function refusalOf(scope: string, quota: Quota, limit: SoftLimit): string {
  const remedy = { bytes: 'Truncate or delete', streams: 'Delete', segments: 'Scale down, seal or delete' }[
    limit
  ]
  const hint =
    limit === 'bytes'
      ? '. To truncate a compacted topic, first set cleanup.policy=compact,delete, or update `compact` and `retention` together'
      : ''
  return `The scope ${scope} has used up its quota of ${quota[limit]} ${limit}. ${remedy} streams, or ask an administrator to raise the quota${hint}`
}

/**
 * The bytes that are compared with the quota. Open windows are not added to the rest: they close only once their writers get in, so
 * they would never free the room that keeps those out.
 */
export function limitedBytesOf(stored: StoredBytes): number {
  return Math.max(bytesBesideWindows(stored), stored.windows - WINDOWS_EXCESS_BYTES)
}

export function bytesBesideWindows({ data, metadata, queues }: StoredBytes): number {
  return data + metadata + queues
}

/** What a scope may not store once the grace period of its bytes has ended. */
export function refusalsOf(scope: string, quota: Quota, stored: StoredBytes): ScopeRules['refusals'] {
  const allowed = ALLOWANCE.bytes + Math.floor(ALLOWANCE.shareOfQuota * quota.bytes!)
  const problem = (part: string, remedy: string): string =>
    `The scope ${scope} has used up its quota of ${quota.bytes} bytes, and ${part}. ${remedy}, or ask an administrator to raise the quota`
  const allowance = `its allowance of ${allowed} bytes`
  const forQueues = 'Retry or skip failed jobs, cancel delayed ones, truncate streams'
  const windowsMax = quota.bytes! + WINDOWS_EXCESS_BYTES
  const ofWindows = stored.windows > windowsMax && {
    windows: `The open windows of the scope ${scope} exceed the ${windowsMax} bytes that its quota allows them. Ask an administrator to raise the quota, and then run the group again`,
  }
  const otherBytes = bytesBesideWindows(stored)
  // A new controller has measured nothing yet, and must not lift a refusal.
  if (otherBytes > 0 && otherBytes <= quota.bytes!) return { ...ofWindows }
  return {
    ...ofWindows,
    data: refusalOf(scope, quota, 'bytes'),
    ...(stored.metadata > allowed && {
      metadata: problem(`${allowance} for metadata`, 'Delete groups, tables or streams'),
    }),
    // Queues slow down early, so that they can drain within the other half.
    ...(stored.queues > allowed / 2 && { leases: problem(`half of ${allowance} for queues`, forQueues) }),
    ...(stored.queues > allowed && { queues: problem(`${allowance} for queues`, forQueues) }),
  }
}

/**
 * A dead letter ends its job's hold on retention, so refusing it could keep the scope over its quota for good. The state of queues
 * does not count, because dead letters reduce it.
 */
export function takesDeadLetters(quota: Quota, { data }: StoredBytes): boolean {
  return data <= 2 * quota.bytes! + 16 * 1024 * 1024
}

function integer(name: string, value: unknown, min: number): number {
  if (typeof value === 'number' && Number.isSafeInteger(value) && value >= min) return value
  throw invalid(`${name} must be an integer of at least ${min}, not ${JSON.stringify(value)}`)
}

function invalid(problem: string): ControllerError {
  return new ControllerError('invalid-argument', problem)
}
