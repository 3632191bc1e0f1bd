/** Finds how far a group has come in each of its segments, by the arrival of their events. */
import { greatestOf, leastOf } from '../../base/collections/extremes.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { streamOfSegment } from '../../protocol/names.ts'
import { NEVER, type Stage } from '../../protocol/windows.ts'
import { unreadOfGroup } from '../group/lag.ts'
import { resolve, unlessNotFound } from '../metadata/resolve.ts'
import type { Worker } from '../process/process.ts'
import { SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import { unlessMissing } from '../wire/segment-calls.ts'
import { waitingIn } from './holds.ts'
import { copiedUntil, restOf, UNKNOWN } from './rest.ts'

export interface Backlog {
  readonly segment: string
  /** The server's time before the segment was checked. */
  readonly nowMs: number
  /** Since when its oldest unprocessed event has waited, also one in its successors or on its way. Infinite if none waits. */
  readonly sinceMs: number
  /** Whether it has unprocessed events before this worker's `until`. */
  readonly hasEvents: boolean
  /** Whether all its events are processed, and no segment will follow it. */
  readonly hasEnded: boolean
  /** Whether no event waits at this site. */
  readonly isDrained: boolean
}

/** The group's own input, as the last stage of a barrier. */
export interface OwnStage extends Stage {
  readonly sinceMs: number
  /** All events that arrived before this time are processed. Infinite if no event will follow. */
  readonly processedMs: number
  /** Whether it has events to process now. */
  readonly isBehind: boolean
  /** Whether no event waits at this site. */
  readonly isDrained: boolean
  readonly reading: ReadonlySet<string>
}

/** No feeder's stage has this id. */
export const OWN = ''

export async function ownStageOf<T>(worker: Worker<T>): Promise<OwnStage> {
  const { identity, tableSegment, signal } = worker
  const startMs = await serverTime(worker, tableSegment)
  const backlogs = await backlogsOf(worker)
  const reading = new Set(backlogs.map(({ segment }) => segment))
  const isSet = !identity.metadata.isStream && (await resolve(identity.metadata, { signal })).kind === 'set'
  const joiningMs = isSet ? await oldestOfNewMembers(worker, reading) : Infinity
  const sinceMs = Math.min(joiningMs, leastOf(backlogs.map((one) => one.sinceMs)))
  // The clocks of a cluster's nodes can differ a little.
  const clocks = [startMs, ...backlogs.map(({ nowMs }) => nowMs)]
  // A set can get another member at any time.
  const hasEnded = !isSet && backlogs.every((one) => one.hasEnded)
  const processedMs = hasEnded ? Infinity : Math.min(sinceMs, leastOf(clocks))
  const isBehind = backlogs.some(({ hasEvents }) => hasEvents)
  const isDrained = joiningMs === Infinity && backlogs.every((one) => one.isDrained)
  return { id: OWN, nowMs: greatestOf(clocks), sinceMs, processedMs, isBehind, isDrained, reading }
}

/** A group notices a new member of its set only after some time. */
async function oldestOfNewMembers<T>(worker: Worker<T>, reading: ReadonlySet<string>): Promise<number> {
  const { identity, synchronizer, signal } = worker
  const known = new Set(reading.values().map(streamOfSegment))
  const unread = await unreadOfGroup(identity, synchronizer.state, { signal })
  const others = unread.filter(({ segment, bytes }) => bytes > 0 && !known.has(streamOfSegment(segment)))
  return leastOf(others.map(({ sinceMs = NEVER }) => sinceMs))
}

/** One for each segment that the group reads now. */
export async function backlogsOf<T>(worker: Worker<T>): Promise<readonly Backlog[]> {
  const { context, identity, synchronizer, committer, source, signal } = worker
  const saved = new Map([...synchronizer.state.positions().values()].flatMap((some) => [...some]))
  const processed = await committer.offsets([...saved.keys()])
  const lookups = { segments: context.segments, metadata: identity.metadata, corruptMs: Infinity, signal }
  const copied = new Map<string, Promise<number | undefined>>()
  const backlogOf = async ([segment, position]: readonly [string, number]): Promise<Backlog> => {
    const metadata = identity.metadata.ofSegment(segment)
    // The segment's length comes last, so that it includes all that had arrived by both times.
    const nowMs = await serverTime(worker, segment)
    const copiedMs = await copied.getOrInsertComputed(streamOfSegment(segment), () =>
      unlessNotFound(copiedUntil(metadata, nowMs, { signal })),
    )
    if (copiedMs === undefined) return { ...UNKNOWN, segment, nowMs, hasEvents: false, isDrained: false }
    const from = Math.max(position < 0 ? Infinity : position, processed.get(segment) ?? 0)
    const { sinceMs, hasEnded, offset } = await restOf(lookups, { segment, from })
    const hasEvents = offset !== undefined && source.wouldRead(segment, offset)
    const waitingMs = hasEnded ? sinceMs : Math.min(sinceMs, copiedMs)
    return { segment, nowMs, sinceMs: waitingMs, hasEvents, hasEnded, isDrained: sinceMs === Infinity }
  }
  return mapInParallel([...saved], SEGMENTS_AT_ONCE, backlogOf)
}

/** Whether all that was sent to the segment by `atMs` lies before `offset`, and is not refused, withheld or at another site. */
export async function isCompleteAt<T>(
  worker: Worker<T>,
  { segment, offset, atMs }: { segment: string; offset: number; atMs: number },
): Promise<boolean> {
  const { context, identity, signal } = worker
  const nowMs = await serverTime(worker, segment)
  const copiedMs = await copiedUntil(identity.metadata.ofSegment(segment), nowMs, { signal })
  const sinceMs = await waitingIn(context.segments, segment, { offset, length: offset }, { signal })
  return Math.min(copiedMs, sinceMs ?? Infinity) > atMs
}

/** The clock that stamps the arrivals of this segment. */
export async function serverTime<T>({ context, signal }: Worker<T>, segment: string): Promise<number> {
  return (
    (await unlessMissing(context.segments.ask(segment, { about: 'clock', value: 0 }, { signal }))) ?? NEVER
  )
}
