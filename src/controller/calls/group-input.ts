/** Checks what waits in the input of one group. Its table and its log are read with the controller's rights. */
import { greatestOf, leastOf } from '../../base/collections/extremes.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import type { Clock } from '../../base/host.ts'
import { StreamMetadata } from '../../client/metadata/metadata.ts'
import { copiedUntil, type Rest, restOf, UNKNOWN } from '../../client/windows/rest.ts'
import { unlessMissing, type Wait } from '../../client/wire/segment-calls.ts'
import { parseScopedName, parseSegmentName, scopedName, streamOfSegment } from '../../protocol/names.ts'
import { INPUTS_PER_CALL } from '../../protocol/steps.ts'
import { NEVER } from '../../protocol/windows.ts'
import type { GroupSnapshot } from '../group/group-log.ts'
import { logOf } from '../group/reached.ts'
import { type GroupRecord, runningIn } from '../group/record.ts'
import { processedOffsets } from '../group/runs.ts'
import { CALL_CONCURRENCY } from '../limits.ts'
import { chainOf } from '../names/chain.ts'
import { lacksAny, type SetGroupParts } from '../sets/set-groups.ts'
import { firstNumber } from '../stream/history.ts'
import type { StreamRecord } from '../stream/lifecycle.ts'
import type { ScopeTable } from '../stream/streams.ts'
import type { Transactions } from '../transaction/transactions.ts'

export interface InputParts extends SetGroupParts {
  readonly clock: Clock
  readonly transactions: Transactions
}

export interface StoredGroup {
  /** `scope/group` */
  readonly group: string
  readonly open: ScopeTable
  readonly record: GroupRecord
}

export interface GroupInput extends Pick<Rest, 'sinceMs' | 'hasEnded'> {
  /** The greatest of its segments' clocks, which can differ between nodes. */
  readonly nowMs: number
  /** The segment in or after which the oldest event waits. */
  readonly oldest?: (Rest & { readonly segment: string }) | undefined
  readonly log: GroupSnapshot
}

/** Waits for no pending work, such as a reset behind a stuck commit. */
export async function storedGroup({ scopes }: InputParts, group: string): Promise<StoredGroup | undefined> {
  const { scope, name } = parseScopedName(group)
  const open = await scopes.open(scope)
  const record = open && (await scopes.groups.peek(open, name))
  return open && record && record.state.kind !== 'deleting' ? { group, open, record } : undefined
}

export async function storedStream(
  { scopes, streams }: Pick<InputParts, 'scopes' | 'streams'>,
  stream: string,
): Promise<StreamRecord | undefined> {
  const { scope, name } = parseScopedName(stream)
  const open = await scopes.open(scope)
  return open && streams.peek(open, name)
}

/** The streams that a group reads, with their records. Those that don't exist are left out. */
export async function streamsOfGroup(
  parts: InputParts,
  stored: StoredGroup,
  wait: Wait,
): Promise<ReadonlyMap<string, StreamRecord>> {
  const { scopes, names, streams } = parts
  const { config, joined } = stored.record
  const all = await Array.fromAsync(scopes.groups.streamsOf(config))
  for (const member of joined?.keys() ?? []) all.push(scopedName(config.scope, member))
  // After a `point`, a group stays with the former streams of its alias until it is reset.
  for (const { scope, stream } of config.startingStreamCuts.map(({ streamInfo }) => streamInfo)) {
    const open = await scopes.open(scope)
    const alias = open && (await names.find(open, stream))
    if (alias?.kind !== 'alias' || alias.former.length === 0) continue
    const positions = (await logOf(parts, stored, wait)).state?.positions()
    for (const first of alias.former) {
      const chain = await Array.fromAsync(chainOf(streams, open!, first), (one) => scopedName(scope, one))
      if (chain.some((one) => positions?.has(one))) all.push(...chain)
    }
  }
  const found = await mapInParallel([...new Set(all)], CALL_CONCURRENCY, async (stream) => {
    const record = await storedStream(parts, stream)
    return record === undefined ? [] : [[stream, record] as const]
  })
  return new Map(found.flat())
}

/** What it reads early can only be behind, which makes more events wait. The outputs of the processed ones may be unfinished. */
export async function inputOf(parts: InputParts, stored: StoredGroup, wait: Wait): Promise<GroupInput> {
  const { segments } = parts
  const { open, record } = stored
  const { readerGroupName: group, generation } = record.config
  const streams = await streamsOfGroup(parts, stored, wait)
  const isSet = record.joined !== undefined
  const candidates = [...streams.keys()].map((stream) => parseScopedName(stream).name)
  // Before the log, which gets a new member before the record does.
  const lacksMember = isSet && (await lacksAny(parts, open, { group, candidates }))
  const log = await logOf(parts, stored, wait)
  const positions = [...(log.state?.positions().values() ?? [])].flatMap((some) => [...some])
  const saved = positions.filter(([segment]) => {
    const stream = streams.get(streamOfSegment(segment))
    return stream !== undefined && parseSegmentName(segment).number >= firstNumber(stream)
  })
  const clocks = await mapInParallel([log.segment, ...saved.map(([one]) => one)], CALL_CONCURRENCY, (one) =>
    unlessMissing(segments.ask(one, { about: 'clock', value: 0 }, wait)),
  )
  const nowMs = greatestOf(clocks.map((ms) => ms ?? NEVER))
  // The group has yet to leave a deleted stream of its alias for the next one.
  const isStranded =
    !isSet && streams.size > 0 && positions.some(([segment]) => !streams.has(streamOfSegment(segment)))
  const isResetting = log.state === undefined || BigInt(log.state.config.generation) !== generation
  if (lacksMember || isStranded || isResetting) return { ...UNKNOWN, nowMs, log }

  const rests = await restsOf(parts, { record, saved, nowMs }, wait)
  const sinceMs = leastOf(rests.map((rest) => rest.sinceMs))
  const oldest = sinceMs === Infinity ? undefined : rests.find((rest) => rest.sinceMs === sinceMs)
  return { nowMs, sinceMs, oldest, hasEnded: !isSet && rests.every((rest) => rest.hasEnded), log }
}

interface Positions {
  readonly record: GroupRecord
  readonly saved: readonly (readonly [segment: string, offset: number])[]
  readonly nowMs: number
}

async function restsOf(
  { segments, service }: InputParts,
  { record, saved, nowMs }: Positions,
  wait: Wait,
): Promise<readonly (Rest & { readonly segment: string })[]> {
  const run = runningIn(record)
  const processed = new Map<string, number>()
  for (let at = 0; at < saved.length; at += INPUTS_PER_CALL) {
    const inputs = saved.slice(at, at + INPUTS_PER_CALL).map(([segment]) => segment)
    const offsets = run === undefined ? [] : await processedOffsets(segments, run, inputs)
    for (const [nth, offset] of offsets.entries()) processed.set(inputs[nth]!, offset)
  }
  const metadata = new StreamMetadata(service(), record.config.startingStreamCuts[0]!.streamInfo)
  const copied = new Map<string, Promise<number>>()
  return mapInParallel(saved, CALL_CONCURRENCY, async ([segment, position]) => {
    const copiedMs = await copied.getOrInsertComputed(streamOfSegment(segment), () =>
      copiedUntil(metadata.ofSegment(segment), nowMs, wait),
    )
    const from = Math.max(position < 0 ? Infinity : position, processed.get(segment) ?? 0)
    const rest = await restOf({ segments, metadata, corruptMs: NEVER, ...wait }, { segment, from })
    return { ...rest, segment, sinceMs: rest.hasEnded ? rest.sinceMs : Math.min(rest.sinceMs, copiedMs) }
  })
}
