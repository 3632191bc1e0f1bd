/** A column whose spelling has several possible formats. Each cell rules out those that it does not fit. */

export interface Cell {
  readonly text: string
  readonly line: number
}

export class Readings<Format> {
  formats: readonly Format[]
  readonly #read: (text: string, format: Format) => string | undefined
  #doubted: Cell | undefined

  constructor(formats: readonly Format[], read: (text: string, format: Format) => string | undefined) {
    this.formats = formats
    this.#read = read
  }

  /** Undefined while several formats fit. */
  get only(): Format | undefined {
    return this.formats.length === 1 ? this.formats[0] : undefined
  }

  /** The first cell that had several readings, unless the other cells have left only one format. */
  get doubted(): Cell | undefined {
    return this.formats.length > 1 ? this.#doubted : undefined
  }

  /** The reading in the first format that fits. Undefined if none does. */
  read(text: string, line: number): string | undefined {
    const all = this.formats.map((format) => this.#read(text, format))
    const first = all.find((one) => one !== undefined)
    if (first === undefined || all.every((one) => one === first)) return first
    this.formats = this.formats.filter((_, nth) => all[nth] !== undefined)
    if (all.some((one) => one !== undefined && one !== first)) this.#doubted ??= { text, line }
    return first
  }
}
