/**
 * How readers divide the segments of their group: which unassigned ones a reader acquires, and which of its own it releases. Each
 * reader decides alone, so they take turns: the reader with the fewest segments acquires first, the one with the most releases
 * first.
 */
import type { GroupState } from '../../../protocol/reader-group/group-state.ts'
import type { Assignment } from './assignment.ts'
import type { Member } from './member.ts'
import { isMarked } from './reader-id.ts'

/** How long a turn takes, as in Java, whose readers look at the state only every few seconds. */
const TURN_MS = 1000
/** In a group without Java's readers: ours see each change at once. */
const SHORT_TURN_MS = 100
/** A reader that has released segments acquires none for so many refreshes, which gives the others time to notice them. */
const OFFER_REFRESHES = 3

export interface SegmentPosition {
  readonly segment: string
  readonly offset: number
}

interface Release {
  readonly released: readonly Assignment[]
  readonly releaseMs: number | undefined
  /** Until then this reader acquires nothing. */
  readonly offeredUntilMs?: number
}

/**
 * A reader releases segments when it has at least two more than another reader, unless enough unassigned ones are left for that
 * reader. Java weighs segments by how far behind their readers are, which its readers report only once they have read something:
 * in a quiet group segments wander from reader to reader. Counting gives the same result when all readers have something to read.
 */
export function toRelease(state: GroupState, member: Member): Release {
  const { reader, assignments, nowMs, timers } = member
  const counts = countsOf(state)
  // Other readers may read on where this one was asked to stop.
  const done = counts.size > 1 ? [...assignments.values()].filter(({ end }) => end?.kind === 'at-cut') : []
  const least = Math.min(...counts.values())
  if (assignments.size <= least + Math.max(1, state.unassigned.size))
    return { released: done, releaseMs: undefined }
  const turn = 1 + rankOf(reader, counts)
  const { backoff, readers } = member.ignored
  const hasNewReader = state.readers.some((other) => !readers.includes(other))
  const turnMs = nowMs + turnMsOf(state) * turn * (hasNewReader ? 1 : backoff)
  const releaseMs = Math.min(timers.releaseMs ?? Number.POSITIVE_INFINITY, turnMs)
  if (nowMs < releaseMs) return { released: done, releaseMs }
  const spare = [...assignments.values()].filter(
    (assignment) => !member.delivering.has(assignment) && assignment.end === undefined,
  )
  const fair = Math.ceil(state.segmentCount / state.readers.length)
  const count = Math.max(1, assignments.size - fair)
  const offeredUntilMs = nowMs + OFFER_REFRESHES * Number(state.config.groupRefreshTimeMs)
  return { released: [...done, ...spare.slice(-count)], releaseMs: undefined, offeredUntilMs }
}

interface Acquisition {
  readonly acquired: readonly SegmentPosition[]
  readonly acquireMs: number | undefined
}

export function toAcquire(state: GroupState, member: Member): Acquisition {
  const { reader, assignments, nowMs, timers } = member
  const available = availableTo(state, member)
  if (available.length === 0) return { acquired: [], acquireMs: undefined }
  const counts = countsOf(state)
  const readers = counts.size
  const rank = rankOf(reader, counts)
  const acquireMs = timers.acquireMs ?? nowMs + turnMsOf(state) * (readers - rank - 1)
  if (nowMs < acquireMs) return { acquired: [], acquireMs }
  const acquired = available.slice(0, fairShareOf(state, { owned: assignments.size, readers }))
  const isMore = acquired.length < available.length
  return { acquired, acquireMs: isMore ? nowMs + turnMsOf(state) * (readers - rank) : undefined }
}

/** Unassigned segments that have something for this reader. */
export function availableTo({ unassigned }: GroupState, { bounds }: Member): readonly SegmentPosition[] {
  const positions = [...unassigned].map(([segment, offset]) => ({ segment, offset }))
  return bounds === undefined
    ? positions
    : positions.filter(({ segment, offset }) => bounds.isBefore(segment, offset))
}

/** How many unassigned segments a reader acquires that owns `owned` already, as in Java. */
export function fairShareOf(
  state: GroupState,
  { owned, readers }: { owned: number; readers: number },
): number {
  const unassigned = state.unassigned.size
  const equal = Math.floor(unassigned / readers)
  const fair = Math.min(unassigned, Math.round(state.segmentCount / readers) - owned)
  return Math.max(equal, fair, 1)
}

function turnMsOf({ readers }: GroupState): number {
  return readers.every(isMarked) ? SHORT_TURN_MS : TURN_MS
}

/** How many segments each reader owns. */
function countsOf(state: GroupState): ReadonlyMap<string, number> {
  return new Map(state.readers.map((reader) => [reader, state.segmentsOf(reader)?.size ?? 0]))
}

/** 0 for the reader with the most segments. Ids break ties, so that all readers compute the same ranks. */
function rankOf(reader: string, counts: ReadonlyMap<string, number>): number {
  const own = counts.get(reader) ?? 0
  let rank = 0
  for (const [other, count] of counts) if (count > own || (count === own && other < reader)) rank++
  return rank
}
