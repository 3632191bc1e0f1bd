/** Turns the feeders of a group of `windows()` into the stages of its barrier. Its workers need no right to them. */
import { leastOf } from '../../base/collections/extremes.ts'
import { startOfWindow } from '../../client/windows/watermark.ts'
import type { Identity } from '../../protocol/access/identity.ts'
import { scopedName } from '../../protocol/names.ts'
import type { RunName } from '../../protocol/steps.ts'
import { type Gap, NEVER } from '../../protocol/windows.ts'
import { runningIn } from '../group/record.ts'
import {
  checkFeeder,
  type Feeder,
  type FeederStage,
  type FeederState,
  feedersOf,
  type Link,
  unlessBroken,
} from './feeders.ts'
import { type InputParts, type StoredGroup, storedGroup } from './group-input.ts'
import { possibleStages } from './possible-feeders.ts'
import { requireLocalFeeders } from './remote-feeders.ts'
import { requireWholeWindows } from './roll-up.ts'

/** After a reset, running workers have this long to begin the next run. */
const REJOIN_MS = 60_000

/** A broken feeder has no state. */
interface Checked extends Feeder, Partial<FeederState> {}

/** The lowest times of the events that a stage may still pass on. */
interface Bounds {
  /** When a writer's event arrived in the pipeline. Its own time is at most the grace earlier. */
  readonly arrivalMs: number
  /** The start of a result's window. */
  readonly startMs: number
}

/** The farthest first, and checked in that order. For a `closer`, rejects if the group's windows cut those of a feeder. */
export async function stagesBefore(
  parts: InputParts,
  { scope, readerGroup }: RunName,
  closer?: { readonly caller: Identity | undefined },
): Promise<FeederStage[]> {
  const own = await storedGroup(parts, scopedName(scope, readerGroup))
  if (own === undefined) return []
  const stages = await possibleStages(parts, own)
  const feeders = await feedersOf(parts, own)
  if (closer !== undefined) requireWholeWindows(feeders, { ...closer, nowMs: parts.clock.now() })
  const all = new Map<string, Checked>()
  for (const feeder of feeders) {
    const isSkipped = feeder.group === own.group || feeder.links === undefined
    const found = isSkipped
      ? undefined
      : await unlessBroken(parts, (wait) => checkFeeder(parts, feeder, wait))
    all.set(feeder.group, { ...feeder, ...found })
  }
  const holders = (group: string): readonly string[] =>
    (all.get(group)!.links ?? [])
      .filter((link) => holds(all.get(link.group)!, link))
      .map((link) => link.group)
  const holding = reachable(own.group, holders)
  // A feeder that cannot be checked holds the windows anyway, and a copy does not run here.
  const readers = [...holding].map((group) => all.get(group)!).filter((one) => one.input && one.record.run)
  if (closer !== undefined) await requireLocalFeeders(parts, own, [own, ...readers])
  const direct = [...holding].flatMap((group) => all.get(group)!.links ?? [])
  const linked = new Set(direct.filter(({ isFormer }) => !isFormer).map(({ group }) => group))
  // Groups in a cycle would wait for each other's windows for ever. So only longer windows wait for shorter ones.
  const isInCycle = (group: string): boolean =>
    (all.get(group)!.record.run?.windowMs ?? 0) >= (own.record.run?.windowMs ?? 0) &&
    reachable(group, holders).has(own.group)
  const closedToOf = (group: string): number | undefined =>
    isInCycle(group) ? undefined : closedTo(all.get(group)!)
  const unshielded = reachable(own.group, (group) => (closedToOf(group) === undefined ? holders(group) : []))
  const bounds = new Map<string, Bounds>()
  for (const feeder of all.values()) {
    const { group, record, input, windows, links } = feeder
    const partial = gapsOf(feeder)
    // A finished period holds nothing, but its results still have their gaps.
    if (partial.length > 0 && linked.has(group) && isFinished(feeder) && group !== own.group)
      stages.push({ stage: { id: record.run!.id, nowMs: input!.nowMs, partial }, group })
    if (group === own.group || !holding.has(group)) continue
    const isIgnored = isInCycle(group)
    const bound = boundsOf(
      feeder,
      holders(group).map((one) => bounds.get(one)),
    )
    if (!isIgnored) bounds.set(group, bound)
    // After a reset, only the next run can tell which results are missing.
    const hasLimit =
      record.run?.windowMs !== undefined && !isIgnored && bound.startMs < Infinity && isAwaited(feeder, own)
    const { nowMs = parts.clock.now(), sinceMs = NEVER } = input ?? {}
    // A `windows()` in between passes them on as gaps of its own.
    const skipped = unshielded.has(group) && !isIgnored ? skippedBy(feeder, direct) : []
    const stage = {
      // A barrier that has waited for a feeder whose own feeders were unknown must begin again.
      id: `${record.run?.id ?? record.config.readerGroupId}${links === undefined ? '?' : ''}`,
      nowMs,
      ...(sinceMs < Infinity && { sinceMs }),
      ...(hasLimit && { nextStart: bound.startMs, watermark: windows?.watermark ?? NEVER }),
      ...(unshielded.has(group) ? { closedTo: closedToOf(group) } : { isShielded: true as const }),
      ...(partial.length > 0 && !isIgnored && { partial }),
      ...(skipped.length > 0 && { skipped }),
    }
    stages.push({ stage, group })
  }
  return stages
}

/** A feeder owes no result before its first. Other writers may have filled those times, so only the window of its start is partial. */
function gapsOf({ windows }: Checked): readonly Gap[] {
  const gaps = windows?.written.gaps ?? []
  return gaps.map(({ afterMs, untilMs }) => ({ afterMs: afterMs === NEVER ? untilMs : afterMs, untilMs }))
}

/** The gaps of a `process()` in the outputs that these links lead from. */
function skippedBy({ group, skipped = [] }: Checked, links: readonly Link[]): readonly Gap[] {
  return skipped
    .filter(({ firstOutput = 0 }) => links.some((link) => link.group === group && link.output >= firstOutput))
    .map(({ afterMs, untilMs }) => ({ afterMs, untilMs }))
}

function isFinished({ record, windows }: Checked): boolean {
  return windows?.firstEnd === Infinity && windows.watermark >= (record.run?.period?.endMs ?? Infinity)
}

/** A former output is held only while the group may be about to write its replay there. */
function holds(feeder: Checked, { isFormer }: Link): boolean {
  const { record, input } = feeder
  const run = runningIn(record)
  if (isFinished(feeder)) return false
  if (!isFormer) return true
  const { resetMs } = record
  if (input === undefined) return resetMs !== undefined || record.run === undefined
  const { copiedAt, isUsed, isReset } = input.log
  // The copy of another site's group gets its position only after its outputs have arrived.
  if (copiedAt !== undefined && !isUsed && !isReset) return true
  if (resetMs === undefined) return false
  if (input.nowMs < resetMs + REJOIN_MS) return true
  const hasPlainReaders = run === undefined && input.log.isUsedSinceReset
  return !hasPlainReaders && input.sinceMs <= resetMs
}

/** `farther` has an entry for each direct feeder, which is undefined in a cycle. */
function boundsOf({ record, input, windows }: Checked, farther: readonly (Bounds | undefined)[]): Bounds {
  const run = runningIn(record)
  if (input === undefined || run === undefined) return { arrivalMs: NEVER, startMs: NEVER }
  // The arrival of a step's output says nothing about its time.
  const waitingMs = farther.length > 0 && input.sinceMs < Infinity ? NEVER : input.sinceMs
  const ownMs = input.hasEnded ? Infinity : Math.min(input.nowMs, waitingMs)
  const arrivalMs = Math.min(ownMs, leastOf(farther.flatMap((one) => one?.arrivalMs ?? [])))
  const startMs = leastOf(farther.flatMap((one) => one?.startMs ?? []))
  if (windows === undefined) return { arrivalMs, startMs }
  const { watermark, graceMs, firstEnd } = windows
  const comingMs = run.period?.startMs ?? Math.min(arrivalMs - graceMs, startMs)
  const firstMs = Math.min(firstEnd - 1, Math.max(watermark, comingMs))
  const shape = { sizeMs: run.windowMs!, graceMs, calendar: run.calendar }
  return { arrivalMs: Infinity, startMs: startOfWindow(firstMs, shape) }
}

/**
 * Shorter windows are no roll-up: they may count what `onUncounted` writes, and must not wait a month for that. A result that is yet to
 * come has a later time than those before it, so they wait only for results that are due.
 */
function isAwaited({ record, windows }: Checked, own: StoredGroup): boolean {
  if ((own.record.run?.windowMs ?? Infinity) >= record.run!.windowMs!) return true
  return windows === undefined || windows.firstEnd <= windows.watermark
}

/** Undefined unless the group runs `windows()`. See `Stage.closedTo`. */
function closedTo({ record, input, windows }: Checked): number | undefined {
  const run = runningIn(record)
  if (run?.windowMs === undefined || input === undefined || windows === undefined) return undefined
  const shape = { sizeMs: run.windowMs, graceMs: windows.graceMs, calendar: run.calendar }
  return startOfWindow(Math.min(windows.firstEnd - 1, windows.watermark), shape)
}

/** Includes `first`. */
function reachable(first: string, next: (group: string) => readonly string[]): ReadonlySet<string> {
  const found = new Set([first])
  for (const group of found) for (const other of next(group)) found.add(other)
  return found
}
