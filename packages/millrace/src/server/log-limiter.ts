/** Reports what clients can cause thousands of times, such as connections that are cut. Only the first ones have a line of their own, so that nobody fills the disk. */
import type { Clock, Timer } from '../base/host.ts'
import type { ServerLog } from '../cli/commands/serve/server-log.ts'

const PERIOD_MS = 60_000
/** So many lines in each period; then one for all others. */
const LINES = 10

export interface LimitedLinesOptions {
  readonly clock: Pick<Clock, 'setTimer'>
  readonly log: Pick<ServerLog, 'write'>
  readonly level: 'warn' | 'error'
  /** What has happened, such as `a call failed`, and the same of many: `calls failed`. */
  readonly one: string
  readonly many: string
}

export class LimitedLines {
  readonly #options: LimitedLinesOptions
  #count = 0
  #last: object = {}
  #timer: Timer | undefined

  constructor(options: LimitedLinesOptions) {
    this.#options = options
  }

  add(fields: object): void {
    const { clock, log, level, one } = this.#options
    this.#timer ??= clock.setTimer(PERIOD_MS, () => this.end(), { weak: true })
    this.#last = fields
    if (++this.#count <= LINES) log.write(level, fields, one)
  }

  /** Reports those that have no line yet. */
  end(): void {
    const { log, level, many } = this.#options
    this.#timer?.cancel()
    this.#timer = undefined
    const times = this.#count - LINES
    this.#count = 0
    if (times > 0) log.write(level, { ...this.#last, times }, `${times} more ${many}, the last one`)
    this.#last = {}
  }
}
