/** The limits of a segment store, with their reasons. */
import { assert } from '../base/assert.ts'
import { FRAME_BYTES_MAX } from './log/durable-log.ts'

/** Pravega's default is 4; 16 leave room to spread over cores and machines. Fixed when a store is made. */
export const CONTAINERS_DEFAULT = 16

/** A frame that has reached this size takes no more operations: large enough to amortise a sync, small enough to share one. */
export const FRAME_BYTES_TARGET: number = 1024 * 1024

/** A system call writes about 1000 buffers; each piece of event bytes is one. */
export const FRAME_PIECES_MAX = 800

/** One append. Pravega's clients stay below 10 MiB: a batch of 2 MiB, or one event of 8 MiB. */
export const APPEND_BYTES_MAX: number = 16 * 1024 * 1024
assert(
  FRAME_BYTES_TARGET + APPEND_BYTES_MAX + 1024 * 1024 < FRAME_BYTES_MAX,
  'The largest append fits into a frame that is nearly full, with its table of blocks',
)

/** A small change, which a full volume still takes: the state of a reader group with thousands of segments. */
export const SMALL_CHANGE_BYTES_MAX: number = 256 * 1024

/** Memory that an operation takes until it is durable, besides its bytes. It bounds the number of appends that have none. */
export const OPERATION_BYTES = 512

/** Memory for a part of a segment that was merged or deleted, until that is durable. A segment may have hundreds of thousands. */
export const PART_BYTES = 100

/**
 * Parts that merges may link, a third of a second of a start, before a container makes a checkpoint. A merge takes a few bytes of the log
 * however many parts it passes on, so the size of the log does not tell. A container with a large state waits for as many as that has bytes.
 */
export const LINKED_PER_CHECKPOINT = 1_000_000

/**
 * Merged segments that a segment may have in it and still be merged itself. Each such merge goes through all of them, and one request may ask for many.
 * The segments that known clients merge, those of transactions and large events, have none.
 */
export const RUNS_OF_SOURCE_MAX = 100
/** Those of all sources in one request of a client. */
export const RUNS_OF_BATCH_MAX = 10_000

/** Stretches of bytes that a container gives up at once: they take a few milliseconds. So many of their ranges count as one more. */
export const RELEASED_PER_STEP = 1000
export const RANGES_PER_RELEASE = 10

/** Compaction waits for a sync after so many bytes, so that it does not crowd out what clients write. */
export const MOVE_BYTES_TARGET: number = 512 * 1024
export const MOVE_READS_CONCURRENCY = 16

/**
 * Merges copy a segment of up to this size, if it is in memory, instead of linking it. A link takes some 700 bytes of memory for
 * as long as the bytes are there, and thousands of small pieces are slow to read.
 */
export const MERGE_COPY_BYTES_MAX: number = 64 * 1024

/** Merges copy nothing while so many frames of the container wait for the log: one request may merge thousands of segments. */
export const MERGE_COPY_FRAMES_MAX = 16

/** One answer to a read, as in Pravega. */
export const READ_BYTES_MAX: number = 2 * 1024 * 1024

/** One answer to a read while replies on their way take all memory that they may: copied, so that it holds nothing else. */
export const READ_BYTES_SHORT: number = 16 * 1024

/** What a writer takes on the connection on which it is set up besides the name of its segment, and what all may take: some 240,000 writers. */
export const WRITER_SESSION_BYTES = 512
export const WRITER_SESSIONS_BYTES_MAX: number = 128 * 1024 * 1024

/** Replies that clients have not taken yet, except those to reads, at least: four of the largest, which are about tables. */
export const UNTAKEN_REPLIES_BYTES_MAX: number = 64 * 1024 * 1024

/** Reads that one connection has open. Further ones at the tail of a segment are answered at once, without bytes. */
export const READS_MAX = 4_000

/** Reads that all connections have open, some 1700 bytes each. With more, or beyond the share of its user, a connection may have only a few. */
export const READS_OF_ALL_MAX = 50_000
export const READS_FEW = 10

/** Reads of bytes that are there, which one connection may have under way. With more, the server takes no further requests from it. */
export const READS_IN_FLIGHT_MAX: number = 1000

/** Items of one request or answer about a table, or merges in one request: a thousand take some milliseconds. */
export const ITEMS_MAX = 10_000

/** Memory that a writer takes while the segment of its transaction is created. */
export const CREATION_BYTES = 2048

/** Memory that an item of an answer takes until the answer is sent. */
export const ITEM_BYTES = 256

/** Memory of requests that one connection has open. With more, the server reads no further ones. */
export const CONNECTION_BYTES_MAX: number = 16 * 1024 * 1024

/** A reply that holds this much does not wait for more from the disk; clients expect short replies. */
export const READ_BYTES_FILLED: number = 256 * 1024

export const TABLE_KEY_BYTES_MAX = 8192
/** A `Map` with more than 2^23 keys has no room for further ones after some millions of changes, and the last request adds `ITEMS_MAX`. */
export const TABLE_KEYS_MAX = 8_000_000
/** One answer to a listing of a table. */
export const TABLE_REPLY_BYTES_MAX: number = 2 * 1024 * 1024

/** Names come from clients in 16 bits of length, ours are shorter. */
export const SEGMENT_NAME_BYTES_MAX = 1024

/** Attributes that clients set. Pravega's have a handful. */
export const ATTRIBUTES_PER_SEGMENT_MAX = 10_000

/**
 * What is always in memory, see `StateMemory`: a segment with what the controller knows of it, a table's entry besides its key and value, and
 * what else a segment has. Measured with Node 24.
 */
export const SEGMENT_BYTES = 2000
export const TABLE_ENTRY_BYTES = 400
export const WRITER_BYTES = 110
export const ATTRIBUTE_BYTES = 100
export const MERGED_RUN_BYTES = 680

/** What a name takes beyond a usual one, which those figures include. One character outside of Latin-1 makes each take two bytes. */
export function longNameBytes(name: string): number {
  return 2 * Math.max(0, name.length - 80)
}

/** Writers that a segment remembers, some 100 bytes each: this many at least if there were more, and at most twice as many. */
export const WRITERS_PER_GENERATION_MAX = 500_000

/** How long a segment remembers a writer after its last append, at least, to recognise events that are sent again. */
export const WRITERS_KEPT_MS: number = 14 * 24 * 3_600_000

/**
 * Writers of deleted segments that a container remembers, about 100 bytes each; a segment itself takes as much as three. Those of the segment
 * that was deleted last come on top.
 */
export const DELETED_WRITERS_MAX = 50_000

/** The least memory for cache, operations under way and replies together. */
export const MEMORY_BYTES_MIN: number = 16 * 1024 * 1024

/** Segments whose load is measured, about 300 bytes each. A scope gets a share of them: if more of its own are busy, the busiest are measured. */
export const LOADS_MAX = 64_000

/** Segments for the parts of large events that one connection has. A writer of Java's has one at a time. */
export const TRANSIENTS_MAX = 1024

/** The copy of so few is little beside `SEGMENT_BYTES`. */
const ATTRIBUTES_USUAL = 16

/** Further ones count three times: their map may be half empty, and a checkpoint copies it at a change that is never refused. */
export function attributesBytes(count: number): number {
  return ATTRIBUTE_BYTES * (count + 2 * Math.max(0, count - ATTRIBUTES_USUAL))
}
