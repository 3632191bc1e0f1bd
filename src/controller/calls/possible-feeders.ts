/**
 * A group is a feeder only from its first write, which can come long after its start. Until then, its workers name the streams to
 * which they may write. Most of those are no outputs, so such a link is short-lived, and never makes groups wait for each other.
 */
import { greatestOf } from '../../base/collections/extremes.ts'
import { startOfWindow } from '../../client/windows/watermark.ts'
import { unlessMissing, type Wait } from '../../client/wire/segment-calls.ts'
import { producer } from '../../protocol/access/call-rights.ts'
import { type Identity, isAllowed } from '../../protocol/access/identity.ts'
import { parseScopedName, scopedName } from '../../protocol/names.ts'
import { FIRST_INPUT, progressKey } from '../../protocol/steps.ts'
import { CLOSER, NEVER } from '../../protocol/windows.ts'
import { runningIn } from '../group/record.ts'
import {
  checkFeeder,
  type Feeder,
  type FeederStage,
  type FeederState,
  feedersOf,
  namesOfInput,
  unlessBroken,
} from './feeders.ts'
import { type InputParts, inputOf, type StoredGroup, storedGroup, streamsOfGroup } from './group-input.ts'

interface Candidate extends StoredGroup {
  /** The groups that it may wait for. */
  readonly chain: readonly Feeder[]
}

/** Ignores the streams to which the caller may not write. Resolves with false once the group's run is past its start. */
export async function announce(
  parts: InputParts,
  { group, streams }: { group: string; streams: readonly string[] },
  caller: Identity | undefined,
): Promise<boolean> {
  const mayWrite = (stream: string): boolean => {
    const { scope, name } = parseScopedName(stream)
    const rights = producer({ streamInfo: { scope, stream: name } })
    return caller === undefined || rights.every((one) => isAllowed(caller, one))
  }
  const stored = await storedGroup(parts, group)
  if (stored === undefined) return false
  if ((await unlessBroken(parts, (wait) => isStarting(parts, stored, wait))) === false) return false
  parts.scopes.groups.possibleOutputs.renew(group, streams.filter(mayWrite))
  return true
}

/** Look for the real feeders afterwards, so that none is missed that has written meanwhile. */
export async function possibleStages(parts: InputParts, own: StoredGroup): Promise<FeederStage[]> {
  const stages: FeederStage[] = []
  for (const candidate of await candidatesOf(parts, own)) {
    const { group, record } = candidate
    const found = await unlessBroken(parts, async (wait) => {
      // Before the check, which then finds all that the group has written by the end of its start.
      const isPast = !(await isStarting(parts, candidate, wait))
      const state = await checkFeeder(parts, candidate, wait)
      return state && (isPast || !(await holds(parts, { own, candidate, state }, wait)) ? 'free' : state)
    })
    if (found === 'free') continue
    const { nowMs = parts.clock.now(), sinceMs = NEVER } = found?.input ?? {}
    const stage = {
      // A barrier that has waited here begins again when the link ends, because the group may have become a feeder.
      id: `${record.run?.id}~`,
      nowMs,
      ...(sinceMs < Infinity && { sinceMs }),
      // It has no `watermark`, which could close the windows of an unrelated group early.
      ...(found?.windows && { nextStart: nextStartOf(candidate, found) }),
    }
    stages.push({ stage, group })
  }
  return stages
}

/** Each comes after its real feeders. */
async function candidatesOf(parts: InputParts, own: StoredGroup): Promise<readonly Candidate[]> {
  const { possibleOutputs } = parts.scopes.groups
  if (possibleOutputs.isEmpty()) return []
  const readers = new Map((await feedersOf(parts, own)).map((one) => [one.group, one]))
  const seen = new Set(readers.keys())
  const candidates: Candidate[] = []
  for (const reader of readers.values()) {
    const streams = (await unlessBroken(parts, (wait) => namesOfInput(parts, reader, wait))) ?? []
    // A handle may have the name of an alias.
    const named = reader.record.config.startingStreamCuts.map(({ streamInfo: { scope, stream } }) =>
      scopedName(scope, stream),
    )
    const groups = [...streams, ...named].flatMap((stream) => possibleOutputs.groupsOf(stream))
    for (const group of groups.toSorted()) {
      const stored = seen.has(group) ? undefined : await storedGroup(parts, group)
      seen.add(group)
      const chain = stored && (await unlessBroken(parts, () => feedersOf(parts, stored)))
      if (chain === undefined || chain.some((one) => one.group === own.group)) continue
      if (longestOf(chain) > longestOf([own])) continue
      for (const one of chain.filter((other) => !readers.has(other.group))) {
        readers.set(one.group, one)
        seen.add(one.group)
        if (possibleOutputs.has(one.group)) candidates.push({ ...one, chain })
      }
    }
  }
  return candidates
}

/** A `windows()` starts until it has closed a window, and a `process()` until it has made a step and passed its first backlog. */
async function isStarting(parts: InputParts, stored: StoredGroup, wait: Wait): Promise<boolean> {
  const run = runningIn(stored.record)
  if (run === undefined) return false
  const { id, segment, windowMs, startedMs = NEVER } = run
  const [from, to] = windowMs === undefined ? [FIRST_INPUT, '\xff'] : [CLOSER, `${CLOSER}\0`]
  const page = { count: 1, fromKey: progressKey(id, from), toKey: progressKey(id, to) }
  const listed = await unlessMissing(parts.segments.listTable(segment, page, wait))
  if (listed?.entries.length === 0) return true
  return windowMs === undefined && (await inputOf(parts, stored, wait)).sinceMs <= startedMs
}

/** A `process()` needs only its backlog. A `windows()` needs its first window to close, so two of them must not hold each other. */
async function holds(
  parts: InputParts,
  { own, candidate, state }: { own: StoredGroup; candidate: Candidate; state: FeederState },
  wait: Wait,
): Promise<boolean> {
  if (isIdle(state) || !hasWorkers(state)) return false
  if (state.windows === undefined) return true
  // Such a group has no result to delay, and holds no other.
  const ownState = await checkFeeder(parts, own, wait)
  if (ownState === undefined || isIdle(ownState)) return true
  const ownMs = longestOf([own])
  if (candidate.record.run!.period === undefined && state.windows.graceMs > ownMs) return false
  for (const feeder of candidate.chain) {
    const before = feeder.group === candidate.group ? undefined : await checkFeeder(parts, feeder, wait)
    if (before !== undefined && !isIdle(before) && !hasWorkers(before)) return false
  }
  if (longestOf(candidate.chain) < ownMs) return true
  // Between equal windows, only the one that reads the outputs of steps waits.
  const hasSteps = async (group: StoredGroup): Promise<boolean> =>
    (await streamsOfGroup(parts, group, wait)).values().some((stream) => stream.hasSteps)
  return (await hasSteps(own)) && !(await hasSteps(candidate))
}

function nextStartOf({ record }: Candidate, { input, windows }: FeederState): number {
  const { windowMs, calendar, period } = record.run!
  const { watermark, graceMs, firstEnd } = windows!
  const firstMs = Math.min(firstEnd - 1, Math.max(watermark, period?.startMs ?? input.nowMs - graceMs))
  return startOfWindow(firstMs, { sizeMs: windowMs!, graceMs, calendar })
}

function isIdle({ input, windows }: FeederState): boolean {
  return input.sinceMs === Infinity && (windows?.firstEnd ?? Infinity) === Infinity
}

/** A worker that has died counts until another one removes it. */
function hasWorkers({ input }: FeederState): boolean {
  return input.log.state?.readers.length !== 0
}

function longestOf(groups: readonly StoredGroup[]): number {
  return greatestOf(groups.map(({ record }) => record.run?.windowMs ?? 0))
}
