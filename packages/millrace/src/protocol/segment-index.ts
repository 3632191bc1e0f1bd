/**
 * Questions to the index of a segment, which knows where its events stand by time of arrival and by number. They are asked like
 * attributes: Pravega's own server, which has no such index, answers that there is no such attribute.
 */

export type IndexQuery =
  /** Where the events begin that have arrived at this time or later. Some that are a little older may follow. */
  | { readonly about: 'time'; readonly value: number }
  /** Where a batch of events begins, the last one that begins at or before this event. The first event of the segment is number 0. */
  | { readonly about: 'event'; readonly value: number }
  /** How many events there are before this offset, for certain only where a batch begins. */
  | { readonly about: 'offset'; readonly value: number }
  /** When the event at this offset has arrived. */
  | { readonly about: 'arrival'; readonly value: number }
  /** Where the events begin that may be younger than this. Unlike times of arrival, ages are certain although the clock may be wrong. */
  | { readonly about: 'younger'; readonly value: number }
  /** How old the event at this offset is at least. */
  | { readonly about: 'age'; readonly value: number }
  /** Where the events begin that have arrived at this `moment` or later. */
  | { readonly about: 'since'; readonly value: number }
  | TimeQuery

/** These have an answer for any name of a segment. */
export type TimeQuery =
  /** What the server's clock shows. */
  | { readonly about: 'clock'; readonly value: number }
  /** The moment that is this old for certain. It is in the time of the store, and means the same whatever happens to a clock. */
  | { readonly about: 'moment'; readonly value: number }

const PREFIX = 'MILLRAC'
const CODES: Readonly<Record<IndexQuery['about'], string>> = {
  time: 'T',
  event: 'E',
  offset: 'O',
  arrival: 'A',
  younger: 'Y',
  age: 'G',
  since: 'S',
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
