/** Finds the delimiter and the header of CSV in its first lines. Where two answers fit, it refuses the input. */
import { CommandError, Exit } from '../../exit.ts'
import { CsvFields, fitsBelow, foldedName, type Row } from './csv-fields.ts'
import { badLine, quoted } from './problems.ts'

const DELIMITERS = [',', ';', '\t', '|']
/** Excel's first line. */
const SEPARATOR_LINE = /^"?sep=(.)"?[,;\t|]*$/i
/** A number, an amount or a time. */
const VALUE = /^[\s\p{Sc}+-]*\d[\d\s\p{Sc}.,:/TZ+%-]*$/u
const YEAR = /^\s*(19|20)\d\d\s*$/

export interface Sample {
  readonly lines: readonly string[]
  /** The lines that `--skip-lines` has left out before them. Undefined without that flag. */
  readonly skipped: number | undefined
  readonly delimiter: string | undefined
  /** The columns that flags name. */
  readonly wanted: readonly string[]
}

export interface Layout {
  readonly delimiter: string
  /** The lines before the header. */
  readonly skipLines: number
  readonly title?: Row | undefined
}

/** The sample as it reads with one delimiter. */
interface Table {
  readonly delimiter: string
  readonly before: readonly Row[]
  readonly header: Row
  /** Whether it has several columns, and most rows have as many. */
  readonly fits: boolean
  readonly hasWanted: boolean
  /** Whether some column has only numbers or times below its name. */
  readonly hasValues: boolean
}

export function layoutOf(sample: Sample): Layout {
  const { lines, skipped = 0 } = sample
  const first = lines.findIndex((line) => line.trim() !== '')
  const named = SEPARATOR_LINE.exec(lines[first] ?? '')?.[1]
  const start = named === undefined ? 0 : first + 1
  const given = sample.delimiter ?? named
  const tables = (given === undefined ? DELIMITERS : [given]).flatMap(
    (one) => tableOf(sample, start, one) ?? [],
  )
  if (tables.length === 0) return { delimiter: given ?? ',', skipLines: skipped + start }
  const table = bestOf(tables)
  if (sample.skipped === undefined) checkHeader(table)
  return { delimiter: table.delimiter, skipLines: table.header.line - 1, title: table.before[0] }
}

function tableOf(sample: Sample, start: number, delimiter: string): Table | undefined {
  const rows = rowsOf(sample, start, delimiter)
  if (rows.length === 0) return undefined
  const wanted = sample.wanted.map(foldedName)
  const hasWanted = ({ fields }: Row): boolean =>
    wanted.length > 0 && new Set(fields.map(foldedName)).isSupersetOf(new Set(wanted))
  const fitsAt = (index: number): boolean => {
    const { fields } = rows[index]!
    const fitting = rows.slice(index + 1).map((row) => fitsBelow(fields, row.fields))
    const isFollowed = (fitting[0] ?? index === 0) && 2 * fitting.filter(Boolean).length >= fitting.length
    return fields.length > 1 && isFollowed
  }
  const scores = rows.map((row, index) => {
    const score = hasWanted(row) ? Infinity : nameCountOf(row, index === 0)
    return index === 0 || (score > 1 && fitsAt(index)) ? score : 0
  })
  const index = sample.skipped === undefined ? scores.indexOf(Math.max(...scores)) : 0
  const header = rows[index]!
  const hasValuesIn = (_name: string, column: number): boolean => {
    const cells = rows.slice(index + 1).flatMap(({ fields }) => fields[column] || [])
    return cells.length > 0 && cells.every((cell) => VALUE.test(cell))
  }
  return {
    delimiter,
    before: rows.slice(0, index),
    header,
    fits: fitsAt(index),
    hasWanted: hasWanted(header),
    hasValues: header.fields.some(hasValuesIn),
  }
}

/** Ends at the first line that is not CSV with this delimiter. */
function rowsOf({ lines, skipped = 0 }: Sample, start: number, delimiter: string): Row[] {
  const fields = new CsvFields(delimiter)
  const rows: Row[] = []
  try {
    for (let index = start; index < lines.length; index++) {
      const row = fields.add(lines[index]!, '\n', skipped + index + 1)
      if (row !== undefined) rows.push(row)
    }
  } catch (error) {
    if (!(error instanceof CommandError)) throw error
  }
  return rows
}

/** 0 for a row of data. Only a first row may have years as names. The index of pandas has no name. */
function nameCountOf({ fields }: Row, isFirst: boolean): number {
  if (fields.some((cell) => VALUE.test(cell) && !(isFirst && YEAR.test(cell)))) return 0
  return fields.filter((cell, column) => column === 0 || cell.trim() !== '').length
}

function bestOf(tables: readonly Table[]): Table {
  const preferences: ((table: Table) => boolean)[] = [
    ({ hasWanted }) => hasWanted,
    ({ fits }) => fits,
    ({ before, hasValues }) => before.length === 0 || hasValues,
  ]
  const [widest, second] = preferences
    .reduce((left, prefers) => (left.some(prefers) ? left.filter(prefers) : left), tables)
    .toSorted((one, other) => other.header.fields.length - one.header.fields.length) as [Table, Table?]
  // Commas also occur in text and in numbers, so more of them prove nothing.
  const isWider =
    widest.delimiter !== ',' && widest.header.fields.length > (second?.header.fields.length ?? 0)
  if (second === undefined || isWider || !widest.fits) return widest
  const flags = [widest, second].map(({ delimiter }) => `--delimiter '${delimiter.replace('\t', '\\t')}'`)
  throw new CommandError(Exit.failed, `Two delimiters fit the input. Pass ${flags.join(' or ')}`)
}

function checkHeader({ delimiter, before, header, hasWanted, hasValues }: Table): void {
  const shown = quoted(header.fields.join(delimiter))
  const skip = (row: Row): string => `--skip-lines ${row.line - 1}`
  const [first] = before
  if (first === undefined) {
    if (hasWanted || nameCountOf(header, true) > 0) return
    throw badLine(
      header.line,
      `looks like data: ${shown}. If it names the columns, pass ${skip(header)}. Otherwise add a line that does`,
    )
  }
  // One column of text with commas looks like a title above a header.
  const isWide = header.fields.length > 2 && !header.fields.some((name) => name.startsWith(' '))
  const isTitle = before.length === 1 && first.fields.filter((cell) => cell.trim() !== '').length === 1
  if (isTitle && (hasWanted || hasValues || isWide)) return
  throw badLine(
    header.line,
    `seems to be the header: ${shown}. If so, pass ${skip(header)}. If line ${first.line} is the header, pass ${skip(first)}`,
  )
}
