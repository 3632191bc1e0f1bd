/**
 * The homes of a topic are computed segments: they have offsets, but store no bytes. The broker computes their events from the
 * batches of an order log. This is what a container needs from it.
 */
import { partitionSegmentName } from '../../protocol/kafka/topics.ts'
import { parseSegmentName } from '../../protocol/names.ts'
import { ORDER_LOG } from '../../protocol/segment/segment-attributes.ts'
import type { Segment } from '../state/segment.ts'

export interface ComputedRead {
  readonly segment: Segment
  readonly offset: number
  /** Asks for whole records with their keys and headers, instead of bytes. See docs/formats/kafka.md. */
  readonly asRecords?: boolean
  /** About how many bytes the client wants. */
  readonly suggested?: number
  /** Charges the client for the event-loop time of decoding. */
  spend?(ms: number): void
}

/** Offsets of a home, or `PAST_SEGMENT`. */
export interface Compaction {
  /** No tombstone before this has an earlier record of its key. */
  readonly baseTo: number
  /** Where the last dropped tombstone has ended, or 0. */
  readonly droppedTo: number
  /** The id of the home in which the base ends, and the offset there. */
  readonly end: readonly [number, number]
}

/** Consecutive events of a computed segment. */
export interface ComputedPiece {
  /** Set if the events come from a base. */
  readonly compaction?: Compaction | undefined
  /** The least that `take` returns at this offset: the size of the first record with `asRecords`, and otherwise 1. */
  bytesMinAt(offset: number): number
  /** `next` is the offset to continue at. With `asRecords`, the first record may exceed `bytesMax`. */
  take(range: { from: number; to: number }, bytesMax: number): { slices: Buffer[]; next: number }
}

/** The name of the segment with a home's batches. */
export function orderLogOf({ name, attributes }: Segment): string {
  return partitionSegmentName(parseSegmentName(name), Number(attributes.get(ORDER_LOG)), 'log')
}

export interface TopicHooks {
  /** Called for each segment that is created, or that arrives with its container. */
  onSegment(segment: Segment): void
  /** The piece with the read's offset, which must be durable. Rejects with `LogError`, also if it is truncated meanwhile. */
  decode(read: ComputedRead): Promise<ComputedPiece>
  /** See `BorderQuery`. `ms` is in store time. Rejects with `LogError`. */
  border(home: Segment, ms: number): Promise<number | undefined>
  /** See `CompactionQuery`. */
  compactedTo(home: Segment): number | undefined
  /**
   * When the record for this offset has reached the broker, if it was or is withheld behind a transaction. It is in store time, and 0
   * while the partition cannot tell. Rejects with `LogError`.
   */
  heldSince(home: Segment, offset: number): Promise<number | undefined>
}
