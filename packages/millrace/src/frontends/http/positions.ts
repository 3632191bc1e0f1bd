/** Positions in requests. */
import type { Position } from '../../client/read/positions.ts'
import type { Schema } from './openapi.ts'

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
