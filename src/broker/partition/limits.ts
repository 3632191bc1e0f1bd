/** The configs of a topic that take effect in its partitions, with Kafka's defaults. */
import type { MeasuredBatch } from '../../protocol/kafka/batch-events.ts'
import { headerOf, Records } from '../../protocol/kafka/batch.ts'
import { type BadRecord, badRecords, Code } from '../../protocol/kafka/errors.ts'
import { isCompacted, isDeleting, type Topic } from '../../protocol/kafka/topics.ts'

export const DEFAULT_CONFIGS = {
  'cleanup.policy': 'delete',
  'confluent.value.schema.validation': 'false',
  'delete.retention.ms': '86400000',
  'max.compaction.lag.ms': '9223372036854775807',
  'max.decompressed.message.bytes': '8388608',
  'max.message.bytes': '1048588',
  'message.timestamp.after.max.ms': '3600000',
  'message.timestamp.before.max.ms': '9223372036854775807',
  'message.timestamp.type': 'CreateTime',
  'millrace.protected': 'false',
  'millrace.refuse.keys': 'true',
  'min.cleanable.dirty.ratio': '0.5',
  'min.compaction.lag.ms': '0',
  'retention.bytes': '-1',
  /** Unlike in Kafka, as for any other stream. */
  'retention.ms': '-1',
  'segment.bytes': '1073741824',
  'segment.ms': '604800000',
} as const

/** The most that `max.message.bytes` can allow. */
export const BATCH_BYTES_MAX: number = 8 * 1024 * 1024

export interface Limits {
  readonly batchBytesMax: number
  /** Of a record in a compressed batch. */
  readonly recordBytesMax: number
  readonly usesAppendTime: boolean
  readonly timestampMs: { readonly before: number; readonly after: number }
  /** Infinite without a limit. */
  readonly retention: { readonly ms: number; readonly bytes: number }
  readonly isDeleting: boolean
  readonly compaction:
    | {
        readonly dirtyRatio: number
        readonly lagMs: { readonly min: number; readonly max: number }
        /** New records wait until they have this size or age, as they do in Kafka's active segment. */
        readonly segment: { readonly bytes: number; readonly ms: number }
        readonly tombstoneMs: number
      }
    | undefined
}

export function limitsOf({ configs }: Pick<Topic, 'configs'>): Limits {
  const all = { ...DEFAULT_CONFIGS, ...configs } as Record<keyof typeof DEFAULT_CONFIGS, string>
  const number = (name: keyof typeof all): number => Number(all[name])
  const limit = (name: keyof typeof all): number =>
    number(name) < 0 || !isDeleting(all) ? Infinity : number(name)
  const compaction = {
    dirtyRatio: number('min.cleanable.dirty.ratio'),
    lagMs: { min: number('min.compaction.lag.ms'), max: number('max.compaction.lag.ms') },
    segment: { bytes: number('segment.bytes'), ms: number('segment.ms') },
    tombstoneMs: number('delete.retention.ms'),
  }
  return {
    batchBytesMax: Math.min(number('max.message.bytes'), BATCH_BYTES_MAX),
    // The default stands for the limit on every value.
    recordBytesMax: Number(configs['max.decompressed.message.bytes'] ?? Infinity),
    usesAppendTime: all['message.timestamp.type'] === 'LogAppendTime',
    timestampMs: {
      before: number('message.timestamp.before.max.ms'),
      after: number('message.timestamp.after.max.ms'),
    },
    retention: { ms: limit('retention.ms'), bytes: limit('retention.bytes') },
    isDeleting: isDeleting(all),
    compaction: isCompacted(all) ? compaction : undefined,
  }
}

/** Throws `InvalidRecordsError` with up to `namedMax` records. Only a refused batch is read again. */
export function checkRecordLimits(
  { compaction, recordBytesMax, timestampMs, usesAppendTime }: Limits,
  batch: Buffer,
  measured: MeasuredBatch,
  { nowMs, namedMax }: { readonly nowMs: number; readonly namedMax: number },
): void {
  const { before, after } = timestampMs
  const lacksKey = measured.hasNullKey && compaction !== undefined
  const hasBadTime =
    !usesAppendTime && (measured.maxTimestamp - nowMs > after || nowMs - measured.minTimestamp > before)
  const isTooLarge = measured.maxRecordBytes > recordBytesMax && headerOf(batch).isCompressed
  if (!lacksKey && !hasBadTime && !isTooLarge) return
  const bad: BadRecord[] = []
  for (const records = Records.borrowing(batch); bad.length < namedMax && records.next();) {
    const { offsetDelta: index, timestamp, keyLength } = records
    if (hasBadTime && timestamp - nowMs > after)
      bad.push([index, `has a timestamp more than ${after} ms ahead (message.timestamp.after.max.ms)`])
    else if (hasBadTime && timestamp !== -1 && nowMs - timestamp > before)
      bad.push([index, `has a timestamp more than ${before} ms old (message.timestamp.before.max.ms)`])
    else if (lacksKey && keyLength < 0)
      bad.push([index, 'has no key. The topic is compacted, so every record needs a key'])
    else if (isTooLarge && records.recordBytes > recordBytesMax)
      bad.push([index, `has more than ${recordBytesMax} bytes (max.decompressed.message.bytes)`])
  }
  // As in Kafka, a timestamp decides the code of a batch with both problems.
  throw badRecords(bad, hasBadTime ? Code.INVALID_TIMESTAMP : Code.INVALID_RECORD)
}
