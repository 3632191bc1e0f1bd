/** The log of `millrace serve`: JSON lines on stderr. An embedded store writes no log. */
import { pino } from 'pino'
import type { LogLevel } from '../config.ts'

export interface Logger {
  debug(fields: object, message: string): void
  info(fields: object, message: string): void
  warn(fields: object, message: string): void
  error(fields: object, message: string): void
  fatal(fields: object, message: string): void
  /** Writes buffered lines. */
  flush(): void
}

export function createLogger(level: LogLevel): Logger {
  return pino(
    { level, base: null, timestamp: pino.stdTimeFunctions.isoTime },
    // A full or closed log must not stop the server. Unwritten lines are retried with the next one.
    pino.destination({ dest: 2, sync: true }).on('error', () => undefined),
  )
}
