/** Positions in a stream: `head`, `tail`, a cut or a time. */
import { dateOf, msOfDate } from '../../base/date.ts'
import { invalidArgument } from '../errors.ts'
import type { StreamCut } from '../metadata/cuts.ts'

/**
 * A position by arrival time at the server: a `Date`, or `{ agoMs }` for milliseconds before now. See {@link Position}
 * for how exact it is.
 */
export type Time =
  | Date
  | {
      /** Milliseconds before now; at least 0. */
      readonly agoMs: number
    }

/**
 * A position in a stream.
 * - `'head'`: before the oldest retained event.
 * - `'tail'`: after the newest event.
 * - A {@link StreamCut}: the `position` of an event, or the result of `cut()`.
 * - A time: a `Date`, an ISO 8601 string with a zone such as `'2026-12-17T12:00:00Z'`, or `{ agoMs }` for milliseconds
 *   before now.
 *
 * A time refers to arrival at the server, and must not be in the future. In a stream with metadata and in a topic, it is an
 * exact border, so adjacent periods have each event once. Between quarter hours, a stream or a compacted topic relies on
 * the events' stored times. Where those are over a second off their arrival, in a plain stream, and for a truncation, it can
 * resolve early by up to a second, or by 1% of its age if that is more. Pravega servers reject times with `unsupported`.
 */
export type Position =
  | 'head'
  | 'tail'
  // The intersection accepts any string, but keeps editors suggesting the two literals.
  | (StreamCut & Record<never, never>)
  | Time

const WRITTEN_TIME = /^\d{4}-\d\d-\d\dT\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d)$/

/**
 * Returns a time as epoch milliseconds, and any other position unchanged. Throws `invalid-argument` for an invalid
 * position or a future time.
 */
export function timeOf(position: Position, nowMs: number): number | StreamCut {
  if (typeof position === 'string' && !WRITTEN_TIME.test(position)) return position
  const ms = msOf(position, nowMs)
  if (!Number.isFinite(ms))
    throw invalidArgument(
      `Invalid position ${shown(position)}. Expected 'head', 'tail', a saved position, a Date or { agoMs }`,
    )
  if (ms <= nowMs) return Math.max(ms, 0)
  throw invalidArgument(
    `${dateOf(ms).toISOString()} is in the future. The current time is ${dateOf(nowMs).toISOString()}`,
  )
}

/** Whether the position is a place between two events. The head and a time stand for whatever is retained from there. */
export function isExact(position: Position): boolean {
  return typeof position === 'string' && position !== 'head' && !WRITTEN_TIME.test(position)
}

/** The string form of a position, which is itself a valid position. */
export function writtenPosition(position: Position, nowMs: number): StreamCut {
  const time = timeOf(position, nowMs)
  return typeof time === 'number' ? dateOf(time).toISOString() : time
}

function msOf(position: Position, nowMs: number): number {
  if (typeof position === 'string') {
    // `Date` turns February 30 into March 2.
    const exists = dateOf(msOfDate(position.slice(0, 10))).getUTCDate() === Number(position.slice(8, 10))
    return exists ? msOfDate(position) : Number.NaN
  }
  if (typeof position !== 'object' || position === null) return Number.NaN
  if ('agoMs' in position)
    return typeof position.agoMs === 'number' && position.agoMs >= 0 ? nowMs - position.agoMs : Number.NaN
  return 'getTime' in position ? position.getTime() : Number.NaN
}

/** JSON would show `NaN` and an invalid date as null. */
function shown(position: unknown): string {
  if (typeof position === 'number' || typeof position === 'bigint') return String(position)
  if (typeof position === 'object' && position !== null) {
    if ('agoMs' in position) return `{ agoMs: ${shown(position.agoMs)} }`
    if ('getTime' in position) return 'Invalid Date'
  }
  return JSON.stringify(position) ?? 'undefined'
}
