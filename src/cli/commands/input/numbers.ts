/** Reads a column of `--numbers`. A number keeps its digits, however many it has. */
import { badLine, quoted } from './problems.ts'
import { Readings } from './readings.ts'

export type Decimal = '.' | ','

const INTEGER = /^-?(0|[1-9]\d*)$/
const MISSING = /^(|n\/?a|null|nan|\\N|\?)$/i
/** As accountants and banks write a minus. */
const NEGATIVE = /^\(([^+-]+)\)$|^([^+-]+)-$/
/** The escapes are in the signs of the zloty and the koruna. */
const SIGN = String.raw`[A-Z]{0,2}\p{Sc}|kr\.?|z\u0142|K\u010d|Ft|${Intl.supportedValuesOf('currency').join('|')}`
const CURRENCY = new RegExp(String.raw`^([+\u2212-]?)(${SIGN})\s?|\s?(${SIGN})$`, 'u')
const SPELLINGS = { '.': spellingOf('\\.', ','), ',': spellingOf(',', '.') }

/** Groups have three digits. In India, all but the last have two. */
function spellingOf(decimal: string, separator: string): RegExp {
  const grouped = String.raw`[1-9]\d{0,2}(?:[${separator}'\u2019\s]\d{3})+|[1-9]\d?(?:[${separator}]\d\d)+[${separator}]\d{3}`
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
  /** See `Layout`. Beside whole numbers such as 950, it is in doubt again. */
  #prefersPoint: boolean
  #currency: string | undefined

  constructor(
    name: string,
    { decimal, prefersPoint }: { decimal: Decimal | undefined; prefersPoint: boolean },
  ) {
    this.#name = name
    this.#readings = new Readings(decimal === undefined ? ['.', ','] : [decimal], jsonOf)
    this.#prefersPoint = prefersPoint
  }

  /** The sign, once the cells have left only one. */
  get decimal(): Decimal | undefined {
    return this.#readings.only
  }

  /** Returns JSON. */
  read(cell: string, line: number): string {
    const text = cell.trim()
    if (INTEGER.test(text)) {
      this.#prefersPoint = false
      return text
    }
    if (MISSING.test(text)) return 'null'
    const signed = text.replace(NEGATIVE, '-$1$2')
    const [, , before, after] = CURRENCY.exec(signed) ?? []
    const currency = before ?? after
    this.#currency ??= currency
    if (currency !== undefined && currency !== this.#currency)
      throw this.#bad(
        text,
        line,
        `Earlier rows have amounts in ${this.#currency}. Leave the column out of --numbers`,
      )
    const json = this.#readings.read(currency === undefined ? signed : signed.replace(CURRENCY, '$1'), line)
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
