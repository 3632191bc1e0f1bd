/** Reads a column of `--numbers`. A number keeps its digits, however many it has. */
import { badLine, quoted } from './problems.ts'
import { Readings } from './readings.ts'

export type Decimal = '.' | ','

const INTEGER = /^-?(0|[1-9]\d*)$/
const CURRENCY = /^([+\u2212-]?)(\p{Sc})\s?|\s?(\p{Sc})$/u
const SPELLINGS = { '.': spellingOf('\\.', ','), ',': spellingOf(',', '.') }

/** Groups have three digits. In India, all but the last have two. */
function spellingOf(decimal: string, separator: string): RegExp {
  const grouped = String.raw`[1-9]\d{0,2}(?:[${separator}'’\s]\d{3})+|[1-9]\d?(?:[${separator}]\d\d)+[${separator}]\d{3}`
  return new RegExp(String.raw`^([+\u2212-]?)(${grouped}|\d*)(?:${decimal}(\d*))?(e[+-]?\d+)?$`, 'i')
}

function jsonOf(text: string, decimal: Decimal): string | undefined {
  const [, sign, whole = '', fraction = '', exponent = ''] = SPELLINGS[decimal].exec(text) ?? []
  if (whole + fraction === '') return undefined
  const digits = whole.replaceAll(/^0+|\D/g, '') || '0'
  return `${sign === '' || sign === '+' ? '' : '-'}${digits}${fraction && `.${fraction}`}${exponent}`
}

export class NumberColumn {
  readonly #name: string
  readonly #readings: Readings<Decimal>
  /** Whether 1.250 is 1.25 unless the column shows otherwise. Between commas it is, except beside whole numbers such as 950. */
  #prefersPoint: boolean
  #currency: string | undefined

  constructor(name: string, { decimal, delimiter }: { decimal?: Decimal | undefined; delimiter: string }) {
    this.#name = name
    this.#readings = new Readings(decimal === undefined ? ['.', ','] : [decimal], jsonOf)
    this.#prefersPoint = delimiter === ','
  }

  /** Returns JSON. */
  read(cell: string, line: number): string {
    const text = cell.trim()
    if (text === '') return 'null'
    if (INTEGER.test(text)) {
      this.#prefersPoint = false
      return text
    }
    const [, , before, after] = CURRENCY.exec(text) ?? []
    const currency = before ?? after
    this.#currency ??= currency
    if (currency !== undefined && currency !== this.#currency)
      throw this.#bad(
        text,
        line,
        `Earlier rows have amounts in ${this.#currency}. Leave the column out of --numbers`,
      )
    const json = this.#readings.read(currency === undefined ? text : text.replace(CURRENCY, '$1'), line)
    if (json !== undefined) return json
    const example = `-1234${this.#readings.formats[0]}5`
    throw this.#bad(
      text,
      line,
      `Its numbers must all be written like ${example}. Correct it, or leave the column out of --numbers`,
    )
  }

  /** Throws if a cell so far has two readings. */
  settle(): void {
    const { doubted } = this.#readings
    if (doubted === undefined) return
    if (this.#prefersPoint && doubted.text.includes('.')) this.#readings.formats = ['.']
    else {
      const choices = this.#readings.formats.map((one) => `--decimal ${one} for ${jsonOf(doubted.text, one)}`)
      throw this.#bad(doubted.text, doubted.line, `Pass ${choices.join(', or ')}`)
    }
  }

  #bad(text: string, line: number, advice: string): Error {
    return badLine(line, `has ${quoted(text)} in the column ${quoted(this.#name)}. ${advice}`)
  }
}
