/** Keeps a table from counting an event twice. A run's progress ends with a reset, but these entries stay with the values. */
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { type Era, eraAt, tagsDiffer } from '../../protocol/era.ts'
import { segmentIdOfName, splitSegmentId, streamOfSegment } from '../../protocol/names.ts'
import type { GroupState } from '../../protocol/reader-group/group-state.ts'
import { COUNTED, progressKey } from '../../protocol/steps.ts'
import { MillraceError } from '../errors.ts'
import type { GroupIdentity } from '../group/state/access.ts'
import type { Cut, StreamMetadata } from '../metadata/metadata.ts'
import { showCuts, type StreamCut } from '../metadata/cuts.ts'
import { SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import { type TableEntry, unlessMissing, type Wait } from '../wire/segment-calls.ts'

/** How far a table's values include the events of one segment. */
export interface Counted {
  readonly offset: number
  /** That of the segment's offset 0. A mirror can have the name of a deleted segment. */
  readonly tag: Era
  readonly group: string
}

export function countedKey(segment: string): Buffer {
  return progressKey(COUNTED, segment)
}

export function encodeCounted({ offset, tag, group }: Counted): Buffer {
  return Buffer.from(`${offset} ${tag} ${group}`)
}

/** Undefined unless the entry is about the segment with this tag. */
export function decodeCounted(entry: TableEntry | undefined, tag: Era): Counted | undefined {
  const [, offset, stored, group] = /^(\d+) (\d+) (\S+)/.exec(entry?.value.toString() ?? '') ?? []
  return group === undefined || tagsDiffer(Number(stored), tag)
    ? undefined
    : { offset: Number(offset), tag, group }
}

export function countedError(
  group: string,
  table: string,
  counted: Counted,
  position: StreamCut,
): MillraceError {
  const how =
    counted.group === group
      ? '. To continue after them, without writing their outputs again'
      : `, for group ${counted.group}. If you need both groups, give each its own table. If this group replaces that one`
  const problem = `Cannot process group ${group}: the table ${table} has already counted its next events${how}, call group.reset('${position}'). To compute the values again, use a new group, a new table, and a handler without outputs`
  return new MillraceError('conflict', problem, { group })
}

/** The group's position, moved past all that the table has counted. `table` is its segment. */
export async function positionAfterCounted(
  { context: { segments }, metadata }: GroupIdentity,
  state: GroupState,
  table: string,
  wait: Wait,
): Promise<StreamCut> {
  const starts = new Map([...state.positions().values()].flatMap((some) => [...some]))
  const predecessors = new Map([...starts.keys()].map((segment) => [segment, [] as string[]]))
  const offsets = new Map<string, number>()
  /** Resolves with the successors that no other segment has led to. */
  const visit = async (segment: string): Promise<readonly string[]> => {
    const [entry] = await segments.readTable(table, [countedKey(segment)], wait)
    const found = entry && (await unlessMissing(segments.segmentState(segment, wait)))
    const counted = decodeCounted(entry, eraAt(found?.marks, 0))
    // A restore can have shortened the segment.
    if (counted) offsets.set(segment, Math.min(counted.offset, found?.writeOffset ?? Infinity))
    const [stream, id] = [metadata.ofSegment(segment), segmentIdOfName(segment)]
    const next = [...(await stream.successors(id, wait)), ...(await stream.continuation(id, wait))].map(
      ({ name }) => name,
    )
    const unseen = next.filter((name) => !predecessors.has(name))
    for (const name of next) predecessors.set(name, [...(predecessors.get(name) ?? []), segment])
    return unseen
  }
  for (let next = [...starts.keys()]; next.length > 0;)
    next = (await mapInParallel(next, SEGMENTS_AT_ONCE, visit)).flat()

  // A group begins a segment only after it has finished all earlier ones of its keys.
  const finished = new Set([...offsets.keys()].flatMap((segment) => predecessors.get(segment)!))
  for (const segment of finished) for (const one of predecessors.get(segment)!) finished.add(one)
  const cuts = new Map<string, Map<bigint, number>>()
  for (const [segment, before] of predecessors) {
    if (finished.has(segment) || !before.every((one) => finished.has(one))) continue
    const [stream, start] = [streamOfSegment(segment), starts.get(segment) ?? 0]
    const offset = start < 0 ? start : Math.max(start, offsets.get(segment) ?? 0)
    cuts.getOrInsertComputed(stream, () => new Map()).set(segmentIdOfName(segment), offset)
  }
  return showCuts(cuts)
}

/** To other readers the head is the beginning. A table that is computed from there lacks the truncated events. */
export async function reportTruncated(
  { context, metadata }: GroupIdentity,
  { config }: GroupState,
  wait: Wait,
): Promise<void> {
  if ([...config.startingStreamCuts.values()].some((cut) => cut !== undefined)) return
  for (const [stream, head] of await metadata.heads(wait)) {
    const moved =
      [...head].find(([, offset]) => offset > 0) ?? (await deletedBefore(metadata.of(stream), head, wait))
    if (moved === undefined) continue
    const [id, to] = moved
    context.report({ kind: 'events-missed', stream, segment: metadata.of(stream).nameOf(id), from: 0, to })
  }
}

/** A segment before the head that may have had events, or that follows forgotten ones. */
export async function deletedBefore(
  metadata: StreamMetadata,
  head: Cut,
  wait: Wait,
): Promise<[id: bigint] | undefined> {
  if ([...head].every(([id, offset]) => offset === 0 && splitSegmentId(id).epoch === 0)) return undefined
  const first = await metadata.firstKnown(wait)
  if (splitSegmentId(first.id).epoch > 0) return [first.id]
  for (const id of await metadata.between(new Map(first.segments.map((one) => [one.id, 0])), head, wait))
    if (head.get(id) !== 0 && !(await metadata.endedAt(id, 0, wait))) return [id]
  return undefined
}
