/** Writes JSON as UTF-8 into a buffer that grows. Stored bytes are copied into it, and never become strings. */
import { isUtf8 } from 'node:buffer'

const QUOTE = 0x22
const BACKSLASH = 0x5c
/** UTF-8 needs at most this many bytes for each unit of a string. */
const UNIT_BYTES_MAX = 3
/** Up to this length, a loop is faster than a call into Node. */
const SHORT_LENGTH = 16

export class JsonWriter {
  /** Lowering it takes back what was written last. */
  length = 0
  #bytes: Buffer

  constructor(capacity = 256) {
    this.#bytes = Buffer.allocUnsafe(capacity)
  }

  /** Appends text that is already JSON, or part of it. */
  text(text: string): this {
    if (text.length > SHORT_LENGTH) return this.#encode(text)
    const bytes = this.#reserve(text.length)
    const start = this.length
    for (let nth = 0; nth < text.length; nth++) {
      const unit = text.charCodeAt(nth)
      if (unit >= 0x80) return this.#encode(text)
      bytes[start + nth] = unit
    }
    this.length += text.length
    return this
  }

  /** Like `text`, for UTF-8. */
  bytes(json: Uint8Array): this {
    this.#reserve(json.length).set(json, this.length)
    this.length += json.length
    return this
  }

  /** Appends UTF-8 as a string. Returns false if the string differs from the bytes, because they are not UTF-8. */
  string(source: Buffer): boolean {
    const bytes = this.#reserve(source.length + 2)
    let at = this.length
    bytes[at++] = QUOTE
    for (let nth = 0; nth < source.length; nth++) {
      const byte = source[nth]!
      if (byte < 0x20 || byte >= 0x80 || byte === QUOTE || byte === BACKSLASH) {
        this.text(JSON.stringify(source.toString()))
        return isUtf8(source)
      }
      bytes[at++] = byte
    }
    bytes[at++] = QUOTE
    this.length = at
    return true
  }

  /** Ends the use of this writer. A result that fills little of the buffer is copied, because callers charge only its length. */
  toBuffer(): Buffer {
    const written = this.#bytes.subarray(0, this.length)
    return 2 * written.length < this.#bytes.length ? Buffer.from(written) : written
  }

  toString(): string {
    return this.#bytes.toString('utf8', 0, this.length)
  }

  #encode(text: string): this {
    const isNearEnd = this.length + UNIT_BYTES_MAX * text.length > this.#bytes.length
    const bytes = isNearEnd ? this.#reserve(Buffer.byteLength(text)) : this.#bytes
    this.length += bytes.write(text, this.length)
    return this
  }

  #reserve(count: number): Buffer {
    if (this.length + count <= this.#bytes.length) return this.#bytes
    const larger = Buffer.allocUnsafe(this.length + count + (this.length >> 1) + 256)
    this.#bytes.copy(larger, 0, 0, this.length)
    this.#bytes = larger
    return larger
  }
}
