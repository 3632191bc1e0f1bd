/** Ids of the attributes that Pravega's servers give each segment: sixteen bytes, as latin1 characters. */
import type { Validation } from '../admin/policy.ts'

/** The id of one of Pravega's own attributes: Long.MIN, then a small number. */
function coreAttribute(number: number): string {
  const id = Buffer.alloc(16)
  id[0] = 0x80
  id.writeUInt32BE(number, 12)
  return id.toString('latin1')
}

export const CREATION_TIME: string = coreAttribute(0)
/** An estimate, as in Pravega: a large event counts once for each of its parts, and clients may change it. */
export const EVENT_COUNT: string = coreAttribute(1)
export const SCALE_TYPE: string = coreAttribute(2)
export const SCALE_RATE: string = coreAttribute(3)
export const ROLLOVER_BYTES: string = coreAttribute(4)
/** The length in bytes of every key of a table. Not set if keys may have any length. */
export const KEY_LENGTH: string = coreAttribute(12)

/** Millrace's own: a random number that marks a table of `store.table()`, and tells it from others of the same name. */
export const TABLE_ID = 'millrace-tableid'

/** Millrace's own: the milliseconds after which a segment's events are archived at the latest, or `NEVER`. */
export const ARCHIVE_AFTER = 'millrace-archive'
export const NEVER = -1
/** Millrace's own: the milliseconds for which archived events also stay in the local log. */
export const KEEP_LOCAL = 'millrace-keeploc'

/** Millrace's own: what is checked of each new event, as an index into `VALIDATIONS`. Absent for `off`. */
export const VALIDATE = 'millrace-validat'
export const VALIDATIONS: readonly Validation[] = ['off', 'id', 'full']

/** Millrace's own: marks a segment of a mirror. The value is the length of its source's name in bytes. */
export const READ_ONLY = 'millrace-readonl'
/** Millrace's own: six bytes of that name, for `nth` from 0 to 15. */
export function sourceAttribute(nth: number): string {
  return `millrace-source${nth.toString(16)}`
}
/** The writer id of the events that a mirror has copied. */
export const COPYING = 'millrace-copying'

/** Millrace's own, on an inbox: the number of the last batch that is in the stream's segments. */
export const DELIVERED = 'millrace-deliver'

/** Millrace's own: what the segment's events are, as a `Form`. Absent for `plain`. */
export const FORM = 'millrace-evtform'
export const Form = {
  plain: 0,
  /** The segments of a stream with metadata, and the transaction segments of such a stream or of a topic. */
  envelopes: 1,
  /** The homes of a topic. They store no bytes. */
  records: 2,
  /** The homes of a topic that is or was compacted. */
  compacted: 3,
} as const
export type Form = (typeof Form)[keyof typeof Form]

/** Millrace's own: set if Pravega's readers must not get the segment's envelopes. */
export const HIDES_ENVELOPES = 'millrace-hideenv'

/** Millrace's own, on each home of a topic: the number in the name of its order log. */
export const ORDER_LOG = 'millrace-orderlg'

/** Millrace's own, on a home: DeleteRecords has deleted the events before this offset, but cannot truncate them yet. Only the server reads them. */
export const HIDDEN_TO = 'millrace-hiddent'

/** Millrace's own: set on an order log while its partition is drained for a seal, for growth or for a hand-over. See docs/formats/kafka.md. */
export const DRAINING = 'millrace-drained'

/** Millrace's own, on an order log: a hash of the state in which its partition last had no work. See docs/formats/kafka.md. */
export const RESTED = 'millrace-resting'

/**
 * Millrace's own: odd while the controller decides whether the stream expires. Writers must retry meanwhile. It never
 * falls, so a late request of an earlier controller changes nothing.
 */
export const FENCE = 'millrace-fencing'

/** Millrace's own: the store time at which a writer last learned of a stored write whose acknowledgement it had missed. */
export const CONFIRMED = 'millrace-confirm'

export function isOwnAttribute(id: string): boolean {
  return id.startsWith('millrace-')
}
