/** Turns the input of `millrace write --csv` (RFC 4180) into lines of JSON. The first row names the columns. */
import { finished } from 'node:stream/promises'
import { type CsvError, parse, type Parser } from 'csv-parse'
import { Fifo } from '../../base/concurrency/queues.ts'
import { EVENT_BYTES_MAX } from '../../protocol/limits.ts'
import { CommandError, Exit } from '../exit.ts'
import { showCount, showInLine } from '../show.ts'
import type { CsvOptions } from './line-records.ts'

const JSON_NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/

interface Column {
  readonly name: string
  /** The JSON before its value. */
  readonly member: string
  readonly hasNumbers: boolean
  /** An earlier column has no name either. */
  readonly isRepeated: boolean
}

/** Like `LineSplitter`. It throws a `CommandError` for a bad row, after it has returned the rows before it. */
export class CsvRows {
  /** The line on which the last row ends. */
  number = 0
  readonly #options: CsvOptions
  readonly #parser: Parser
  readonly #rows = new Fifo<{ fields: string[]; line: number }>()
  #columns: readonly Column[] | undefined
  #extraLines = 0

  constructor(options: CsvOptions) {
    this.#options = options
    this.#parser = parse({
      bom: true,
      delimiter: options.delimiter ?? ',',
      // By default, the ending of the first line applies to all.
      record_delimiter: ['\r\n', '\n', '\r'],
      max_record_size: EVENT_BYTES_MAX,
      relax_column_count: true,
      skip_empty_lines: true,
      // A stream would discard its buffered rows at an error.
      on_record: (fields, { lines }) => {
        // Inside quotes, the parser counts CRLF as two lines.
        for (const field of fields)
          if (field.includes('\r\n')) this.#extraLines += field.split('\r\n').length - 1
        // Spreadsheets also save the empty rows that were formatted.
        if (fields.some((field) => field !== '')) this.#rows.push({ fields, line: lines - this.#extraLines })
        return null
      },
    })
    this.#parser.on('error', () => undefined).resume()
  }

  push(chunk: Buffer): void {
    this.#parser.write(chunk)
  }

  next(): Buffer | undefined {
    for (let row = this.#rows.shift(); row !== undefined; row = this.#rows.shift()) {
      this.number = row.line
      if (row.fields.some((field) => field.includes('\uFFFD')))
        throw this.#bad('is not UTF-8. Convert the input, for example with `iconv -f windows-1252 -t utf-8`')
      if (this.#columns !== undefined) return this.#jsonOf(this.#columns, row.fields)
      this.#columns = this.#columnsOf(row.fields)
    }
    const error = this.#parser.errored as CsvError | null
    if (error === null) return undefined
    const reason = error.code.includes('QUOTE')
      ? 'A field with a quote must begin and end with one, and double each quote inside'
      : showInLine(error.message)
    throw new CommandError(Exit.failed, `The row after line ${this.number} is not valid CSV. ${reason}`)
  }

  /** Call it at the end of the input, until it resolves with undefined. */
  async rest(): Promise<Buffer | undefined> {
    if (this.#parser.writable) await finished(this.#parser.end()).catch(() => undefined)
    return this.next()
  }

  #columnsOf(names: readonly string[]): readonly Column[] {
    const numbers = new Set(this.#options.numbers)
    const seen = new Set<string>()
    const columns = names.map((name) => {
      const isRepeated = seen.has(name)
      if (isRepeated && name !== '') throw this.#bad(`names the column ${JSON.stringify(name)} twice`)
      seen.add(name)
      return { name, member: `,${JSON.stringify(name)}:`, hasNumbers: numbers.has(name), isRepeated }
    })
    this.#check(names)
    return columns
  }

  #check(columns: readonly string[]): void {
    const { keyColumn = [], timeColumn = [], numbers = [] } = this.#options
    if (columns.length === 1 && this.#options.delimiter === undefined && /[;\t]/.test(columns[0]!))
      throw this.#bad(`has no comma. Pass --delimiter '${columns[0]!.includes(';') ? ';' : '\\t'}'`)
    const missing = [keyColumn, timeColumn, numbers].flat().find((name) => !columns.includes(name))
    if (missing === undefined) return
    const hint = columns.length === 1 ? '. If no comma separates them, pass --delimiter' : ''
    throw this.#bad(`names no column ${JSON.stringify(missing)}, only ${JSON.stringify(columns)}${hint}`)
  }

  #jsonOf(columns: readonly Column[], fields: readonly string[]): Buffer {
    if (fields.length !== columns.length)
      throw this.#bad(`has ${showCount(fields.length, 'column')}, but the first row has ${columns.length}`)
    let members = ''
    for (let nth = 0; nth < fields.length; nth++) {
      const { name, member, hasNumbers, isRepeated } = columns[nth]!
      const field = fields[nth]!
      if (name === '' && field === '') continue
      if (isRepeated)
        throw this.#bad(`has a value in column ${nth + 1}, which has no name. Name it in the first row`)
      members += member + (hasNumbers ? this.#numberOf(name, field) : JSON.stringify(field))
    }
    return Buffer.from(`{${members.slice(1)}}`)
  }

  /** Guessing types would turn some postal codes into numbers. A number keeps its digits, however many it has. */
  #numberOf(column: string, field: string): string {
    if (field.trim() === '') return 'null'
    if (JSON_NUMBER.test(field.trim())) return field.trim()
    throw this.#bad(
      `has ${JSON.stringify(field)} in the column ${JSON.stringify(column)}. Write a number as -1234.5, or leave the column out of --numbers`,
    )
  }

  #bad(problem: string): CommandError {
    return new CommandError(Exit.failed, `Line ${this.number} ${problem}`)
  }
}
