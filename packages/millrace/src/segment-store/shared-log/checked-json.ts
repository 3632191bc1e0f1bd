/** JSON objects whose last field, `crc`, is the CRC-32 of their text without it. A wrong digit would otherwise go unnoticed. */
import { crc32 } from 'node:zlib'

const FIRST_CHECKED_FORMAT = 7

export function encodeChecked(value: object): Buffer {
  return Buffer.from(`${JSON.stringify({ ...value, crc: crc32(JSON.stringify(value)) })}\n`)
}

/** Undefined if the object is corrupt. One of an older format is returned, so that the caller refuses it for its format. */
export function decodeChecked<T>(bytes: Buffer | undefined): T | undefined {
  try {
    const { crc, ...value } = JSON.parse(String(bytes)) as { crc?: number; format: number }
    const isIntact =
      crc === undefined ? value.format < FIRST_CHECKED_FORMAT : crc === crc32(JSON.stringify(value))
    return isIntact ? (value as T) : undefined
  } catch {
    return undefined
  }
}
