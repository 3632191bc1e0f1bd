/** Reads the times of the command line, of records and of HTTP: ISO 8601, also as spreadsheets and databases spell it. */

export interface Zones {
  /** The zone of a plain date, or of a time of day without an offset. Undefined refuses it. */
  readonly zoneOf: (kind: 'date' | 'time') => string | undefined
  /** For a time that a change of the clocks skips or repeats. */
  readonly disambiguation?: 'earlier' | 'later' | 'reject' | undefined
}

const DATES_IN_UTC: Zones = { zoneOf: (kind) => (kind === 'date' ? 'UTC' : undefined) }
export const LOCAL: Zones = { zoneOf: () => Temporal.Now.timeZoneId() }

const DATE = String.raw`((?:\d{4}|[+-]\d{6})-\d\d-\d\d|\d{8})`
const TIME = String.raw`(\d\d?:\d\d(?::\d\d(?:[.,]\d{1,9})?)?|\d{4}(?:\d\d(?:[.,]\d{1,9})?)?)(?:(?<=[.,]\d{9})\d+)?`
const ZONE = String.raw` ?(Z|UTC|GMT|[+-]\d\d(?::?\d\d)?)?(?:\[([\w/+-]+)\])?`
const ISO = new RegExp(`^${DATE}(?:[T ]${TIME}${ZONE})?$`, 'i')

/** Milliseconds since 1970. NaN for other text, and for a day that does not exist. */
export function readTime(text: string, { zoneOf, disambiguation }: Zones = DATES_IN_UTC): number {
  const [, date, time, offset, named] = ISO.exec(text) ?? []
  if (date === undefined) return Number.NaN
  const local = time === undefined ? date : `${date}T${time[1] === ':' ? '0' : ''}${time}`
  try {
    if (offset !== undefined)
      return Temporal.Instant.from(local + offset.replace(/UTC|GMT/i, 'Z')).epochMilliseconds
    const zone = named ?? zoneOf(time === undefined ? 'date' : 'time')
    if (zone === undefined) return Number.NaN
    return Temporal.ZonedDateTime.from(`${local}[${zone}]`, { disambiguation }).epochMilliseconds
  } catch (error) {
    if (error instanceof RangeError) return Number.NaN
    throw error
  }
}
