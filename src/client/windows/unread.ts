/**
 * Finds the times of the events that a run does not read: those before its start, and deleted ones.
 *
 * An event that counts is at most `FUTURE_MS` ahead of its arrival. So arrivals bound the times of events that cannot be read any more, or
 * that are too many to read. There is no lower bound, because an import has any older time.
 */
import { greatestOf } from '../../base/collections/extremes.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { segmentIdOfName } from '../../protocol/names.ts'
import type { Offsets } from '../../protocol/reader-group/group-checkpoints.ts'
import type { IndexQuery } from '../../protocol/segment/segment-index.ts'
import { isMillraceError } from '../errors.ts'
import type { GroupIdentity } from '../group/state/access.ts'
import { tailOf } from '../metadata/cuts.ts'
import { describeStream } from '../metadata/info.ts'
import type { Cut, Cuts, StreamMetadata } from '../metadata/metadata.ts'
import { allowedChainOf, resolve, unlessNotFound } from '../metadata/resolve.ts'
import { SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import { parseSegmentId } from '../metadata/topology.ts'
import { wholeSegments } from '../parts/segments.ts'
import { deletedBefore } from '../process/counted.ts'
import type { EventForm } from '../read/events.ts'
import { isTruncated, retainedIn } from '../read/gaps.ts'
import { eventTimeIn } from '../steps/event-time.ts'
import { isSegmentError } from '../wire/segment-calls.ts'
import { eventsIn, type Range } from './ranges.ts'
import { endOfWindow, FUTURE_MS, type Shape } from './watermark.ts'

/** The most that one search reads. That takes about a second. */
const SEARCH_BYTES_MAX = 32 * 1024 * 1024
/** Each has its own connection. */
const READS_AT_ONCE = 8

export interface Source<T> {
  readonly identity: GroupIdentity
  readonly form: EventForm<T>
  readonly signal: AbortSignal | undefined
}

/** Skipped events of one segment. */
interface Part extends Range {
  /** They had all arrived by this time. */
  readonly arrivedMs: number
}

/** What a run lacks because of its start. */
export interface Unread {
  readonly skipped: readonly Part[]
  /** The deleted events had all arrived by this time. */
  readonly deletedMs: number
}

export function cutsOf(positions: ReadonlyMap<string, Offsets>): Cuts {
  const cutOf = (offsets: Offsets): Cut =>
    new Map(Array.from(offsets, ([segment, offset]) => [segmentIdOfName(segment), offset]))
  return new Map(Array.from(positions, ([stream, offsets]) => [stream, cutOf(offsets)]))
}

export async function unreadBefore<T>(source: Source<T>, start: Cuts): Promise<Unread> {
  const cuts = [...start, ...(await switchedBefore(source, start))]
  const found = await mapInParallel(cuts, SEGMENTS_AT_ONCE, ([stream, cut]) =>
    unlessNotFound(unreadIn(source, source.identity.metadata.of(stream), cut)),
  )
  return {
    skipped: found.flatMap((one) => one?.skipped ?? []),
    deletedMs: greatestOf(found.map((one) => one?.deletedMs ?? -Infinity)),
  }
}

/** The tails of the streams that were switched to those of the start. A run skips all their events. */
async function switchedBefore<T>({ identity, signal }: Source<T>, start: Cuts): Promise<Cuts> {
  const { context, metadata } = identity
  const tails = new Map<string, Cut>()
  for (const first of (await resolve(metadata, { signal })).streams) {
    if (start.has(first)) continue
    const chain = (await unlessNotFound(allowedChainOf(metadata.of(first), { signal }))) ?? []
    const count = chain.findIndex((link) => start.has(link.metadata.stream))
    for (const { metadata: earlier } of chain.slice(0, Math.max(0, count)))
      tails.set(earlier.stream, await tailOf(earlier, context.segments, { signal }))
  }
  return tails
}

async function unreadIn<T>(source: Source<T>, metadata: StreamMetadata, cut: Cut): Promise<Unread> {
  const { segments } = source.identity.context
  const wait = { signal: source.signal }
  const positions = new Map(Array.from(cut, ([id, offset]) => [metadata.nameOf(id), offset]))
  const { head, offsets } = await retainedIn(metadata, positions, wait)
  const until = cutsOf(new Map([[metadata.stream, offsets]])).get(metadata.stream)!
  // DeleteRecords can take events of a topic that are after its head.
  const truncated = new Set([...head].flatMap(([id, offset]) => (offset > 0 ? metadata.nameOf(id) : [])))
  const onGap = ({ segment }: { segment: string }): void => void truncated.add(segment)
  const listed = await wholeSegments({ metadata, segments, onGap }, { from: head, until }, wait)
  const filled = listed.filter(({ bytes }) => bytes > 0)
  const skipped = await mapInParallel(filled, SEGMENTS_AT_ONCE, async ({ id, from, bytes }) => {
    const segment = metadata.nameOf(parseSegmentId(id))
    const end = from + bytes
    return { segment, from, until: end, arrivedMs: await arrivedBefore(source, segment, end) }
  })
  const inSegments = await deletedAfter(source, new Map(Array.from(truncated, (segment) => [segment, 0])))
  const wholly = isTruncated(head) ? await lastWriteToDeleted(source, metadata) : -Infinity
  return { skipped, deletedMs: Math.max(inSegments, wholly) }
}

/** By when the events after these offsets that are deleted had arrived. A deleted stream has given its events up, and has none. */
export async function deletedAfter<T>(source: Source<T>, offsets: Offsets): Promise<number> {
  const { identity, signal } = source
  const deletedIn = async ([segment, offset]: readonly [string, number]): Promise<number> => {
    const metadata = identity.metadata.ofSegment(segment)
    const id = segmentIdOfName(segment)
    const state = await metadata.stateOf(identity.context.segments, id, { signal })
    if (state !== undefined)
      return offset < state.startOffset ? arrivedBefore(source, segment, state.startOffset) : -Infinity
    return (await metadata.endedAt(id, offset, { signal })) ? -Infinity : lastWriteToDeleted(source, metadata)
  }
  const unfinished = [...offsets].filter(([, offset]) => offset >= 0)
  const found = await mapInParallel(unfinished, SEGMENTS_AT_ONCE, (one) => unlessNotFound(deletedIn(one)))
  return greatestOf(found.map((ms) => ms ?? -Infinity))
}

/** The last write to the segments that truncations have deleted. */
async function lastWriteToDeleted<T>(source: Source<T>, metadata: StreamMetadata): Promise<number> {
  const wait = { signal: source.signal }
  const { truncatedWriteMs = 0n } = await metadata.config(wait)
  if (truncatedWriteMs > 0n) return Number(truncatedWriteMs)
  // The segments at the head answer for their own deleted events.
  const starts = new Map(Array.from(await metadata.head(wait), ([id, offset]) => [id, Math.min(offset, 0)]))
  if ((await deletedBefore(metadata, starts, wait)) === undefined) return -Infinity
  // A mirror never had the segments that its source had deleted.
  const { oldest } = await describeStream(source.identity.context.segments, metadata, wait)
  return oldest?.getTime() ?? -Infinity
}

/** The end of the last window that an unread event may belong to. */
export async function lastUnreadEnd<T>(source: Source<T>, unread: Unread, shape: Shape): Promise<number> {
  const { skipped, deletedMs } = unread
  const lastMs = greatestOf(skipped.map(({ arrivedMs }) => arrivedMs))
  const endMax = endOfWindow(lastMs + FUTURE_MS, shape)
  const range = { startMs: -Infinity, endMs: lastMs + FUTURE_MS + 1 }
  let end = endOfWindow(deletedMs + FUTURE_MS, shape)
  // The last events usually show the window. Then only those that arrived shortly before its end can be in a later one.
  for (const isLast of [true, false]) {
    if (end >= endMax) return end
    const newestMs = await newestSkipped(source, skipped, range, isLast ? lastMs : end - FUTURE_MS)
    if (newestMs === undefined) return endMax
    end = Math.max(end, endOfWindow(newestMs, shape))
  }
  return end
}

/** The newest time in a range among the skipped events that have arrived since `sinceMs`. Undefined if those are too many to read. */
export async function newestSkipped<T>(
  source: Source<T>,
  skipped: readonly Part[],
  { startMs, endMs }: { readonly startMs: number; readonly endMs: number },
  sinceMs: number,
): Promise<number | undefined> {
  const recent = skipped.filter(({ arrivedMs }) => arrivedMs >= sinceMs)
  const parts = await mapInParallel(recent, SEGMENTS_AT_ONCE, async (part) => {
    const offset = await ask(source, part.segment, { about: 'time', value: Math.max(0, sinceMs) })
    return { ...part, from: Math.min(Math.max(part.from, offset ?? 0), part.until) }
  })
  if (parts.reduce((sum, { from, until }) => sum + until - from, 0) > SEARCH_BYTES_MAX) return undefined
  const newestIn = async (part: Part): Promise<number> => {
    let newestMs = -Infinity
    for await (const event of eventsIn(source, part)) {
      const timeMs = eventTimeIn(source.form, event) ?? Number.NaN
      if (timeMs >= startMs && timeMs < endMs) newestMs = Math.max(newestMs, timeMs)
    }
    return newestMs
  }
  try {
    return greatestOf(await mapInParallel(parts, READS_AT_ONCE, newestIn))
  } catch (error) {
    // Events that are corrupt, or were deleted meanwhile, may have any time.
    if (isMillraceError(error) && (error.code === 'data-loss' || error.code === 'not-retained'))
      return undefined
    throw error
  }
}

async function arrivedBefore<T>(source: Source<T>, segment: string, offset: number): Promise<number> {
  const arrivedMs = await ask(source, segment, { about: 'arrived', value: offset - 1 })
  return arrivedMs ?? source.identity.context.host.clock.now()
}

/** Undefined if the segment is deleted or corrupt. */
export async function ask<T>(
  { identity, signal }: Source<T>,
  segment: string,
  query: IndexQuery,
): Promise<number | undefined> {
  try {
    return await identity.context.segments.ask(segment, query, { signal })
  } catch (error) {
    if (isSegmentError(error, 'no-such-segment') || isSegmentError(error, 'data-loss')) return undefined
    throw error
  }
}
