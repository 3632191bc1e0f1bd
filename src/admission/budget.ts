/** Derives every limit on traffic from one setting, `--memory`. Stored state has its own limit: see `StateMemory`. */
import { EVENT_BYTES_MAX } from '../protocol/limits.ts'

const KIB = 1024
const MIB = 1024 * KIB

export const MEMORY_BYTES_DEFAULT: number = 256 * MIB
export const MEMORY_BYTES_MIN: number = 16 * MIB

/** Caches on the JavaScript heap stop growing at this `--memory`, because the heap's limit does not follow the setting. */
const HEAP_MEMORY_BYTES_MAX = 1024 * MIB

/** What an idle connection counts as. One with TLS and HTTP/2 adds about twice as much to the resident memory, mostly outside the heap. */
const CONNECTION_BYTES = 32 * KIB

/**
 * - `receive`: the declared length of large requests that are still arriving.
 * - `inFlight`: decoded requests, until their work has ended.
 * - `reply`: event data that was read and is not sent yet.
 * - `session`: writers, parked reads, other replies and buffered input.
 * - `relayed`: the part of `session` that holds writes on their way to a leader. Producers wait for it, instead of being evicted.
 */
export const POOLS = ['receive', 'inFlight', 'reply', 'session', 'relayed'] as const
export type Pool = (typeof POOLS)[number]

/**
 * The broker's caches and buffers, in bytes. Background work and other nodes use them too, so no connection is charged. Each has
 * its own waiting queue, so that writers never wait for readers.
 */
export interface BrokerBudget {
  /** The values of compressed batches, until they are durable or delivered. */
  readonly decompressed: number
  /** Batches that are being read from this node's cache or log. */
  readonly localReads: number
  /** Batches that are being read from the archive or from another node. */
  readonly remoteReads: number
  /** Local batches that are being read because their transaction has ended. */
  readonly commitReads: number
  /** Records on their way from an inbox to the segments. */
  readonly deliveries: number
  /** The cache of what followers have found in the segments that partitions share. */
  readonly scans: number
  /** The buffers of ended reads, for the next ones. Like `scans`, it only saves time, and so may be smaller than a batch. */
  readonly spares: number
  /** The batches that were read for the next Fetch of consumers with a backlog. This only saves time, too. */
  readonly readAhead: number
  /** The markers of transactions in flight. */
  readonly markers: number
  /** The cache of topics' descriptions. */
  readonly topics: number
  /** The caches of the topics that groups subscribe to by pattern. */
  readonly subscriptions: number
  /** The cache of the records of jobs that await delivery. */
  readonly jobs: number
  /** The records of jobs whose leases are not durable yet. */
  readonly leases: number
}

/** Sizes are in bytes. */
export interface Budget extends Readonly<Record<Pool, number>> {
  /** The block cache of the segment store. */
  readonly cache: number
  /** The key table, while a topic is being compacted. It does not count as traffic. */
  readonly compaction: number
  readonly broker: BrokerBudget
  /** The cache of the schemas that streams validate their events with. */
  readonly validator: number
  /** The reads in flight from one mirrored site. */
  readonly site: number
  /** The writers that the HTTP routes keep open, and their routes. */
  readonly writers: number
  /** The number of client connections, on all ports together. */
  readonly connections: number
}

/** The limits of the broker, the validator and a site are at least the size of the largest event or batch. */
export function budgetOf(memoryBytes: number = MEMORY_BYTES_DEFAULT): Budget {
  const memory = Math.max(memoryBytes, MEMORY_BYTES_MIN)
  // The minimum holds four replies of the largest size.
  const session = Math.max(memory, 64 * MIB)
  const buffer = (part: number): number => Math.max(Math.floor(memory * part), EVENT_BYTES_MAX)
  const onHeap = (part: number): number => Math.min(buffer(part), HEAP_MEMORY_BYTES_MAX * part)
  return {
    cache: Math.floor(memory / 2),
    receive: Math.floor(memory / 4),
    inFlight: Math.floor(memory / 4),
    reply: Math.floor(memory / 8),
    session,
    relayed: Math.floor(memory / 8),
    compaction: Math.min(Math.max(Math.floor(memory / 4), 32 * MIB), 1024 * MIB),
    broker: {
      decompressed: buffer(1 / 8),
      localReads: buffer(1 / 8),
      remoteReads: buffer(1 / 8),
      commitReads: buffer(1 / 8),
      deliveries: buffer(1 / 8),
      scans: Math.min(Math.floor(memory / 32), 8 * MIB),
      spares: Math.min(Math.floor(memory / 16), 32 * MIB),
      readAhead: Math.min(Math.floor(memory / 16), 32 * MIB),
      markers: onHeap(1 / 8),
      topics: onHeap(1 / 8),
      subscriptions: onHeap(3 / 16),
      jobs: onHeap(1 / 8),
      leases: buffer(1 / 16),
    },
    validator: onHeap(1 / 4),
    site: buffer(1 / 8),
    writers: Math.min(Math.floor(memory / 2), 128 * MIB),
    connections: Math.floor(session / CONNECTION_BYTES),
  }
}

/** A flow stops reading when it has this much in flight. */
export const FLOW_IN_FLIGHT_BYTES_MAX: number = 16 * MIB

/** Light clients and guaranteed writers may overdraw `receive` and `inFlight` by this much each, so that others do not hold them up. */
export const OVERDRAFT_BYTES: Readonly<Record<'light' | 'guaranteed', number>> = {
  light: 16 * MIB,
  guaranteed: 24 * MIB,
}

/** What all anonymous flows together may hold of the `session` and `inFlight` pools. */
export const ANONYMOUS_SESSION_BYTES_MAX: number = 16 * MIB
export const ANONYMOUS_IN_FLIGHT_BYTES_MAX: number = 4 * MIB
/** One anonymous flow's share of each. Above it, the flow stops reading, or is the first to be evicted. */
export const ANONYMOUS_FLOW_BYTES: number = MIB

/**
 * Memory for traffic when all pools, caches and buffers are full at once, with one mirrored site. The last request or batch that
 * is admitted to each may exceed it by its own size.
 */
export function totalBytesOf(budget: Budget): number {
  const pools =
    budget.receive + budget.inFlight + budget.reply + budget.session + 2 * OVERDRAFT_BYTES.guaranteed
  const broker = Object.values({ ...budget.broker }).reduce((sum, bytes) => sum + bytes)
  return (
    budget.cache +
    pools +
    broker +
    budget.validator +
    budget.site +
    budget.writers +
    budget.connections * CONNECTION_BYTES
  )
}
