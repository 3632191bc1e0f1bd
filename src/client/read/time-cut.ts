/** Resolves a time to a saved position, using the time index of each segment. */
import type { Clock } from '../../base/host.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { anyOf, pause } from '../../base/concurrency/waiting.ts'
import { isSegmentError, type SegmentCalls, type Wait } from '../wire/segment-calls.ts'
import type { IndexQuery, TimeQuery } from '../../protocol/segment/segment-index.ts'
import { MillraceError } from '../errors.ts'
import type { Cut, StreamMetadata } from '../metadata/metadata.ts'
import { SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import { borderIn, doubtAround } from './time-border.ts'

interface Successor {
  readonly id: bigint
  readonly predecessors: readonly bigint[]
}

export interface SearchedStream {
  readonly segments: Pick<SegmentCalls, 'ask' | 'segmentState'>
  nameOf(id: bigint): string
  /**
   * Empty for an open segment. If the head is a mid-merge cut, the segments that it names or has passed are omitted,
   * because their predecessors can no longer be checked.
   */
  successors(id: bigint, wait: Wait): Promise<readonly Successor[]>
  /** Replaces the index's answer for a wall-clock time. */
  readonly border?: ((id: bigint, ms: number) => Promise<number | undefined>) | undefined
}

interface Start {
  readonly offset: number
  /** Whether the segment is sealed, and all its events are older. */
  readonly isPassed: boolean
}

/** Clocks within this skew count as in sync. */
const SKEW_MS_MAX = 1000
/** The clock of `testStore()` skips only pauses below a second. */
const PAUSE_MS = 500

/** An age relative to `askedMs` on the monotonic clock. */
interface Age {
  readonly agoMs: number
  readonly askedMs: number
}

interface Asked {
  readonly when: number | Age
  /** Older events may be deleted. A writer's time must not decide that, so the cut rounds. */
  readonly deletes: boolean
  /** Replaces the head. */
  readonly from?: Cut | undefined
  readonly wait: Wait
}

/** time-border.ts says where it is exact. Rejects with `unsupported` if the server does not record arrival times. */
export async function cutAtTime(
  metadata: StreamMetadata,
  { segments, clock }: { readonly segments: SegmentCalls; readonly clock: Clock },
  { when, deletes, wait, from }: Asked,
): Promise<Cut> {
  const cut = await metadata.ofOneHistory(async () => {
    const head = from ?? (await metadata.head(wait))
    const ahead = head.size === 1 ? undefined : await metadata.between(head, new Map(), wait)
    const isUnnamed = ({ id }: Successor): boolean => ahead === undefined || (ahead.has(id) && !head.has(id))
    const stream: SearchedStream = {
      segments,
      nameOf: (id) => metadata.nameOf(id),
      successors: async (id, options) => (await metadata.successors(id, options)).filter(isUnnamed),
    }
    const askServer = (question: TimeQuery): Promise<number | undefined> =>
      timeOfServer(stream, { head, question }, wait)
    const since: Since =
      typeof when === 'number'
        ? { about: 'time', value: when }
        : await sinceAge({ ...when, deletes }, clock, askServer)
    const config = deletes || since.about !== 'time' ? undefined : await metadata.config(wait)
    const { kind, hasSteps = false } = config ?? {}
    if (kind !== 'metadata' && kind !== 'topic') return cutSince(stream, { head, since }, wait)
    if (typeof when === 'number') {
      // Events from before the time may still be on their way.
      const serverMs = (await askServer({ about: 'clock', value: 0 })) ?? Infinity
      const waitMs = doubtAround(when).untilMs - Math.max(serverMs, when - SKEW_MS_MAX)
      for (let leftMs = waitMs; leftMs > 0; leftMs -= PAUSE_MS)
        await pause(clock, Math.min(leftMs, PAUSE_MS), anyOf(wait.signal))
    }
    const border: SearchedStream['border'] = (id, ms) =>
      borderIn({ segments, name: metadata.nameOf(id), kind, hasSteps }, ms, wait)
    return cutSince({ ...stream, border }, { head, since }, wait)
  }, wait)
  if (cut !== undefined) return cut
  const problem = `Cannot seek by time in ${metadata.stream}: the server does not record arrival times`
  throw new MillraceError('unsupported', `${problem}. Use head, tail or a saved position`, {
    stream: metadata.stream,
  })
}

/**
 * Has the server convert the age to store time once, so that all later lookups use the same instant. Store time counts
 * only verified time, so a wrong clock cannot lose events. But it omits downtime until that is verified, so reads
 * prefer the wall clock when client and server agree on it.
 */
async function sinceAge(
  { agoMs, askedMs, deletes }: Age & Pick<Asked, 'deletes'>,
  clock: Clock,
  askServer: (question: TimeQuery) => Promise<number | undefined>,
): Promise<Since> {
  const sentMs = clock.monotonicMs()
  const ageMs = Math.min(Math.ceil(agoMs + sentMs - askedMs), Number.MAX_SAFE_INTEGER)
  const [serverMs, moment] = await Promise.all([
    askServer({ about: 'clock', value: 0 }),
    askServer({ about: 'moment', value: ageMs }),
  ])
  if (serverMs === undefined || moment === undefined) return { about: 'younger', value: ageMs }
  // Subtract the whole round trip, so that the position errs early instead of late.
  const passedMs = clock.monotonicMs() - sentMs
  const wallMs = serverMs - ageMs - passedMs
  const agree = Math.abs(clock.now() - serverMs) <= SKEW_MS_MAX
  if (agree && !deletes && wallMs > 0) return { about: 'time', value: wallMs }
  return { about: 'since', value: Math.max(0, moment - passedMs), ageMs }
}

/** Undefined if the server is too old to say, or if all head segments are corrupt. */
async function timeOfServer(
  { segments, nameOf }: SearchedStream,
  { head, question }: { readonly head: Cut; readonly question: TimeQuery },
  wait: Wait,
): Promise<number | undefined> {
  for (const id of head.keys())
    try {
      return await segments.ask(nameOf(id), question, wait)
    } catch (error) {
      if (!isSegmentError(error, 'no-such-segment') && !isSegmentError(error, 'data-loss')) throw error
    }
  return undefined
}

/** A wall-clock arrival time, an age, or an instant in store time. */
export type Since = IndexQuery & {
  readonly about: 'time' | 'younger' | 'since'
  /**
   * Younger events are always included. After a power cut with a wrong clock, store time can resume before an instant
   * that it has already reported.
   */
  readonly ageMs?: number
}

/**
 * The cut misses no event from that time on. Without `border`, it can include older events, by a second or 1% of their age.
 * The search starts at `head`. Resolves with undefined if the server does not record arrival times.
 */
export async function cutSince(
  stream: SearchedStream,
  { head, since }: { readonly head: Cut; readonly since: Since },
  wait: Wait = {},
): Promise<Cut | undefined> {
  const cut = new Map<bigint, number>()
  /** Successors of the passed segments that are part of the cut. */
  const passed = new Map<bigint, readonly Successor[]>()
  for (let next: Iterable<bigint> = head.keys(); ;) {
    const ids = [...next]
    if (ids.length === 0) return cut
    const starts = await mapInParallel(ids, SEGMENTS_AT_ONCE, async (id) => {
      const first = head.get(id) ?? 0
      // A negative offset means a finished, deleted segment. Do not look it up: a corrupt container would not say so.
      const start = first < 0 ? { offset: first, isPassed: true } : await startIn(stream, { id, since }, wait)
      if (start === undefined) return undefined
      const successors = start.isPassed ? await stream.successors(id, wait) : undefined
      return { id, offset: Math.max(start.offset, first), successors }
    })
    for (const start of starts) {
      if (start === undefined) return undefined
      cut.set(start.id, start.offset)
      if (start.successors !== undefined) passed.set(start.id, start.successors)
    }
    const replaced = replaceable(passed)
    // Those that follow begin at their first event.
    next = new Set([...replaced.values()].flat().map(({ id }) => id))
    for (const id of replaced.keys()) {
      cut.delete(id)
      passed.delete(id)
    }
  }
}

/**
 * The passed segments that their successors can replace in the cut. A segment that merged with an unpassed one must
 * stay, and so must those that were replaced together with it.
 */
function replaceable(
  passed: ReadonlyMap<bigint, readonly Successor[]>,
): ReadonlyMap<bigint, readonly Successor[]> {
  const done = new Map([...passed].filter(([, successors]) => successors.length > 0))
  // Deduplicate, because one segment can succeed thousands.
  const all = new Map([...done.values()].flat().map((successor) => [successor.id, successor]))
  const waiting = new Set<bigint>()
  for (const { id, predecessors } of all.values())
    if (predecessors.some((one) => !done.has(one))) waiting.add(id)
  // The set grows during iteration.
  for (const successor of waiting)
    for (const before of all.get(successor)!.predecessors) {
      for (const { id } of done.get(before) ?? []) waiting.add(id)
      done.delete(before)
    }
  return done
}

async function startIn(
  { segments, nameOf, border }: SearchedStream,
  { id, since }: { id: bigint; since: Since },
  wait: Wait,
): Promise<Start | undefined> {
  const name = nameOf(id)
  try {
    const questions =
      since.ageMs === undefined ? [since] : [since, { about: 'younger', value: since.ageMs } as const]
    const offsets = await Promise.all(
      questions.map((question) => border?.(id, question.value) ?? segments.ask(name, question, wait)),
    )
    if (!offsets.every((one) => one !== undefined)) return undefined
    const offset = Math.min(...offsets)
    const { writeOffset, sealed } = await segments.segmentState(name, wait)
    return { offset, isPassed: sealed && offset >= writeOffset }
  } catch (error) {
    if (isSegmentError(error, 'no-such-segment')) return { offset: 0, isPassed: true }
    if (!isSegmentError(error, 'data-loss')) throw error
    // The arrival times of corrupt events are unknown, so include them.
    return { offset: error.intact?.startOffset ?? 0, isPassed: false }
  }
}
