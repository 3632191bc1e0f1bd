/** The times of a cron expression, in milliseconds since 1970. Only schedules load this module. */
import { Cron } from 'croner'
import { dateOf } from '../../base/date.ts'
import { invalidArgument } from '../errors.ts'

const DAY_MS = 86_400_000

export class Ticks {
  readonly #cron: Cron
  /** The same expression without a zone. Only for fixed times of day. */
  readonly #local: Cron | undefined
  readonly #zone: Intl.DateTimeFormat

  /** Throws `invalid-argument`. */
  constructor({ cron, timeZone }: { readonly cron: string; readonly timeZone: string }) {
    try {
      this.#zone = new Intl.DateTimeFormat('en', { timeZone, timeZoneName: 'longOffset' })
    } catch (cause) {
      throw invalidArgument(
        `Unknown time zone '${timeZone}'. Use an IANA name, such as 'Europe/Berlin'`,
        cause,
      )
    }
    try {
      // croner would also take a date, or a field for the year.
      if (typeof cron !== 'string' || !/^(@\w+|[^\s:]+(\s+[^\s:]+){4,5})$/.test(cron.trim()))
        throw new Error('expected minute, hour, day, month and weekday, optionally after a field for seconds')
      // Without a callback, it starts no timer. The rule makes `0 2,14 * * *` run twice on every day.
      this.#cron = new Cron(cron.trim(), { timezone: timeZone, fixedTimeRule: 'no-wildcard' })
      const isInterval = /[*?/]|@hourly/i.test(cron.trim().replace(/(\s+\S+){3}$/, ''))
      this.#local = isInterval ? undefined : new Cron(cron.trim(), { utcOffset: 0 })
      if (this.after(0) === Infinity) throw new Error('no date matches it')
    } catch (cause) {
      const why = (cause as Error).message.replace('CronPattern: ', '')
      throw invalidArgument(`Invalid cron expression '${cron}': ${why}`, cause)
    }
  }

  /** The first tick after a time. */
  after(ms: number): number {
    return Math.min(this.#cron.nextRun(dateOf(ms))?.getTime() ?? Infinity, this.#skippedAfter(ms))
  }

  /** croner drops a fixed time in a gap that ends at midnight, as in Greenland. This is that midnight, or Infinity. */
  #skippedAfter(ms: number): number {
    const localMs = this.#local?.nextRun(dateOf(ms + this.#offsetAt(ms)))?.getTime()
    if (localMs === undefined) return Infinity
    const midnight = (Math.floor(localMs / DAY_MS) + 1) * DAY_MS
    const endMs = midnight - this.#offsetAt(midnight + DAY_MS)
    const gapMs = this.#offsetAt(endMs) - this.#offsetAt(endMs - 1)
    return midnight - localMs <= gapMs ? endMs : Infinity
  }

  #offsetAt(ms: number): number {
    const [, sign, hours = 0, minutes = 0] = /GMT([+-])(\d\d):(\d\d)/.exec(this.#zone.format(ms)) ?? []
    return (sign === '-' ? -60_000 : 60_000) * (60 * Number(hours) + Number(minutes))
  }

  /** The last tick up to `untilMs`, by bisection from an earlier tick. */
  last(tickMs: number, untilMs: number): number {
    let [found, high] = [tickMs, untilMs]
    while (high - found >= 1000) {
      const middle = Math.floor((found + high) / 2)
      const next = this.after(middle)
      if (next <= untilMs) found = next
      else high = middle
    }
    return found
  }
}
