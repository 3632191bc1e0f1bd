/** The controller's stored record of a reader group. */
import {
  GroupRetention,
  type ReaderGroupConfiguration,
  type StreamCut,
} from '../../protocol/controller/messages.ts'
import { scopedName } from '../../protocol/names.ts'
import type { GroupProgress, Results } from '../../protocol/admin/mirror-progress.ts'
import type { Round } from '../../protocol/admin/mirror-rounds.ts'
import { type Calendar, OUTPUTS_MAX, type Period, type Starts } from '../../protocol/steps.ts'
import type { Gap } from '../../protocol/windows.ts'
import { plainCodec, type RecordCodec } from '../records/codec.ts'

export type GroupState =
  | { readonly kind: 'creating' }
  | { readonly kind: 'active' }
  /** `left` lists the streams, as `scope/stream`, that the new configuration no longer subscribes to. */
  | { readonly kind: 'updating'; readonly left: readonly string[] }
  | { readonly kind: 'deleting' }

export interface GroupRecord {
  readonly state: GroupState
  /** As the client sent it, except for id and generation. */
  readonly config: ReaderGroupConfiguration
  /** Only for the group of a set. */
  readonly joined?: Joined | undefined
  /** The latest run of `group.process()`. It has ended if it is of an earlier generation. */
  readonly run?: ProcessingRun | undefined
  /** The outputs of all runs, also at other sites, because a reset can keep the position that they have reached. Absent until the first run. */
  readonly results?: Results
  /** The wall-clock time of the last reset of a group with `results`. Absent if an older release has made it. */
  readonly resetMs?: number
  /** Of the runs of `windows()` before the last reset. */
  readonly written?: Written
  /** Where `process()` had come before the last reset. Absent without outputs. Empty if it is unknown, as above `INPUTS_PER_CALL` segments. */
  readonly reached?: Reached | undefined
  /** The times of the events that the runs of `process()` have skipped. */
  readonly skipped?: readonly Skipped[] | undefined
  readonly createdIn?: GroupProgress['createdIn']
}

/** The time is that of the last processed event, or `NEVER`. */
export type Reached = readonly (readonly [segment: string, offset: number, timeMs: number])[]

export interface Skipped extends Gap {
  /** Set for the start of a run: the index of the first of `results.outputs` that lacks the events before it. */
  readonly firstOutput?: number
  /** The id of that run, whose older events widen the gap. */
  readonly run?: string
}

export interface Written {
  /** The windows that end by this time are closed. */
  readonly closedMs: number
  /** Those of them that have no result. */
  readonly gaps: readonly Gap[]
}

/** The processing of one generation of a group, and the table that has its progress. */
export interface ProcessingRun {
  readonly id: string
  readonly generation: bigint
  /** `scope/table`, or empty for the group's hidden table. */
  readonly table: string
  readonly segment: string
  /** The wall-clock time at which it began. Absent if an older release has begun it. */
  readonly startedMs?: number
  /** The length of its windows, for a run of `group.windows()`. */
  readonly windowMs?: number
  readonly calendar?: Calendar
  readonly period?: Period
  /**
   * The inputs that had been promoted or restored when the run began, each with its term and last fork. Restoring a backup
   * again gives the same term.
   */
  readonly promoted: readonly string[]
  /** The inputs that were mirrors then, and may have been sources here before. */
  readonly demoted: readonly string[]
  /** See `ProcessingRequest.starts`. */
  readonly starts?: Starts
}

/** The members of a set that the group's state has got, each with the number of the stream's first segment. */
export type Joined = ReadonlyMap<string, number>

export const GROUP_CODEC: RecordCodec<GroupRecord> = plainCodec('reader group')

/** The run of the group's present generation. */
export function runningIn({ run, config }: GroupRecord): ProcessingRun | undefined {
  return run?.generation === config.generation ? run : undefined
}

/** Streams, as `scope/stream`, whose retention must keep what the group has not read. */
export function subscriptionsOf(config: ReaderGroupConfiguration): readonly string[] {
  if (config.retentionType === GroupRetention.NONE) return []
  return [...new Set(config.startingStreamCuts.map(streamOf))]
}

/** The members, as `scope/stream`, that the group subscribes to. Some may have left the set since. */
export function subscribedMembers({ config, joined }: GroupRecord): readonly string[] {
  if (config.retentionType === GroupRetention.NONE) return []
  return [...(joined?.keys() ?? [])].map((stream) => scopedName(config.scope, stream))
}

/** The record after an update, with the next generation and the subscriptions to remove. */
export function updateGroup(
  record: GroupRecord,
  config: ReaderGroupConfiguration,
  nowMs: number,
): GroupRecord {
  const next = { ...config, generation: config.generation + 1n }
  const kept = new Set(subscriptionsOf(next))
  const left = subscriptionsOf(record.config).filter((stream) => !kept.has(stream))
  return {
    state: { kind: 'updating', left: [...left, ...subscribedMembers(record)] },
    config: next,
    ...(record.run && { run: record.run }),
    ...(record.results && { results: record.results, resetMs: nowMs }),
    ...(record.skipped && { skipped: record.skipped }),
    ...(record.createdIn !== undefined && { createdIn: record.createdIn }),
  }
}

/** Returns the same record if it has these results already. */
export function withResults(record: GroupRecord, added: Results): GroupRecord {
  const known = record.results
  const all = [...new Set([...(known?.outputs ?? []), ...added.outputs])]
  const outputs = all.slice(0, OUTPUTS_MAX)
  const isPartial = known?.isPartial || added.isPartial || all.length > OUTPUTS_MAX || undefined
  if (known?.outputs.length === outputs.length && known.isPartial === isPartial) return record
  return { ...record, results: { outputs, ...(isPartial && { isPartial }) } }
}

function streamOf({ streamInfo }: StreamCut): string {
  return scopedName(streamInfo.scope, streamInfo.stream)
}

/** An entry of `ProcessingRun.promoted`. */
export function promotionOf(stream: string, { term, forks }: Pick<Round, 'term' | 'forks'>): string {
  return `${stream} ${term} ${forks?.at(-1)?.id ?? ''}`
}
