/** Bodies of the HTTP API that show topics, groups and transactions, or what a change would do. The console imports them. */
import type { KeyRange } from '../key-range.ts'

export interface TruncatePreview {
  /** What would be deleted. */
  readonly events: number
  readonly bytes: number
  /** The reader groups that would lose unread events, as far as the caller may read them. */
  readonly groups: readonly { readonly group: string; readonly events: number }[]
}

/** In events. */
export interface ResetPreview {
  /** Unread after the reset. */
  readonly lag: number
  /** Unread now, and never read after the reset. */
  readonly skipped: number
  /** Already read, and read again after the reset. */
  readonly repeated: number
  /** The group is used by `windows()`, and loses its open windows. */
  readonly discardsWindows?: true
}

export interface KafkaReset extends ResetPreview {
  /** `from` is absent if the group has no offset for the partition. */
  readonly offsets: readonly {
    readonly topic: string
    readonly partition: number
    readonly from?: number | undefined
    readonly to: number
  }[]
}

/** `ms` is the age of the oldest unread event. */
export interface Unread {
  readonly events: number
  readonly bytes: number
  readonly ms: number
}

export interface AssignedSegment {
  readonly id: string
  /** Absent if the stream has forgotten the segment. */
  readonly range?: KeyRange | undefined
  /** The group's saved position, in bytes. Absent once all of the segment is read or deleted. */
  readonly offset?: number | undefined
  readonly lag: Unread
}

export const UNFINISHED_MAX = 5

/** The first event that a group has not finished in a segment or a partition. Lists have the stuck ones first, then the oldest. */
export interface UnfinishedEvent {
  /** Its pointer. In a Kafka group, `topic:partition:offset`. */
  readonly event: string
  readonly ageMs: number
  readonly key?: string | undefined
  readonly preview?: string | undefined
  /** The id of the reader or member that has the segment or partition. */
  readonly worker?: string | undefined
  /** A reader has had it for several seconds, or has failed or crashed on it. Only Millrace's readers report that. */
  readonly stuck: boolean
}

export interface Assignment {
  readonly stream: string
  readonly lag: Unread
  /** These three are as in `group.lag()`. */
  readonly watermark?: string | undefined
  readonly watermarkStatus?: string
  readonly uncounted?: UncountedEvents
  readonly readers: readonly {
    readonly id: string
    /** The address from which it is connected. Absent while it has no connection. */
    readonly host?: string | undefined
    readonly lastSeen: string
    readonly segments: readonly AssignedSegment[]
  }[]
  /** Any reader may take these. */
  readonly unassigned: readonly AssignedSegment[]
  /** These wait until their predecessors have been read. */
  readonly waiting: readonly AssignedSegment[]
  readonly unfinished: readonly UnfinishedEvent[]
}

export interface OpenTransaction {
  readonly type: 'pravega' | 'kafka'
  /** A UUID, or Kafka's `transactional.id`. */
  readonly id: string
  readonly status: 'open' | 'committing' | 'aborting'
  readonly ageMs: number
  /** The longest lease that was requested, or Kafka's `transaction.timeout.ms`. */
  readonly leaseMs: number
  /** When it is aborted, unless it ends or is renewed first. Only while it is open. */
  readonly expiresInMs?: number | undefined
  /** An exactly-once job has prepared it for a checkpoint, so an abort can lose events. Only while it is open. */
  readonly prepared?: true | undefined
  /** Only for Kafka: all topics that it has written to. */
  readonly topics?: readonly string[] | undefined
}

export interface PartitionOffsets {
  readonly partition: number
  /** The log start offset. */
  readonly start: number
  /** The last stable offset: where the oldest open transaction begins, or else `end`. */
  readonly stable: number
  /** The offset that the next record gets. */
  readonly end: number
}

export interface TopicInfo {
  readonly topic: string
  /** `scope/stream` */
  readonly stream: string
  readonly id: string
  /** Those that differ from the defaults. */
  readonly configs: Readonly<Record<string, string>>
  /** Empty until the partitions are fixed. */
  readonly partitions: readonly PartitionOffsets[]
  /** Only until then: how many partitions the stream would get now. */
  readonly pendingPartitions?: number
  /** For a stream with several partitions: a sentence on what they mean for its segments. */
  readonly note?: string
}

export interface GroupOffset {
  readonly topic: string
  readonly partition: number
  readonly offset: number
  /** Absent if the partition's leader has not answered. */
  readonly end?: number | undefined
  /** `end - offset`, as Kafka's tools count it. */
  readonly lag?: number | undefined
  /** How long ago the oldest unread record arrived, or 0. Markers and aborted records don't count. */
  readonly lagMs?: number | undefined
}

export interface GroupInfo {
  /** `scope/group` */
  readonly group: string
  /** `classic`, or `consumer` for KIP-848. */
  readonly type: string
  /** With Kafka's names, such as `Stable` and `Empty`. */
  readonly state: string
  readonly members: readonly {
    readonly id: string
    readonly instanceId?: string | undefined
    readonly clientId: string
    readonly host: string
    readonly assignment: readonly { readonly topic: string; readonly partitions: readonly number[] }[]
  }[]
  /** The committed offsets of the topics that the caller may see. */
  readonly offsets: readonly GroupOffset[]
  /** Absent if there are none. Each text begins with its code, such as `single-partition:`, and says what to do. */
  readonly problems?: readonly string[] | undefined
  /** Only on request, and for the topics that the caller may read. */
  readonly unfinished?: readonly UnfinishedEvent[] | undefined
}

/**
 * By reason. `undecodable` events are those that `onDecodeError` has skipped. Those that `onLate` has taken are not among them.
 * `partial` counts windows, one for each key: they had events, but got no result because others were missing.
 */
export type UncountedEvents = Readonly<
  Record<'late' | 'future' | 'no-time' | 'undecodable' | 'partial', number>
>
