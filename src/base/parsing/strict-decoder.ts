/** The one way in for text that people have saved. A byte order mark names the encoding. Nothing else is guessed. */

const SLICE_BYTES = 64 * 1024
const MARKS = Object.entries({ 'utf-8': 'efbbbf', 'utf-16le': 'fffe', 'utf-16be': 'feff' })
const MARK_BYTES_MAX = 3

export class EncodingError extends Error {
  override readonly name = 'EncodingError'

  /** `line` counts from 1. */
  constructor(line: number, encoding: string, advice: string) {
    super(`Line ${line} is not valid ${encoding.toUpperCase()}. ${advice}`)
  }
}

export class StrictDecoder {
  /** Set once bytes have not fit. All text before them was returned. */
  hasFailed = false
  encoding: string
  /** A failure destroys the state of the first. The second then finds the place. */
  #decoders: readonly [TextDecoder, TextDecoder] | undefined
  /** The first bytes, while they may be the start of a mark. */
  #start: Buffer = Buffer.alloc(0)

  /** `encoding` applies without a mark. */
  constructor(encoding = 'utf-8') {
    this.encoding = encoding
  }

  /** Pass undefined at the end. The mark is not part of the text. */
  decode(chunk: Buffer | undefined): string {
    const bytes = this.#decoders === undefined ? this.#begin(chunk) : (chunk ?? Buffer.alloc(0))
    if (this.#decoders === undefined) return ''
    const [first, second] = this.#decoders
    let text = ''
    let at = 0
    try {
      for (; at < bytes.length; at += SLICE_BYTES) {
        const slice = bytes.subarray(at, at + SLICE_BYTES)
        text += first.decode(slice, { stream: true })
        second.decode(slice, { stream: true })
      }
      return chunk === undefined ? text + first.decode() : text
    } catch {
      this.hasFailed = true
      return text + validStartOf(second, bytes.subarray(at))
    }
  }

  #begin(chunk: Buffer | undefined): Buffer {
    const start = Buffer.concat([this.#start, chunk ?? Buffer.alloc(0)])
    const hex = start.toString('hex', 0, MARK_BYTES_MAX)
    this.#start = start
    if (chunk !== undefined && MARKS.some(([, mark]) => mark !== hex && mark.startsWith(hex))) return start
    this.encoding = MARKS.find(([, mark]) => hex.startsWith(mark))?.[0] ?? this.encoding
    const decoder = (): TextDecoder => new TextDecoder(this.encoding, { fatal: true })
    this.#decoders = [decoder(), decoder()]
    return start
  }
}

function validStartOf(decoder: TextDecoder, bytes: Buffer): string {
  let text = ''
  try {
    for (let at = 0; at < bytes.length; at++)
      text += decoder.decode(bytes.subarray(at, at + 1), { stream: true })
  } catch {
    // This is the byte that does not fit.
  }
  return text
}

/** Decodes a whole file, such as a configuration or a schema. Throws `EncodingError`. */
export function textOfFile(
  bytes: Buffer,
  { encoding, advice = 'Save the file as UTF-8' }: { encoding?: string | undefined; advice?: string } = {},
): string {
  const decoder = new StrictDecoder(encoding)
  const start = decoder.decode(bytes)
  const text = decoder.hasFailed ? start : start + decoder.decode(undefined)
  if (decoder.hasFailed) throw new EncodingError(text.split('\n').length, decoder.encoding, advice)
  return text
}
