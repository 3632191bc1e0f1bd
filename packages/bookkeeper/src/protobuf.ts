/** The part of Protocol Buffers that BookKeeper needs: varints, and fields with a length. */

type Value = number | string | Buffer
/** Values by field number. An array is a repeated field. */
export type Fields = Readonly<Record<number, Value | Value[]>>

export function varint(value: number): Buffer {
  const bytes: number[] = []
  pushVarint(bytes, value)
  return Buffer.from(bytes)
}

function pushVarint(bytes: number[], value: number): void {
  // The only negative number in use is -1.
  if (value < 0) return void bytes.push(255, 255, 255, 255, 255, 255, 255, 255, 255, 1)
  for (; value >= 128; value = Math.floor(value / 128)) bytes.push((value % 128) + 128)
  bytes.push(value)
}

/** `open` ends the message with the start of a field whose bytes the caller sends separately, to avoid a copy. */
export function encode(fields: Fields, open?: { readonly id: number; readonly length: number }): Buffer {
  const bytes: number[] = []
  const push = (id: number, value: Value): void => {
    const content = typeof value === 'string' ? Buffer.from(value) : value
    pushVarint(bytes, id * 8 + (typeof content === 'number' ? 0 : 2))
    pushVarint(bytes, typeof content === 'number' ? content : content.length)
    if (typeof content !== 'number') for (const byte of content) bytes.push(byte)
  }
  for (const [id, values] of Object.entries(fields))
    for (const value of Array.isArray(values) ? values : [values]) push(Number(id), value)
  if (open !== undefined) {
    pushVarint(bytes, open.id * 8 + 2)
    pushVarint(bytes, open.length)
  }
  return Buffer.from(bytes)
}

/** A decoded message. Negative numbers read as -1. */
export class Message {
  readonly #bytes: Buffer
  readonly #fields: { id: number; value: number | Buffer; from: number; to: number }[] = []
  #at = 0

  /** With `isDelimited`, the message follows its length. Throws if it is malformed. */
  constructor(bytes: Buffer = Buffer.alloc(0), { isDelimited = false }: { isDelimited?: boolean } = {}) {
    this.#bytes = bytes
    const end = isDelimited ? this.#varint() + this.#at : bytes.length
    while (this.#at < end) {
      const from = this.#at
      const tag = this.#varint()
      const type = tag % 8
      const value = type === 0 ? this.#varint() : this.#take(type === 2 ? this.#varint() : type === 1 ? 8 : 4)
      this.#fields.push({ id: tag >>> 3, value, from, to: this.#at })
    }
  }

  number(id: number): number | undefined {
    const value = this.#fields.find((field) => field.id === id)?.value
    return typeof value === 'number' ? value : undefined
  }

  /** The values of a field with a length, which may be repeated. They are not copied. */
  buffers(id: number): Buffer[] {
    return this.#fields.flatMap((field) =>
      field.id === id && typeof field.value !== 'number' ? [field.value] : [],
    )
  }

  /** Encodes the message with some fields replaced. All others stay as they are, including unknown ones. */
  with(changes: Fields): Buffer {
    const kept = this.#fields.filter(({ id }) => !(id in changes))
    return Buffer.concat([...kept.map(({ from, to }) => this.#bytes.subarray(from, to)), encode(changes)])
  }

  #varint(): number {
    for (let value = 0, scale = 1; ; scale *= 128) {
      const byte = this.#bytes.readUInt8(this.#at++)
      value += (byte % 128) * scale
      if (byte < 128) return value >= 2 ** 63 ? -1 : value
    }
  }

  #take(length: number): Buffer {
    if (length < 0 || this.#at + length > this.#bytes.length) throw new RangeError('A field is cut off')
    this.#at += length
    return this.#bytes.subarray(this.#at - length, this.#at)
  }
}
