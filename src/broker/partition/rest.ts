/**
 * Tells without opening a partition that it has no work. A partition that comes to rest stores a stamp of all that could give it
 * some, and opens again when the stamp no longer fits. So the same test serves after a restart, a fail-over and a change.
 */
import { murmur3OfText } from '../../protocol/murmur3.ts'
import { isCompacted, partitionSegmentName, type Topic } from '../../protocol/kafka/topics.ts'
import { RESTED } from '../../protocol/segment/segment-attributes.ts'
import type { Segment } from '../../segment-store/state/segment.ts'
import { RECHECK_MS } from '../cleaner/compactor.ts'
import type { BrokerEnv } from '../env.ts'
import { isBeforeRollback, type OrderLog } from './order-log.ts'

/** `topic` is from `describe`, and `log` is the order log of that partition. */
export function isAtRest(env: BrokerEnv, topic: Topic, partition: number, log: Segment): boolean {
  // It must skip offsets before the next backup, which could otherwise be restored with the same ones.
  if (isBeforeRollback(env, log.length, log.marks)) return false
  const stamp = stampOf(env, topic, partition, log)
  return stamp === undefined || stamp === log.attributes.get(RESTED)
}

/** Call when the partition has done all its work for `topic`, which is from `describe`. */
export function stampRest({ env, index, container, entries: { segment } }: OrderLog, topic: Topic): void {
  const value = stampOf(env, topic, index, segment)
  if (value === undefined || value === segment.attributes.get(RESTED)) return
  container.submit({ kind: 'policy', name: segment.name, values: [{ id: RESTED, value }] })
}

/** Undefined if the partition has never had work. A stream's own order log grows without giving it any. */
function stampOf(
  { store, tenants }: BrokerEnv,
  topic: Topic,
  partition: number,
  { name, length }: Segment,
): number | undefined {
  const { id, kind, configs, revision, queues, term, mirrorOf, hasStopped, hasPendingCut } = topic
  const inbox = store
    .containerOf(name)
    .find(partitionSegmentName(topic, topic.partitions[partition]!.home, 'inbox'))
  const written = kind === 'topic' || mirrorOf !== undefined ? length : inbox?.length
  if (!written && (revision ?? queues ?? term) === undefined) return undefined
  // Compaction becomes due with time. The id spreads the topics over the period.
  const period =
    isCompacted(configs) && Math.floor((store.time.now() + murmur3OfText(id, 0).firstLow) / RECHECK_MS)
  const isOverQuota = tenants.refusalOf(name) !== undefined
  const inputs = [id, configs, revision, queues?.version, term, mirrorOf, hasStopped, hasPendingCut]
  const { firstHigh, firstLow } = murmur3OfText(JSON.stringify([inputs, written, period, isOverQuota]), 0)
  return (firstHigh >>> 12) * 2 ** 32 + (firstLow >>> 0)
}
