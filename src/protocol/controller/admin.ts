/**
 * The controller's calls that Pravega does not have. Over gRPC they form a second service, whose messages are plain
 * JSON: no Maps or Buffers, and a bigint in a request arrives as text. Pravega's server answers them with `unimplemented`.
 */
import type { Activity, ActivityQuery, FailingTask } from '../admin/activity.ts'
import type { AliasChange, AliasInfo, AliasName } from '../admin/aliases.ts'
import type { ClusterStatus } from '../admin/cluster-status.ts'
import type { GroupInfo, GroupName, GroupPosition, RecordSkip, TopicInfo } from '../kafka/service.ts'
import type { Stage, WindowsStatus } from '../windows.ts'
import type { MirrorService } from '../admin/mirrors.ts'
import type { PurgeRequest, PurgeState } from '../admin/purge.ts'
import type { QueueService } from './queues.ts'
import type { StreamName } from '../names.ts'
import {
  type SetChange,
  type SetInfo,
  type SetName,
  type SetRequest,
  type SetSettings,
} from '../admin/sets.ts'
import type { ScopeSettings, ScopeUpdate, ScopeUsage } from '../admin/tenants.ts'
import type { KafkaReset, OpenTransaction } from '../admin/resource-views.ts'
import type { EpochSpan } from '../admin/stream-history.ts'
import type { UserChange, UserChangeResult, UserList } from '../admin/users.ts'
import type { CallContext } from './call-context.ts'
import type { KVTablesInScopeRequest, KVTablesInScopeResponse, UpdateStreamStatus } from './messages.ts'
import type { RegistryService } from './registry.ts'
import type {
  DecideStepsRequest,
  ProcessedOffsetsRequest,
  ProcessingRequest,
  ProcessingResponse,
  SkipInRunRequest,
  SkipOutcome,
} from '../steps.ts'

/** What a name in a scope stands for. A name that nothing has counts as a stream. */
export type NameKind = 'stream' | 'alias' | 'set'

/** What one reader has handled since its last report. `scope` and `stream` name the stream that stores the events. */
export interface PaceReport extends StreamName {
  /** The scope of the group, which may read streams of other scopes. */
  readonly groupScope: string
  readonly readerGroup: string
  /** How many readers the group has. */
  readonly readers: number
  /** The time that the handler took for `events` and `bytes`, in whole milliseconds. */
  readonly busyMs: number
  readonly events: number
  readonly bytes: number
  /** The part of `busyMs` and `events` that each of up to 64 segments has taken. The id is in decimal. */
  readonly segments?: readonly { readonly id: string; readonly busyMs: number; readonly events: number }[]
  /** The stream took little of the reader's time, so the numbers are rough. They only correct a pace that the group has already. */
  readonly isQuiet?: boolean
}

/** Any node answers these itself, also while the cluster has no controller. Their handlers check rights and audit. */
/* biome-ignore format: one line an RPC */
export interface NodeService extends QueueService {
  /** A single server has no `status`. */
  describeCluster(request: object, call?: CallContext): Promise<{ readonly status?: ClusterStatus }>
  /** For administrators. With `name`, it lists at most that user, who may also ask. */
  listUsers(request: { readonly name?: string | undefined }, call?: CallContext): Promise<UserList>
  changeUsers(request: { readonly change: UserChange }, call?: CallContext): Promise<UserChangeResult>
  /** For administrators. It answers when the purge has ended on all nodes, or after a second. */
  purge(request: PurgeRequest, call?: CallContext): Promise<PurgeState>
  getActivity(request: ActivityQuery, call?: CallContext): Promise<Activity>
  /** The failing background work on a stream, its scope and the whole store, as far as the caller may see it. */
  listFailingTasks(request: StreamName, call?: CallContext): Promise<{ readonly tasks: readonly FailingTask[] }>
  getTopicOfStream(request: StreamName, call?: CallContext): Promise<{ readonly topic?: TopicInfo | undefined }>
  /** The unfinished transactions of a topic that the caller may abort. */
  listKafkaTransactions(request: StreamName, call?: CallContext): Promise<{ readonly transactions: readonly OpenTransaction[] }>
  listKafkaGroups(request: { readonly scope: string }, call?: CallContext): Promise<{ readonly ids: readonly string[] }>
  /** The addresses of a reader group's connected readers, by their names in the group's state. */
  locateReaders(request: GroupName, call?: CallContext): Promise<{ readonly readers: readonly { readonly reader: string; readonly host: string }[] }>
  skipKafkaRecord(request: RecordSkip, call?: CallContext): Promise<{ readonly skipped: boolean }>
  describeKafkaGroup(request: GroupName & { readonly withUnfinished?: boolean }, call?: CallContext): Promise<{ readonly info?: GroupInfo | undefined }>
  createKafkaGroup(request: GroupPosition & { readonly topic: string }, call?: CallContext): Promise<{ readonly created: boolean }>
  /** Without `moved`, there is no such group. */
  resetKafkaGroup(request: GroupPosition, call?: CallContext): Promise<{ readonly moved?: KafkaReset | undefined }>
  deleteKafkaGroup(request: GroupName, call?: CallContext): Promise<{ readonly wasDeleted: boolean }>
}

/* biome-ignore format: one line an RPC */
export interface AdminService extends RegistryService, MirrorService, NodeService {
  /** With `withStreams`, an alias or a set also lists the streams that a call on it can reach, as far as the caller may see them. With `deletedAmong`, the hashes in a position, `streams` are the deleted ones among those. With `newerThan`, the streams in a position, `newMembers` are those of a set whose events are certainly all after it. */
  describeName(request: StreamName & { readonly withStreams?: true; readonly deletedAmong?: readonly string[]; readonly newerThan?: readonly string[] }, call?: CallContext): Promise<{ readonly kind: NameKind; readonly streams?: readonly string[]; readonly newMembers?: readonly string[] }>
  /** Changes only the settings in `policy`, which has the form of `stream.update()`. */
  patchStream(request: StreamName & { readonly policy: object; readonly merge?: boolean | undefined }, call?: CallContext): Promise<UpdateStreamStatus>
  /** Like `truncateStream`, which refuses a sealed stream (pravega.md 77). `cut` has offsets by decimal segment id. */
  truncateSealedStream(request: StreamName & { readonly cut: Readonly<Record<string, number>> }, call?: CallContext): Promise<UpdateStreamStatus>
  pointAlias(request: AliasChange, call?: CallContext): Promise<AliasInfo>
  switchAlias(request: AliasChange, call?: CallContext): Promise<AliasInfo>
  deleteAlias(request: AliasName, call?: CallContext): Promise<{ readonly wasDeleted: boolean }>
  /** Sorted by name. With `alias`, at most that one. */
  listAliases(request: { readonly scope: string; readonly alias?: string }, call?: CallContext): Promise<{ readonly aliases: readonly (AliasInfo & { readonly scope: string })[] }>
  createSet(request: SetRequest, call?: CallContext): Promise<SetChange & { readonly created: boolean }>
  updateSet(request: SetRequest, call?: CallContext): Promise<SetChange>
  deleteSet(request: SetName, call?: CallContext): Promise<object>
  describeSet(request: SetName, call?: CallContext): Promise<SetInfo & SetSettings>
  /** As `scope/set`, sorted. */
  listSets(request: { readonly scope: string }, call?: CallContext): Promise<{ readonly sets: readonly string[] }>
  /** Whether an alias or a set of the group's configuration has led to `stream`, which is `scope/stream`. */
  mayGroupRead(request: { readonly scope: string; readonly readerGroup: string; readonly stream: string }, call?: CallContext): Promise<{ readonly mayRead: boolean }>
  /** Tells auto-scaling how long a reader took for some events. Rejects `invalid-argument` if a number is no positive integer. */
  reportPace(request: PaceReport, call?: CallContext): Promise<object>
  /** Joins or begins the run of `group.process()`. Rejects `conflict` if the group's progress is not in that table. */
  startProcessing(request: ProcessingRequest, call?: CallContext): Promise<ProcessingResponse>
  /** How far `group.process()` has committed each input. Empty if no table has the progress of this generation. */
  getProcessedOffsets(request: ProcessedOffsetsRequest, call?: CallContext): Promise<{ readonly offsets: readonly number[]; readonly windows?: WindowsStatus; readonly stages?: readonly Stage[]; readonly isFed?: boolean; readonly mayBeFed?: boolean }>
  /** Moves the progress of `group.process()` past an event, which fences a step in flight. */
  skipInRun(request: SkipInRunRequest, call?: CallContext): Promise<{ readonly outcome: SkipOutcome }>
  /** Ends the open transactions of all steps in a table, as the table says. It needs no right on their streams. */
  decideSteps(request: DecideStepsRequest, call?: CallContext): Promise<object>
  updateScope(request: { readonly scope: string } & ScopeUpdate, call?: CallContext): Promise<ScopeSettings>
  getScopeUsage(request: { readonly scope: string }, call?: CallContext): Promise<ScopeUsage>
  /** The deleted scopes that still have a quota, sorted. */
  listDeletedScopes(request: object, call?: CallContext): Promise<{ readonly scopes: readonly string[] }>
  /** The epochs and segments from `fromMs` to just before `untilMs`, both in milliseconds since 1970. */
  getEpochSpan(request: StreamName & { readonly fromMs: number; readonly untilMs: number }, call?: CallContext): Promise<EpochSpan>
  /** The final length of a deleted segment in bytes, if it is known. If the stream was deleted too, no event followed the segment. */
  getDeletedLength(request: StreamName & { readonly segmentId: bigint | string }, call?: CallContext): Promise<{ readonly length?: number | undefined }>
  /** The oldest 1,000, oldest first. Kafka's transactions are not among them. */
  listUnfinishedTransactions(request: StreamName, call?: CallContext): Promise<{ readonly transactions: readonly OpenTransaction[] }>
  /** The tables of `store.table()`, in pages like those of Java's key-value tables. */
  listTables(request: { readonly scope: string } & Omit<KVTablesInScopeRequest, 'scope'>, call?: CallContext): Promise<KVTablesInScopeResponse>
  /** `store.token()` with a prefix, which is never resolved as an alias or a set. */
  createPrefixToken(request: { readonly scope: string; readonly prefix: string; readonly permission: 'read' | 'write'; readonly ttlMs: number }, call?: CallContext): Promise<{ readonly token: string }>
  /** See `store.token()`. */
  createStreamToken(request: StreamName & { readonly permission: 'read' | 'write'; readonly ttlMs: number }, call?: CallContext): Promise<{ readonly token: string }>
}

export type AdminRpcName = keyof AdminService
