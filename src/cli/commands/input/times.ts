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

  /** The order of dates, once the cells have left only one. */
  get order(): Order | undefined {
    return this.#readings.only
  }

  /** For a cell of the time column. Returns milliseconds since 1970. */
  read(cell: string, line: number): number {
    const text = cell.trim()
    const iso = this.#readings.read(text, line)
    const ms = iso === undefined ? Number.NaN : this.readIso(iso, line)
    if (ms >= 0) return ms
    if (ms < 0) throw this.#bad(text, line, "An event's time cannot be before 1970")
    throw this.#bad(text, line, this.#adviceOn(text))
  }

  #adviceOn(text: string): string {
    const { timeFormat } = this.#options
    const example = 'Write a day that exists, in a form such as 2026-12-17 or 2026-12-17T12:00:00Z'
    if (text === '') return 'Give the row a time, or remove it'
    if (/^\d{5}([.,]\d+)?$/.test(text))
      return "If it is a spreadsheet's number of a day, format the column as dates, and save the file again"
    if (timeFormat !== undefined) return `It does not fit --time-format ${timeFormat}. ${example}`
    if (/^\d+(\.\d+)?$/.test(text))
      return `If it is a time, name its unit or order with --time-format: ${TIME_FORMATS.join(', ')}`
    if (this.order !== undefined) return `The column's dates have the ${ORDER_NAMES[this.order]}. ${example}`
    const hasPoints = /^\d\d?\.\d\d?\./.test(text)
    return hasPoints ? `${example}. If the day is not first, pass --time-format mdy or ymd` : example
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
