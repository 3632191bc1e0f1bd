/** Shows bytes as JSON, text or hex. The results are only ever rendered as text. */

export type Kind = 'json' | 'text' | 'binary'

export function fromBase64(base64: string): Uint8Array<ArrayBuffer> {
  const text = atob(base64)
  const bytes = new Uint8Array(text.length)
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at)
  return bytes
}

export const toBase64 = (text: string) =>
  btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(''))

const LENIENT = new TextDecoder()

/** Invalid sequences become U+FFFD. */
export const textOf = (bytes: Uint8Array) => LENIENT.decode(bytes)

function parse(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

export const isJson = (text: string) => parse(text) !== undefined

/** A value that `isCut` may end inside a character. */
export function kindOf(bytes: Uint8Array, isCut = false): Kind {
  try {
    const text = new TextDecoder('utf-8', { fatal: true }).decode(bytes, { stream: isCut })
    if (!isCut && isJson(text)) return 'json'
    return /[^\t\n\r -\uffff]/.test(text) ? 'binary' : 'text'
  } catch {
    return 'binary'
  }
}

const hexOf = (bytes: Uint8Array) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join(' ')

/** The start of a value, for a row of a table. */
export function summaryOf(bytes: Uint8Array): string {
  const start = bytes.subarray(0, 240)
  return kindOf(start, true) === 'binary' ? hexOf(start.subarray(0, 48)) : textOf(start)
}

export function hexDump(bytes: Uint8Array, width: number): string {
  return Array.from({ length: Math.ceil(bytes.length / width) }, (_, line) => {
    const some = bytes.subarray(line * width, (line + 1) * width)
    const ascii = String.fromCharCode(...some.map((byte) => (byte >= 32 && byte < 127 ? byte : 46)))
    return `${(line * width).toString(16).padStart(4, '0')}  ${hexOf(some).padEnd(width * 3)} ${ascii}`
  }).join('\n')
}

/** Indents valid JSON without parsing it, so that long numbers keep their digits. */
export function indented(json: string): string {
  let depth = 0
  const line = () => `\n${'  '.repeat(Math.min(depth, 32))}`
  return json.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === '{' || token === '[') {
      depth++
      return token + line()
    }
    if (token === '}' || token === ']') {
      depth--
      return line() + token
    }
    if (token === ',') return token + line()
    return token === ':' ? ': ' : token.trim()
  })
}
