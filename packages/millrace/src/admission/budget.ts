/** Derives every limit on traffic from one setting, `--memory`. Stored state has its own limit: see `StateMemory`. */

const KIB = 1024
const MIB = 1024 * KIB

export const MEMORY_BYTES_DEFAULT: number = 256 * MIB
export const MEMORY_BYTES_MIN: number = 16 * MIB

/** Memory of one idle connection, measured with TLS and HTTP/2. */
const CONNECTION_BYTES = 32 * KIB

/**
 * - `receive`: the declared length of large requests that are still arriving.
 * - `inFlight`: decoded requests, until their work has ended.
 * - `reply`: event data that was read and is not sent yet.
 * - `session`: writers, parked reads, other replies and buffered input.
 */
export const POOLS = ['receive', 'inFlight', 'reply', 'session'] as const
export type Pool = (typeof POOLS)[number]

/** Sizes are in bytes. */
export interface Budget extends Readonly<Record<Pool, number>> {
  /** The block cache of the segment store. */
  readonly cache: number
  /** The key table, while a topic is being compacted. It does not count as traffic. */
  readonly compaction: number
  /** The number of client connections, on all ports together. */
  readonly connections: number
}

export function budgetOf(memoryBytes: number = MEMORY_BYTES_DEFAULT): Budget {
  const memory = Math.max(memoryBytes, MEMORY_BYTES_MIN)
  // The minimum holds four replies of the largest size.
  const session = Math.max(memory, 64 * MIB)
  return {
    cache: Math.floor(memory / 2),
    receive: Math.floor(memory / 4),
    inFlight: Math.floor(memory / 4),
    reply: Math.floor(memory / 8),
    session,
    compaction: Math.min(Math.max(Math.floor(memory / 4), 32 * MIB), 1024 * MIB),
    connections: Math.floor(session / CONNECTION_BYTES),
  }
}

/** A flow stops reading when it has this much in flight. */
export const FLOW_IN_FLIGHT_BYTES_MAX: number = 16 * MIB

/** Light clients may overdraw `receive` and `inFlight` by this much each, so that heavy ones do not hold them up. */
export const OVERDRAFT_BYTES: number = 16 * MIB

/** What all anonymous flows together may hold of the `session` and `inFlight` pools. */
export const ANONYMOUS_SESSION_BYTES_MAX: number = 16 * MIB
export const ANONYMOUS_IN_FLIGHT_BYTES_MAX: number = 4 * MIB
/** One anonymous flow's share of each. Above it, the flow stops reading, or is the first to be evicted. */
export const ANONYMOUS_FLOW_BYTES: number = MIB

/** Memory for traffic when all pools are full at once. The last request admitted to a pool may exceed it by its own size. */
export function totalBytesOf(budget: Budget): number {
  const pools = POOLS.reduce((sum, pool) => sum + budget[pool], 2 * OVERDRAFT_BYTES)
  return budget.cache + pools + budget.connections * CONNECTION_BYTES
}
