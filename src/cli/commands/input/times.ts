/** Reads the event times of imported data, and remembers which zones and which order of dates that took. */
import { LOCAL, readTime, type Zones } from '../../../base/parsing/time.ts'
import { badLine, quoted } from './problems.ts'
import { Readings } from './readings.ts'
import { isoOf, type Order, ORDERS, TIME_FORMATS, type TimeFormat } from './time-spellings.ts'

const ORDER_NAMES = { dmy: 'day first', mdy: 'month first', ymd: 'year first' } as const
const SUBJECTS = { date: 'Dates without a time of day', time: 'Times without a zone' } as const

export interface TimeOptions {
  readonly timeColumn?: string | undefined
  readonly timeFormat?: TimeFormat | undefined
  readonly timeZone?: string | undefined
}

export class ImportedTimes {
  /** What the user should know about the reading. */
  readonly notes: Set<string> = new Set()
  readonly #options: TimeOptions
  readonly #readings: Readings<Order>
  readonly #zones: Readonly<Record<'date' | 'time', string>>
  readonly #used = new Set<'date' | 'time'>()

  constructor(options: TimeOptions) {
    const { timeFormat, timeZone } = options
    const given = ORDERS.filter((order) => order === timeFormat)
    this.#options = options
    this.#readings = new Readings(given.length > 0 ? given : ORDERS, (text, order) =>
      isoOf(text, order, timeFormat),
    )
    this.#zones = { date: timeZone ?? 'UTC', time: timeZone ?? LOCAL.zoneOf('time')! }
  }

  /** For a cell of the time column. Returns milliseconds since 1970. */
  read(cell: string, line: number): number {
    const text = cell.trim()
    const iso = this.#readings.read(text, line)
    const ms = iso === undefined ? Number.NaN : this.readIso(iso, line)
    if (ms >= 0) return ms
    if (ms < 0) throw this.#bad(text, line, "An event's time cannot be before 1970")
    if (/^[\d.]+$/.test(text) && !/\..*\./.test(text))
      throw this.#bad(
        text,
        line,
        `If it is a time, name its unit or order with --time-format: ${TIME_FORMATS.join(', ')}`,
      )
    const [order, other] = this.#readings.formats
    const advice = other === undefined ? `The column's dates have the ${ORDER_NAMES[order!]}. ` : ''
    throw this.#bad(
      text,
      line,
      `${advice}Write a day that exists, such as 2026-12-17 or 2026-12-17T12:00:00Z`,
    )
  }

  /** NaN if it is no time in ISO 8601. */
  readIso(text: string, line: number): number {
    const msWith = (disambiguation: Zones['disambiguation']): number =>
      readTime(text, { zoneOf: this.#zoneOf, disambiguation })
    const ms = msWith('reject')
    const earlierMs = Number.isNaN(ms) ? msWith('earlier') : Number.NaN
    if (Number.isNaN(earlierMs)) return ms
    const zone = this.#zones.time
    const offsetAt = (atMs: number): number =>
      Temporal.Instant.fromEpochMilliseconds(atMs).toZonedDateTimeISO(zone).offsetNanoseconds
    const has = `has the time ${quoted(text)}, which`
    if (offsetAt(earlierMs) < offsetAt(msWith('later')))
      throw badLine(
        line,
        `${has} the clocks in ${zone} have skipped. Name the zone of these times, such as --time-zone UTC`,
      )
    if (this.#options.timeZone === undefined)
      throw badLine(
        line,
        `${has} occurred twice in ${zone}. Pass --time-zone ${zone} to take the earlier one, or name another zone`,
      )
    this.notes.add(`A time that occurred twice in ${zone} was read as the earlier one`)
    return earlierMs
  }

  /** Throws if a cell so far has two readings. */
  settle(): void {
    const { doubted, formats } = this.#readings
    if (doubted === undefined) return
    const choices = formats.map(
      (one) => `--time-format ${one} for ${isoOf(doubted.text, one, one)?.slice(0, 10)}`,
    )
    throw this.#bad(doubted.text, doubted.line, `Pass ${choices.join(', or ')}`)
  }

  readonly #zoneOf: Zones['zoneOf'] = (kind) => {
    const zone = this.#zones[kind]
    if (this.#used.has(kind)) return zone
    this.#used.add(kind)
    const advice = this.#options.timeZone === undefined ? '. --time-zone chooses another zone' : ''
    this.notes.add(`${SUBJECTS[kind]} are read in ${zone}${advice}`)
    return zone
  }

  #bad(text: string, line: number, advice: string): Error {
    return badLine(line, `has ${quoted(text)} in the column ${quoted(this.#options.timeColumn!)}. ${advice}`)
  }
}
