/**
 * The figures of one reader group and its readers. A read request does not name its reader, so everything follows from
 * the group's state: what a reader has read is how far the saved positions of its segments have advanced.
 */
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { totalOf, type UnreadPart } from '../../client/group/lag.ts'
import { shownReader } from '../../client/group/reader/reader-id.ts'
import { countEvents } from '../../client/metadata/counts.ts'
import { SEGMENTS_AT_ONCE } from '../../client/metadata/segment-order.ts'
import { isSegmentError, type SegmentCalls } from '../../client/wire/segment-calls.ts'
import type { Problem } from '../../protocol/admin/activity.ts'
import type { Offsets } from '../../protocol/reader-group/group-checkpoints.ts'
import { isJobGroup } from '../../protocol/reader-group/group-config.ts'
import type { GroupState } from '../../protocol/reader-group/group-state.ts'
import type { UncountedEvents } from '../../protocol/admin/resource-views.ts'
import type { SegmentStore } from '../../segment-store/segment-store.ts'
import { eventsBefore } from '../../segment-store/state/segment-index.ts'

/** A reader with a longer id has no series. */
const READER_LENGTH_MAX = 512

/** Across all streams that the group reads. */
export interface ReaderFigures {
  /** The lag. */
  readonly events: number
  readonly bytes: number
  readonly ms: number
  readonly segments: number
  /** Since it was first measured. */
  readonly read: { events: number; bytes: number }
}

export interface GroupFigures extends ReaderFigures, Pick<Measured, 'watermarkLagMs' | 'uncounted'> {
  /** `scope/stream` */
  readonly streams: readonly string[]
  readonly readerCount: number
  /** See `isJobGroup`. */
  readonly isJob: boolean
  readonly unassigned: number
  readonly problems: readonly Problem[]
  /** Absent if there is no memory for it. `read` then stands still. */
  readonly detail?: GroupDetail | undefined
}

interface GroupDetail {
  /** By the id that the application chose. */
  readonly readers: ReadonlyMap<string, ReaderFigures>
  /** Of all unfinished segments. */
  readonly positions: ReadonlyMap<string, { readonly offset: number; readonly reader: string | undefined }>
  /** Changes with each reset, which moves the positions without reading. */
  readonly generation: string
}

export interface Measured {
  readonly state: GroupState
  readonly positions: Offsets
  readonly unread: readonly UnreadPart[]
  readonly problems: readonly Problem[]
  /** These two are only for a group of `windows()`. */
  readonly watermarkLagMs: number | undefined
  readonly uncounted: UncountedEvents | undefined
}

interface Source {
  readonly store: SegmentStore
  /** For the segments of other nodes. */
  readonly segments: SegmentCalls
  readonly signal: AbortSignal
}

export async function figuresOf(
  source: Source,
  measured: Measured,
  before?: GroupFigures,
): Promise<GroupFigures> {
  const { state, unread, problems, watermarkLagMs, uncounted } = measured
  const nowMs = source.store.host.clock.now()
  const lagOf = (parts: readonly UnreadPart[]): Pick<ReaderFigures, 'events' | 'bytes' | 'ms'> => {
    const { events, bytes, ms } = totalOf(parts, nowMs)
    return { events, bytes, ms }
  }
  const unreadIn = new Map(unread.map((part) => [part.segment, part]))
  const owners = new Map<string, string>()
  const readers = new Map<string, ReaderFigures>()
  for (const reader of state.readers) {
    const id = shownReader(reader)
    const segments = [...state.segmentsOf(reader)!.keys()]
    for (const segment of segments) owners.set(segment, id)
    // A reader that replaces one with the same id is briefly a member beside it.
    if (reader.length > READER_LENGTH_MAX || (readers.has(id) && segments.length === 0)) continue
    const read = { events: 0, bytes: 0, ...before?.detail?.readers.get(id)?.read }
    const lag = lagOf(segments.flatMap((segment) => unreadIn.get(segment) ?? []))
    readers.set(id, { ...lag, segments: segments.length, read })
  }
  const positions = new Map(
    unread.flatMap(({ segment }) => {
      const offset = measured.positions.get(segment) ?? 0
      return offset < 0 ? [] : [[segment, { offset, reader: owners.get(segment) }] as const]
    }),
  )
  const detail = { readers, positions, generation: `${state.config.groupId} ${state.config.generation}` }
  const read = { events: 0, bytes: 0, ...before?.read }
  if (before?.detail?.generation === detail.generation)
    for (const advance of await advances(source, state, before.detail, detail))
      for (const sum of [read, readers.get(advance.reader ?? '')?.read]) {
        if (sum === undefined) continue
        sum.events += advance.events
        sum.bytes += advance.bytes
      }
  const isJob = isJobGroup(state.config)
  // A job reads its segments without acquiring them.
  const unassigned = isJob ? 0 : state.unassigned.size
  const segments = owners.size + state.unassigned.size
  const streams = [...state.config.startingStreamCuts.keys()]
  return {
    ...lagOf(unread),
    streams,
    segments,
    unassigned,
    readerCount: state.readers.length,
    isJob,
    problems,
    watermarkLagMs,
    uncounted,
    read,
    detail,
  }
}

/** Misses a segment that was both created and finished in between. */
async function advances(
  source: Source,
  { endSegments }: GroupState,
  before: GroupDetail,
  now: GroupDetail,
): Promise<{ reader: string | undefined; events: number; bytes: number }[]> {
  const names = [...new Set([...before.positions.keys(), ...now.positions.keys()])].filter(
    (name) => before.positions.get(name)?.offset !== now.positions.get(name)?.offset,
  )
  const all = await mapInParallel(names, SEGMENTS_AT_ONCE, async (name) => {
    const segment = await extentOf(source, name)
    if (segment === undefined) return []
    const [was, is] = [before.positions.get(name), now.positions.get(name)]
    const from = was?.offset ?? segment.start
    // The state forgets a segment that the group has finished.
    const to = is?.offset ?? Math.min(endSegments.get(name) ?? Infinity, segment.end ?? from)
    if (to <= from) return []
    return [{ reader: is?.reader ?? was?.reader, events: await segment.events(from, to), bytes: to - from }]
  })
  return all.flat()
}

interface Extent {
  readonly start: number
  /** Undefined unless it is sealed. */
  readonly end: number | undefined
  events(from: number, to: number): Promise<number>
}

async function extentOf({ store, segments, signal }: Source, name: string): Promise<Extent | undefined> {
  const container = store.containerOf(name)
  if (container.failure?.code !== 'moved') {
    const segment = container.find(name)
    return (
      segment && {
        start: segment.startOffset,
        end: segment.sealed ? segment.length : undefined,
        events: async (from, to) => Math.max(0, eventsBefore(segment, to) - eventsBefore(segment, from)),
      }
    )
  }
  try {
    const { startOffset, writeOffset, sealed } = await segments.segmentState(name, { signal })
    return {
      start: startOffset,
      end: sealed ? writeOffset : undefined,
      events: async (from, to) =>
        (await countEvents(segments, { segment: name, from, to }, { signal })).events,
    }
  } catch (error) {
    if (isSegmentError(error, 'no-such-segment') || isSegmentError(error, 'data-loss')) return undefined
    throw error
  }
}
