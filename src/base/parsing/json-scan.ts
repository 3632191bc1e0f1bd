/** Checks JSON (RFC 8259) without building its values. `JSON.parse` takes up to 40 bytes of heap for a byte of text. */

/** Shorter text cannot have too many values to build them all. */
export const SHORT_JSON_BYTES: number = 64 * 1024

const [QUOTE, BACKSLASH, COMMA, COLON, MINUS, PLUS, DOT, ZERO] = [
  0x22, 0x5c, 0x2c, 0x3a, 0x2d, 0x2b, 0x2e, 0x30,
]
const [OPEN_ARRAY, CLOSE_ARRAY, OPEN_OBJECT, CLOSE_OBJECT] = [0x5b, 0x5d, 0x7b, 0x7d]
const [SPACE, TAB, LINE_FEED, RETURN] = [0x20, 0x09, 0x0a, 0x0d]
const [LETTER_E, CAPITAL_E, LETTER_U] = [0x65, 0x45, 0x75]
const LITERALS = ['true', 'false', 'null'].map((word) => Buffer.from(word))
const ESCAPED = Buffer.from('"\\/bfnrt')
const HEX_DIGITS = Buffer.from('0123456789abcdefABCDEF')
/** 1 for each byte that a string can have without an escape. */
const UNESCAPED = Uint8Array.from({ length: 256 }, (_, byte) =>
  Number(byte >= 32 && byte !== QUOTE && byte !== BACKSLASH),
)
/** The closing bracket of each open container. Scans do not overlap, so they share this until one is deeper. */
const SHALLOW = new Uint8Array(256)

export interface JsonScan {
  /** How many objects, arrays, strings, numbers and literals `JSON.parse` would build. Names of members do not count. */
  readonly values: number
  /** The offset near which the text stops being JSON. Absent if it is valid. */
  readonly invalidAt?: number
}

/** It does not check that strings are UTF-8. */
export function scanJson(bytes: Uint8Array): JsonScan {
  const tokens = new Tokens(bytes)
  const isValid = tokens.value() && tokens.peek() < 0
  return isValid ? { values: tokens.values } : { values: tokens.values, invalidAt: tokens.at }
}

/** `one-line` has no line break, and no white space at its ends. Undefined unless the bytes are valid JSON. */
export function layoutOf(bytes: Uint8Array): 'one-line' | 'spaced' | undefined {
  const tokens = new Tokens(bytes)
  if (!tokens.value() || tokens.peek() >= 0) return undefined
  return tokens.hasLineBreak || bytes[0]! <= SPACE || bytes[bytes.length - 1]! <= SPACE
    ? 'spaced'
    : 'one-line'
}

/** Calls `visit` with the text of each member of an object. Returns false unless the bytes are a valid JSON object. */
export function membersOf(bytes: Buffer, visit: (name: string, json: Buffer) => void): boolean {
  const tokens = new Tokens(bytes)
  if (!tokens.take(OPEN_OBJECT)) return false
  if (tokens.take(CLOSE_OBJECT)) return tokens.peek() < 0
  do {
    if (!tokens.name()) return false
    const name = lastName(bytes, tokens)
    tokens.peek()
    const start = tokens.at
    if (!tokens.value()) return false
    visit(name, bytes.subarray(start, tokens.at))
  } while (tokens.take(COMMA))
  return tokens.take(CLOSE_OBJECT) && tokens.peek() < 0
}

/** The text of the value at a pointer's reference tokens. Undefined if there is none, or if the bytes are not valid JSON. */
export function valueAt(bytes: Buffer, path: readonly string[]): Buffer | undefined {
  const tokens = new Tokens(bytes)
  let found: Buffer | undefined
  const descend = (depth: number): boolean => {
    // As in `JSON.parse`, the last member of a name counts.
    found = undefined
    tokens.peek()
    const start = tokens.at
    const isObject = depth < path.length && tokens.take(OPEN_OBJECT)
    if (!isObject && !(depth < path.length && tokens.take(OPEN_ARRAY))) {
      if (!tokens.value()) return false
      if (depth === path.length) found = bytes.subarray(start, tokens.at)
      return true
    }
    const close = isObject ? CLOSE_OBJECT : CLOSE_ARRAY
    if (tokens.take(close)) return true
    const wanted = path[depth]!
    const wantedBytes = Buffer.byteLength(wanted)
    for (let index = 0; index === 0 || tokens.take(COMMA); index++) {
      if (isObject && !tokens.name()) return false
      // Most names differ in their length, and need no decoding.
      const mayMatch = tokens.hasEscape || tokens.nameEnd - tokens.nameStart === wantedBytes
      const isWanted = isObject ? mayMatch && lastName(bytes, tokens) === wanted : String(index) === wanted
      if (!(isWanted ? descend(depth + 1) : tokens.value())) return false
    }
    return tokens.take(close)
  }
  return descend(0) && tokens.peek() < 0 ? found : undefined
}

function lastName(bytes: Buffer, { nameStart, nameEnd, hasEscape }: Tokens): string {
  if (!hasEscape) return bytes.toString('utf8', nameStart, nameEnd)
  return JSON.parse(bytes.toString('utf8', nameStart - 1, nameEnd + 1)) as string
}

/** A method that returns false has met invalid text, near `at`. */
class Tokens {
  readonly #bytes: Uint8Array
  at = 0
  values = 0
  hasLineBreak = false
  /** Of the last string. */
  hasEscape = false
  /** Of the last name, without its quotes. */
  nameStart = 0
  nameEnd = 0

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes
  }

  /** Skips white space, and returns the next byte, or -1 at the end. */
  peek(): number {
    for (; ; this.at++) {
      const byte = this.#next()
      if (byte > SPACE) return byte
      if (byte === LINE_FEED || byte === RETURN) this.hasLineBreak = true
      else if (byte !== SPACE && byte !== TAB) return byte
    }
  }

  take(byte: number): boolean {
    if (this.peek() !== byte) return false
    this.at++
    return true
  }

  /** Stops after the colon. */
  name(): boolean {
    if (!this.take(QUOTE)) return false
    this.nameStart = this.at
    if (!this.#restOfString()) return false
    this.nameEnd = this.at - 1
    return this.take(COLON)
  }

  /** Stops directly after the next value. */
  value(): boolean {
    let closing: Uint8Array = SHALLOW
    for (let depth = 0; depth === 0 || closing[depth - 1] === CLOSE_ARRAY || this.name();) {
      this.values++
      const first = this.peek()
      if (first === OPEN_OBJECT || first === OPEN_ARRAY) {
        this.at++
        const close = first === OPEN_OBJECT ? CLOSE_OBJECT : CLOSE_ARRAY
        if (!this.take(close)) {
          if (depth === closing.length) closing = Buffer.concat([closing], 2 * depth)
          closing[depth++] = close
          continue
        }
      } else if (!(this.#skip(QUOTE) ? this.#restOfString() : this.#scalar(first))) return false
      while (depth > 0 && this.take(closing[depth - 1]!)) depth--
      if (depth === 0) return true
      if (!this.take(COMMA)) return false
    }
    return false
  }

  /** A number or a literal. */
  #scalar(first: number): boolean {
    for (const word of LITERALS) if (first === word[0]) return this.#skipAll(word)
    this.#skip(MINUS)
    if (!this.#skip(ZERO) && !this.#digits()) return false
    if (this.#skip(DOT) && !this.#digits()) return false
    if (!this.#skip(LETTER_E) && !this.#skip(CAPITAL_E)) return true
    if (!this.#skip(PLUS)) this.#skip(MINUS)
    return this.#digits()
  }

  #restOfString(): boolean {
    const bytes = this.#bytes
    const { length } = bytes
    this.hasEscape = false
    for (;;) {
      let { at } = this
      while (at < length && UNESCAPED[bytes[at]!] === 1) at++
      this.at = at
      if (this.#skip(QUOTE)) return true
      if (!this.#skip(BACKSLASH) || !this.#restOfEscape()) return false
      this.hasEscape = true
    }
  }

  #restOfEscape(): boolean {
    if (!this.#skip(LETTER_U)) return this.#skipOneOf(ESCAPED)
    for (let nth = 0; nth < 4; nth++) if (!this.#skipOneOf(HEX_DIGITS)) return false
    return true
  }

  #digits(): boolean {
    const start = this.at
    while (this.#next() >= ZERO && this.#next() <= ZERO + 9) this.at++
    return this.at > start
  }

  #skipAll(word: Uint8Array): boolean {
    for (const byte of word) if (!this.#skip(byte)) return false
    return true
  }

  #skipOneOf(choices: Uint8Array): boolean {
    for (const byte of choices) if (this.#skip(byte)) return true
    return false
  }

  /** Like `take`, inside a token. */
  #skip(byte: number): boolean {
    if (this.#next() !== byte) return false
    this.at++
    return true
  }

  #next(): number {
    return this.at < this.#bytes.length ? this.#bytes[this.at]! : -1
  }
}
