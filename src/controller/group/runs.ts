/** Begins, moves and ends the runs of `group.process()` in their tables. Each change can be repeated after a crash. */
import { arrivalFor, type SegmentTime } from '../../client/windows/watermark.ts'
import { isConditionFailure, type SegmentCalls, unlessMissing } from '../../client/wire/segment-calls.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import {
  COUNTED,
  decodeProgress,
  encodeProgress,
  FIRST_INPUT,
  NO_PROGRESS,
  progressKey,
  progressTableOf,
  runKey,
  runOfKey,
  type SkipInRunRequest,
  type SkipOutcome,
} from '../../protocol/steps.ts'
import { firstKey, type GroupTime, NEVER, windowOfKey, type WindowsProgress } from '../../protocol/windows.ts'
import { CONFLICTS_MAX } from '../limits.ts'
import { unlessCorrupt } from '../records/fallback-tables.ts'
import { untilKnown } from '../records/records.ts'
import type { Transactions } from '../transaction/transactions.ts'
import type { ProcessingRun } from './record.ts'

export const SEGMENT_NAME_MAX = 600
const PAGE_ENTRIES = 1000

export async function beginRun(segments: SegmentCalls, { id, table, segment }: ProcessingRun): Promise<void> {
  if (table === '') await segments.createTable(segment)
  const entry = { key: runKey(id), value: Buffer.from(FIRST_INPUT), condition: 'absent' } as const
  await unlessMissing(untilKnown(() => segments.updateTable(segment, [entry]))).catch((error: unknown) => {
    if (!isConditionFailure(error)) throw error
  })
}

/** A step and a skip write the same entry conditionally, so only one of them gets the event. */
export async function skipInRun(
  segments: SegmentCalls,
  { id, segment }: ProcessingRun,
  { input, offset, endOffset }: SkipInRunRequest,
): Promise<SkipOutcome> {
  const key = progressKey(id, input)
  for (let attempt = 0; attempt < CONFLICTS_MAX; attempt++) {
    const [entry, running] = (await unlessMissing(segments.readTable(segment, [key, runKey(id)]))) ?? []
    const progress = entry === undefined ? NO_PROGRESS : decodeProgress(entry.value)
    if (running === undefined || progress === undefined) return 'no-run'
    if (progress.offset > offset) return progress.skipped === offset ? 'skipped' : 'passed'
    const value = encodeProgress({ ...progress, offset: endOffset, skipped: offset })
    try {
      await untilKnown(() =>
        segments.updateTable(segment, [{ key, value, condition: entry?.version ?? 'absent' }]),
      )
      return 'skipped'
    } catch (error) {
      if (!isConditionFailure(error)) throw error
    }
  }
  throw new ControllerError('aborted', `The progress of ${input} in ${segment} keeps changing`)
}

/** How far the run has committed each input. Empty if its table is deleted or corrupt. */
export async function processedOffsets(
  segments: SegmentCalls,
  { id, segment }: ProcessingRun,
  inputs: readonly string[],
): Promise<number[]> {
  const keys = inputs.map((input) => progressKey(id, input))
  const entries = (await unlessCorrupt(unlessMissing(segments.readTable(segment, keys)))) ?? []
  return entries.map((entry) => (entry && decodeProgress(entry.value)?.offset) ?? 0)
}

/** Empty if its table is deleted, corrupt or invalid. */
export async function windowsProgress(
  segments: SegmentCalls,
  { id, segment, windowMs, calendar }: ProcessingRun,
): Promise<WindowsProgress> {
  const page = { count: 1, fromKey: firstKey(id, 'window'), toKey: firstKey(id, 'none') }
  const reading = Promise.all([
    segments.readTable(segment, [firstKey(id, 'watermark')]),
    segments.listTable(segment, page),
    // Any segments give a time by which a window is due, so those of a large stream need not all be read.
    segments.listTable(segment, { count: 256, fromKey: firstKey(id, 'segment'), toKey: page.fromKey }),
  ])
  const [[time] = [], listed, ofSegments] = (await unlessCorrupt(unlessMissing(reading))) ?? []
  const first = listed?.entries[0]
  try {
    const { watermark, graceMs } = JSON.parse(time?.value.toString() ?? '{"graceMs":0}') as GroupTime
    const progress = {
      ...(Number.isSafeInteger(watermark) && watermark !== NEVER && { watermark }),
      ...(graceMs > 0 && { graceMs }),
    }
    if (first === undefined) return progress
    const firstEnd = windowOfKey(first.key).end
    const times = ofSegments!.entries.map(({ value }) => JSON.parse(value.toString()) as SegmentTime)
    const dueMs =
      firstEnd <= watermark
        ? firstEnd + graceMs
        : arrivalFor(times, firstEnd, { sizeMs: windowMs!, graceMs, calendar })
    return { ...progress, firstEnd, ...(Number.isFinite(dueMs) && { dueMs }) }
  } catch {
    return {}
  }
}

/** Afterwards, the run's progress is final. */
export async function fenceRun(
  segments: SegmentCalls,
  transactions: Transactions,
  { id, segment }: Pick<ProcessingRun, 'id' | 'segment'>,
): Promise<void> {
  await remove(segments, segment, [runKey(id)])
  await transactions.endSteps('run', id)
}

function remove(segments: SegmentCalls, table: string, keys: readonly Buffer[]): Promise<void> {
  return untilKnown(() =>
    segments.removeFromTable(
      table,
      keys.map((key) => ({ key, condition: 'any' })),
    ),
  )
}

/** Fences the run's workers, decides their transactions, and only then removes the progress that decides them. */
export async function endRun(
  segments: SegmentCalls,
  transactions: Transactions,
  run: Pick<ProcessingRun, 'id' | 'segment'>,
): Promise<void> {
  const { id, segment } = run
  const end = async (): Promise<void> => {
    await fenceRun(segments, transactions, run)
    const page = { count: PAGE_ENTRIES, fromKey: progressKey(id, ''), toKey: progressKey(id, '\xff') }
    for (;;) {
      const { entries } = await segments.listTable(segment, page)
      if (entries.length === 0) break
      await remove(
        segments,
        segment,
        entries.map(({ key }) => key),
      )
    }
  }
  // A reset is how a group gets away from a deleted or corrupt table.
  await unlessCorrupt(unlessMissing(end()))
}

/** Ends every run that has entries in a table, so that no transaction depends on the table any more. */
export async function endRunsIn(
  segments: SegmentCalls,
  transactions: Transactions,
  segment: string,
): Promise<void> {
  const ids = new Set<string>()
  for (let fromKey = runKey(''); ;) {
    const page = { count: PAGE_ENTRIES, fromKey, toKey: runKey('\xff') }
    const { entries = [] } = (await unlessCorrupt(unlessMissing(segments.listTable(segment, page)))) ?? {}
    if (entries.length === 0) break
    for (const { key } of entries) ids.add(runOfKey(key))
    fromKey = Buffer.concat([entries.at(-1)!.key, Buffer.of(0)])
  }
  // The values stay if the table's deletion is interrupted.
  ids.delete(COUNTED)
  for (const id of ids) await endRun(segments, transactions, { id, segment })
}

export async function deleteHiddenTable(
  segments: SegmentCalls,
  of: { readonly scope: string; readonly group: string },
): Promise<void> {
  await unlessCorrupt(
    segments.deleteTable(progressTableOf({ scope: of.scope, readerGroup: of.group, table: '' })),
  )
}

export function requireNames(field: string, names: unknown): void {
  const isName = (name: unknown): boolean =>
    typeof name === 'string' && name.includes('/') && name.length <= SEGMENT_NAME_MAX
  if (!Array.isArray(names) || !names.every(isName))
    throw new ControllerError('invalid-argument', `\`${field}\` must be a list of full names`)
}
