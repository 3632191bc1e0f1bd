/** Decodes input, and splits it into lines. It is used like `LineSplitter`. */
import { EncodingError, StrictDecoder } from '../../../base/parsing/strict-decoder.ts'
import { CommandError, Exit } from '../../exit.ts'
import { badLine, ENCODING_ADVICE } from './problems.ts'

/** How ZIP, Excel's old format and gzip begin. */
const NOT_TEXT = /^(504b0304|d0cf11e0|1f8b)/

export interface TextLinesOptions {
  readonly encoding?: string | undefined
  readonly lengthMax: number
  /** Whether a carriage return alone ends a line too. */
  readonly endsAtReturn?: boolean
}

export class TextLines {
  /** Of the latest returned line, counted from 1. */
  number = 0
  /** What has ended that line. */
  ending = ''
  readonly #decoder: StrictDecoder
  readonly #lengthMax: number
  readonly #endings: RegExp
  #text = ''
  #position = 0
  /** The start of a line whose end has not arrived yet. */
  #begun = ''
  #hasBegun = false
  #hasEnded = false

  constructor({ encoding, lengthMax, endsAtReturn }: TextLinesOptions) {
    this.#decoder = new StrictDecoder(encoding)
    this.#lengthMax = lengthMax
    this.#endings = endsAtReturn === true ? /\r\n?|\n/g : /\r?\n|\r$/g
  }

  /** Call this only after `next` has returned undefined. Pass undefined at the end. */
  push(chunk: Buffer | undefined): void {
    if (!this.#hasBegun && NOT_TEXT.test(chunk?.toString('hex', 0, 4) ?? ''))
      throw new CommandError(
        Exit.failed,
        'The input is a workbook or is compressed. Save it as CSV, or unpack it',
      )
    this.#hasBegun = true
    this.#hasEnded = chunk === undefined
    this.#text = this.#text.slice(this.#position) + this.#decoder.decode(chunk)
    this.#position = 0
  }

  /** The next line without its ending. Undefined if another chunk is needed. Throws at bytes that do not fit. */
  next(): string | undefined {
    const text = this.#text
    this.#endings.lastIndex = this.#position
    const found = this.#endings.exec(text)
    const end = found?.index ?? text.length
    const line = this.#begun + text.slice(this.#position, end)
    if (line.length > this.#lengthMax)
      throw badLine(this.number + 1, `is longer than ${this.#lengthMax} characters, the limit for an event`)
    const { hasFailed, encoding } = this.#decoder
    // The line feed may be in the next chunk.
    const mayGoOn = found?.[0] === '\r' && end + 1 === text.length && !this.#hasEnded && !hasFailed
    const isWhole = found === null ? this.#hasEnded && !hasFailed && line !== '' : !mayGoOn
    this.ending = (isWhole && found?.[0]) || ''
    this.#position = end + this.ending.length
    this.#begun = isWhole ? '' : line
    if (isWhole) this.number++
    else if (hasFailed)
      throw new CommandError(
        Exit.failed,
        new EncodingError(this.number + 1, encoding, ENCODING_ADVICE).message,
      )
    if (isWhole && this.number === 1 && line.includes('\0'))
      throw badLine(
        1,
        'has zero bytes, as UTF-16 does. If it is UTF-16, pass --encoding utf-16le or utf-16be',
      )
    return isWhole ? line : undefined
  }

  /** Call it at the end of the input, until it returns undefined. */
  rest(): string | undefined {
    if (!this.#hasEnded) this.push(undefined)
    return this.next()
  }
}
