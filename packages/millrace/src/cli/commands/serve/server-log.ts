/**
 * The log of a server: lines of JSON, or sentences for a person at a terminal. The logger is loaded only for the first line of JSON, so that it
 * does not delay the start.
 */
import { LOG_LEVELS, type LogLevel } from '../../../server/config.ts'
import type { Logger } from '../../../server/logger.ts'
import type { Terminal } from '../../terminal.ts'

type Level = 'info' | 'warn' | 'error' | 'fatal'

export class ServerLog {
  readonly #level: LogLevel
  readonly #reader: Pick<Terminal, 'note'> | undefined
  /** Loading starts with the first line. All lines wait for it, and so stay in order. */
  #logger: Promise<Logger> | undefined

  /** `reader` is the terminal if a person reads the log there. */
  constructor(level: LogLevel, reader?: Pick<Terminal, 'note'>) {
    this.#level = level
    this.#reader = reader
  }

  write(level: Level, fields: object, message: string): void {
    if (this.#level === 'silent' || LOG_LEVELS.indexOf(level) > LOG_LEVELS.indexOf(this.#level)) return
    if (this.#reader !== undefined) return this.#reader.note(sentenceOf(fields, message))
    this.#logger ??= import('../../../server/logger.ts').then(({ createLogger }) => createLogger(this.#level))
    void this.#logger.then((logger) => logger[level](fields, message))
  }

  /** Resolves when all lines have been written. */
  async end(): Promise<void> {
    const logger = await this.#logger
    logger?.flush()
  }
}

/** `12:04:05 shop/orders: split into 2, since ...` */
function sentenceOf(fields: object, message: string): string {
  const time = new Date().toLocaleTimeString('en-GB')
  const subject = 'stream' in fields ? `${String(fields.stream)}: ` : ''
  const more = Object.entries(fields).flatMap(([name, value]) => {
    if (value instanceof Error) return [value.message]
    if (!SHOWN.has(name)) return []
    // Strangers choose some of these texts, and must not make up lines of their own.
    const text = String(value ?? '').replaceAll('\n', '\\n')
    return text === '' ? [] : [`${name} ${text}`]
  })
  return `${time} ${subject}${message}${more.length === 0 ? '' : ` (${more.join(', ')})`}`
}

/** What a sentence needs besides its message. */
const SHOWN: ReadonlySet<string> = new Set([
  'remote',
  'reason',
  'rpc',
  'container',
  'who',
  'from',
  'call',
  'resource',
  'times',
])
