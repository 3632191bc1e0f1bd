/**
 * Finds the times of the events that a `process()` skips: at its start, by a reset, or because they are deleted. Later stages give up
 * the windows of those times. They begin at the time of the event before them, and end `FUTURE_MS` after their last arrival.
 */
import { greatestOf, leastOf } from '../../base/collections/extremes.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { isMillraceError } from '../../client/errors.ts'
import { StreamMetadata } from '../../client/metadata/metadata.ts'
import { unlessNotFound } from '../../client/metadata/resolve.ts'
import {
  cutsOf,
  deletedAfter,
  type Lookups,
  type Part,
  type Unread,
  unreadBefore,
} from '../../client/process/unread.ts'
import { retainedIn } from '../../client/read/gaps.ts'
import { FUTURE_MS } from '../../client/windows/watermark.ts'
import { isSegmentError, type Wait } from '../../client/wire/segment-calls.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { streamOfSegment } from '../../protocol/names.ts'
import type { Offsets } from '../../protocol/reader-group/group-checkpoints.ts'
import type { ProcessingRequest } from '../../protocol/steps.ts'
import { type Gap, NEVER } from '../../protocol/windows.ts'
import type { GroupSnapshot } from '../group/group-log.ts'
import { isCopied, logOf, positionsIn, reachedFrom } from '../group/reached.ts'
import { type GroupRecord, type Reached, runningIn, type Skipped } from '../group/record.ts'
import { CALL_CONCURRENCY } from '../limits.ts'
import type { InputParts, StoredGroup } from './group-input.ts'

/** Bounds the group's record. */
const GAPS_MAX = 64

/** Applies to the record that has the worker's run. Returns the same one if nothing changes. */
export type SkipsChange = (record: GroupRecord, isNew: boolean) => GroupRecord

/** The events of a segment that are skipped had arrived by this time. */
type Lost = Pick<Part, 'segment' | 'arrivedMs'>

/** What a worker's call adds to `GroupRecord.skipped`. */
export async function skipsChange(
  parts: InputParts,
  stored: Omit<StoredGroup, 'group'>,
  { missed = [], oldestMs = Infinity }: ProcessingRequest,
): Promise<SkipsChange> {
  const { record } = stored
  if (runningIn(record) === undefined) {
    const gaps = await logOf(parts, stored, {})
      .then((log) => gapsAtStart(parts, record, log, {}))
      .catch((error: unknown) => [...(record.skipped ?? []), unknownGap(parts, error)])
    return (now, isNew) => {
      const skipped = gaps.map((gap) => (isPending(gap) ? { ...gap, run: now.run!.id } : gap))
      if (!isNew || (gaps.length === 0 && now.skipped === undefined)) return now
      return { ...now, skipped: skipped.slice(-GAPS_MAX) }
    }
  }
  // The look-ups have the controller's rights, so they keep to the group's own streams.
  const streams =
    missed.length === 0 ? [] : await Array.fromAsync(parts.scopes.groups.streamsOf(record.config))
  const own = missed.filter(([segment]) => streams.includes(streamOfSegment(segment)))
  const found = await deletedGaps(parts, record, new Map(own), {}).catch((error: unknown) => [
    unknownGap(parts, error),
  ])
  return (now) => {
    const known = now.skipped ?? []
    const skipped = found.reduce(
      withGap,
      known.map((gap) =>
        gap.run === now.run!.id && oldestMs < gap.afterMs ? { ...gap, afterMs: oldestMs } : gap,
      ),
    )
    return JSON.stringify(skipped) === JSON.stringify(known)
      ? now
      : { ...now, skipped: skipped.slice(-GAPS_MAX) }
  }
}

/** The gaps that no worker has reported yet. Read the record again afterwards: a worker reports a gap, and then moves past it. */
export async function unreportedGaps(
  parts: InputParts,
  record: GroupRecord,
  log: GroupSnapshot,
  wait: Wait,
): Promise<readonly Skipped[]> {
  if (runningIn(record) !== undefined) return deletedGaps(parts, record, positionsIn(log), wait)
  const isReset = log.state !== undefined && BigInt(log.state.config.generation) === record.config.generation
  return isReset && !isCopied(log) && (record.reached?.length ?? 0) > 0
    ? gapsAtStart(parts, record, log, wait)
    : []
}

/** A worker must go on although its input's history is corrupt or unreadable. Then any earlier event may be missing. */
function unknownGap({ clock }: InputParts, error: unknown): Skipped {
  const isCorrupt =
    isSegmentError(error, 'data-loss') || (error instanceof ControllerError && error.code === 'data-loss')
  if (!isCorrupt && !(isMillraceError(error) && !error.retryable)) throw error
  return { afterMs: NEVER, untilMs: Math.ceil(clock.now()) + FUTURE_MS + 1 }
}

function isPending({ firstOutput, run }: Skipped): boolean {
  return firstOutput !== undefined && run === undefined
}

/** Retention can overtake a slow group again and again, so gaps that overlap become one. */
function withGap(gaps: readonly Skipped[], gap: Gap): Skipped[] {
  const overlaps = (one: Skipped): boolean =>
    one.firstOutput === undefined && one.afterMs <= gap.untilMs && gap.afterMs <= one.untilMs
  const joined = [gap, ...gaps.filter(overlaps)]
  const afterMs = leastOf(joined.map((one) => one.afterMs))
  return [
    ...gaps.filter((one) => !overlaps(one)),
    { afterMs, untilMs: greatestOf(joined.map((one) => one.untilMs)) },
  ]
}

/** All gaps of the group once a run begins at its position. The run fills the earlier ones from there on. */
async function gapsAtStart(
  parts: InputParts,
  record: GroupRecord,
  log: GroupSnapshot,
  wait: Wait,
): Promise<readonly Skipped[]> {
  const { reached, results, skipped = [] } = record
  const lookups = lookupsOf(parts, record, wait)
  const unread = await unreadAt(lookups, positionsIn(log))
  const lastMs = Math.ceil(
    greatestOf([unread.deletedMs, ...unread.skipped.map(({ arrivedMs }) => arrivedMs)]),
  )
  if (lastMs === -Infinity) return []
  const start = { afterMs: lastMs, untilMs: lastMs + FUTURE_MS + 1 }
  const outputs = results?.outputs.length ?? 0
  const kept = skipped
    .map((gap) => ({ ...gap, untilMs: Math.min(gap.untilMs, start.untilMs) }))
    .filter(({ afterMs, untilMs, firstOutput = -1 }) => afterMs < untilMs && firstOutput < outputs)
  // An earlier release's reset has left nothing to compare with, and its outputs continue as they would have.
  if (reached === undefined) return [...kept, { ...start, firstOutput: outputs }]
  if (reached.length === 0) return [...kept, { ...start, firstOutput: 0 }]
  const passed = await unreadAt(lookups, offsetsOf(reached))
  const lost = [...beyond(unread, passed), ...(await deletedSince(lookups, reached))]
  // A replay suggests that the outputs were emptied. Otherwise only new outputs lack the earlier events.
  const firstOutput = beyond(passed, unread).length > 0 ? 0 : outputs
  return [...gapsOf(reached, lost).reduce(withGap, kept), { ...start, firstOutput }]
}

/** The deleted events in front of the group's run. */
async function deletedGaps(
  parts: InputParts,
  record: GroupRecord,
  positions: Offsets,
  wait: Wait,
): Promise<readonly Gap[]> {
  for (let reached = await reachedFrom(parts.segments, record, positions, wait); ;) {
    const lost = await deletedSince(lookupsOf(parts, record, wait), reached)
    if (lost.length === 0) return []
    // The run may have processed them meanwhile, before their deletion.
    const before = offsetsOf(reached)
    reached = await reachedFrom(parts.segments, record, positions, wait)
    const after = offsetsOf(reached)
    if (lost.every(({ segment }) => before.get(segment) === after.get(segment))) return gapsOf(reached, lost)
  }
}

async function deletedSince(lookups: Lookups, reached: Reached): Promise<readonly Lost[]> {
  const offsets = new Map(offsetsOf(reached))
  // The successors of a deleted segment may be deleted too.
  for (const [stream, some] of byStream(offsets)) {
    const retained = await unlessNotFound(retainedIn(lookups.identity.metadata.of(stream), some, lookups))
    for (const { segment, from } of retained?.gaps ?? []) offsets.getOrInsert(segment, from)
  }
  const found = await mapInParallel([...offsets], CALL_CONCURRENCY, async (one) => ({
    segment: one[0],
    arrivedMs: await deletedAfter(lookups, new Map([one])),
  }))
  return found.filter(({ arrivedMs }) => arrivedMs > -Infinity)
}

/** None or one. */
function gapsOf(reached: Reached, lost: readonly Lost[]): readonly Gap[] {
  if (lost.length === 0) return []
  const times = new Map(reached.map(([segment, , timeMs]) => [segment, timeMs]))
  const untilMs = Math.ceil(greatestOf(lost.map(({ arrivedMs }) => arrivedMs))) + FUTURE_MS + 1
  const leastMs = leastOf([untilMs - 1, ...times.values()])
  return [{ afterMs: leastOf(lost.map(({ segment }) => times.get(segment) ?? leastMs)), untilMs }]
}

/** The parts that only the first position is past. */
function beyond(one: Unread, other: Unread): readonly Part[] {
  const ends = new Map(other.skipped.map(({ segment, until }) => [segment, until]))
  return one.skipped.filter(({ segment, until }) => until > (ends.get(segment) ?? 0))
}

function unreadAt(lookups: Lookups, positions: Offsets): Promise<Unread> {
  return unreadBefore(lookups, cutsOf(byStream(positions)))
}

function byStream(offsets: Offsets): ReadonlyMap<string, Offsets> {
  const streams = Map.groupBy(offsets, ([segment]) => streamOfSegment(segment))
  return new Map(Array.from(streams, ([stream, some]) => [stream, new Map(some)]))
}

function offsetsOf(reached: Reached): Offsets {
  return new Map(reached.map(([segment, offset]) => [segment, offset]))
}

function lookupsOf(
  { segments, scopes, clock, service }: InputParts,
  { config }: GroupRecord,
  wait: Wait,
): Lookups {
  const metadata = new StreamMetadata(service(), config.startingStreamCuts[0]!.streamInfo)
  const streams = (): Promise<string[]> => Array.fromAsync(scopes.groups.streamsOf(config))
  return { ...wait, streams, identity: { context: { segments, host: { clock } }, metadata } }
}
