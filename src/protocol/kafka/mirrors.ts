/** What the controller asks a broker about a mirrored topic, at the source and at the mirror. What crosses a link is plain JSON. */
import type { QueueRead, QueueRoom, QueueState, QueueWrite } from '../admin/queue-copies.ts'
import type { Topic } from './topics.ts'

/** The attribute of an order log with the position of its last complete snapshot. */
export const SNAPSHOT_ATTRIBUTE = 'millrace-snapsht'
/** The attribute of a base that tells it from the other bases that have had its name. A mirror sets it last. */
export const BASE_ID_ATTRIBUTE = 'millrace-base-id'

/** The first offset of the entry at a position, and the number of offsets that it takes. See docs/formats/kafka.md. */
export const offsetOfEntry = (entries: Buffer, at: number): number => entries.readUIntBE(at + 9, 6)
export const countOfEntry = (entries: Buffer, at: number): number => entries.readUInt32BE(at + 15)
/** Has both of these fields. */
export const ENTRY_PREFIX_BYTES = 19

/** The retained bytes of a segment. */
export interface Retained {
  readonly from: number
  readonly to: number
}

/** A partition at one moment. All that it names is durable. */
export interface PartitionCut {
  readonly log: Retained
  readonly snapshot: number | undefined
  readonly base: (Retained & { readonly slot: 0 | 1; readonly id: number }) | undefined
  /** Later bytes of the home may be values of later entries. `id` is the segment's id in decimal. */
  readonly home: { readonly id: string; readonly length: number; readonly events: number } | undefined
  /** The stream is sealed, all its events have offsets, and no transaction is open. */
  readonly isFinal: boolean
}

/** The part of a round that describes a topic. The fields are those of the stream's record. */
export interface TopicRound {
  readonly configs: Topic['configs']
  readonly partitions: Topic['partitions']
  readonly continues?: Topic['continues'] | undefined
  readonly partitioner?: Topic['partitioner'] | undefined
  readonly refusesCompaction?: true | undefined
  readonly reportsBare?: true | undefined
  readonly isOnlySeen?: true | undefined
  readonly keysOnlyRoute?: boolean | undefined
  readonly allowKafkaStreams?: boolean | undefined
  readonly forcedTerm?: number | undefined
  /** The retention of a compacted topic, which its mirrors adopt, as `textOfMessage` writes it. */
  readonly retention?: string | undefined
  /** One for each partition. */
  readonly cuts: readonly PartitionCut[]
}

export interface GroupOffsets {
  readonly group: string
  /** Of the topic or alias by which the group reads. It is the same at every site. */
  readonly topicId: string
  /** `ageMs` is the time since a client has committed the offset. It is absent if a mirror has stored it. */
  readonly offsets: readonly {
    partition: number
    offset: number
    metadata: string
    ageMs?: number | undefined
  }[]
}

/** The retained bytes of a topic's order log at a site that rejoins. */
export interface ForkedLog {
  readonly name: string
  readonly start: number
  readonly end: number
  /** The new source has had the entries before this position. */
  readonly sharedTo: number
  read(from: number, to: number): Promise<Buffer>
}

export interface HomeRange extends Retained {
  readonly id: bigint
}

/** The lists are in the order of each partition. */
export interface RescuePlan {
  /** The events whose origin the order logs tell. Others were compacted, or carried over by a switch. */
  readonly known: readonly HomeRange[]
  /** The events whose entries precede the fork. */
  readonly earlier: readonly HomeRange[]
  /** The events beyond the fork that the new source has too. */
  readonly shared: readonly HomeRange[]
  /** Each reads the envelopes of a committed batch that is neither in a home nor at the new source. */
  readonly held: readonly (() => Promise<Buffer>)[]
}

/** The calls check no rights, and reach the leaders and coordinators on all nodes. */
export interface MirroredTopics {
  /** Opens every partition, and gives offsets to the events that have none. */
  open(topic: Topic): Promise<void>
  /** Lets the partitions that are ready take over from the alias's previous stream. A mirror cannot do that itself. */
  finishSwitch(alias: Topic): Promise<void>
  /**
   * A transaction that has a marker in the cut has all its records in it. It never waits for the controller, so it may be
   * called under the stream's lock. It rejects if a partition is not open.
   */
  cut(topic: Topic): Promise<PartitionCut[]>
  /** Aborts the open transactions, waits for all markers, and admits no new transaction for some seconds. */
  endTransactions(topic: Topic): Promise<void>
  readQueue(topic: Topic, read: QueueRead): Promise<QueueState>
  /** Changes a dormant queue, and resolves when that is durable. */
  writeQueue(topic: Topic, write: QueueWrite): Promise<void>
  queueRoom(topic: Topic, partition: number): Promise<QueueRoom>
  /** Of a working queue, in all partitions. */
  countUnfinished(topic: Topic, queue: string): Promise<number>
  /** Takes all order logs of one topic. It needs no open partition. */
  planRescue(logs: readonly ForkedLog[]): Promise<RescuePlan>
  /** `resource` is what the rights on the group are granted for. */
  committedOffsets(topic: Topic): Promise<(GroupOffsets & { resource: string })[]>
  /**
   * Stores no offset beyond the end of its partition. `sinceMs` is the wall-clock time at which this site stopped being the
   * source, or 0 if it never was. See `GroupCoordinator.copy`. With `replace`, each group gets exactly these offsets in the topic.
   * Resolves with the groups that are left behind: they have no members, and keep an offset that the source's consumers have passed.
   */
  copyOffsets(topic: Topic, groups: readonly GroupOffsets[], sinceMs: number | 'replace'): Promise<string[]>
  /** Deletes all offsets in the topic. With `copies`, it deletes only the copied ones that the source no longer has. */
  deleteOffsets(
    topic: Topic,
    copies?: { readonly source: readonly GroupOffsets[]; readonly sinceMs: number },
  ): Promise<void>
}

/** The bytes of an entry that `placeOfEntry` needs. */
export const PLACE_END = 57
/** The kinds finished and truncated. */
export const KINDS_WITHOUT_PLACE: readonly number[] = [6, 7]

/** Where the events of a topic's entry begin, or where the last events before it ended. */
export function placeOfEntry(entry: Buffer): { segment: bigint; from: number } | undefined {
  if (KINDS_WITHOUT_PLACE.includes(entry[8]! & 0x7f)) return undefined
  return { segment: entry.readBigUInt64BE(41), from: entry.readDoubleBE(49) }
}

/** The bytes that `eventsOfEntry` needs, unless the entry is shorter. */
export const REFERENCE_END = 73
const KIND_COPIED = 5

/** The size of the events of a topic's entry at this position, and the position of the entry with their batch. */
export function eventsOfEntry(entry: Buffer, position: number): { length: number; batchAt: number } {
  const length = entry.readUInt32BE(57)
  const wasHeld = length > 0 && (entry[8]! & 0x7f) === KIND_COPIED
  return { length, batchAt: wasHeld ? entry.readUIntBE(67, 6) : position }
}
