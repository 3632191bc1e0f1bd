/** Where to begin or end in a stream: with words, a cut, or a time. */
import { dateOf, msOfDate } from '../../base/date.ts'
import { invalidArgument } from '../errors.ts'
import type { StreamCut } from './cuts.ts'

/** Stands for the events that have arrived since then. Exact to a second, or to a hundredth of its age if that is more. */
export type Time = Date | { readonly agoMs: number }

/**
 * A time may also be written like `2026-12-17T12:00:00Z`. The intersection with `Record` allows the same texts, but makes editors suggest the
 * words.
 */
export type Position = 'head' | 'tail' | (StreamCut & Record<never, never>) | Time

const WRITTEN_TIME = /^\d{4}-\d\d-\d\dT\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d)$/

/** The time in milliseconds, or the text of any other place. Throws `invalid-argument` if it is none, or lies in the future. */
export function timeOf(place: Position, nowMs: number): number | StreamCut {
  if (typeof place === 'string' && !WRITTEN_TIME.test(place)) return place
  const ms = msOf(place, nowMs)
  if (!Number.isFinite(ms))
    throw invalidArgument(
      `A position in a stream is 'head', 'tail', a stream cut, a Date or { agoMs }, not ${shown(place)}`,
    )
  if (ms <= nowMs) return Math.max(ms, 0)
  throw invalidArgument(
    `${dateOf(ms).toISOString()} is in the future. The latest time is now, ${dateOf(nowMs).toISOString()}`,
  )
}

/** The text of a place, which can be used in its stead. */
export function writtenPosition(place: Position, nowMs: number): StreamCut {
  const time = timeOf(place, nowMs)
  return typeof time === 'number' ? dateOf(time).toISOString() : time
}

function msOf(place: Position, nowMs: number): number {
  if (typeof place === 'string') return msOfDate(place)
  if (typeof place !== 'object' || place === null) return Number.NaN
  if ('agoMs' in place)
    return typeof place.agoMs === 'number' && place.agoMs >= 0 ? nowMs - place.agoMs : Number.NaN
  return 'getTime' in place ? place.getTime() : Number.NaN
}

/** JSON would show `NaN` and an invalid date as null. */
function shown(place: unknown): string {
  if (typeof place === 'number' || typeof place === 'bigint') return String(place)
  if (typeof place === 'object' && place !== null) {
    if ('agoMs' in place) return `{ agoMs: ${shown(place.agoMs)} }`
    if ('getTime' in place) return 'Invalid Date'
  }
  return JSON.stringify(place) ?? 'undefined'
}
