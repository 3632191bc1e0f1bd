/** Computes a reader group's lag. */
import { dateOf } from '../../base/date.ts'
import { greatestOf } from '../../base/collections/extremes.ts'
import { inParallel, mapInParallel } from '../../base/concurrency/queues.ts'
import { segmentIdOfName, showSegmentId, streamOfSegment, writtenName } from '../../protocol/names.ts'
import { showProblem } from '../../protocol/admin/activity.ts'
import type { KeyRange } from '../../protocol/key-range.ts'
import type { Offsets } from '../../protocol/reader-group/group-checkpoints.ts'
import { ASSUMED_LAG_MS, type GroupState } from '../../protocol/reader-group/group-state.ts'
import type {
  AssignedSegment,
  Assignment,
  ResetPreview,
  Unread,
  UncountedEvents,
} from '../../protocol/admin/resource-views.ts'
import { isMillraceError, MillraceError } from '../errors.ts'
import { type Counted, countEvents } from '../metadata/counts.ts'
import { allSuccessors, SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { type Cut, type Cuts, MAY_MEAN_GONE, type StreamMetadata } from '../metadata/metadata.ts'
import { continuationOf, unlessNotFound } from '../metadata/resolve.ts'
import { streamsInState } from './state/streams.ts'
import type { StoreContext } from '../store-context.ts'
import { isReplaced, ofStream, type Progress, progressOf } from './state/progress.ts'
import { problemsOfGroup } from './problems.ts'
import type { StatusWait } from './processed-offsets.ts'
import { shownReader } from './reader/reader-id.ts'
import type { GroupIdentity, GroupLookups } from './state/access.ts'
import type { GroupSynchronizer } from './state/synchronizer.ts'
import { eventsLeft, type Stranded, strandedOf, strandedProblem } from './stranded.ts'
import { type Facts, showWatermark, watermarkStatusOf } from './watermark-status.ts'

/** How far a reader group is behind the tail. It is based on saved positions, which trail the readers by up to 5 s. */
export interface Lag {
  /** Unread bytes, including an 8-byte header per event. */
  readonly bytes: number
  /** Unread events. It is an estimate if a saved position is inside a write batch. */
  readonly events: number
  /** The age of the oldest unread event, in milliseconds. It is 0 if there is none, and `NaN` on a Pravega server. */
  readonly ms: number
  /** For a group of `windows()`, once it has one: no window that ends by this time takes more events. */
  readonly watermark?: Date
  /** For a group of `windows()`: a text for people, such as `waits for segment 3 of reader w1` or `no worker is running`. */
  readonly watermarkStatus?: string
  /** For a group of `windows()`: how many events are in no window, by reason, since the group was created or last reset. */
  readonly uncounted?: UncountedEvents
  /** Ids of unread segments in corrupt containers; normally empty. Only their readable part is counted. */
  readonly damaged: readonly string[]
  /**
   * What holds up the group, and what to do; normally empty. Each text begins with its code and a colon. `handler-stuck`: one
   * event has taken a minute; up to four are listed.
   * `backlog-undivided`: the group is a minute behind in fewer segments than it has readers.
   * `not-retained`: events were deleted before the group read them.
   * `group-stranded`: its alias names another stream now, whose events count as unread, and the group needs a reset.
   * `feeder-stopped`, `feeder-failing`: a group whose steps feed this one has held up its windows for five minutes.
   * `windows-held`: a quota, full memory or a full disk has done so.
   */
  readonly problems: readonly string[]
  /** The group's current readers. Readers known to be dead are removed first. */
  readonly readers: readonly {
    /** The reader's `id`. */
    readonly id: string
    /**
     * The reader's last heartbeat, by its own clock. A lone reader sends one every 30 s, and a Java reader only while
     * its application is reading. In a cluster on a bucket, an idle reader sends one every minute.
     */
    readonly lastSeen: Date
    /** Unread events in the segments that are assigned to this reader. No other reader can get them meanwhile. */
    readonly events: number
  }[]
}

export interface LagParts {
  readonly context: Pick<StoreContext, 'host' | 'segments'>
  /** The stream that the group reads, or one of them. */
  readonly metadata: StreamMetadata
}

export async function lagOf(
  parts: GroupIdentity,
  { state, stuck }: GroupSynchronizer,
  wait: Wait,
): Promise<Lag> {
  const facts = await factsOfGroup(parts, state, wait)
  const { unread, nowMs } = facts
  const eventsIn = new Map(unread.map(({ segment, events }) => [segment, events]))
  const problems = await problemsOfGroup(parts, { ...facts, stuck: stuck.current(state) }, wait)
  const readers = state.readers.map((reader) => ({
    id: shownReader(reader),
    lastSeen: lastSeenOf(state, reader, nowMs),
    events: [...(state.segmentsOf(reader)?.keys() ?? [])].reduce(
      (sum, segment) => sum + (eventsIn.get(segment) ?? 0),
      0,
    ),
  }))
  const shown = await showWatermark(parts, facts, wait)
  return { ...totalOf(unread, nowMs), ...shown, problems: problems.map(showProblem), readers }
}

/** What every description of a group begins with. */
export async function factsOfGroup(
  parts: GroupLookups & LagParts,
  state: GroupState,
  wait: StatusWait,
): Promise<Omit<Facts, 'unread'> & { readonly unread: readonly UnreadPart[] }> {
  const unread = await unreadOfGroup(parts, state, wait)
  const facts = { name: parts.name, state, unread, nowMs: parts.context.host.clock.now() }
  const status = await watermarkStatusOf(parts, facts, wait)
  // The stream goes on after a period has finished, but the group has nothing more to read.
  return { ...facts, status, unread: status?.period === 'finished' ? [] : unread }
}

/** Who reads which segment, and what is left of each. Segments are sorted by key. */
export async function assignmentOf(
  parts: LagParts,
  state: GroupState,
  { unread, hosts }: { unread: readonly UnreadPart[]; hosts: ReadonlyMap<string, string> },
  wait: Wait,
): Promise<Omit<Assignment, 'unfinished'>> {
  const { metadata, context } = parts
  const ranges = new Map<string, KeyRange>()
  for (const [stream, some] of Map.groupBy(unread, ({ segment }) => streamOfSegment(segment))) {
    const finding = metadata.of(stream).rangesOf(
      some.map(({ segment }) => segmentIdOfName(segment)),
      wait,
    )
    const found = stream === metadata.stream ? await finding : await unlessNotFound(finding)
    for (const [id, range] of found ?? []) ranges.set(metadata.of(stream).nameOf(id), range)
  }
  const nowMs = context.host.clock.now()
  const sumOf = (some: readonly UnreadPart[]): Unread => {
    const { events, bytes, ms } = totalOf(some, nowMs)
    return { events, bytes, ms: Math.round(ms) }
  }
  const left = new Map(unread.map((part) => [part.segment, part]))
  const take = (segments: Iterable<string>): AssignedSegment[] =>
    [...segments]
      .flatMap((segment) => {
        const part = left.get(segment)
        left.delete(segment)
        return part === undefined
          ? []
          : {
              id: shownSegment(segment, metadata.stream),
              range: ranges.get(segment),
              offset: Number.isFinite(part.from) ? part.from : undefined,
              lag: sumOf([part]),
            }
      })
      .toSorted((one, other) => (one.range?.low ?? 0) - (other.range?.low ?? 0))
  const readers = state.readers.map((reader) => ({
    id: shownReader(reader),
    host: hosts.get(reader),
    lastSeen: lastSeenOf(state, reader, nowMs).toISOString(),
    segments: take(state.segmentsOf(reader)?.keys() ?? []),
  }))
  const unassigned = take(state.unassigned.keys())
  return {
    stream: writtenName(metadata.stream),
    lag: sumOf(unread),
    readers,
    unassigned,
    waiting: take(left.keys()),
  }
}

/** A segment of another stream than the one that was asked for needs its full name. */
function shownSegment(segment: string, stream: string): string {
  return streamOfSegment(segment) === stream ? showSegmentId(segmentIdOfName(segment)) : segment
}

/**
 * The error for the readers of a stranded group; undefined for other groups. A reader that has not ended first gets the rest
 * of the old stream. If that is sealed, it also gets to its end, where windows close.
 */
export async function strandedError(
  parts: GroupIdentity,
  { state }: GroupSynchronizer,
  { hasEnded, isKnown = false, ...wait }: Wait & { readonly hasEnded: boolean; readonly isKnown?: boolean },
): Promise<MillraceError | undefined> {
  const { name: group, metadata } = parts
  const stranded = await strandedOf(metadata, state, { ...wait, isKnown })
  if (stranded === undefined) return undefined
  const unread = await unreadOfGroup(parts, state, wait)
  const mayGoOn = eventsLeft(unread) > 0 || stranded.streams.length > stranded.open.length
  const problem = hasEnded || !mayGoOn ? strandedProblem(group, unread) : undefined
  if (problem === undefined) return undefined
  return new MillraceError('group-mismatch', `${problem.summary} ${problem.remedy}`, {
    group,
    stream: metadata.stream,
  })
}

/** What the group has not read of any of its streams, of those that they were switched to, and of the one that its name has become. */
export async function unreadOfGroup(
  parts: LagParts,
  state: GroupState,
  wait: Wait,
): Promise<readonly UnreadPart[]> {
  // Readers in this process change the state meanwhile. A stream that they leave would seem to have nothing after it.
  const reading = new Map([...state.positions().keys()].map((stream) => [stream, progressOf(state, stream)]))
  const { endSegments, lastCompleted } = state
  const progressIn = (stream: string): Progress =>
    reading.get(stream) ?? { positions: new Map(), endSegments: ofStream(endSegments, stream), lastCompleted }
  const ordinary = streamsInState(parts.metadata, state, wait).then((streams) =>
    unreadOfAll(parts, { streams, progressIn }, wait),
  )
  // Its lookups show what the name is now. They may fail for a stranded group.
  const [{ status }] = await Promise.allSettled([ordinary])
  const stranded = await strandedOf(parts.metadata, state, { ...wait, isKnown: status === 'fulfilled' })
  if (stranded === undefined) return ordinary
  const unread = await unreadOfAll(parts, { streams: stranded.streams, progressIn }, wait)
  const cuts = await parts.metadata.heads(wait)
  const beyond = await unreadAfter(parts, { cuts, endSegments: new Map() }, wait)
  return [...unread, ...beyond.map((part) => ({ ...part, stranded }))]
}

/** The same for a group that stands at these cuts. */
export function unreadAfter(
  parts: LagParts,
  { cuts, endSegments }: { cuts: Cuts; endSegments: Offsets },
  wait: Wait,
): Promise<readonly UnreadPart[]> {
  const progressIn = (stream: string): Progress =>
    progressAt(parts.metadata.of(stream), cuts.get(stream) ?? new Map(), ofStream(endSegments, stream))
  return unreadOfAll(parts, { streams: [...cuts.keys()], progressIn }, wait)
}

async function unreadOfAll(
  { context, metadata }: LagParts,
  { streams, progressIn }: { streams: readonly string[]; progressIn(stream: string): Progress },
  wait: Wait,
): Promise<readonly UnreadPart[]> {
  const found = new Map<string, readonly UnreadPart[]>()
  /** The segments behind a switch that the group has yet to reach. */
  const entries = new Map<string, readonly string[]>()
  const queue = [...streams]
  // The array grows during iteration.
  for (const stream of queue) {
    const [one, progress] = [metadata.of(stream), progressIn(stream)]
    const positions = new Map([
      ...(entries.get(stream) ?? []).map((name) => [name, 0] as const),
      ...progress.positions,
    ])
    const unread = await unreadParts({ context, metadata: one }, { ...progress, positions }, wait)
    found.set(stream, unread)
    const names = new Set(
      unread.map(({ segment }) => segment).filter((name) => !progress.endSegments.has(name)),
    )
    const next = (await continuationOf(one, wait))
      .filter(({ predecessors }) => predecessors.some((id) => names.has(one.nameOf(id))))
      .map(({ name }) => name)
    if (next.length === 0) continue
    entries.set(streamOfSegment(next[0]!), next)
    queue.push(streamOfSegment(next[0]!))
  }
  return [...found.values()].flat()
}

function progressAt(metadata: StreamMetadata, cut: Cut, endSegments: Offsets): Progress {
  const positions = new Map([...cut].map(([id, offset]) => [metadata.nameOf(id), offset]))
  return { positions, endSegments, lastCompleted: undefined }
}

/** What follows a cut in its own stream. */
export function partsAfter(
  parts: LagParts,
  { cut }: { cut: Cut },
  wait: Wait,
): Promise<readonly UnreadPart[]> {
  return unreadParts(parts, progressAt(parts.metadata, cut, new Map()), wait)
}

/** Compares two positions by their offsets, so events that arrive between the two measurements do not count. */
export async function movementOf(
  { context }: LagParts,
  { before, after }: Record<'before' | 'after', readonly UnreadPart[]>,
  wait: Wait,
): Promise<ResetPreview & { readonly skippedBytes: number }> {
  const onlyIn = async (some: readonly UnreadPart[], others: readonly UnreadPart[]) => {
    const starts = new Map(others.map(({ segment, from }) => [segment, from]))
    const sum = { events: 0, bytes: 0 }
    await inParallel(some, SEGMENTS_AT_ONCE, async ({ segment, from, bytes }) => {
      const to = Math.min(from + bytes, starts.get(segment) ?? Infinity)
      if (to <= from) return
      const { events } = await countEvents(context.segments, { segment, from, to }, wait)
      sum.events += events
      sum.bytes += to - from
    })
    return sum
  }
  const [skipped, repeated] = await Promise.all([onlyIn(before, after), onlyIn(after, before)])
  const lag = after.reduce((sum, { events }) => sum + events, 0)
  return { lag, skipped: skipped.events, repeated: repeated.events, skippedBytes: skipped.bytes }
}

/** What the group has not read of one segment. It begins at the offset `from`, which is infinite once all is read. */
export type UnreadPart = Counted & {
  segment: string
  from: number
  bytes: number
  isCorrupt: boolean
  /** Set if the group gets this part only after a reset. */
  stranded?: Stranded
}

async function unreadParts(
  { context, metadata }: LagParts,
  progress: Progress,
  wait: Wait,
): Promise<readonly UnreadPart[]> {
  const { endSegments } = progress
  const isNew = endSegments.size === 0 && (await isReplaced(metadata, progress, wait))
  const positions = isNew
    ? new Map([...(await metadata.head(wait))].map(([id, offset]) => [metadata.nameOf(id), offset]))
    : new Map(progress.positions)
  for (const id of await laterSegments(metadata, { positions, endSegments }, wait)) {
    const segment = metadata.nameOf(id)
    if (!positions.has(segment)) positions.set(segment, 0)
  }
  return mapInParallel([...positions], SEGMENTS_AT_ONCE, ([segment, offset]) => {
    const end = endSegments.get(segment) ?? Number.POSITIVE_INFINITY
    return unreadPart({ context, metadata }, { segment, offset, end }, wait)
  })
}

export function totalOf(found: readonly UnreadPart[], nowMs: number): Omit<Lag, 'readers' | 'problems'> {
  return {
    bytes: found.reduce((sum, { bytes }) => sum + bytes, 0),
    events: found.reduce((sum, { events }) => sum + events, 0),
    ms: Math.max(
      0,
      greatestOf(found.map(({ events, sinceMs = Number.NaN }) => (events > 0 ? nowMs - sinceMs : 0))),
    ),
    damaged: found
      .filter(({ isCorrupt }) => isCorrupt)
      .map(({ segment }) => showSegmentId(segmentIdOfName(segment))),
  }
}

/** The segments that the group will read after its current ones. */
async function laterSegments(
  metadata: StreamMetadata,
  { positions, endSegments }: { positions: Offsets; endSegments: Offsets },
  wait: Wait,
): Promise<Iterable<bigint>> {
  const cut = new Map([...positions].map(([segment, offset]) => [segmentIdOfName(segment), offset]))
  // The group reads no successors of a segment in which it ends.
  const ends = new Set([...endSegments.keys()].map(segmentIdOfName))
  try {
    if (ends.size > 0 || !(await metadata.coversAllKeys(cut, wait)))
      return (await allSuccessors(metadata, cut.keys(), { ...wait, ends, orHead: true })).keys()
    const after = await metadata.between(cut, new Map(), wait)
    const present = await metadata.between(await metadata.head(wait), new Map(), wait)
    return [...after].filter((id) => present.has(id))
  } catch (error) {
    // The stream was deleted, and possibly recreated, between the calls.
    if (isMillraceError(error) && MAY_MEAN_GONE.includes(error.code)) return []
    throw error
  }
}

/**
 * Readers report wall time as their distance to the tail (`heartbeat` in decisions.ts). Java readers do so only after
 * their first read.
 */
function lastSeenOf({ distanceToTail }: GroupState, reader: string, nowMs: number): Date {
  const seenMs = Number(distanceToTail.get(reader))
  return dateOf(seenMs > ASSUMED_LAG_MS && seenMs < nowMs ? seenMs : nowMs)
}

async function unreadPart(
  { context: { segments }, metadata }: LagParts,
  { segment, offset, end }: { segment: string; offset: number; end: number },
  wait: Wait,
): Promise<UnreadPart> {
  // Without a state, the segment was truncated away.
  const found = offset < 0 ? undefined : await metadata.stateOf(segments, segmentIdOfName(segment), wait)
  if (found === undefined)
    return {
      segment,
      from: Number.POSITIVE_INFINITY,
      bytes: 0,
      isCorrupt: false,
      events: 0,
      sinceMs: undefined,
    }
  const from = Math.max(offset, found.startOffset)
  const to = Math.max(from, Math.min(found.writeOffset, end))
  const isCorrupt = found.isCorrupt && end > found.writeOffset
  const counted = await countEvents(segments, { segment, from, to }, wait)
  return { segment, from, bytes: to - from, isCorrupt, ...counted }
}
