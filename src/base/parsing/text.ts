/** Text from other programs. Notepad, PowerShell 5 and .NET begin their files with a byte order mark. */
import { isUtf8 } from 'node:buffer'
import { layoutOf } from './json-scan.ts'

/** The length of the UTF-8 byte order mark at the start of `bytes`: 3, or 0 if there is none. */
export function byteOrderMarkBytes(bytes: Uint8Array): number {
  return bytes[0] === 0xef && bytes[1] === 0xbb && bytes[2] === 0xbf ? 3 : 0
}

export function afterByteOrderMark(bytes: Buffer): Buffer {
  return byteOrderMarkBytes(bytes) === 0 ? bytes : bytes.subarray(3)
}

/** `JSON.parse` rejects a byte order mark, which RFC 8259, section 8.1, lets a parser ignore. */
export function withoutByteOrderMark(text: string): string {
  return text.charCodeAt(0) === 0xfeff ? text.slice(1) : text
}

/** Whether the bytes begin like UTF-16 with a mark, as `>` writes it in PowerShell 5. */
export function isUtf16(bytes: Uint8Array): boolean {
  return bytes[0]! + bytes[1]! === 0xff + 0xfe && bytes.includes(0)
}

/** Decodes UTF-8. Throws for invalid bytes, which `toString` would silently replace with U+FFFD. */
export function utf8Of(data: Buffer, start: number, end: number): string {
  const text = data.toString('utf8', start, end)
  // The search returns at once for a Latin-1 string, so most events skip the validation.
  if (text.includes('\ufffd') && !isUtf8(data.subarray(start, end)))
    throw new TypeError('the bytes are not UTF-8')
  return text
}

/** JSON on one line, or undefined for other text. It is not parsed and written again, so large numbers keep their digits. */
export function oneLineJson(bytes: Buffer): Buffer | undefined {
  const json = afterByteOrderMark(bytes)
  const layout = layoutOf(json)
  if (layout === undefined || !isUtf8(json)) return undefined
  if (layout === 'one-line') return json
  const text = json.toString()
  // The tab marks a `bigint`. See protocol/json-values.ts.
  if (/^-?\d+\t$/.test(text)) return json
  // JSON has raw line breaks only between tokens.
  return Buffer.from(text.trim().replaceAll(/[\r\n]+/g, ' '))
}
