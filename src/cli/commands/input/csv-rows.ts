/** Turns the rows of CSV into records with JSON objects. It keeps what one pass over the input has learned for the next. */
import { textAt } from '../../../base/parsing/json-pointer.ts'
import type { NewRecord } from '../../../client/records.ts'
import { EVENT_BYTES_MAX } from '../../../protocol/limits.ts'
import { showCount } from '../../show.ts'
import { CsvFields, fitsBelow, foldedName, type Row } from './csv-fields.ts'
import { type Layout, layoutOf } from './csv-layout.ts'
import { type Decimal, NumberColumn } from './numbers.ts'
import { badLine, quoted } from './problems.ts'
import { TextLines } from './text-lines.ts'
import type { ImportedTimes, TimeOptions } from './times.ts'

/** What is searched for the header: so many lines, or a few long ones. */
const SAMPLE = { lines: 100, length: 256 * 1024, linesMin: 3 }
/** The bytes that JSON can take for a character. */
const JSON_GROWTH_MAX = 6
const NO_VALUE = Buffer.alloc(0)
const SHOWN_HEADER_LENGTH = 120

export interface CsvOptions extends TimeOptions {
  readonly encoding?: string | undefined
  readonly delimiter?: string | undefined
  readonly skipLines?: number | undefined
  readonly keyColumn?: string | undefined
  /** The columns that have numbers. Guessing types would turn some postal codes into numbers. */
  readonly numbers?: readonly string[] | undefined
  readonly decimal?: Decimal | undefined
}

export type CsvRecord = Pick<NewRecord, 'key' | 'timestamp'> & { readonly value: Buffer }

interface Column {
  readonly name: string
  /** The JSON before its value. */
  readonly member: string
  readonly numbers: NumberColumn | undefined
  /** An earlier column has no name either. */
  readonly isRepeated: boolean
}

export class CsvRows {
  readonly layout: Layout
  readonly #options: CsvOptions
  readonly #times: ImportedTimes
  #header: Row | undefined
  #columns: readonly Column[] = []
  #numbers: readonly NumberColumn[] = []
  #keyAt = -1
  #timeAt = -1
  /** The header has a space after each delimiter. */
  #isSpaced = false
  /** A row of this length cannot exceed the limit for an event. */
  #safeLength = 0
  /** The fields of each row. */
  #width: number | undefined

  /** `head` is the start of the input, or all of it. */
  constructor(
    options: CsvOptions,
    times: ImportedTimes,
    head: { chunks: readonly Buffer[]; isWhole: boolean },
  ) {
    const { delimiter, skipLines: skipped, keyColumn = [], timeColumn = [], numbers = [] } = options
    this.#options = options
    this.#times = times
    const lines = this.#sampleOf(head.isWhole ? [...head.chunks, undefined] : head.chunks)
    this.layout = layoutOf({ lines, skipped, delimiter, wanted: [keyColumn, timeColumn, numbers].flat() })
  }

  /** The sign that the cells so far have shown. */
  get decimal(): Decimal | undefined {
    const [sign, other] = new Set(this.#numbers.flatMap((column) => column.decimal ?? []))
    return other === undefined ? sign : undefined
  }

  get hasOneColumn(): boolean {
    return this.#columns.length === 1
  }

  newLines(): TextLines {
    return new TextLines({ encoding: this.#options.encoding, lengthMax: EVENT_BYTES_MAX, endsAtReturn: true })
  }

  /** Begins a pass. `take` returns a record when the line that it gets completes one. Without `needsValues`, only a value that may be too large is built. */
  newPass(
    lines: TextLines,
    needsValues: boolean,
  ): { take(text: string): CsvRecord | undefined; end(): void } {
    const fields = new CsvFields(this.layout.delimiter)
    const take = (text: string): CsvRecord | undefined => {
      const row =
        lines.number > this.layout.skipLines ? fields.add(text, lines.ending, lines.number) : undefined
      if (row === undefined) return undefined
      if (this.#header === undefined) this.#takeHeader(row)
      return row.line === this.#header!.line
        ? undefined
        : this.#recordOf(row, needsValues || row.length > this.#safeLength)
    }
    return { take, end: () => fields.end() }
  }

  /** Throws if a number so far has two readings. */
  settle(): void {
    for (const column of this.#numbers) column.settle()
  }

  #sampleOf(chunks: readonly (Buffer | undefined)[]): string[] {
    const lines = this.newLines()
    const sample: string[] = []
    let length = 0
    for (const chunk of chunks) {
      lines.push(chunk)
      for (let line = lines.next(); line !== undefined; line = lines.next()) {
        if (lines.number <= (this.#options.skipLines ?? 0)) continue
        sample.push(line)
        length += line.length
        if (sample.length >= (length < SAMPLE.length ? SAMPLE.lines : SAMPLE.linesMin)) return sample
      }
    }
    return sample
  }

  #takeHeader(header: Row): void {
    const { keyColumn, timeColumn, numbers = [], decimal } = this.#options
    const { delimiter, prefersPoint = false } = this.layout
    const names = header.fields.map((name) => name.trim())
    const places = Map.groupBy(names.keys(), (nth) => foldedName(names[nth]!))
    // The member gets the flag's spelling, which is the one that the user's programs expect.
    const find = (wanted: string | undefined): number => {
      if (wanted === undefined) return -1
      const alike = places.get(foldedName(wanted)) ?? []
      const [nth, other] = alike.length > 1 ? alike.filter((one) => names[one] === wanted.trim()) : alike
      if (nth !== undefined && other === undefined) names[nth] = wanted.trim()
      else {
        const shown = quoted(header.fields.join(delimiter), SHOWN_HEADER_LENGTH)
        const hint = names.length === 1 ? '. If it has several columns, pass their --delimiter' : ''
        throw badLine(
          header.line,
          `names ${alike.length > 1 ? 'more than one' : 'no'} column ${quoted(wanted)}. It is ${shown}${hint}`,
        )
      }
      return nth
    }
    this.#keyAt = find(keyColumn)
    this.#timeAt = find(timeColumn)
    const withNumbers = new Set(numbers.map(find))
    const seen = new Set<string>()
    this.#columns = names.map((name, nth) => {
      const isRepeated = seen.has(name)
      if (isRepeated && name !== '')
        throw badLine(header.line, `names the column ${quoted(name)} twice. Rename one`)
      seen.add(name)
      const own = withNumbers.has(nth) ? new NumberColumn(name, { decimal, prefersPoint }) : undefined
      return { name, member: `,${JSON.stringify(name)}:`, numbers: own, isRepeated }
    })
    this.#numbers = this.#columns.flatMap((column) => column.numbers ?? [])
    this.#isSpaced = names.length > 1 && header.fields.slice(1).every((name) => name.startsWith(' '))
    this.#safeLength =
      EVENT_BYTES_MAX / JSON_GROWTH_MAX - this.#columns.reduce((sum, { member }) => sum + member.length, 0)
    this.#header = header
  }

  #recordOf(row: Row, needsValue: boolean): CsvRecord {
    const { line } = row
    const fields = this.#isSpaced ? row.fields.map((field) => field.trimStart()) : row.fields
    this.#checkShape(row)
    let members = ''
    let key: string | null = null
    for (let nth = 0; nth < this.#columns.length; nth++) {
      const { name, member, numbers, isRepeated } = this.#columns[nth]!
      const field = fields[nth] ?? ''
      if (name === '' && field === '') continue
      if (isRepeated)
        throw badLine(line, `has a value in column ${nth + 1}, which has no name. Name it in the header`)
      if (!needsValue && numbers === undefined && nth !== this.#keyAt) continue
      const json = numbers === undefined ? JSON.stringify(field) : numbers.read(field, line)
      if (nth === this.#keyAt) key = numbers === undefined ? field : (textAt(Buffer.from(json), []) ?? '')
      members += member + json
    }
    if (this.#keyAt >= 0 && !key)
      throw badLine(line, `has no key in the column ${quoted(this.#options.keyColumn!)}`)
    const timestamp = this.#timeAt < 0 ? -1 : this.#times.read(fields[this.#timeAt] ?? '', line)
    return { key, timestamp, value: needsValue ? Buffer.from(`{${members.slice(1)}}`) : NO_VALUE }
  }

  #checkShape({ fields, line }: Row): void {
    const names = this.#header!.fields
    if (this.#width === undefined && fitsBelow(names, fields)) this.#width = fields.length
    if (fields.length !== this.#width || !fitsBelow(names, fields)) {
      const others =
        fields.length === names.length ? `earlier rows have ${this.#width}` : `the header has ${names.length}`
      const advice =
        fields.length > names.length
          ? 'Put quotes around each field that contains the delimiter'
          : 'Complete the row, or remove it'
      throw badLine(line, `has ${showCount(fields.length, 'column')}, but ${others}. ${advice}`)
    }
    if (
      names.length > 1 &&
      fields[1] === names[1] &&
      fields.every((field, nth) => field.trim() === names[nth]?.trim())
    )
      throw badLine(line, 'repeats the header. Remove it, or import each file by itself')
  }
}
