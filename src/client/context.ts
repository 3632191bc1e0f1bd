/** The connections, meters and lifetime of one store. Readers, writers and workers need them, and store-context.ts adds their own state. */
import type { Host } from '../base/host.ts'
import type { CallsByName } from '../base/concurrency/joined-calls.ts'
import type { KeyedQueue } from '../base/concurrency/queues.ts'
import type { ControllerService } from '../protocol/controller/service.ts'
import type { Report } from './diagnostics.ts'
import type { Meter } from './stats.ts'
import type { KnownStore } from './wire/known-store.ts'
import type { Locations } from './wire/locations.ts'
import type { Reachability } from './wire/reachability.ts'
import type { SharedReads } from './wire/read-slot.ts'
import type { SegmentCalls } from './wire/segment-calls.ts'
import { StorePool } from './wire/store-pool.ts'
import type { Tokens } from './wire/tokens.ts'

/** A resource to release with `close()` or `await using`. */
export interface Closeable extends AsyncDisposable {
  /** Releases the resource. Calling it again has no further effect. */
  close(): Promise<void>
}

export interface ClientContext {
  readonly host: Host
  /** Retries every call that is safe to retry. */
  readonly controller: ControllerService
  /** Never retries, for callers that do so themselves. */
  readonly controllerOnce: ControllerService
  readonly known: KnownStore
  readonly segments: SegmentCalls
  /** Calls that reject once this era has ended. */
  readonly segmentsIn: (era: AbortSignal) => SegmentCalls
  readonly locations: Locations
  readonly reachability: Reachability
  /** Delegation tokens for segment stores. Undefined without credentials. */
  readonly tokens: Tokens | undefined
  /** All open pools, also those of readers. They are closed with the store. */
  readonly pools: Set<StorePool>
  /** Connections for calls and other short requests. */
  readonly callPool: StorePool
  /**
   * Connections for reader group state. The server treats an open connection as proof that this process's readers are
   * alive, so these have a shorter keep-alive timeout.
   */
  readonly groupPool: StorePool
  /** Connections for appends. */
  readonly appendPool: StorePool
  readonly sharedReads: SharedReads
  readonly report: Report
  /** The totals of `store.stats()`. */
  readonly writes: Meter
  readonly reads: Meter
  /** Aborted when the store closes. */
  readonly closing: AbortSignal
  /** Serializes policy updates per stream, table writes per key, and the searches of `ifTail` per segment. */
  readonly updates: KeyedQueue
  /** The calls of this tick that share their requests. */
  readonly joined: CallsByName
  /** The application's open writers, readers and transactions. They are closed with the store. */
  readonly open: Set<Closeable>
  /** See `StoreParts`. */
  readonly keepAliveMs?: number | undefined
}

/** Creates a pool that closes with the store at the latest. */
export function openPool(
  context: Pick<
    ClientContext,
    'host' | 'report' | 'pools' | 'tokens' | 'reachability' | 'known' | 'keepAliveMs'
  >,
): StorePool {
  const { host, report, pools, tokens, reachability, known, keepAliveMs } = context
  const pool = new StorePool(host, { report, keepAliveMs, tokens, reachability, known })
  pools.add(pool)
  pool.closing.addEventListener('abort', () => pools.delete(pool))
  return pool
}
