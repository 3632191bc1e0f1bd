/** Checks JSON (RFC 8259) without building its values. `JSON.parse` takes up to 40 bytes of heap for a byte of text. */

/** Shorter text is cheap enough to check with `JSON.parse`, which is faster. */
export const SHORT_JSON_LENGTH: number = 64 * 1024

const SCALAR = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null/y
const ESCAPE = /\\(?:["\\/bfnrt]|u[\da-fA-F]{4})/y
const UNESCAPED = /[ !#-[\]-\uffff]*/y

export interface JsonScan {
  /** How many objects, arrays, strings, numbers and literals `JSON.parse` would build. Names of members do not count. */
  readonly values: number
  /** The position near which the text stops being JSON. Absent if it is valid. */
  readonly invalidAt?: number
}

export function scanJson(text: string): JsonScan {
  const tokens = new Tokens(text)
  // For each open container, 1 if it is an object.
  let open = new Uint8Array(64)
  let [depth, values] = [0, 0]
  const isInObject = (): boolean => depth > 0 && open[depth - 1] === 1
  while (!isInObject() || (tokens.take('"') && tokens.restOfString() && tokens.take(':'))) {
    values++
    const isObject = tokens.take('{')
    if (isObject || tokens.take('[')) {
      if (!(isObject ? tokens.take('}') : tokens.take(']'))) {
        if (depth === open.length) open = Buffer.concat([open], 2 * depth)
        open[depth++] = Number(isObject)
        continue
      }
    } else if (!(tokens.take('"') ? tokens.restOfString() : tokens.match(SCALAR))) break
    while (depth > 0 && (isInObject() ? tokens.take('}') : tokens.take(']'))) depth--
    if (depth === 0 && tokens.peek() < 0) return { values }
    if (depth === 0 || !tokens.take(',')) break
  }
  return { values, invalidAt: tokens.at }
}

class Tokens {
  readonly #text: string
  at = 0

  constructor(text: string) {
    this.#text = text
  }

  /** Skips white space, and returns the code of the next character, or -1 at the end. */
  peek(): number {
    for (; this.at < this.#text.length; this.at++) {
      const code = this.#text.charCodeAt(this.at)
      if (code > 32 || (code !== 32 && code !== 10 && code !== 13 && code !== 9)) return code
    }
    return -1
  }

  take(character: string): boolean {
    if (this.peek() !== character.charCodeAt(0)) return false
    this.at++
    return true
  }

  match(pattern: RegExp): boolean {
    pattern.lastIndex = this.at
    if (!pattern.test(this.#text)) return false
    this.at = pattern.lastIndex
    return true
  }

  /** One pattern for the whole string would overflow the stack with millions of escapes. */
  restOfString(): boolean {
    do this.match(UNESCAPED)
    while (this.#text[this.at] === '\\' && this.match(ESCAPE))
    return this.#text[this.at++] === '"'
  }
}
