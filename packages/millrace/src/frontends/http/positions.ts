/** Positions in requests. */
import type { Position } from '../../client/read/positions.ts'
import { EXPECTED, type Schema } from './openapi.ts'
import { HttpError } from './problems.ts'

export const POSITION: Schema = {
  type: 'string',
  description:
    "'head', 'tail', a saved position, Pravega's stream cut, or a time such as 2026-12-17T12:00:00Z",
}

/** A URL turns the unescaped plus signs of a time zone or of Pravega's stream cut into spaces. */
export function positionOf(text: string): Position {
  return text.replaceAll(' ', '+')
}

export function isFuture(position: Position, nowMs: number): boolean {
  return typeof position === 'string' && /^\d{4}-/.test(position) && Date.parse(position) > nowMs
}

/** For what counts in offsets, and so takes no saved position. */
export const END_OR_TIME: Schema = {
  type: 'string',
  pattern: '^(head|tail|[0-9]{4}-.*)$',
  [EXPECTED]: "'head', 'tail', or a time such as 2026-12-17T12:00:00Z",
}

export function endOrTimeOf(text: string): 'head' | 'tail' | { readonly ms: number } {
  if (text === 'head' || text === 'tail') return text
  // A URL turns the unescaped plus sign of a time zone into a space.
  const ms = Date.parse(text.replaceAll(' ', '+'))
  if (Number.isNaN(ms))
    throw new HttpError(
      400,
      `'${text.slice(0, 40)}' is not a valid time. Use one such as 2026-12-17T12:00:00Z`,
    )
  return { ms }
}
