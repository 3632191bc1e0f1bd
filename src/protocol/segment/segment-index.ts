/**
 * Queries on a segment's index, which maps arrival times and event numbers to offsets. A query is encoded as an
 * attribute id, so Pravega's server, which has no such index, simply responds that the attribute is not set.
 */
import type { HoldQuery } from './holds.ts'

/** While an index has room, none of its ranges spans a multiple of this. The hours and days of all time zones begin at one. */
export const QUARTER_HOUR_MS: number = 15 * 60_000

export type IndexQuery =
  /** The offset of the first event that arrived at or after this time. Slightly older events may follow it. */
  | { readonly about: 'time'; readonly value: number }
  /** The offset of the last batch that starts at or before this event number. Events are numbered from 0. */
  | { readonly about: 'event'; readonly value: number }
  /** The number of events before this offset. Exact only at batch boundaries. */
  | { readonly about: 'offset'; readonly value: number }
  /** The arrival time of the event at this offset. */
  | { readonly about: 'arrival'; readonly value: number }
  /** A time by which the event at this offset had arrived. */
  | { readonly about: 'arrived'; readonly value: number }
  /** The offset of the first event that may be younger than this age. Ages hold even if the wall clock is wrong. */
  | { readonly about: 'younger'; readonly value: number }
  /** A lower bound on the age of the event at this offset. */
  | { readonly about: 'age'; readonly value: number }
  /** The offset of the first event that arrived at or after this `moment`. */
  | { readonly about: 'since'; readonly value: number }
  /** How many bytes from this offset on are stored, in any tier. */
  | { readonly about: 'stored'; readonly value: number }
  /** How many bytes from this offset on are in the archive. */
  | { readonly about: 'archived'; readonly value: number }
  /** How many bytes from this offset on are only in the archive. */
  | { readonly about: 'evicted'; readonly value: number }
  /** The time of the last write, even if it is truncated. The value is ignored. */
  | { readonly about: 'written'; readonly value: number }
  /** A lower bound on the age of that write. */
  | { readonly about: 'idle'; readonly value: number }
  /** The tag of this offset, or of the end if that comes first. For clients that cannot parse a segment's marks. */
  | { readonly about: 'tag'; readonly value: number }
  | BorderQuery
  | CompactionQuery
  | HoldQuery
  | TimeQuery

/** Like `time`, but exact at any age. Only the home of a topic without compaction answers, from the arrival of each batch. */
export type BorderQuery = { readonly about: 'border'; readonly value: number }

/**
 * For a topic's home: the offset of the last batch whose keys may have replaced the records that readers got. It is -1 if that
 * batch is in an earlier home, and `Number.MAX_SAFE_INTEGER` if it is in a later one. The value is ignored. There is no answer until
 * the node has served compacted records of the partition.
 */
export type CompactionQuery = { readonly about: 'compacted'; readonly value: number }

/** These work with any segment name, whether or not the segment exists. */
export type TimeQuery =
  /** The server's wall-clock time. */
  | { readonly about: 'clock'; readonly value: number }
  /** The instant that is at least this old, in store time, which clock steps do not affect. */
  | { readonly about: 'moment'; readonly value: number }

const PREFIX = 'MILLRAC'
const CODES: Readonly<Record<IndexQuery['about'], string>> = {
  time: 'T',
  event: 'E',
  offset: 'O',
  arrival: 'A',
  arrived: 'U',
  younger: 'Y',
  age: 'G',
  since: 'S',
  stored: 'B',
  archived: 'R',
  evicted: 'V',
  written: 'W',
  idle: 'I',
  tag: 'H',
  border: 'X',
  compacted: 'K',
  waiting: 'Q',
  hold: 'L',
  recovery: 'N',
  clock: 'C',
  moment: 'M',
}

/** The id of an attribute: sixteen latin1 characters, one for each byte. */
export function attributeOfQuery({ about, value }: IndexQuery): string {
  const bytes = Buffer.alloc(8)
  bytes.writeBigInt64BE(BigInt(Math.floor(value)))
  return `${PREFIX}${CODES[about]}${bytes.toString('latin1')}`
}

/** Undefined for any other attribute. */
export function queryOfAttribute(id: string): IndexQuery | undefined {
  if (!id.startsWith(PREFIX)) return undefined
  const about = (Object.keys(CODES) as IndexQuery['about'][]).find((one) => CODES[one] === id[PREFIX.length])
  const value = Number(Buffer.from(id, 'latin1').readBigInt64BE(8))
  return about === undefined ? undefined : { about, value }
}
