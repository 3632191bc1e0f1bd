/** Splits the lines of CSV (RFC 4180) into fields. A quote that can neither begin nor end a field is part of its text. */
import { EVENT_BYTES_MAX } from '../../../protocol/limits.ts'
import { showNumber } from '../../show.ts'
import { badLine } from './problems.ts'

const COLUMNS_MAX = 100_000
const QUOTE = '"'

export interface Row {
  readonly fields: readonly string[]
  /** The line on which it begins. */
  readonly line: number
  /** In characters. */
  readonly length: number
}

export class CsvFields {
  readonly #delimiter: string
  #fields: string[] = []
  /** The start of a quoted field that continues on the next line. */
  #open: string | undefined
  #line = 0
  #length = 0

  constructor(delimiter: string) {
    this.#delimiter = delimiter
  }

  /** Undefined if the row continues on the next line, or is empty. Spreadsheets also save the empty rows that were formatted. */
  add(text: string, ending: string, line: number): Row | undefined {
    if (this.#open === undefined) {
      this.#fields = []
      this.#line = line
      this.#length = 0
    }
    this.#length += text.length + ending.length
    if (this.#open !== undefined && this.#length > EVENT_BYTES_MAX) this.end()
    for (let at = 0; at <= text.length; at += this.#delimiter.length) {
      if (this.#fields.length === COLUMNS_MAX)
        throw badLine(this.#line, `has more than ${showNumber(COLUMNS_MAX)} columns`)
      const start = this.#open === undefined ? this.#afterSpaces(text, at) : -1
      at = start < 0 || text[start] === QUOTE ? this.#takeQuoted(text, start + 1) : this.#takePlain(text, at)
      if (this.#open === undefined) continue
      this.#open += ending
      return undefined
    }
    const fields = this.#fields
    return fields.some((field) => field.trim() !== '')
      ? { fields, line: this.#line, length: this.#length }
      : undefined
  }

  /** Throws inside a row. */
  end(): void {
    if (this.#open !== undefined)
      throw badLine(
        this.#line,
        'has a field that begins with a quote, and does not end with one. Double each quote inside it',
      )
  }

  /** Returns where the field ends. */
  #takePlain(text: string, start: number): number {
    const found = text.indexOf(this.#delimiter, start)
    const end = found < 0 ? text.length : found
    this.#fields.push(text.slice(start, end))
    return end
  }

  #takeQuoted(text: string, start: number): number {
    const earlier = this.#open
    let hasStrayQuote = false
    this.#open ??= ''
    for (let quote = text.indexOf(QUOTE, start); quote >= 0; quote = text.indexOf(QUOTE, quote + 1)) {
      const end = this.#afterSpaces(text, quote + 1)
      if (text[quote + 1] === QUOTE) quote++
      else if (end < text.length && !text.startsWith(this.#delimiter, end)) hasStrayQuote = true
      else if (hasStrayQuote && earlier !== undefined) break
      else {
        this.#fields.push(this.#open + unescaped(text.slice(start, quote)))
        this.#open = undefined
        return end
      }
    }
    // In a field of several lines, it is more likely that a missing quote has swallowed rows.
    if (hasStrayQuote) this.end()
    this.#open += unescaped(text.slice(start))
    return text.length
  }

  #afterSpaces(text: string, start: number): number {
    let at = start
    while (text[at] === ' ' && !text.startsWith(this.#delimiter, at)) at++
    return at
  }
}

function unescaped(text: string): string {
  return text.replaceAll('""', QUOTE)
}

/** Some programs end each row with a delimiter, but not the header, or the other way round. */
export function fitsBelow(header: readonly string[], fields: readonly string[]): boolean {
  const longer = fields.length > header.length ? fields : header
  const difference = Math.abs(fields.length - header.length)
  return difference === 0 || (difference === 1 && longer.at(-1) === '')
}

/** A flag names a column whatever its letter case and spaces. */
export function foldedName(name: string): string {
  return name.normalize().replaceAll(/\s/g, '').toLowerCase()
}
