/** Bodies of the HTTP API that show groups and transactions, or what a change would do. The console imports them. */
import type { KeyRange } from './key-range.ts'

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
  readonly lag: Unread
}

export interface Assignment {
  readonly stream: string
  readonly lag: Unread
  readonly readers: readonly {
    readonly id: string
    readonly lastSeen: string
    readonly segments: readonly AssignedSegment[]
  }[]
  /** Any reader may take these. */
  readonly unassigned: readonly AssignedSegment[]
  /** These wait until their predecessors have been read. */
  readonly waiting: readonly AssignedSegment[]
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
  /** Only for Kafka: all topics that it has written to. */
  readonly topics?: readonly string[] | undefined
}
