/** Turns the times of spreadsheets, logs and databases into ISO 8601. */

/** The digits of a time since 2001 in each unit. */
const UNITS = { seconds: 10, milliseconds: 13, microseconds: 16, nanoseconds: 19 } as const
export const ORDERS = ['dmy', 'mdy', 'ymd'] as const
export const TIME_FORMATS: readonly string[] = [...ORDERS, ...Object.keys(UNITS)]

export type Order = (typeof ORDERS)[number]
export type TimeFormat = Order | keyof typeof UNITS

const YEAR_2100_MS = 4_102_444_800_000
const MONTHS = 'january february march april may june july august september october november december'.split(
  ' ',
)
const NUMBER = /^(\d{1,19})(?:\.(\d+))?$/
const COMPACT =
  /^((?:19[7-9]|20\d)\d(?:0[1-9]|1[0-2])(?:0[1-9]|[12]\d|3[01]))((?:[01]\d|2[0-3])(?:[0-5]\d){0,2})?$/
const WEEKDAY = /^(mon|tue|wed|thu|fri|sat|sun)[a-z]*,?\s/i
/** With the characters for year, month and day of Chinese, Japanese and Korean. */
const EAST_ASIAN = /^(\d{4})[\u5e74\ub144] ?(\d\d?)[\u6708\uc6d4] ?(\d\d?)[\u65e5\uc77c]/
const PART = String.raw`(\d{1,4}|[a-z]{3,9})`
const CLOCK = String.raw`(?:,?\s+|T|:)(\d\d?)(:\d\d(?::\d\d(?:[.,]\d+)?)?)(?:\s?([ap])\.?m\.?)?(.*)`
const DATE_AND_TIME = new RegExp(
  String.raw`^${PART}([-/.,\s]{1,2})${PART}[-/.,\s]{1,2}(\d{1,4})\.?(?:${CLOCK})?$`,
  'i',
)

/** Undefined if the text does not have this order. `given` is `--time-format`. Other spellings are returned as they are. */
export function isoOf(text: string, order: Order, given: TimeFormat | undefined): string | undefined {
  if (NUMBER.test(text)) return isoOfNumber(text, given)
  const found = DATE_AND_TIME.exec(text.replace(WEEKDAY, '').replace(EAST_ASIAN, '$1-$2-$3'))
  if (found === null) return text
  const [, first = '', separator, second = '', third = '', hour, minutes, half, zone] = found
  const parts = [first, second, third]
  // No country puts the month first between points.
  const usual = separator === '.' && given === undefined ? 'dmy' : undefined
  const own = ownOrderOf(parts)
  const date = dateOf(parts, own ?? usual ?? order)
  // Some put a year of two digits first, which then reads as a day.
  if (own === undefined && usual && third.length === 2 && isFarAhead(date)) return undefined
  if (date === undefined || hour === undefined) return date
  if (half === undefined) return `${date}T${hour}${minutes}${zone}`
  if (Number(hour) > 12) return undefined
  return `${date}T${(Number(hour) % 12) + (half.toLowerCase() === 'p' ? 12 : 0)}${minutes}${zone}`
}

function ownOrderOf([first, second]: readonly string[]): Order | undefined {
  if (/^\d{4}$/.test(first!)) return 'ymd'
  if (/\D/.test(first!)) return 'mdy'
  return /\D/.test(second!) ? 'dmy' : undefined
}

function dateOf(parts: readonly string[], order: Order): string | undefined {
  const [year, month, day] = ['y', 'm', 'd'].map((letter) => parts[order.indexOf(letter)]!) as [
    string,
    string,
    string,
  ]
  const number = Number(month) || 1 + MONTHS.findIndex((name) => name.startsWith(month.toLowerCase()))
  const fits =
    /^(\d\d){1,2}$/.test(year) && number >= 1 && number <= 12 && Number(day) >= 1 && Number(day) <= 31
  if (!fits) return undefined
  const century = year.length === 4 ? '' : Number(year) < 70 ? '20' : '19'
  return `${century}${year}-${String(number).padStart(2, '0')}-${day.padStart(2, '0')}`
}

/** Undefined unless the unit is given or beyond doubt. */
function isoOfNumber(text: string, given: TimeFormat | undefined): string | undefined {
  const [, digits = '', fraction = ''] = NUMBER.exec(text)!
  if (given === 'dmy' || given === 'mdy')
    return /^\d{8}$/.test(text)
      ? dateOf([text.slice(0, 2), text.slice(2, 4), text.slice(4)], given)
      : undefined
  const [, day, clock] = COMPACT.exec(given === 'ymd' && text.length === 6 ? `20${text}` : text) ?? []
  // A day with its hour has as many digits as seconds have.
  if (given === undefined && clock?.length === 2) return undefined
  if (given === 'ymd' || (given === undefined && day !== undefined))
    return clock === undefined ? day : `${day}T${clock.padEnd(4, '0')}`
  const usual = given === undefined ? Object.values(UNITS).find((one) => one === digits.length) : UNITS[given]
  if (usual === undefined) return undefined
  const end = digits.length + UNITS.milliseconds - usual
  const ms = Number((digits + fraction).padEnd(end, '0').slice(0, Math.max(0, end)))
  const iso = ms < YEAR_2100_MS ? new Date(ms).toISOString() : undefined
  // 2603011230 is more likely a time in March 2026 than one in 2052.
  return given === undefined && usual === UNITS.seconds && isFarAhead(iso) ? undefined : iso
}

function isFarAhead(iso: string | undefined): boolean {
  return Number(iso?.slice(0, 4)) > new Date().getUTCFullYear() + 1
}
