/**
 * Decides where a stream is truncated, and when to look at it again. The rules are Pravega's, except that a subscriber counts which has not
 * reported yet how far it has read:
 *
 * - What is within the minimum of the policy stays.
 * - What is between minimum and maximum stays until all subscribers have read it.
 * - What is beyond the maximum goes.
 *
 * Positions are compared for each key. Where Pravega finds that a reader is ahead of a place for some keys and behind it for others, it goes
 * back to an earlier place.
 */
import { type RetentionPolicy, RetentionType } from '../../protocol/controller/messages.ts'
import { earlierOf, type Frontier, isBefore, laterOf } from '../stream/cut.ts'
import type { ReadByAll } from '../stream/subscribers.ts'

/** In milliseconds or bytes. */
export interface Limits {
  readonly by: 'time' | 'size'
  readonly min: number
  /** Infinite if there is none. */
  readonly max: number
}

/**
 * Pravega's controller accepts every policy. With 0 or less it keeps nothing, and a maximum below the minimum counts as the minimum. Clients that
 * know no maximum send 0.
 */
export function limitsOf({ retentionType, retentionParam, retentionMax }: RetentionPolicy): Limits {
  const min = Math.max(0, Number(retentionParam))
  const max = retentionMax <= 0n || retentionMax === NO_MAXIMUM ? Infinity : Number(retentionMax)
  return { by: retentionType === RetentionType.SIZE ? 'size' : 'time', min, max: Math.max(min, max) }
}

const NO_MAXIMUM = 2n ** 63n - 1n

export interface Positions {
  /** Where the stream begins. */
  readonly head: Frontier
  /** The newest place after which the minimum is kept. */
  readonly min: Frontier
  /** The newest place after which the maximum is kept; the head if there is none. */
  readonly max: Frontier
  readonly read: ReadByAll
}

export interface Decision {
  /** Where the stream is to begin from now on; the head if nothing is to be deleted. */
  readonly place: Frontier
  /** Whether something is kept only because a subscriber has not read it. */
  readonly isHeld: boolean
  /** Whether subscribers have read something that stays only because it is within the minimum. */
  readonly keepsRead: boolean
}

export function decide({ head, min, max, read }: Positions): Decision {
  const unread = read === 'no-subscribers' ? min : earlierOf(min, read === 'nothing' ? head : read)
  const place = laterOf(head, laterOf(max, unread))
  return { place, isHeld: isBefore(place, min), keepsRead: typeof read !== 'string' && isBefore(place, read) }
}

/** When a stream may have crossed a limit again: some time after so many bytes have arrived, or whatever arrives if `bytes` is undefined. */
export interface NextCheck {
  readonly bytes?: number
  readonly inMs: number
}

/** What is left after the decision. */
export type Remainder = Omit<Decision, 'place'> &
  /** `oldestAgeMs` is undefined if there are no events. */
  ({ readonly oldestAgeMs: number | undefined; readonly bytesPerMs?: number } | { readonly bytes: number })

/**
 * A stream that is held crosses the maximum next, unless it is held for some keys only and has events of others that were read. Whoever reports that a
 * subscriber has read on has to look at once.
 */
export function nextCheck(limits: Limits, rest: Remainder): NextCheck {
  const limit = rest.isHeld && !rest.keepsRead ? limits.max : limits.min
  if ('bytes' in rest) return { bytes: Math.max(0, limit * (1 + EXCESS) - rest.bytes), inMs: 0 }
  if (limit === Infinity) return { inMs: limit }
  const pauseMs = Math.min(pauseOf(limit), Math.max(PAUSE_MS_MIN, EXCESS_BYTES / (rest.bytesPerMs ?? 0)))
  if (rest.oldestAgeMs === undefined) return { bytes: 0, inMs: limit + pauseMs }
  return { inMs: Math.max(0, limit - rest.oldestAgeMs) + pauseMs }
}

/** A stream may exceed a limit by this part of it: truncating it with every event would cost more than the events. */
const EXCESS = 1 / 100
const EXCESS_MS_MIN = 10_000
/** A stream that takes more than this in that time is truncated sooner: the volume may have been chosen for the limit. */
const EXCESS_BYTES = 32 * 1024 * 1024
const PAUSE_MS_MIN = 1000

/** Whether a stream exceeds a limit of time for less long than others may. */
export function isFast(bytesPerMs: number): boolean {
  return bytesPerMs * EXCESS_MS_MIN > EXCESS_BYTES
}

/** How long after an event has crossed a limit of time the stream is truncated. The index does not know exactly how old events are. */
export function pauseOf(limitMs: number): number {
  const inexactMs = Math.max(1000, limitMs / 200)
  return Math.max(EXCESS_MS_MIN, limitMs * EXCESS) - inexactMs - 1000
}
