/** Values on which clients, the controller and the segment store must agree. */

/** Segment numbers and epochs are signed 32-bit integers. */
export const INT32_MAX: number = 2 ** 31 - 1

/** What precedes each event in a segment: its type, which is 0, and its length. */
export const EVENT_HEADER_BYTES = 8
/** The limit of Pravega's clients, without the header. */
export const EVENT_BYTES_MAX: number = 8 * 1024 * 1024

/** Maximum open segments per stream. The stream's record, including one full cut, must fit in one table value. */
export const SEGMENTS_MAX = 10_000

export const TABLE_VALUE_BYTES_MAX: number = 1024 * 1024 - 8192
/** Pravega's limit for a table whose keys have a fixed length. Primary and secondary key count together. */
export const FIXED_KEY_BYTES_MAX = 256

/** In UTF-8. An event's pointer fits, whatever the name of its stream. */
export const IDEMPOTENCY_KEY_BYTES_MAX = 1024
/** The idempotency keys of one transaction. Its record holds them even if JSON needs six characters for each byte. */
export const TRANSACTION_KEYS_MAX = 128
/** A key must outlast the retries of its own write. */
export const IDEMPOTENCY_MS_MIN = 1000

/** A stream must outlive the first write of the client that has created it. */
export const EXPIRE_AFTER_MS_MIN = 1000

/** The most segments in a pace report, and those that the controller keeps for a group. */
export const PACE_SEGMENTS_MAX = 64
