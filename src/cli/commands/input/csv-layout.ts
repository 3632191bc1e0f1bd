/** Finds the delimiter and the header of CSV in its first lines. Where two answers fit, it refuses the input. */
import { CommandError, Exit } from '../../exit.ts'
import { CsvFields, fitsBelow, foldedName, type Row } from './csv-fields.ts'
import { badLine, quoted } from './problems.ts'

const DELIMITERS = [',', ';', '\t', '|']
/** Excel's first line. */
const SEPARATOR_LINE = /^"?sep=(.)"?[,;\t|]*$/i
/** A number, an amount or a time. */
const VALUE = /^[\s\p{Sc}+-]*\d[\d\s\p{Sc}.,:/TZ+%-]*$/u
/** A date with points, or a decimal comma. Where people write those, 1.250 can be 1250. */
const CONTINENTAL = /^\s*(\d\d?\.\d\d?\.\d{2,4}\b|[-+]?[\d.]*\d,\d\d?\s*\p{Sc}?$)/u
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
  /** Whether 1.250 is 1.25, unless its column shows otherwise. */
  readonly prefersPoint?: boolean
}

/** The sample as it reads with one delimiter. */
interface Table {
  readonly delimiter: string
  readonly before: readonly Row[]
  readonly header: Row
  readonly below: readonly Row[]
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
  if (given === undefined && sample.skipped === undefined) checkOneColumn(table, tables)
  const { delimiter, header, before, below } = table
  const prefersPoint =
    delimiter === ',' && !below.some(({ fields }) => fields.some((cell) => CONTINENTAL.test(cell)))
  return { delimiter, skipLines: header.line - 1, title: before[0], prefersPoint }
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
    const score = hasWanted(row)
      ? Infinity
      : nameCountOf(row, index === 0 || (index === 1 && isOneCell(rows[0]!)))
    return index === 0 || (score > 1 && fitsAt(index)) ? score : 0
  })
  const index = sample.skipped === undefined ? scores.indexOf(Math.max(...scores)) : 0
  const header = rows[index]!
  const below = rows.slice(index + 1)
  return {
    delimiter,
    before: rows.slice(0, index),
    header,
    below,
    fits: fitsAt(index),
    hasWanted: hasWanted(header),
    hasValues: hasValuesIn(below),
  }
}

function hasValuesIn(rows: readonly Row[]): boolean {
  const hasOnlyValues = (_cell: string, column: number): boolean => {
    const cells = rows.flatMap(({ fields }) => fields[column] || [])
    return cells.length > 0 && cells.every((cell) => VALUE.test(cell))
  }
  return rows[0]?.fields.some(hasOnlyValues) ?? false
}

function isOneCell({ fields }: Row): boolean {
  return fields.filter((cell) => cell.trim() !== '').length === 1
}

/** As prose has it, and few programs. */
function isSpaced({ fields }: Row): boolean {
  return fields.some((cell) => cell.startsWith(' '))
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

/** 0 for a row of data. Only a first row, or one below a title, may have years as names. The index of pandas has no name. */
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
  const flags = [widest, second].map(({ delimiter }) => delimiterFlag(delimiter))
  throw new CommandError(Exit.failed, `Two delimiters fit the input. Pass ${flags.join(' or ')}`)
}

function delimiterFlag(delimiter: string): string {
  return `--delimiter '${delimiter.replace('\t', '\\t')}'`
}

/** A title above rows without a header also reads as one column. */
function checkOneColumn({ delimiter, header, hasWanted }: Table, tables: readonly Table[]): void {
  if (header.fields.length > 1 || hasWanted) return
  const other = tables.find(
    ({ below }) => hasValuesIn(below) && below.every(({ fields }) => fields.length > 1),
  )
  if (other === undefined) return
  throw badLine(
    header.line,
    `names one column, but the rows below it seem to have more. Add a line that names them. If there is only one, pass ${delimiterFlag(delimiter)}`,
  )
}

function checkHeader({ delimiter, before, header, below, hasWanted, hasValues }: Table): void {
  const shown = ({ fields }: Row): string => quoted(fields.join(delimiter))
  const skip = (row: Row): string => `--skip-lines ${row.line - 1}`
  const doubt = (likely: Row, earlier: Row): Error =>
    badLine(
      likely.line,
      `seems to be the header: ${shown(likely)}. If so, pass ${skip(likely)}. If line ${earlier.line} is the header, pass ${skip(earlier)}`,
    )
  const [first] = before
  if (first !== undefined) {
    // One column of text with commas looks like a title above a header.
    const isTitle = before.length === 1 && isOneCell(first) && (hasWanted || hasValues || !isSpaced(header))
    if (!isTitle) throw doubt(header, first)
    return
  }
  if (hasWanted) return
  if (nameCountOf(header, true) === 0)
    throw badLine(
      header.line,
      `looks like data: ${shown(header)}. If it names the columns, pass ${skip(header)}. Otherwise add a line that does`,
    )
  // A title with a comma can be as wide as the header.
  const [next, ...rest] = below
  if (next && isSpaced(header) && !isSpaced(next) && nameCountOf(next, false) > 1 && hasValuesIn(rest))
    throw doubt(next, header)
}
