/** Reads how far a group of `process()` has come, in offsets and in event time. */
import { greatestOf, leastOf } from '../../base/collections/extremes.ts'
import { type SegmentCalls, unlessMissing, type Wait } from '../../client/wire/segment-calls.ts'
import { groupStreamOf, segmentNameOfId } from '../../protocol/names.ts'
import type { Offsets } from '../../protocol/reader-group/group-checkpoints.ts'
import {
  decodeProgress,
  FIRST_INPUT,
  INPUTS_PER_CALL,
  type Progress,
  progressKey,
} from '../../protocol/steps.ts'
import { NEVER } from '../../protocol/windows.ts'
import { currentSegments } from '../stream/history.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import { type GroupSnapshot, readGroup } from './group-log.ts'
import { type GroupRecord, type Reached, runningIn } from './record.ts'

interface Parts {
  readonly streams: Streams
  readonly segments: SegmentCalls
}

interface Group {
  readonly open: ScopeTable
  readonly record: GroupRecord
}

export async function logOf(
  { streams, segments }: Parts,
  { open, record }: Group,
  wait: Wait,
): Promise<GroupSnapshot> {
  const name = { scope: open.scope, stream: groupStreamOf(record.config.readerGroupName) }
  const [segment] = currentSegments(await streams.describe(open, name))
  return readGroup(segments, segmentNameOfId(name.scope, name.stream, segment!.id), wait)
}

export function positionsIn({ state }: GroupSnapshot): Offsets {
  return new Map([...(state?.positions().values() ?? [])].flatMap((some) => [...some]))
}

/** Whether the position is that of another site's group. */
export function isCopied({ copiedAt, isReset }: GroupSnapshot): boolean {
  return copiedAt !== undefined && !isReset
}

/** The next `GroupRecord.reached`. */
export async function reachedAtReset(parts: Parts, group: Group): Promise<Reached | undefined> {
  const { record } = group
  const run = runningIn(record)
  if ((record.results?.outputs.length ?? 0) === 0) return undefined
  if (run?.windowMs !== undefined) return []
  const log = await logOf(parts, group, {})
  if (run === undefined && !isCopied(log)) return record.reached
  const positions = positionsIn(log)
  return positions.size > INPUTS_PER_CALL ? [] : reachedFrom(parts.segments, record, positions, {})
}

/** The progress counts in place of a saved position, which can trail the steps, or be past deleted events. */
export async function reachedFrom(
  segments: SegmentCalls,
  record: GroupRecord,
  positions: Offsets,
  wait: Wait,
): Promise<Reached> {
  const run = runningIn(record)
  const progressOf = (entry: { value: Buffer } | undefined): Progress | undefined =>
    entry && decodeProgress(entry.value)
  const found: (Progress | undefined)[] = []
  const times: number[] = []
  if (run !== undefined) {
    for (const keys = [...positions.keys()].map((one) => progressKey(run.id, one)); keys.length > 0;) {
      const entries = await unlessMissing(
        segments.readTable(run.segment, keys.splice(0, INPUTS_PER_CALL), wait),
      )
      found.push(...(entries ?? []).map(progressOf))
    }
    // A segment without a step continues the others.
    if (found.some((one) => one?.timeMs === undefined)) {
      const page = {
        count: INPUTS_PER_CALL,
        fromKey: progressKey(run.id, FIRST_INPUT),
        toKey: progressKey(run.id, '\xff'),
      }
      const { entries = [] } = (await unlessMissing(segments.listTable(run.segment, page, wait))) ?? {}
      times.push(...entries.flatMap((entry) => progressOf(entry)?.timeMs ?? []))
    }
  }
  const earlierMs = record.reached?.length ? leastOf(record.reached.map(([, , ms]) => ms)) : NEVER
  const otherMs = times.length > 0 ? greatestOf(times) : earlierMs
  return [...positions].map(([segment, position], nth) => {
    const { offset = 0, timeMs = otherMs } = found[nth] ?? {}
    return [segment, position < 0 ? position : offset || position, timeMs]
  })
}
