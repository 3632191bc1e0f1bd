/** What a leader does for callers that are not Kafka's clients, on any node. Batches travel as base64. */
import { orAborted } from '../../base/waiting.ts'
import { headerOf } from '../../protocol/kafka/batch.ts'
import { Code, isKafkaError, KafkaError } from '../../protocol/kafka/errors.ts'
import type { From, PartitionOffsets } from '../../protocol/kafka/service.ts'
import { type Site, withTimeout } from '../site.ts'
import type { Partition } from './partition.ts'
import type { PartitionName, Partitions } from './partitions.ts'
import { findByTime, readBatches } from './reader.ts'

const TIMESTAMP = { latest: -1, earliest: -2, max: -3 }
/** How long a call waits for a partition that is moving or catching up. */
const READY = { ms: 10_000, code: Code.REQUEST_TIMED_OUT }

export interface RecordCalls {
  offsetsOf(request: PartitionName): Promise<PartitionOffsets>
  /** Where a consumer of committed records would start, and where it would reach the tail. */
  findOffset(request: PartitionName & { from: From }): Promise<{ offset: number; stable: number }>
  /** Resolves when the batch is durable. */
  appendBatch(request: PartitionName & { batch: string }): Promise<{ offset: number }>
  /** Leaves out markers and aborted batches. The first batch may begin before the offset `from`. */
  readCommitted(
    request: PartitionName & { from: From; bytesMax: number; waitMs: number },
  ): Promise<{ batches: string[]; from: number; next: number; stable: number }>
}

export function recordCalls(
  broker: () => { readonly site: Site; readonly partitions: Partitions },
): RecordCalls {
  const using = <T>(
    name: PartitionName,
    work: (partition: Partition, signal: AbortSignal) => Promise<T>,
  ): Promise<T> =>
    withTimeout(broker().site.host.clock, READY, async (signal) =>
      work(await broker().partitions.open(name, signal), signal),
    )
  return {
    offsetsOf: (name) =>
      using(name, async (partition, signal) => {
        const at = async (timestamp: number): Promise<number> =>
          (await offsetAt(partition, timestamp, { isCommitted: true, signal })).offset
        const [start, stable] = [await at(TIMESTAMP.earliest), await at(TIMESTAMP.latest)]
        return { partition: name.partition, start, stable, end: Math.max(stable, partition.log.visible.end) }
      }),

    findOffset: (request) =>
      using(request, async (partition, signal) => {
        const offset = await offsetOf(partition, request.from, signal)
        return { offset, stable: Math.max(offset, partition.log.visible.stable) }
      }),

    appendBatch: (request) =>
      using(request, async (partition, signal) => {
        const { offset } = await partition.append(Buffer.from(request.batch, 'base64'), { signal })
        await partition.log.durable()
        return { offset }
      }),

    readCommitted: (request) =>
      using(request, async (partition, signal) => {
        const { log } = partition
        const from = await offsetOf(partition, request.from, signal)
        if (from >= log.visible.stable && from <= log.state.end && request.waitMs > 0)
          await withTimeout(log.site.host.clock, { ...READY, ms: request.waitMs }, (over) =>
            log.changes.next(over),
          ).catch((error: unknown) => isKafkaError(error, READY.code) || Promise.reject(error as Error))
        return { ...(await readCommitted(partition, from, request.bytesMax)), from }
      }),
  }
}

/** `timestamp` is as in ListOffsets. The offset is -1 if no record is that late. */
export async function offsetAt(
  { log, follower, cleaner }: Partition,
  timestamp: number,
  { isCommitted, signal }: { readonly isCommitted: boolean; readonly signal: AbortSignal },
): Promise<{ offset: number; timestamp: number }> {
  if (timestamp !== TIMESTAMP.latest) await orAborted(cleaner.trim(), signal)
  if (timestamp !== TIMESTAMP.earliest) await follower.catchUp('all', signal)
  const { start } = log.state
  await log.durable()
  const until = Math.max(start, isCommitted ? log.visible.stable : log.visible.end)
  if (timestamp === TIMESTAMP.earliest) return { offset: start, timestamp: -1 }
  if (timestamp === TIMESTAMP.latest) return { offset: until, timestamp: -1 }
  if (timestamp < TIMESTAMP.max)
    throw new KafkaError(Code.UNSUPPORTED_VERSION, `There is no timestamp ${timestamp}`)
  const record = await findByTime(
    log,
    timestamp === TIMESTAMP.max ? log.state.timestampMax : timestamp,
    until,
  )
  return { offset: record?.offset ?? -1, timestamp: record?.timestamp ?? -1 }
}

async function offsetOf(partition: Partition, from: From, signal: AbortSignal): Promise<number> {
  const at = async (timestamp: number): Promise<number> =>
    (await offsetAt(partition, timestamp, { isCommitted: true, signal })).offset
  if (typeof from === 'number' && from < partition.log.visible.stable) return from
  // This also gives offsets to the events that other protocols have written so far.
  const tail = await at(TIMESTAMP.latest)
  if (typeof from === 'number') return from
  if (from === 'tail') return tail
  const offset = await at(from === 'head' ? TIMESTAMP.earliest : Math.max(0, from.ms))
  return offset < 0 ? tail : offset
}

async function readCommitted(
  partition: Partition,
  from: number,
  bytesMax: number,
): Promise<{ batches: string[]; next: number; stable: number }> {
  const { log, cleaner } = partition
  const { state } = log
  const { base, start } = state
  const { stable } = log.visible
  if (log.isOver) throw log.signal.reason
  if (from < start) throw new KafkaError(Code.OFFSET_OUT_OF_RANGE, `${log.name} begins at offset ${start}`)
  if (from > state.end) throw new KafkaError(Code.INVALID_REQUEST, `${log.name} ends at offset ${state.end}`)
  const read = await readBatches(log, { from, until: stable, bytesMax, atLeastOne: true })
  // The stream's head has moved, and the log start may have to follow it.
  if (read.isTruncated) await cleaner.trim()
  // The cleaner may have forgotten aborted transactions that these batches belong to.
  if (state.base !== base || state.start !== start) return readCommitted(partition, from, bytesMax)
  const committed = read.batches.filter((batch) => state.isCommitted(headerOf(batch)))
  partition.countRead(committed)
  return { batches: committed.map((batch) => batch.toString('base64')), next: read.end, stable }
}
