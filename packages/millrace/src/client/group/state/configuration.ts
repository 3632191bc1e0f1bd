/**
 * A group's configuration, which is stored both at the controller and in the group's state, and the initial state that
 * follows from it.
 */
import type { ReaderGroupConfiguration, StreamCut as SentCut } from '../../../protocol/controller/messages.ts'
import { GroupRetention } from '../../../protocol/controller/messages.ts'
import type { KeyRange } from '../../../protocol/key-range.ts'
import {
  segmentIdOfName,
  parseScopedName,
  scopedName,
  segmentNameOfId,
  showSegmentId,
  splitSegmentId,
} from '../../../protocol/names.ts'
import { GroupCheckpoints } from '../../../protocol/reader-group/group-checkpoints.ts'
import type { ConfiguredCuts, GroupConfig } from '../../../protocol/reader-group/group-config.ts'
import type { CompactGroup, GroupInit } from '../../../protocol/reader-group/group-updates.ts'
import type { StreamCut } from '../../../protocol/stream-cut.ts'
import { parseUuid, showUuid } from '../../../protocol/uuid.ts'
import type { Long } from '../../../protocol/wire/commands.ts'
import { invalidArgument } from '../../errors.ts'
import {
  omittedPredecessors,
  type Passed,
  passedBy,
  readersCut,
  unreadOfFirstKnown,
} from '../../read/segment-order.ts'
import type { Cut, FirstKnown, StreamMetadata } from '../../metadata/metadata.ts'
import type { Wait } from '../../wire/segment-calls.ts'

/** Java's defaults. Java's readers release segments only after a checkpoint, so groups take one automatically. */
const REFRESH_TIME_MS = 3000
const AUTOMATIC_CHECKPOINT_INTERVAL_MS = 30_000
const OUTSTANDING_CHECKPOINTS_MAX = 3
/** Stands for the offset of a segment that was read to its end, as in Java. */
const READ_TO_END = -1
/**
 * The range of a placeholder segment without successors. It exists only so that a reader reports its events as missed.
 */
const NO_KEYS: KeyRange = { low: 0, high: 0 }

/** Which events retention keeps for a group. See `GroupOptions.keeps`. */
export type Kept = 'unread' | 'unreleased'

export const RETENTION: Readonly<Record<Kept, GroupConfig['retention']>> = {
  unread: GroupRetention.AUTOMATIC,
  unreleased: GroupRetention.MANUAL,
}

/** For a new group that reads one stream, from its head if `from` is undefined. */
export function newGroupConfig(
  stream: string,
  { from, keeps }: { readonly from?: Cut | undefined; readonly keeps?: Kept | undefined } = {},
  groupId: string,
): GroupConfig {
  return {
    groupRefreshTimeMs: REFRESH_TIME_MS,
    automaticCheckpointIntervalMs: AUTOMATIC_CHECKPOINT_INTERVAL_MS,
    maxOutstandingCheckpointRequests: OUTSTANDING_CHECKPOINTS_MAX,
    retention: keeps === undefined ? GroupRetention.NONE : RETENTION[keeps],
    generation: 0,
    groupId,
    startingStreamCuts: startingAt(stream, from),
    // Java expects an entry for each stream, even if it has no end.
    endingStreamCuts: new Map([[stream, undefined]]),
  }
}

export function startingAt(stream: string, from: Cut | undefined): ConfiguredCuts {
  const { scope, name } = parseScopedName(stream)
  // Checkpoints of earlier versions name no segment if the group had finished its stream.
  const isBounded = from !== undefined && from.size > 0
  return new Map([[stream, isBounded ? { scope, stream: name, positions: from } : undefined]])
}

/** `group` is `scope/group`. */
export function toMessage(group: string, config: GroupConfig): ReaderGroupConfiguration {
  const { scope, name } = parseScopedName(group)
  return {
    scope,
    readerGroupName: name,
    groupRefreshTimeMillis: BigInt(config.groupRefreshTimeMs),
    automaticCheckpointIntervalMillis: BigInt(config.automaticCheckpointIntervalMs),
    maxOutstandingCheckpointRequest: config.maxOutstandingCheckpointRequests,
    retentionType: config.retention,
    generation: BigInt(config.generation),
    readerGroupId: showUuid(config.groupId),
    startingStreamCuts: cutsToMessage(config.startingStreamCuts),
    endingStreamCuts: cutsToMessage(config.endingStreamCuts),
    rolloverSizeBytes: 0n,
  }
}

export function fromMessage(message: ReaderGroupConfiguration): GroupConfig {
  return {
    groupRefreshTimeMs: toLong(message.groupRefreshTimeMillis),
    automaticCheckpointIntervalMs: toLong(message.automaticCheckpointIntervalMillis),
    maxOutstandingCheckpointRequests: message.maxOutstandingCheckpointRequest,
    retention: message.retentionType,
    generation: toLong(message.generation),
    groupId: parseUuid(message.readerGroupId),
    startingStreamCuts: cutsFromMessage(message.startingStreamCuts),
    endingStreamCuts: cutsFromMessage(message.endingStreamCuts),
  }
}

/**
 * Rejects with `invalid-argument` unless the start cut belongs to the stream. Once the controller stored an invalid
 * cut, every reader would fail.
 */
export async function checkStart(config: GroupConfig, metadata: StreamMetadata): Promise<void> {
  const [first] = config.startingStreamCuts.get(metadata.stream)?.positions.keys() ?? []
  if (first === undefined) return
  // Segments of an earlier incarnation of the stream have lower numbers, and stand for the head.
  const isUnknown = (await metadata.after(first, {})) === 'replaced'
  const current = isUnknown ? await metadata.current() : []
  if (
    current.length > 0 &&
    current.every(({ id }) => splitSegmentId(id).number < splitSegmentId(first).number)
  )
    throw invalidArgument(
      `${metadata.stream} has no segment ${showSegmentId(first)}. Is the cut from another store, or was this one restored from an older backup?`,
    )
  await startOf(config, metadata, {})
}

/** The first state of a group that reads one stream. */
export function startOf(config: GroupConfig, metadata: StreamMetadata, wait: Wait): Promise<GroupInit> {
  return metadata.ofOneHistory((first) => findStart(config, { metadata, first }, wait), wait)
}

async function findStart(
  config: GroupConfig,
  { metadata, first }: { readonly metadata: StreamMetadata; readonly first: FirstKnown | undefined },
  wait: Wait,
): Promise<GroupInit> {
  const cut = config.startingStreamCuts.get(metadata.stream)?.positions
  const whole = cut === undefined ? await metadata.head(wait) : await withMissing(metadata, cut, wait)
  const start = new Map(await readersCut(metadata, whole, wait))
  const common = { config, endSegments: endSegmentsOf(config), updatingConfig: false }
  // Only the whole cut shows which keys its forgotten segments had, so jump now, unless the group has an end cut.
  const forgotten =
    common.endSegments.size > 0 ? [] : [...start.keys()].filter((id) => first?.isForgotten(id))
  if (forgotten.length > 0)
    for (const { id } of (await unreadOfFirstKnown(metadata, [...start.keys()], wait)).segments)
      start.set(id, 0)
  const passed = await passedBy(metadata, start, wait)
  // Java does not record ranges. They identify the unread keys if the stream later forgets these segments.
  const ranges = new Map(await metadata.rangesOf([...start.keys(), ...passed.next.keys()], wait))
  for (const id of forgotten) ranges.set(id, NO_KEYS)
  if (passed.read.size > 0) return { ...common, ...midMergeStart(metadata, start, { ...passed, ranges }) }
  const segments = [...start].map(
    ([id, offset]) => [metadata.nameOf(id), { offset, range: ranges.get(id) }] as const,
  )
  return { ...common, kind: 'start', segments: new Map(segments) }
}

/** The initial state for a mid-merge cut. Successors wait only for those predecessors that are not finished. */
function midMergeStart(
  metadata: StreamMetadata,
  start: Cut,
  { read, next, ranges }: Passed & { readonly ranges: ReadonlyMap<bigint, KeyRange> },
): Omit<CompactGroup, 'config' | 'endSegments' | 'updatingConfig'> {
  const unassigned = new Map<string, number>()
  for (const [id, offset] of start) if (!read.has(id)) unassigned.set(metadata.nameOf(id), offset)
  const future = new Map<string, readonly bigint[]>()
  for (const [id, predecessors] of next) {
    const unread = predecessors.filter((predecessor) => !read.has(predecessor))
    if (unread.length === 0) unassigned.set(metadata.nameOf(id), 0)
    // Readers find the others when they finish one of the predecessors.
    else if (unread.length < predecessors.length) future.set(metadata.nameOf(id), unread)
  }
  return {
    kind: 'compact',
    checkpoints: new GroupCheckpoints().record(),
    distanceToTail: new Map(),
    future,
    assigned: new Map(),
    unassigned,
    lastRead: unassigned,
    ranges: new Map(
      [...unassigned.keys(), ...future.keys()].map((segment) => [
        segment,
        ranges.get(segmentIdOfName(segment)),
      ]),
    ),
  }
}

/**
 * Adds the finished segments that Java omits from a mid-merge cut. Without them, the merged segment would wait forever.
 */
async function withMissing(metadata: StreamMetadata, cut: Cut, wait: Wait): Promise<Cut> {
  // Such a cut lacks nothing, although `omittedPredecessors` may find segments that were read long before.
  if (await metadata.coversAllKeys(cut, wait)) return cut
  // The stream may have been deleted and created again since the controller stored the cut.
  const [first] = cut.keys()
  if (first !== undefined && (await metadata.after(first, wait)) === 'replaced') return metadata.head(wait)
  const missing = await omittedPredecessors(metadata, cut, wait)
  return new Map([...cut, ...[...missing].map((id) => [id, READ_TO_END] as const)])
}

function endSegmentsOf({ endingStreamCuts }: GroupConfig): ReadonlyMap<string, number> {
  const ends = new Map<string, number>()
  for (const cut of endingStreamCuts.values()) {
    if (cut === undefined) continue
    for (const [id, offset] of cut.positions) {
      const segment = segmentNameOfId(cut.scope, cut.stream, id)
      // The group reads the segment to its end, but none of its successors.
      ends.set(segment, offset < 0 ? Number.POSITIVE_INFINITY : offset)
    }
  }
  return ends
}

/** A cut without positions stands for an unbounded one, as in Java. */
function cutsToMessage(cuts: ConfiguredCuts): readonly SentCut[] {
  return [...cuts].map(([name, cut]) => {
    const { scope, name: stream } = parseScopedName(name)
    return { streamInfo: { scope, stream }, cut: cut?.positions ?? new Map() }
  })
}

function cutsFromMessage(cuts: readonly SentCut[]): ConfiguredCuts {
  const byStream = new Map<string, StreamCut | undefined>()
  for (const { streamInfo, cut } of cuts) {
    const { scope, stream } = streamInfo
    const bounded = cut.size === 0 ? undefined : { scope, stream, positions: cut }
    byStream.set(scopedName(scope, stream), bounded)
  }
  return byStream
}

function toLong(value: bigint): Long {
  const number = Number(value)
  return Number.isSafeInteger(number) ? number : value
}
