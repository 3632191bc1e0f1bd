/**
 * Describes a group of `windows()`, and finds the root of what holds up its first window. The closer keeps its barrier in memory, so
 * this checks the stages itself. It does so only once that window has ended and its grace is over, or if no window is open.
 */
import { leastOf } from '../../base/collections/extremes.ts'
import { within } from '../../base/concurrency/waiting.ts'
import { BACKLOG_MS } from '../../client/group/problems.ts'
import { holdOf, waitingIn } from '../../client/windows/holds.ts'
import { uncountedIn } from '../../client/windows/uncounted.ts'
import { endOfWindow } from '../../client/windows/watermark.ts'
import type { Wait } from '../../client/wire/segment-calls.ts'
import { type Identity, isAllowed } from '../../protocol/access/identity.ts'
import { subscriberResource } from '../../protocol/access/resources.ts'
import { right, rightOnSegment } from '../../protocol/access/rights.ts'
import { scopedName } from '../../protocol/names.ts'
import type { RunName } from '../../protocol/steps.ts'
import type { UncountedEvents } from '../../protocol/admin/resource-views.ts'
import { type Delay, NEVER, type WindowsStatus } from '../../protocol/windows.ts'
import { type ProcessingRun, runningIn } from '../group/record.ts'
import { windowsProgress } from '../group/runs.ts'
import { unlessCorrupt } from '../records/fallback-tables.ts'
import { type FeederStage, unlessBroken } from './feeders.ts'
import { type InputParts, inputOf, storedGroup } from './group-input.ts'
import { stagesBefore } from './upstream.ts'

/** A description does without the delay if it takes longer to find. */
const SEARCH_MS_MAX = 15_000

/** The window that waits. */
interface Waiting {
  readonly name: RunName
  readonly end: number
  /** Whether the group's own events allow it to close. */
  readonly isDue: boolean
  /** False if all its events are still in the feeders. */
  readonly isOpen: boolean
}

export async function windowsStatus(
  parts: InputParts,
  { name, run, delayWithinMs }: { name: RunName; run: ProcessingRun; delayWithinMs: number | undefined },
  caller: Identity | undefined,
): Promise<WindowsStatus> {
  const { clock } = parts
  const status = await storedStatus(parts, run)
  const { watermark = NEVER, graceMs = 0, dueMs = Infinity } = status
  // All windows of a period close together.
  const end = run.period?.endMs ?? status.firstEnd
  if (end !== undefined && (end <= watermark || clock.now() < end + graceMs)) return status
  const open = end === undefined ? undefined : { name, end, isDue: dueMs <= clock.now(), isOpen: true }
  const searchMs = Math.min(Number(delayWithinMs) || Infinity, SEARCH_MS_MAX)
  // While the stream is busy, `dueMs` moves on with its newest events. So a window that is held counts from its own end.
  let result = open?.isDue ? { ...status, dueMs: open.end + graceMs } : status
  await within(clock, searchMs, async () => {
    // Without a feeder, this reads no segment.
    const feeders = await stagesBefore(parts, name)
    const waiting = open ?? (await comingWindow(parts, { name, run, status }, feeders))
    if (waiting === undefined) return
    const root = await rootOfDelay(parts, waiting, feeders)
    const sinceMs = Math.max(root?.sinceMs ?? NEVER, waiting.end + graceMs)
    result = { ...status, delay: root && visiblePart({ ...root, sinceMs }, caller) }
  })
  return result
}

/** The first window that the feeders' waiting events and open windows will open. Undefined until its grace is over. */
async function comingWindow(
  parts: InputParts,
  { name, run, status }: { name: RunName; run: ProcessingRun; status: WindowsStatus },
  feeders: readonly FeederStage[],
): Promise<Waiting | undefined> {
  const { watermark = NEVER, graceMs = 0 } = status
  const times: number[] = []
  for (const { group, stage } of feeders) {
    if (stage.sinceMs !== undefined) times.push(stage.sinceMs)
    if (stage.nextStart === undefined) continue
    // An idle feeder has a next start too, but owes no result.
    if ((await progressOf(parts, group))?.firstEnd !== undefined) times.push(stage.nextStart)
  }
  // Events of unknown age count from the watermark, if there is one.
  const firstMs = leastOf(times.map((ms) => Math.max(ms, watermark)).filter((ms) => ms > NEVER))
  const end = endOfWindow(firstMs, { sizeMs: run.windowMs!, graceMs, calendar: run.calendar })
  return end + graceMs <= parts.clock.now() ? { name, end, isDue: true, isOpen: false } : undefined
}

async function storedStatus({ segments }: InputParts, run: ProcessingRun): Promise<WindowsStatus> {
  const progress = await windowsProgress(segments, run)
  const counts = await unlessCorrupt(uncountedIn(segments, run))
  const uncounted: UncountedEvents | undefined = counts && {
    late: counts.late,
    future: counts.future,
    'no-time': counts['no-time'],
    undecodable: counts.undecodable,
    partial: counts.partial,
  }
  const { period } = run
  if (period === undefined) return { ...progress, uncounted }
  const { watermark = NEVER, graceMs = 0, firstEnd } = progress
  // The times of a period's events say nothing about when its windows close.
  if (watermark < period.endMs)
    return { ...progress, uncounted, period: 'running', dueMs: period.endMs + graceMs }
  return { ...progress, uncounted, period: firstEnd === undefined ? 'finished' : 'running' }
}

/** The stage that has waited longest. Those after it may only be waiting for it. */
async function rootOfDelay(
  parts: InputParts,
  { name, end, isDue, isOpen }: Waiting,
  feeders: readonly FeederStage[],
): Promise<Delay | undefined> {
  // The results of an earlier `windows()` lag behind its watermark, so their times can't tell that a window is due.
  if (!isDue && feeders.every(({ stage }) => stage.nextStart === undefined)) return undefined
  const lastingMs = parts.clock.now() - BACKLOG_MS
  const delays = feeders.flatMap(({ group, stage: { sinceMs = Infinity } }): Delay | [] =>
    sinceMs <= lastingMs ? { sinceMs, feeder: { group } } : [],
  )
  const limiting = feeders.find(({ stage: { nextStart = Infinity } }) => nextStart < end)
  if (limiting !== undefined)
    delays.push({
      sinceMs: await nextResultMs(parts, limiting.group, end),
      feeder: { group: limiting.group },
    })
  const own = await unlessBroken(parts, (wait) =>
    causeIn(parts, scopedName(name.scope, name.readerGroup), wait),
  )
  if (own?.hold !== undefined && own.sinceMs <= lastingMs)
    delays.push({ sinceMs: own.sinceMs, hold: own.hold })
  const [root] = delays.toSorted((one, other) => one.sinceMs - other.sinceMs)
  const group = root?.feeder?.group
  if (root === undefined || group === undefined) return root
  const cause = await unlessBroken(parts, (wait) => causeIn(parts, group, wait))
  const { sinceMs, hold, problem, isEmpty } = cause ?? {}
  // An outage of a quiet pipeline may have delayed nothing.
  if (!isOpen && isEmpty) return undefined
  const isHeld = hold !== undefined && sinceMs! <= lastingMs
  return isHeld ? { ...root, hold } : { ...root, feeder: { group, problem } }
}

/** When a feeder that uses `windows()` should close its next window. Without an open one, its grace holds the window that ends at `end`. */
async function nextResultMs(parts: InputParts, group: string, end: number): Promise<number> {
  const progress = await progressOf(parts, group)
  return progress?.dueMs ?? end + (progress?.graceMs ?? 0)
}

/** Undefined unless the group uses `windows()`. */
async function progressOf(parts: InputParts, group: string): Promise<WindowsStatus | undefined> {
  const stored = await storedGroup(parts, group)
  const run = stored && runningIn(stored.record)
  return run?.windowMs === undefined ? undefined : storedStatus(parts, run)
}

interface Cause extends Pick<Delay, 'sinceMs' | 'hold'>, Pick<NonNullable<Delay['feeder']>, 'problem'> {
  /** Whether an outage holds a segment in which no event waits. */
  readonly isEmpty?: boolean
}

/** Why the oldest event in a group's input waits: for a hold on its segment, or for the group's workers. */
async function causeIn(parts: InputParts, group: string, wait: Wait): Promise<Cause | undefined> {
  const { segments } = parts
  const stored = await storedGroup(parts, group)
  if (stored === undefined) return undefined
  const { sinceMs, oldest, log } = await inputOf(parts, stored, wait)
  const hold = oldest && (await holdOf(segments, oldest.segment, wait))
  if (oldest !== undefined && hold !== undefined) {
    const { segment } = oldest
    const length = (await segments.segmentState(segment, wait)).writeOffset
    const heldMs = (await waitingIn(segments, segment, { offset: length, length }, wait)) ?? Infinity
    const { cause, untilMs } = hold
    const isEmpty = cause !== 'transaction' && oldest.offset === undefined
    if (heldMs <= sinceMs) return { sinceMs, hold: { segment, cause, untilMs }, isEmpty }
  }
  if (log.state === undefined) return { sinceMs }
  if (log.stuck.current(log.state).length > 0) return { sinceMs, problem: 'feeder-failing' }
  return { sinceMs, problem: log.state.readers.length === 0 ? 'feeder-stopped' : undefined }
}

/** Without access control, and for the server's own monitoring, there is no caller. */
function visiblePart({ sinceMs, feeder, hold }: Delay, caller: Identity | undefined): Delay {
  if (caller === undefined) return { sinceMs, feeder, hold }
  const maySeeGroup = feeder && isAllowed(caller, right('describe', subscriberResource(feeder.group!)))
  const maySeeHold = hold && isAllowed(caller, rightOnSegment(hold.segment, 'describe'))
  return {
    sinceMs,
    feeder: maySeeGroup ? feeder : feeder && { problem: feeder.problem },
    hold: maySeeHold ? hold : undefined,
  }
}
