/** A partition that rests or is closed must know enough before a truncation to tell later whether a consumer has missed events. */
import { within } from '../../base/concurrency/waiting.ts'
import { SNAPSHOT_ATTRIBUTE } from '../../protocol/kafka/mirrors.ts'
import type { PartitionName, Partitions } from './partitions.ts'

/** A truncation waits this long for its events to get offsets. */
export const NUMBERING_MS = 2000

/** For a stream without queues. See `TopicLeaders.countJobs`. */
export async function beforeTruncation(
  partitions: Partitions,
  name: PartitionName,
  { deletesSegments }: { readonly deletesSegments: boolean },
): Promise<void> {
  // A deleted segment counts as a loss unless the follower has seen its end.
  if (!deletesSegments) {
    const open = partitions.peek(name)
    await open?.follower.endRest()
    if (open !== undefined || (await hasSnapshot(partitions, name))) return
  }
  using visit = partitions.visit()
  const { log, follower } = await partitions.open(name, undefined, visit)
  await within(log.env.host.clock, NUMBERING_MS, (over) => follower.catchUp(over))
  // A look may have given a group the offset 0. Only a snapshot tells the follower that an empty partition had clients.
  if (log.snapshotAt === undefined && !log.isCopy && log.env.store.takesSmallChanges) log.snapshot()
  await log.durable()
}

async function hasSnapshot(partitions: Partitions, name: PartitionName): Promise<boolean> {
  const topic = await partitions.topics.find(name.scope, name.topic, name.partition)
  return (
    topic !== undefined &&
    partitions.logOf(topic, name.partition)?.attributes.has(SNAPSHOT_ATTRIBUTE) === true
  )
}
