/** State shared by all streams, readers, writers and transactions of one store. */
import type { LruCache } from '../base/collections/lru.ts'
import type { Segment } from './metadata/metadata.ts'
import type { QueueContext } from './queue/workers.ts'
import type { IfTailContext } from './write/if-tail.ts'
import type { EventSink } from './write/event-sink.ts'
import type { PossibleOutputs } from './write/possible-outputs.ts'
import type { PlannedOutputs } from './write/planned-outputs.ts'
import type { WriteQueue } from './write/write-queue.ts'
import type { SlabPool } from './wire/slabs.ts'
import type { WriterTime } from './time/writer-time.ts'
import type { CreatingWriter } from './write/creation.ts'
import type { SinkPool } from './write/sink-pool.ts'

export interface StoreContext extends IfTailContext, QueueContext {
  readonly slabs: SlabPool
  /** For `stream.write` and `stream.writeAll`. */
  readonly sharedSinks: SinkPool<CreatingWriter>
  readonly writeQueue: WriteQueue
  /** Of the writers that have noted a time. They are closed before the store. */
  readonly writerTimes: Set<WriterTime>
  /** All open sinks. They are closed with the store. */
  readonly sinks: Set<EventSink>
  /** By stream, the sorted segments to which a write with `idempotencyKey` can go without a transaction. */
  readonly keyedTargets: LruCache<string, readonly Segment[]>
  /** See `StoreParts`. */
  readonly hasManyCallers: boolean
  readonly plannedOutputs: PlannedOutputs
  readonly possibleOutputs: PossibleOutputs
  /** The running iterations of `table.watch`, which this store's own writes wake. */
  readonly tableWatchers: Set<{ readonly segment: string; readonly wake: () => void }>
}
