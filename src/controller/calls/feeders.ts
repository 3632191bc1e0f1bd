/** Finds the feeders of a group: the groups whose steps write to its streams, directly or through other feeders. */
import { AssertionError } from '../../base/assert.ts'
import { withDeadline } from '../../base/concurrency/waiting.ts'
import type { Wait } from '../../client/wire/segment-calls.ts'
import { parseScopedName, scopedName } from '../../protocol/names.ts'
import { decodeProgress, FIRST_INPUT, outputKey, progressKey } from '../../protocol/steps.ts'
import { CLOSER, HAS_RESULTS, type Stage } from '../../protocol/windows.ts'
import { mayWriteTo } from '../group/output-index.ts'
import { runningIn, type Skipped } from '../group/record.ts'
import { type Windows, windowsOf } from '../group/written.ts'
import { streamsBefore } from '../names/chain.ts'
import {
  type GroupInput,
  type InputParts,
  inputOf,
  type StoredGroup,
  storedGroup,
  storedStream,
  streamsOfGroup,
} from './group-input.ts'
import { unreportedGaps } from './skipped.ts'
import { identityOf } from './transactions.ts'

/** A feeder that takes longer to check counts as one that waits. */
const CHECK_MS_MAX = 10_000

/** A group that writes to the input of another. It is `former` if it has not done so at this site since its last reset. */
export interface Link extends StoredGroup {
  readonly isFormer: boolean
  /** The index of that input among its `results.outputs`, or the greatest. Infinite if that list is cut before it. */
  readonly output: number
}

export interface Feeder extends StoredGroup {
  /** Its own direct feeders. Undefined if they could not be found. */
  readonly links: readonly Link[] | undefined
}

/** Only `stage` may reach a caller that has no right on the group. */
export interface FeederStage {
  readonly stage: Stage
  /** `scope/group` */
  readonly group: string
}

export interface FeederState {
  readonly input: GroupInput
  readonly windows: Windows | undefined
  /** Empty for a group of `windows()`. */
  readonly skipped: readonly Skipped[]
}

/** Undefined if the check fails or hangs. The feeder's own status has the cause. */
export function unlessBroken<T>(
  { clock }: InputParts,
  check: (wait: Wait) => Promise<T>,
): Promise<T | undefined> {
  const deadline = { ms: CHECK_MS_MAX, error: (): Error => new Error('The check takes too long'), weak: true }
  return withDeadline(clock, deadline, (signal) => check({ signal })).catch((error: unknown) => {
    if (error instanceof AssertionError) throw error
    return undefined
  })
}

/** Each comes after its own feeders, except in a cycle. The last is the group itself. */
export async function feedersOf(parts: InputParts, own: StoredGroup): Promise<readonly Feeder[]> {
  const feeders: Feeder[] = []
  const seen = new Set<string>()
  const visit = async ({ group, open, record }: StoredGroup): Promise<void> => {
    if (seen.has(group)) return
    seen.add(group)
    const find = (wait: Wait): Promise<readonly Link[]> => linksOf(parts, { group, open, record }, wait)
    const links = await (group === own.group ? find({}) : unlessBroken(parts, find))
    for (const link of links ?? []) await visit(link)
    feeders.push({ group, open, record, links })
  }
  await visit(own)
  return feeders
}

/** An event moves from the input to a window, and then to an output. Reading in that order misses none that moves meanwhile. */
export async function checkFeeder(
  parts: InputParts,
  feeder: StoredGroup,
  wait: Wait,
): Promise<FeederState | undefined> {
  const { record } = feeder
  const input = await inputOf(parts, feeder, wait)
  const windows = await windowsOf(parts.segments, record, wait)
  const isProcess = record.run?.windowMs === undefined
  const unreported = isProcess ? await unreportedGaps(parts, record, input.log, wait) : []
  // The table is ahead of the outputs until their transactions have committed.
  if (record.run !== undefined) await parts.transactions.finishSteps({ run: record.run.id })
  // A reset empties the table, and the readers of a new run are no plain ones.
  const now = (await storedGroup(parts, feeder.group))?.record
  const isSame = now?.config.generation === record.config.generation && now.run?.id === record.run?.id
  // A new output may come before a stage that was checked already.
  const hasNewOutput = now?.results?.outputs.length !== record.results?.outputs.length
  const skipped = [...(now?.skipped ?? []), ...unreported]
  return isSame && !hasNewOutput ? { input, windows, skipped } : undefined
}

/**
 * Whether the order of the group's input may not be that of its writers. The events of steps stay out of order when their group is gone.
 * Those from another site come without the outages and transactions that have delayed them there.
 */
export async function isFed(parts: InputParts, own: StoredGroup): Promise<boolean> {
  const streams = await streamsOfGroup(parts, own, {})
  const isUnordered = streams.values().some(({ hasSteps, mirror, term }) => hasSteps || mirror || term)
  return isUnordered || (await linksOf(parts, own, {})).length > 0
}

/** Precedes a group's first commit to these streams. */
export async function markOutputs(parts: InputParts, outputs: readonly string[]): Promise<void> {
  for (const output of outputs) {
    const record = await storedStream(parts, output)
    if (record === undefined || record.hasSteps) continue
    const { scope, name } = parseScopedName(output)
    await parts.streams.apply((await parts.scopes.open(scope))!, name, {
      kind: 'change',
      as: 'progress',
      to: (now) => ({ record: { ...now, hasSteps: true } }),
    })
  }
}

/** Sorted, so that a barrier finds the stages in the same order each time. */
async function linksOf(parts: InputParts, stored: StoredGroup, wait: Wait): Promise<readonly Link[]> {
  const links = new Map<string, Link>()
  for (const stream of await namesOfInput(parts, stored, wait))
    for (const group of await parts.scopes.groups.outputs.groupsOf(stream)) {
      const writer = await storedGroup(parts, group)
      if (writer === undefined || !mayWriteTo(writer.record.results, stream)) continue
      const writes = (await unlessBroken(parts, (own) => writesTo(parts, writer, stream, own))) ?? 'now'
      if (writes === 'no') continue
      const { isFormer = true, output = 0 } = links.get(group) ?? {}
      const nth = writer.record.results!.outputs.indexOf(stream)
      links.set(group, {
        ...writer,
        isFormer: isFormer && writes === 'formerly',
        output: Math.max(output, nth < 0 ? Infinity : nth),
      })
    }
  return [...links.keys()].toSorted().map((group) => links.get(group)!)
}

/** A group that last wrote before the switch of an alias continues in the new stream. */
export async function namesOfInput(
  parts: InputParts,
  stored: StoredGroup,
  wait: Wait,
): Promise<ReadonlySet<string>> {
  const names = new Set<string>()
  for (const [stream, { continues }] of await streamsOfGroup(parts, stored, wait)) {
    names.add(stream)
    if (continues === undefined) continue
    const { scope, name } = parseScopedName(stream)
    const open = await parts.scopes.open(scope)
    const before = open === undefined ? [] : await streamsBefore(parts.streams, open, name)
    // The link of a deleted stream cannot be verified.
    const isDeleted = (await storedStream(parts, scopedName(scope, continues.stream))) === undefined
    for (const one of isDeleted ? [continues.stream] : before) names.add(scopedName(scope, one))
  }
  return names
}

/** The record lists the outputs of all runs. The table has those of this run, except for streams that expire. */
async function writesTo(
  parts: InputParts,
  { record }: StoredGroup,
  stream: string,
  wait: Wait,
): Promise<'now' | 'formerly' | 'no'> {
  const run = runningIn(record)
  const output = await storedStream(parts, stream)
  const isListed = record.results!.outputs.includes(stream)
  // A group without any run is a copy. Its outputs at the other site count once they are promoted.
  const isReached = record.run !== undefined || output?.term !== undefined
  if (run === undefined) return isListed && isReached ? 'formerly' : 'no'
  if (output?.settings.expireAfterMs !== undefined) return 'now'
  const keys = [outputKey(run.id, stream), progressKey(run.id, CLOSER)]
  const [entry, closer] = await parts.segments.readTable(run.segment, keys, wait)
  if (entry !== undefined) {
    const { id, isPromoted } = output === undefined ? { isPromoted: true, id: '' } : identityOf(output, 0)
    return isPromoted || entry.value.toString() === id ? 'now' : 'no'
  }
  if (!isListed) return 'no'
  if (record.resetMs === undefined) return 'now'
  // Uncounted events say nothing about where the results go.
  const hasResults = closer !== undefined && decodeProgress(closer.value)?.offset === HAS_RESULTS
  if (run.windowMs !== undefined && !hasResults) return 'now'
  // Until a run writes anything, nothing says that its outputs have changed.
  const page = { count: 1, fromKey: outputKey(run.id, ''), toKey: progressKey(run.id, FIRST_INPUT) }
  const { entries } = await parts.segments.listTable(run.segment, page, wait)
  return entries.length === 0 ? 'now' : 'formerly'
}
