/** Tenants: what an administrator sets for a scope, what the scope uses, and the rules that each process enforces. */

/** The limits of a scope. An absent field is unlimited. */
export interface Quota {
  /** Soft limit on the stored bytes, wherever they are kept. Open windows are limited apart from the rest, to this plus 16 MiB. */
  readonly bytes?: number
  /** Soft limit on the number of streams. */
  readonly streams?: number
  /** Soft limit on the number of open segments. */
  readonly segments?: number
  /** How long the scope may exceed a soft limit before growth is refused. If absent, soft limits only warn. */
  readonly graceMs?: number
  /** Writes beyond this rate are delayed. */
  readonly writeBytesPerSecond?: number
  /** Reads beyond this rate are delayed. */
  readonly readBytesPerSecond?: number
  /** The most that the guarantees of all the scope's segments may add up to. */
  readonly guaranteedBytesPerSecond?: number
  /**
   * The total bytes of the scope's streams beyond which its oldest events are deleted, even unread ones. It is the only field
   * that deletes, and has no grace period.
   */
  readonly retentionBytesMax?: number
}

/** What an administrator has set for a scope. */
export interface ScopeSettings {
  /** Empty if the scope has no limits. */
  readonly quota: Quota
  /** The scope's share of a saturated server, relative to other scopes: an integer from 1 to 1000. Default: 1. */
  readonly weight: number
}

/** A change of {@link ScopeSettings}. An absent field keeps its value, and `null` removes it. */
export interface ScopeUpdate {
  readonly quota?: { readonly [Name in keyof Quota]?: number | null | undefined } | null | undefined
  readonly weight?: number | null | undefined
}

/** The fields of a {@link Quota} that have a grace period. */
export type SoftLimit = 'bytes' | 'streams' | 'segments'

/** A soft limit that a scope exceeds. */
export interface ExceededLimit {
  readonly limit: SoftLimit
  /** When the scope was first seen above the limit, in ms since 1970. */
  readonly sinceMs: number
  /** Whether the grace period has ended, so that growth is refused. */
  readonly isEnforced: boolean
}

/** What a scope uses, beside its settings. */
export interface ScopeUsage extends ScopeSettings {
  readonly scope: string
  /** All stored bytes: events, open transactions, tables, the state of groups, Kafka's order logs, schemas and metadata. */
  readonly bytes: number
  /** Without the state of groups and the watermarks. */
  readonly streams: number
  /** The open segments of these streams. */
  readonly segments: number
  /** The sum of the guarantees of all open segments. */
  readonly guaranteedBytesPerSecond: number
  /** Empty while the scope is within its quota. */
  readonly exceeded: readonly ExceededLimit[]
  /** Whether the scope was deleted. Its quota applies to the next scope of that name. */
  readonly isDeleted: boolean
}

/**
 * What a write adds to a scope. Consumers must store `metadata` to make progress: the state of groups, Kafka's offsets and the
 * controller's records. So a scope over its quota has an allowance for it. The state of `queues` has its own allowance, so that
 * failing jobs cannot stop the scope's groups. Open `windows` have their own limit, because they wait for the writers that a quota refuses.
 */
export type StoredKind = 'data' | 'metadata' | 'queues' | 'windows'

/** What a quota can refuse. Without `leases`, a queue delivers only a few jobs at a time, and stores no errors. */
export type Restriction = StoredKind | 'leases'

export type StoredBytes = Record<StoredKind, number>

/** What one process enforces for a scope. */
export interface ScopeRules {
  readonly weight: number
  /** This process's share of the scope's rates. Absent: unlimited. */
  readonly writeBytesPerSecond?: number | undefined
  readonly readBytesPerSecond?: number | undefined
  /** What the quota refuses, and the text of each. */
  readonly refusals?: { readonly [Kind in Restriction]?: string } | undefined
  /** The dead-letter streams, without the scope, that take events despite `refusals`. */
  readonly exempt?: readonly string[] | undefined
  /** By stream name, without the scope: the bytes per second that are guaranteed to each of its segments. */
  readonly guarantees: ReadonlyMap<string, number>
}

/** By scope. A scope that is not listed has weight 1, no limits and no guarantees. */
export type TenantRules = ReadonlyMap<string, ScopeRules>

/** The rates that a scope's clients have recently asked of one process. */
export interface ScopeDemand {
  readonly writeBytesPerSecond: number
  readonly readBytesPerSecond: number
}

/** By scope. */
export type TenantDemand = ReadonlyMap<string, ScopeDemand>
