/** Finds routing keys in JSON by a pointer (RFC 6901). */
import { valueAt } from './json-scan.ts'

/** Returns the reference tokens, or undefined unless the text is a pointer. */
export function parsePointer(text: string): readonly string[] | undefined {
  if (text !== '' && !text.startsWith('/')) return undefined
  return text
    .split('/')
    .slice(1)
    .map((token) => token.replaceAll('~1', '/').replaceAll('~0', '~'))
}

/** The string, number or boolean at the pointer, as text. Undefined if there is none, or if the bytes are not valid JSON. */
export function textAt(json: Buffer, tokens: readonly string[]): string | undefined {
  const source = valueAt(json, tokens)?.toString()
  // An object or an array can have too many values to build them all.
  if (source === undefined || '{[n'.includes(source[0]!)) return undefined
  const value = JSON.parse(source) as string | number | boolean
  // A 64-bit id keeps its digits.
  return typeof value === 'number' && Math.abs(value) > Number.MAX_SAFE_INTEGER ? source : String(value)
}

/** Says why valid JSON has no `textAt` the pointer. It continues a sentence about the document. */
export function whyNoTextAt(json: Buffer, tokens: readonly string[]): string {
  const what = valueAt(json, tokens) === undefined ? 'nothing' : 'no string, number or boolean'
  return `has ${what} at ${showPointer(tokens)}`
}

function showPointer(tokens: readonly string[]): string {
  return tokens.map((token) => `/${token.replaceAll('~', '~0').replaceAll('/', '~1')}`).join('')
}
