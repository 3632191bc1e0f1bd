/** What all streams, readers, writers and transactions of one store share. */
import type { Host } from '../base/host.ts'
import type { KeyedQueue } from '../base/queues.ts'
import type { ControllerService } from '../protocol/controller/service.ts'
import type { Report } from './diagnostics.ts'
import type { EventSink } from './write/event-sink.ts'
import type { KeyHashes } from './write/key-hashes.ts'
import type { Locations } from './wire/locations.ts'
import type { SegmentCalls } from './wire/segment-calls.ts'
import type { SlabPool } from './write/slabs.ts'
import { StorePool } from './wire/store-pool.ts'
import type { Tokens } from './wire/tokens.ts'
import type { SinkPool } from './write/sink-pool.ts'

/** An object to close after use. Closing it again has no effect. */
export interface Closeable extends AsyncDisposable {
  close(): Promise<void>
}

export interface StoreContext {
  readonly host: Host
  /** Retries every call that is safe to repeat. */
  readonly controller: ControllerService
  /** Makes every call once, for callers that do their own retries. */
  readonly controllerOnce: ControllerService
  readonly segments: SegmentCalls
  readonly locations: Locations
  /** What segment stores are shown. Absent if the program has no credentials. */
  readonly tokens: Tokens | undefined
  /** All open pools, also those of readers. They are closed with the store. */
  readonly pools: Set<StorePool>
  /** Connections for calls and other short requests. */
  readonly callPool: StorePool
  /**
   * Connections to the states of reader groups. While such a connection is open, the server takes the readers of this process for alive. So
   * it is given up sooner than others when nothing arrives any more.
   */
  readonly groupPool: StorePool
  /** Connections for appends. */
  readonly appendPool: StorePool
  readonly slabs: SlabPool
  readonly keyHashes: KeyHashes
  readonly report: Report
  /** Aborted when the store closes. */
  readonly closing: AbortSignal
  /** For `stream.write` and `stream.writeAll`. */
  readonly sharedSinks: SinkPool
  /** Runs changes of the policy of one stream one after the other. */
  readonly updates: KeyedQueue
  /** The program's writers, readers and transactions. They are closed with the store. */
  readonly open: Set<Closeable>
  /** All open sinks. They are closed with the store. */
  readonly sinks: Set<EventSink>
}

/** Makes a pool that is closed with the store, if not before. */
export function openPool(
  { host, report, pools, tokens }: Pick<StoreContext, 'host' | 'report' | 'pools' | 'tokens'>,
  { keepAliveMs }: { keepAliveMs?: number } = {},
): StorePool {
  const pool = new StorePool(host, { report, keepAliveMs, tokens })
  pools.add(pool)
  pool.closing.addEventListener('abort', () => pools.delete(pool))
  return pool
}
