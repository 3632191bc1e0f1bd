/** Numbers and times as text. A missing value is a dash. */
import { withSegmentNumbers } from '../api/types.ts'

type Amount = number | null | undefined

const NONE = '–'
const WHOLE = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const CLOCK = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' })
const DAY = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium' })

const orNone = (show: (value: number) => string) => (value: Amount) =>
  value === null || value === undefined ? NONE : show(value)

/** At most three significant digits. */
const short = (value: number) => String(Number(value.toFixed(value < 10 ? 2 : value < 100 ? 1 : 0)))

function scaled(value: number, base: number, units: readonly string[]): string {
  let index = 0
  for (; value >= 999.5 && index < units.length - 1; index++) value /= base
  return short(value) + units[index]
}

/** `12,345` */
export const count = orNone((value) => WHOLE.format(value))
/** `12.3k` */
export const compact = orNone((value) => scaled(value, 1000, ['', 'k', 'M', 'B', 'T']))
/** `12.3k/s` */
export const rate = orNone((value) => `${compact(value)}/s`)
/** `1.5 MiB` */
export const bytes = orNone((value) =>
  scaled(Math.round(value), 1024, [' B', ' KiB', ' MiB', ' GiB', ' TiB', ' PiB']),
)
/** `1.5 MiB/s` */
export const byteRate = orNone((value) => `${bytes(value)}/s`)
/** `12.5%` for 0.125. */
export const percent = orNone((value) => `${short(value * 100)}%`)

/** `2.5 ms`, `12 s`, `5 min`, `1.5 h` or `7 days`. */
export const duration = orNone((ms) => {
  if (ms < 1000) return `${short(ms)} ms`
  const [size, unit] =
    ms < 60_000
      ? [1000, 's']
      : ms < 3_600_000
        ? [60_000, 'min']
        : ms < 172_800_000
          ? [3_600_000, 'h']
          : [86_400_000, 'days']
  return `${Number((ms / size).toFixed(ms < 10 * size ? 1 : 0))} ${unit}`
})

/** `1 segment`, `2 segments` */
export const plural = (value: number, noun: string) => `${count(value)} ${noun}${value === 1 ? '' : 's'}`

/** `14:03:27` in local time. */
export const clock = (when: number | string) => CLOCK.format(new Date(when))
export const day = (when: number | string) => DAY.format(new Date(when))

/** The local time, with the date unless it is today. */
export const time = (when: number | string) =>
  day(when) === day(Date.now()) ? clock(when) : `${day(when)}, ${clock(when)}`

/** `0.25–0.5` */
export const keyRange = ({ low, high }: { low: number; high: number }) =>
  `${Number(low.toFixed(4))}–${Number(high.toFixed(4))}`

/** A segment's id or name, with only its number. */
export { withSegmentNumbers as segment }

/** The stream, the segment's number and the offset in an event pointer. Undefined for other texts. */
export function placeOf(pointer: string): { stream: string; segment: string; offset: string } | undefined {
  const [, stream = '', id, offset] = /^(.*)\/([^/]*):(\d+)-\d+(?:@\w+)?$/.exec(pointer) ?? []
  return id === undefined
    ? undefined
    : { stream, segment: withSegmentNumbers(id), offset: count(Number(offset)) }
}
