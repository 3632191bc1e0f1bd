/** Finds how far a group has come in each of its segments, by the arrival of their events. */
import { leastOf } from '../../base/collections/extremes.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { behindOriginMs } from '../../protocol/admin/mirror-health.ts'
import { segmentIdOfName, streamOfSegment } from '../../protocol/names.ts'
import { NEVER } from '../../protocol/windows.ts'
import type { StreamMetadata } from '../metadata/metadata.ts'
import { unlessNotFound } from '../metadata/resolve.ts'
import type { Worker } from '../process/process.ts'
import { SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import { unlessMissing, type Wait } from '../wire/segment-calls.ts'
import { waitingIn } from './holds.ts'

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
}

/** One for each segment that the group reads now. */
export async function backlogsOf<T>(worker: Worker<T>): Promise<readonly Backlog[]> {
  const { identity, synchronizer, committer, source, signal } = worker
  const saved = new Map([...synchronizer.state.positions().values()].flatMap((some) => [...some]))
  const processed = await committer.offsets([...saved.keys()])
  const copied = new Map<string, Promise<number | undefined>>()
  const backlogOf = async ([segment, position]: readonly [string, number]): Promise<Backlog> => {
    const metadata = identity.metadata.ofSegment(segment)
    // The segment's length comes last, so that it includes all that had arrived by both times.
    const nowMs = await serverTime(worker, segment)
    const copiedMs = await copied.getOrInsertComputed(streamOfSegment(segment), () =>
      unlessNotFound(copiedUntil(metadata, nowMs, { signal })),
    )
    const from = Math.max(position < 0 ? Infinity : position, processed.get(segment) ?? 0)
    const rest = copiedMs === undefined ? UNKNOWN : await restOf(worker, segment, from)
    const sinceMs = rest.sinceMs === Infinity && !rest.hasEnded ? copiedMs! : rest.sinceMs
    const hasEvents = rest.offset !== undefined && source.wouldRead(segment, rest.offset)
    return { segment, nowMs, sinceMs, hasEvents, hasEnded: rest.hasEnded }
  }
  return mapInParallel([...saved], SEGMENTS_AT_ONCE, backlogOf)
}

/** What follows an offset. `offset` is that of the segment's own next event. */
type Rest = Pick<Backlog, 'sinceMs' | 'hasEnded'> & { readonly offset?: number }

const UNKNOWN: Rest = { sinceMs: NEVER, hasEnded: false }

async function restOf<T>(worker: Worker<T>, segment: string, from: number): Promise<Rest> {
  const { context, identity, signal } = worker
  const wait = { signal }
  const metadata = identity.metadata.ofSegment(segment)
  const id = segmentIdOfName(segment)
  const state = await metadata.stateOf(context.segments, id, wait)
  if (state === undefined) return UNKNOWN
  const length = state.writeOffset
  const offset = state.isCorrupt ? length : Math.min(Math.max(from, state.startOffset), length)
  if (offset < length || !state.sealed) {
    const waitingMs = state.isCorrupt
      ? undefined
      : await waitingIn(context.segments, segment, { offset, length }, wait)
    return { sinceMs: waitingMs ?? Infinity, hasEnded: false, ...(offset < length && { offset }) }
  }
  // A sealed segment is not silent. It stands for its successors until the group has them.
  const after = await unlessNotFound(metadata.after(id, wait))
  if (after === 'sealed') {
    const hasEnded = (await metadata.continuation(id, wait)).length === 0
    return hasEnded ? { sinceMs: Infinity, hasEnded } : UNKNOWN
  }
  if (typeof after !== 'object') return UNKNOWN
  // One successor's first event may be long after the scale, but the earliest of them all is early enough for any.
  const rests = await mapInParallel(after, SEGMENTS_AT_ONCE, ({ name }) => restOf(worker, name, 0))
  return { sinceMs: leastOf(rests.map(({ sinceMs }) => sinceMs)), hasEnded: false }
}

/** The clock that stamps the arrivals of this segment. */
export async function serverTime<T>({ context, signal }: Worker<T>, segment: string): Promise<number> {
  return (
    (await unlessMissing(context.segments.ask(segment, { about: 'clock', value: 0 }, { signal }))) ?? NEVER
  )
}

/** A mirror that lags only looks silent. It has all that was written at this time, which is infinite for any other stream. */
async function copiedUntil(metadata: StreamMetadata, nowMs: number, wait: Wait): Promise<number> {
  if ((await metadata.config(wait)).isMirror !== true) return Infinity
  return Math.max(NEVER, nowMs - behindOriginMs(await metadata.mirror(wait)))
}
