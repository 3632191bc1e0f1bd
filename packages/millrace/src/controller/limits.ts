/** Limits of the controller. */
import { assert } from '../base/assert.ts'
import { SEGMENTS_MAX, TABLE_VALUE_BYTES_MAX } from '../protocol/limits.ts'

/** Names in one page of a listing. Even with the longest names, a page is far smaller than gRPC's limit of 4 MiB. */
export const PAGE_NAMES = 1000

/** What a segment takes in memory while it is created, and later in the segment store. */
export const NEW_SEGMENT_BYTES = 2600

/** Limits that Pravega's clients enforce. */
export const TAGS_MAX = 128
export const TAG_LENGTH_MAX = 256

/** Cached records and pages of the past of streams, by the length of their stored form. */
export const RECORD_CACHE_BYTES: number = 64 * 1024 * 1024

/** Answers that are kept for calls which may arrive again, about 300 bytes each. */
export const RESPONSE_CACHE_BYTES: number = 4 * 1024 * 1024

/** Names cached for listings, about 100 bytes each. A scope with more names is read again for every page. */
export const LISTED_NAMES_MAX = 200_000

/** Concurrent calls to segment stores for one task. */
export const CALL_CONCURRENCY = 64

/** Transactions that are committed or aborted together. */
export const TRANSACTION_BATCH_MAX = 100

/** How long a request for the state of a transaction waits for a commit or abort that is being carried out. */
export const STATE_WAIT_MS_MAX = 100

/** Finished transactions in a listing, as in Pravega. */
export const FINISHED_LISTED_MAX = 500

/** Outcomes of transactions in one write: up to 1.5 KB for each page of a stream, and 1 KB for each block of numbers. */
export const FINISHED_WRITTEN_MAX = 1000

/** Cached blocks of transaction outcomes, 1 KB each. They answer requests about recent transactions without a call. */
export const NUMBER_BLOCKS_CACHED_MAX = 256

/** Attempts to change a record that another controller changes at the same time. */
export const CONFLICTS_MAX = 100

/** Rollover size for state streams of reader groups, as in Pravega. It is small, so that truncated bytes are freed early. */
export const GROUP_STREAM_ROLLOVER_BYTES: bigint = 4n * 1024n * 1024n

assert(SEGMENTS_MAX * 80 < TABLE_VALUE_BYTES_MAX, 'The record of a stream with the most segments fits')

/**
 * So many bytes of tags or names in a record count as a new segment while they are stored. Unlike most of what a segment writes they stay, in two
 * twins: with the log before it, the next checkpoint needs room for seven times as much.
 */
export const TEXT_BYTES_PER_SEGMENT = 256
