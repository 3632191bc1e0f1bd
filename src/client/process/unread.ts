/** Finds the events that a run does not read, and when they arrived: those before its start, and deleted ones. */
import { greatestOf } from '../../base/collections/extremes.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import type { Host } from '../../base/host.ts'
import { segmentIdOfName } from '../../protocol/names.ts'
import type { Offsets } from '../../protocol/reader-group/group-checkpoints.ts'
import type { IndexQuery } from '../../protocol/segment/segment-index.ts'
import { tailOf } from '../metadata/cuts.ts'
import { describeStream } from '../metadata/info.ts'
import type { Cut, Cuts, StreamMetadata } from '../metadata/metadata.ts'
import { allowedChainOf, resolve, unlessNotFound } from '../metadata/resolve.ts'
import { omittedPredecessors, SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import { parseSegmentId } from '../metadata/topology.ts'
import { wholeSegments } from '../parts/segments.ts'
import { isTruncated, retainedIn } from '../read/gaps.ts'
import { isSegmentError, type SegmentCalls, type Wait } from '../wire/segment-calls.ts'
import { deletedBefore } from './counted.ts'

export interface Lookups extends Wait {
  readonly identity: {
    readonly context: { readonly segments: SegmentCalls; readonly host: Pick<Host, 'clock'> }
    readonly metadata: StreamMetadata
  }
  /** The streams behind the group's name, for a `metadata` that cannot resolve it. */
  readonly streams?: () => Promise<readonly string[]>
}

/** Skipped events of one segment. */
export interface Part {
  readonly segment: string
  readonly from: number
  readonly until: number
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

export async function unreadBefore(source: Lookups, start: Cuts): Promise<Unread> {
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
async function switchedBefore({ identity, streams, signal }: Lookups, start: Cuts): Promise<Cuts> {
  const { context, metadata } = identity
  const tails = new Map<string, Cut>()
  for (const first of (await streams?.()) ?? (await resolve(metadata, { signal })).streams) {
    if (start.has(first)) continue
    const chain = (await unlessNotFound(allowedChainOf(metadata.of(first), { signal }))) ?? []
    const count = chain.findIndex((link) => start.has(link.metadata.stream))
    for (const { metadata: earlier } of chain.slice(0, Math.max(0, count)))
      tails.set(earlier.stream, await tailOf(earlier, context.segments, { signal }))
  }
  return tails
}

async function unreadIn(source: Lookups, metadata: StreamMetadata, cut: Cut): Promise<Unread> {
  const { segments } = source.identity.context
  const wait = { signal: source.signal }
  const positions = new Map(Array.from(cut, ([id, offset]) => [metadata.nameOf(id), offset]))
  // In the middle of a merge, a group's positions lack the segments that it has finished.
  if (cut.size > 0 && !(await metadata.coversAllKeys(cut, wait)))
    for (const id of await omittedPredecessors(metadata, cut, wait)) positions.set(metadata.nameOf(id), -1)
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
export async function deletedAfter(source: Lookups, offsets: Offsets): Promise<number> {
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
async function lastWriteToDeleted(source: Lookups, metadata: StreamMetadata): Promise<number> {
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

async function arrivedBefore(source: Lookups, segment: string, offset: number): Promise<number> {
  const arrivedMs = await ask(source, segment, { about: 'arrived', value: offset - 1 })
  return arrivedMs ?? source.identity.context.host.clock.now()
}

/** Undefined if the segment is deleted or corrupt. */
export async function ask(
  { identity, signal }: Lookups,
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
