/** Parsers for the arguments of options. */
import { InvalidArgumentError } from 'commander'
import { readRate, readSize, readSpan } from '../base/parsing/units.ts'
import { LOCAL, readTime } from '../base/parsing/time.ts'
import { looksLikePosition } from '../protocol/position.ts'
import type { Position } from '../client/read/positions.ts'

/** In milliseconds. */
export function parseDuration(text: string): number {
  return checked(readSpan(text), 'It must be a duration with a unit, such as 90s, 30m, 12h or 7d.')
}

/** In bytes. */
export function parseSize(text: string): number {
  return checked(readSize(text), 'It must be a number of bytes, such as 4096, 64KiB or 10GiB.')
}

export function parseBytesPerSecond(text: string): number {
  return checked(readRate(text), 'It must be a rate, such as 512KiB/s or 2MB/s.')
}

/** Help text for options that take a position. */
export const POSITIONS =
  'head, tail, a time of arrival (10m for ten minutes ago, or 2026-12-17T12:00) or a saved position'

/** A duration means that long ago. A time without a zone is local time. */
export function parsePosition(text: string): Position {
  const agoMs = readSpan(text)
  if (!Number.isNaN(agoMs)) return { agoMs }
  const ms = readTime(text, LOCAL)
  if (!Number.isNaN(ms)) return new Date(ms)
  if (['head', 'tail'].includes(text) || looksLikePosition(text)) return text
  throw new InvalidArgumentError(`It must be ${POSITIONS}.`)
}

/** Like a time in `parsePosition`, but a plain date is in UTC, as in imported data. */
export function parseEventTime(text: string): Date {
  const ms = readTime(text, { zoneOf: (kind) => (kind === 'date' ? 'UTC' : LOCAL.zoneOf(kind)) })
  const time = new Date(Number.isNaN(ms) ? Date.now() - readSpan(text) : ms)
  if (!Number.isNaN(time.getTime())) return time
  throw new InvalidArgumentError('It must be a time, such as 2026-12-17T12:00, or 10m for ten minutes ago.')
}

function readLaterTime(text: string): number {
  const spanMs = readSpan(text)
  return Number.isNaN(spanMs) ? readTime(text, LOCAL) : Date.now() + spanMs
}

/** Like `parseExpiry`, but the time may have passed. */
export function parseDueTime(text: string): number {
  return checked(
    readLaterTime(text),
    'It must be a duration from now, such as 10m, or a time, such as 2027-12-31T09:00.',
  )
}

/** Parses a duration from now or a future date. Returns milliseconds since the Unix epoch. */
export function parseExpiry(text: string): number {
  const endMs = readLaterTime(text)
  if (endMs > Date.now()) return endMs
  throw new InvalidArgumentError(
    'It must be a duration from now, such as 90d, or a future date, such as 2027-12-31.',
  )
}

export function parsePositiveInteger(text: string): number {
  return checked(/^\d+$/.test(text) ? Number(text) : Number.NaN, 'It must be a positive integer.')
}

function checked(value: number, hint: string): number {
  if (!(value >= 1) || !Number.isSafeInteger(value)) throw new InvalidArgumentError(hint)
  return value
}
