/** Finds how far the groups have come whose steps feed a group of `windows()`. Its workers need no right to them. */
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { leastOf } from '../../base/collections/extremes.ts'
import { waitingIn } from '../../client/windows/holds.ts'
import { startOfWindow } from '../../client/windows/watermark.ts'
import { type SegmentCalls, unlessMissing } from '../../client/wire/segment-calls.ts'
import {
  groupStreamOf,
  parseScopedName,
  scopedName,
  segmentIdOfName,
  segmentNameOfId,
  streamOfSegment,
} from '../../protocol/names.ts'
import { INPUTS_PER_CALL, type RunName } from '../../protocol/steps.ts'
import { NEVER, type Stage } from '../../protocol/windows.ts'
import type { Scopes } from '../scopes.ts'
import { currentSegments } from '../stream/history.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import type { Transactions } from '../transaction/transactions.ts'
import { readGroup } from '../group/group-log.ts'
import type { GroupRecord } from '../group/record.ts'
import { processedOffsets, windowsProgress } from '../group/runs.ts'

interface Parts {
  readonly scopes: Scopes
  readonly streams: Streams
  readonly segments: SegmentCalls
  readonly transactions: Transactions
}

interface Feeder {
  readonly open: ScopeTable
  readonly group: string
  readonly record: GroupRecord
}

/** Only `stage` may reach a caller that has no right on the group. */
export interface FeederStage {
  readonly stage: Stage
  /** `scope/group` */
  readonly group: string
  /** A worker that has died counts until another one removes it. */
  readonly hasWorkers: boolean
}

/** The farthest first, and checked in that order. */
export async function stagesBefore(parts: Parts, { scope, readerGroup }: RunName): Promise<FeederStage[]> {
  const { scopes } = parts
  const all = new Map<string, Feeder>()
  for await (const open of scopes.everyScope())
    for await (const group of scopes.groups.list(open)) {
      const record = await scopes.groups.record(open, group)
      if (record?.run !== undefined) all.set(scopedName(open.scope, group), { open, group, record })
    }
  const stages: FeederStage[] = []
  const visit = async (name: string): Promise<void> => {
    const { record } = all.get(name)!
    // So a cycle ends here.
    all.delete(name)
    const inputs = new Set(await Array.fromAsync(scopes.groups.streamsOf(record.config)))
    for (const [other, feeder] of all)
      if (feeder.record.results?.outputs.some((output) => inputs.has(output))) {
        await visit(other)
        stages.push(...(await stagesOf(parts, feeder)))
      }
  }
  const own = scopedName(scope, readerGroup)
  if (all.has(own)) await visit(own)
  return stages
}

async function stagesOf(parts: Parts, { open, group, record }: Feeder): Promise<FeederStage[]> {
  const { segments, streams, transactions } = parts
  const stream = groupStreamOf(group)
  const [first] = currentSegments(await streams.describe(open, { scope: open.scope, stream }))
  if (first === undefined) return []
  const log = segmentNameOfId(open.scope, stream, first.id)
  const now = async (): Promise<number> => (await segments.ask(log, { about: 'clock', value: 0 }))!
  const { state } = await readGroup(segments, log, {})
  const saved = [...(state?.positions().values() ?? [])].flatMap((some) => [...some])
  const inputs = saved.map(([segment]) => segment)
  const run = record.run!.generation === record.config.generation ? record.run : undefined
  const startMs = await now()
  const processed = run ? await processedOffsets(segments, run, inputs) : []
  const times = await mapInParallel([...saved.entries()], INPUTS_PER_CALL, ([nth, [segment, position]]) =>
    oldestIn(parts, segment, Math.max(position < 0 ? Infinity : position, processed[nth] ?? 0)),
  )
  const sinceMs = leastOf(times)
  let nextStart: number | undefined
  let reached: number | undefined
  if (run?.windowMs !== undefined) {
    const { watermark = NEVER, graceMs = 0, firstEnd = Infinity } = await windowsProgress(segments, run)
    const shape = { sizeMs: run.windowMs, graceMs, calendar: run.calendar }
    nextStart = startOfWindow(
      Math.min(firstEnd - 1, Math.max(watermark, Math.min(startMs, sinceMs) - graceMs)),
      shape,
    )
    reached = watermark
  }
  // The table is ahead of the outputs until their transactions have committed.
  if (run) await transactions.finishSteps({ run: run.id })
  const stage = {
    id: record.run!.id,
    nowMs: startMs,
    sinceMs: sinceMs === Infinity ? undefined : sinceMs,
    nextStart,
    watermark: reached,
  }
  return [{ stage, group: scopedName(open.scope, group), hasWorkers: Boolean(state?.readers.length) }]
}

/** The arrival of the oldest event from this offset on. A replaced segment stands for its successors until the group has them. */
async function oldestIn(
  { scopes, streams, segments }: Parts,
  segment: string,
  from: number,
): Promise<number> {
  const state = await unlessMissing(segments.segmentState(segment))
  if (state === undefined) return Infinity
  const value = Math.max(from, state.startOffset)
  const sinceMs = await waitingIn(segments, segment, { offset: value, length: state.writeOffset }, {})
  if (sinceMs !== undefined) return sinceMs
  if (!state.sealed) return Infinity
  const { scope, name } = parseScopedName(streamOfSegment(segment))
  const open = await scopes.open(scope)
  const record = open && (await streams.peek(open, name))
  const id = segmentIdOfName(segment)
  const current = record ? currentSegments(record) : []
  return current.length === 0 || current.some((one) => one.id === id) ? Infinity : NEVER
}
