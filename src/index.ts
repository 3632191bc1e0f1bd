/** The public API: `open` a store in a directory, or `connect` to a server. */
export type { ClientTls, ServerTls } from './base/host.ts'
export { codecs } from './client/codecs.ts'
export { connect, type ConnectOptions } from './client/connect.ts'
export type { StreamCut } from './client/metadata/cuts.ts'
export type { Position, Time } from './client/read/positions.ts'
export type { Diagnostic } from './client/diagnostics.ts'
export { type ErrorCode, isMillraceError, MillraceError, type ValueIssue } from './client/errors.ts'
export type { WriteOptions } from './client/write/event-pusher.ts'
export type { Event, StreamEvent } from './client/read/events.ts'
export type { EventHeaders, EventOptions } from './client/events/event-metadata.ts'
export type { Checkpoint } from './client/group/checkpoint.ts'
export type { ScheduleOptions } from './client/schedule/schedule.ts'
export type { IngestOptions } from './client/ingest/ingest.ts'
export type { Step, StepOutput } from './client/steps/step.ts'
export type { UncountedEvents } from './protocol/admin/resource-views.ts'
export type { CalendarWindowsOptions, Uncounted, Window, WindowsOptions } from './client/windows/types.ts'
export type { ProcessOptions } from './client/process/types.ts'
export type { ConsumeOptions } from './client/group/consume.ts'
export type { HandlerEvent } from './client/time-limit.ts'
export type {
  Job,
  JobInfo,
  Queue,
  QueueConsumeOptions,
  QueueInfo,
  QueueOptions,
  ReceiveOptions,
  RedriveCounts,
  RedriveOptions,
} from './client/queue/types.ts'
export type { SkipOptions } from './client/group/unfinished.ts'
export type { Lag } from './client/group/lag.ts'
export type { Group, GroupOptions, GroupReadOptions, GroupSegmentsOptions } from './client/group-handle.ts'
export type { GroupSegment } from './client/group/handout.ts'
export type { Guarantee, Retention, Scaling, StreamPolicy, Tiering } from './client/metadata/policy.ts'
export type { ExpiryObstacle, Validation } from './protocol/admin/policy.ts'
export type { PolicyPatch } from './client/metadata/policy-patch.ts'
export type {
  GroupReader,
  Reader,
  ReadOptions,
  SegmentPart,
  StreamReader,
  TombstonesOption,
} from './client/read/reader.ts'
export type { SegmentInfo, SegmentsOptions } from './client/parts/segments.ts'
export type { Closeable } from './client/context.ts'
export type { ScaleTo } from './client/scaling/plan.ts'
export type {
  StandardSchemaIssue,
  StandardSchemaProps,
  StandardSchemaResult,
  StandardSchemaV1,
} from './client/schema.ts'
export { idOfName, nameFor } from './client/name-for.ts'
export { registryCodec, type RegistryCodecOptions } from './client/registry/codec.ts'
export type { SchemaSource, Subject } from './client/registry/subject.ts'
export type { CompatibilityLevel } from './protocol/controller/registry.ts'
export type { SchemaProblem, SchemaReference, SchemaType, SchemaVersion } from './protocol/admin/schemas.ts'
export type { Scope } from './client/scope.ts'
export type {
  ExceededLimit,
  Quota,
  ScopeSettings,
  ScopeUpdate,
  ScopeUsage,
  SoftLimit,
} from './protocol/admin/tenants.ts'
export type { SetChangeOptions, SetOptions, StreamSet } from './client/set/set.ts'
export type {
  SetChange,
  SetInfo,
  SetPatch,
  SetPolicy,
  SetSettings,
  SetUpdate,
} from './protocol/admin/sets.ts'
export type { State, StateOptions } from './client/state-handle.ts'
export type { Credentials, CredentialsSource } from './client/wire/credentials.ts'
export type { Wait } from './client/wire/segment-calls.ts'
export type { EngineStats, ListOptions, Store, StoreStats } from './client/store.ts'
export type { Alias, AliasOptions } from './client/metadata/alias.ts'
export type { AliasInfo } from './protocol/admin/aliases.ts'
export type { Mirror, MirrorOptions, Site } from './client/metadata/mirror.ts'
export type {
  MirrorStatus,
  PromoteOptions,
  Promotion,
  Rejoining,
  RejoinOptions,
  SiteInfo,
  SiteSettings,
} from './protocol/admin/mirrors.ts'
export type { StreamInfo, Tiers } from './client/metadata/info.ts'
export type { Stream, StreamOptions } from './client/stream.ts'
export type { EntriesOptions, Entry, Table, TableOptions } from './client/table-handle.ts'
export type { TokenOptions } from './client/token.ts'
export type { Topology, TopologySegment } from './client/metadata/topology.ts'
export type { KeyRange } from './protocol/key-range.ts'
export type { Transaction, TransactionOptions } from './client/transaction/transaction.ts'
export type { TransactionStatus } from './client/transaction/calls.ts'
export type { Codec, CodecContext, Json } from './client/values.ts'
export type { Latency, ReaderStats, WriterStats } from './client/stats.ts'
export type { Writer } from './client/write/writer.ts'
export type { S3Settings } from './base/object-store.ts'
export { type ListenOptions, open, type OpenOptions, type OpenStore } from './open.ts'
