/** Checks the records that a partition took while its stream had no ordered queue, before they become the jobs of one. */
import { nextLoopIteration } from '../../../base/concurrency/waiting.ts'
import { routingKeyHashOfBytes } from '../../../protocol/hash.ts'
import { headerOf } from '../../../protocol/kafka/batch.ts'
import { Code, isKafkaError, KafkaError } from '../../../protocol/kafka/errors.ts'
import { partitionOfKey } from '../../../protocol/kafka/partitioner.ts'
import { partitionCounts } from '../../../protocol/kafka/topics.ts'
import { type Entry } from '../../partition/entries.ts'
import { findKey } from '../../partition/key-order.ts'
import type { Partition } from '../../partition/partition.ts'
import { readBatches } from '../../partition/reader.ts'
import { generationOf, growthOffsets } from './generations.ts'

/** Well below the deadline of a call. */
const CALL_MS = 5000
const READ_BYTES = 1024 * 1024

/** Offsets without a misplaced key, so that a retry continues the check of a long partition. */
const checked = new WeakMap<Partition, { readonly partitions: number; readonly from: number; to: number }>()

/** The first offset in the range whose key belongs in another partition. Records of open transactions count. */
export async function firstMisplaced(
  partition: Partition,
  from: number,
  to: number,
): Promise<number | undefined> {
  const { log } = partition
  const { clock } = log.env.host
  const untilMs = clock.monotonicMs() + CALL_MS
  const partitions = log.topic.partitions.length
  let range = checked.get(partition)
  if (range?.partitions !== partitions || from < range.from || from > range.to) {
    range = { partitions, from, to: from }
    checked.set(partition, range)
  }
  const ruleOf = rulesOf(partition)
  for (;;) {
    const next = Math.max(range.to, log.state.start)
    if (next >= to) break
    const read = await readBatches(log, {
      from: next,
      until: log.visible.end,
      bytesMax: READ_BYTES,
      atLeastOne: true,
    }).catch((error: unknown) => {
      if (!isKafkaError(error, Code.OFFSET_OUT_OF_RANGE) || log.state.start <= next) throw error
    })
    if (read === undefined) continue
    for (const [nth, batch] of read.batches.entries()) {
      const header = headerOf(batch)
      const belongs = ruleOf(read.entries[nth]!)
      let offset = 0
      const isMisplaced = (key: Buffer, delta: number): boolean => {
        offset = header.baseOffset + delta
        return offset >= next && offset < to && !belongs(key)
      }
      if (log.state.isCommitted(header) && findKey(batch, isMisplaced) !== undefined) return offset
      range.to = Math.max(range.to, Math.min(to, header.baseOffset + header.count))
      // Bytes from the cache never make the loop wait.
      if (header.isCompressed || nth === 0) await nextLoopIteration(clock)
      if (clock.monotonicMs() > untilMs)
        throw new KafkaError(
          Code.REQUEST_TIMED_OUT,
          `The keys of ${log.name} are checked for an ordered queue up to offset ${range.to} of ${to}. Retry to continue`,
        )
    }
    range.to = Math.max(range.to, Math.min(to, read.end))
  }
  return undefined
}

/** For an entry: whether a key belongs there. */
function rulesOf(partition: Partition): (entry: Entry) => (key: Buffer) => boolean {
  const { topic, index, isTopic, range } = partition.log
  const counts = partitionCounts(topic)
  if (isTopic) {
    const growths = growthOffsets(partition)
    return ({ offset }) => {
      const count = counts[generationOf(offset, growths)]!
      return (key) => partitionOfKey(key, count) === index
    }
  }
  // A growth gives away the upper part of a partition's keys.
  const high = Math.min(...topic.partitions.map(({ low }) => (low > range.low ? low : 1)))
  return () => (key) => routingKeyHashOfBytes(key) <= high
}
