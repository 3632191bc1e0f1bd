/** What the flags of `millrace write` make of its input: plain lines, lines of JSON, or CSV. */
import { isUtf16 } from '../../../base/parsing/text.ts'
import type { NewRecord } from '../../../client/records.ts'
import { EVENT_BYTES_MAX } from '../../../protocol/limits.ts'
import { CommandError, Exit } from '../../exit.ts'
import { type CsvOptions, CsvRows } from './csv-rows.ts'
import type { LineOptions, LineParser } from './line-records.ts'
import { LineSplitter } from './lines.ts'
import { quoted } from './problems.ts'
import type { Source } from './source.ts'
import { TextLines } from './text-lines.ts'
import type { ImportedTimes } from './times.ts'

/** JSON takes up to six characters for a byte, and `raw` can repeat the value. */
const RECORD_BYTES_MAX = 8 * EVENT_BYTES_MAX

export interface FormatOptions extends CsvOptions, LineOptions {
  readonly csv?: boolean
  readonly key?: readonly string[]
}

/** A promise only if a schema has to be loaded. */
export type Parsed = NewRecord | Promise<NewRecord>

/** One pass over the input. It throws a `CommandError` for a bad line, after it has returned the records before it. */
export interface Pass {
  /** The line on which the last record ends. */
  readonly line: () => number
  push(chunk: Buffer): void
  /** Undefined if it needs another chunk. */
  next(): Parsed | undefined
  /** Call it at the end of the input, until it returns undefined. */
  rest(): Parsed | undefined
}

interface Lines<Line> {
  readonly number: number
  push(chunk: Buffer): void
  next(): Line | undefined
  rest(): Line | undefined
}

export class Format {
  readonly #options: FormatOptions
  readonly #parser: LineParser
  readonly #times: ImportedTimes
  readonly #rows: CsvRows | undefined

  constructor(
    options: FormatOptions,
    parts: { parser: LineParser; times: ImportedTimes; head: Source['head'] },
  ) {
    this.#options = options
    this.#parser = parts.parser
    this.#times = parts.times
    this.#rows = options.csv === true ? new CsvRows(options, parts.times, parts.head) : undefined
  }

  /** What the user should know about the reading so far. */
  get notes(): string[] {
    const title = this.#rows?.layout.title
    const skipped = title
      ? [`Line ${title.line} is skipped as a title: ${quoted(title.fields.join(' ').trim())}`]
      : []
    const { delimiter } = this.#options
    const isUnused = delimiter !== undefined && this.#rows?.hasOneColumn === true
    const unused = isUnused ? [`The header has no ${quoted(delimiter)}, so it names one column`] : []
    return [...skipped, ...unused, ...this.#times.notes]
  }

  /** The flags that stand for what the rows so far have settled. The rest of the input may be read otherwise without them. */
  get settledFlags(): string[] {
    const [decimal, order] = [this.#rows?.decimal, this.#times.order]
    return [
      ...(decimal === undefined || this.#options.decimal ? [] : [`--decimal ${decimal}`]),
      ...(order === undefined || this.#options.timeFormat ? [] : [`--time-format ${order}`]),
    ]
  }

  /** Throws if a cell so far has two readings. Later cells can settle that, so a check calls it only at its end. */
  settle(): void {
    this.#rows?.settle()
    this.#times.settle()
  }

  /** With `checksOnly`, the records may lack their values. */
  newPass({ checksOnly = false }: { readonly checksOnly?: boolean } = {}): Pass {
    const { encoding, records, encode, key } = this.#options
    const parser = this.#parser
    if (this.#rows !== undefined) {
      const lines = this.#rows.newLines()
      const { take, end } = this.#rows.newPass(lines, !checksOnly || encode === true)
      return passOf(lines, end, (text) => {
        const row = take(text)
        return row && parser.ofRow(row, lines.number)
      })
    }
    const isJson = records === true || encode === true || key !== undefined
    if (isJson || encoding !== undefined) {
      const lines = new TextLines({ encoding, lengthMax: records ? RECORD_BYTES_MAX : EVENT_BYTES_MAX })
      return passOf(lines, undefined, (text) =>
        isJson && text === '' ? undefined : parser.ofLine(Buffer.from(text), lines.number),
      )
    }
    const lines = new LineSplitter()
    return passOf(lines, undefined, (line) => {
      // Splitting it at newline bytes would store half characters.
      if (lines.number === 1 && isUtf16(line))
        throw new CommandError(
          Exit.failed,
          'The input is UTF-16. Pass --encoding utf-16 to store it as UTF-8',
        )
      return parser.ofLine(line, lines.number)
    })
  }
}

function passOf<Line>(
  lines: Lines<Line>,
  end: (() => void) | undefined,
  parse: (line: Line) => Parsed | undefined,
): Pass {
  const first = (next: () => Line | undefined): Parsed | undefined => {
    for (let line = next(); line !== undefined; line = next()) {
      const parsed = parse(line)
      if (parsed !== undefined) return parsed
    }
    return undefined
  }
  const next = (): Line | undefined => lines.next()
  return {
    line: () => lines.number,
    push: (chunk) => lines.push(chunk),
    next: () => first(next),
    rest: () => first(() => lines.rest()) ?? void end?.(),
  }
}

/** Parses the chunks, and passes each record to `take`. With `isWhole`, they are all of the input. */
export async function eachRecord(
  pass: Pass,
  { chunks, isWhole }: { chunks: Iterable<Buffer> | AsyncIterable<Buffer>; isWhole: boolean },
  take: (record: NewRecord) => Promise<void> | undefined | void,
): Promise<void> {
  for await (const chunk of chunks) {
    pass.push(chunk)
    for (let one = pass.next(); one !== undefined; one = pass.next()) {
      const waiting = take(one instanceof Promise ? await one : one)
      if (waiting !== undefined) await waiting
    }
  }
  if (isWhole) for (let one = pass.rest(); one !== undefined; one = pass.rest()) await take(await one)
}
