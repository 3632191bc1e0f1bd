/**
 * What a stream must respect once Kafka's clients use it. No new segment may span the border of two partitions, except in a stream
 * with metadata that is not cut at all borders yet. The segment that begins at a border, the partition's home, stays in one
 * container. So a topic's broker can append to it and to the partition's order log atomically.
 */
import { containerOf } from '../../protocol/hash.ts'
import type { Continuation, Partitioner, PartitionRange } from '../../protocol/kafka/topics.ts'
import type { KeyRange } from '../../protocol/key-range.ts'

/** The part of a stream's record that makes it a topic. */
export interface TopicRecord {
  readonly configs: Readonly<Record<string, string>>
  /** Absent until a partition is first opened. */
  readonly layout?: Layout
  /** See `Topic`. It is never mirrored. */
  readonly hasInboxes?: true
  /** These two are those of the policy. Read this one with `keysOnlyRouteIn`. It is set together with `hasInboxes` at the latest. */
  readonly keysOnlyRoute?: boolean
  readonly allowKafkaStreams?: boolean
  readonly continues?: Continuation
  readonly partitioner?: Partitioner
  /** Compaction needs an event for each committed record, in the order of the offsets. This topic lacks that. */
  readonly refusesCompaction?: true
  /** At a mirror without a layout, once a client has asked for it: what must happen before it has one. */
  readonly awaits?: 'source' | 'promotion'
  /** The term that the last forced promotion began. Each partition then skips the offsets of lost records. */
  readonly forcedTerm?: number | undefined
  /** When the mirror began to copy the topic. A group that has begun here since then is this site's own. */
  readonly mirroredSinceMs?: number
}

export interface Layout {
  /** `scope/stream` and the store's containers, which together with its number decide a segment's container. */
  readonly stream: string
  readonly containers: number
  readonly partitions: readonly PartitionRange[]
  /** Its followers have always called `keepBare`. So until a partition has `keepsBare`, no event without an envelope has an offset. */
  readonly reportsBare?: true
  /** In a stream with metadata: no producer, consumer or queue has used the partitions yet, so their borders limit no scale. */
  readonly isOnlySeen?: true
}

/** Ascending. */
export function bordersOf({ partitions }: Pick<Layout, 'partitions'>): number[] {
  return partitions.map(({ low }) => low).toSorted((a, b) => a - b)
}

export function areInSameContainer({ stream, containers }: Layout, one: number, other: number): boolean {
  return containerOf(`${stream}/${one}`, containers) === containerOf(`${stream}/${other}`, containers)
}

/** Returns a function that finds the first suitable number for a new segment. Numbers may have gaps. */
export function numbering(layout: Layout): (range: KeyRange, least: number) => number {
  const homes = new Map(layout.partitions.map(({ low, home }) => [low, home]))
  return ({ low }, least) => {
    const home = homes.get(low)
    let number = least
    if (home !== undefined) while (!areInSameContainer(layout, number, home)) number++
    return number
  }
}
