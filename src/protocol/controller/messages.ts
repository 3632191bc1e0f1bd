/**
 * The controller's messages as plain objects, with the names and fields of Controller.proto (Pravega 0.13). Callers inside the
 * process use them without loading protobuf; `grpc-messages.ts` converts them for gRPC.
 *
 * - An int64 is a bigint, because clients use the whole range (Long.MAX_VALUE for "never"). Only offsets are numbers; the
 *   receiver refuses one beyond 2^53.
 * - A field is optional only if its absence has a meaning.
 * - A constant that has the name of a message holds the values of that message's status.
 */
import type { DecidedBy, OutputIdentity } from '../steps.ts'

type ValueOf<T> = T[keyof T]

/**
 * Offsets by segment id (`epoch << 32 | number`); -1 for a segment that was read to its end. Pravega's controller also gives it to a segment
 * that waits for its predecessors (pravega.md 82), so cuts are compared by `frontierOf` only.
 */
export type CutMap = ReadonlyMap<bigint, number>

// Names and addresses

export const AccessOperation = { UNSPECIFIED: 0, NONE: 1, ANY: 2, READ: 3, WRITE: 4, READ_WRITE: 5 } as const

export interface ScopeInfo {
  readonly scope: string
}

export interface StreamInfo {
  readonly scope: string
  readonly stream: string
  readonly accessOperation?: ValueOf<typeof AccessOperation> | undefined
}

export interface SegmentId {
  readonly streamInfo: StreamInfo
  readonly segmentId: bigint
}

/** Keys from `minKey` up to, but not including, `maxKey`. */
export interface SegmentRange {
  readonly segmentId: SegmentId
  readonly minKey: number
  readonly maxKey: number
  /** Ours: the kind of the stream. Absent for a plain one. */
  readonly kind?: 'metadata' | 'topic' | undefined
  /** Ours: the partition whose home this segment is, in a topic. */
  readonly partition?: number | undefined
  /** Ours: the stream's setting. */
  readonly expireAfterMs?: number | undefined
  /** Ours, only with `CREATE_IF_MISSING`: what `getURI` would answer. */
  readonly uri?: NodeUri | undefined
}

export interface SegmentRanges {
  readonly segmentRanges: readonly SegmentRange[]
  readonly delegationToken: string
  /** Only from `getEpochSegments`. Millrace's addition to Pravega's protocol. */
  readonly epochInfo?: EpochInfo | undefined
}

/** Why and when an epoch began. */
export interface EpochInfo {
  /** Unix time in milliseconds. */
  readonly startedAtMs: bigint
  /** `created`, `manual`, `load`, `policy` or `commit`. */
  readonly cause: string
  /** Human-readable; may be empty. */
  readonly detail: string
}

export interface NodeUri {
  readonly endpoint: string
  readonly port: number
  /** Millrace only: the public id of the store that a segment store must belong to (wire/hello.ts). Empty if unknown. */
  readonly storeId?: string
}

export interface ContinuationToken {
  readonly token: string
}

export interface ExistsResponse {
  readonly exists: boolean
}

export interface DelegationToken {
  readonly delegationToken: string
}

export type ServerRequest = Readonly<Record<string, never>>

export interface ServerResponse {
  readonly nodeURI: readonly NodeUri[]
}

// Streams

export const ScaleType = {
  FIXED_NUM_SEGMENTS: 0,
  BY_RATE_IN_KBYTES_PER_SEC: 1,
  BY_RATE_IN_EVENTS_PER_SEC: 2,
} as const

export interface ScalingPolicy {
  readonly scaleType: ValueOf<typeof ScaleType>
  readonly targetRate: number
  readonly scaleFactor: number
  readonly minNumSegments: number
}

export const RetentionType = { UNKNOWN: 0, TIME: 1, SIZE: 2 } as const

/** The numbers are milliseconds for TIME, bytes for SIZE. */
export interface RetentionPolicy {
  readonly retentionType: ValueOf<typeof RetentionType>
  readonly retentionParam: bigint
  readonly retentionMax: bigint
  /** Only with TIME: a limit by size that also applies. Millrace's addition to Pravega's protocol. */
  readonly sizeLimit?: SizeLimit | undefined
}

export type SizeLimit = Pick<RetentionPolicy, 'retentionParam' | 'retentionMax'>

/** Millrace's addition to Pravega's protocol. An absent field has the server's default. */
export interface TieringPolicy {
  /** Or `NEVER`. */
  readonly archiveAfterMs?: bigint | undefined
  readonly keepLocalMs?: bigint | undefined
}

export interface Tags {
  readonly tag: readonly string[]
}

export interface StreamConfig {
  readonly streamInfo: StreamInfo
  readonly scalingPolicy: ScalingPolicy
  readonly retentionPolicy?: RetentionPolicy | undefined
  readonly tags?: Tags | undefined
  readonly timestampAggregationTimeout: bigint
  readonly rolloverSizeBytes: bigint
  /** An update without it keeps the stream's policy, and an empty one restores the defaults. */
  readonly tiering?: TieringPolicy | undefined
  /** Only in responses, and only from a Millrace server with an archive. */
  readonly hasArchive?: boolean | undefined
  /** Ours, only in responses: set if the topic has or had `compact`, so its segments cannot be read as bytes. */
  readonly wasCompacted?: boolean | undefined
  /** Ours, only in responses: set if the stream is a mirror. */
  readonly isMirror?: boolean | undefined
  /** Ours, only in `createStream`: the server's default retention does not apply. */
  readonly hasUnlimitedRetention?: boolean | undefined
  /** For each segment. An update without it keeps the stream's guarantee, and 0 removes it. */
  readonly guaranteedBytesPerSecond?: bigint | undefined
  /** A `Validation`. An update without it keeps the stream's setting. Responses omit `off`. */
  readonly validate?: string | undefined
  /** An update without it keeps the stream's setting. Responses omit false. */
  readonly isProtected?: boolean | undefined
  /** An update without it keeps the stream's setting, and 0 removes it. */
  readonly expireAfterMs?: bigint | undefined
  /** Ours: how long an idempotency key holds. An update without it keeps the setting, and 0 restores the default. */
  readonly idempotencyMs?: bigint | undefined
  /** Only in responses: an `ExpiryObstacle`. */
  readonly expiryBlockedBy?: string | undefined
  /** Only in responses: the queue that holds back retention or expiry. */
  readonly heldByQueue?: string | undefined
  /** Only in responses: the `problems` of `stream.info()` for this caller, one in each line. */
  readonly problems?: string | undefined
  /** Only in responses: the lowest keys of a stream's partitions, once no segment may span two. */
  readonly borders?: readonly number[] | undefined
  /** Only in responses to `WITH_WATERMARK`: the lower bound of the last watermark, and the writer that the next one waits for. */
  readonly watermark?: bigint | undefined
  readonly watermarkWriter?: string | undefined
  /** Only in responses. See `StreamRecord.dottedBelow`. */
  readonly dottedBelow?: number | undefined
  /** Only in responses. See `StreamRecord.hasSteps`. */
  readonly hasSteps?: boolean | undefined
  /** Only in responses. See `Continues.epochs`. */
  readonly earlierEpochs?: bigint | undefined
  /** Only in responses: the age at which the server aborts a transaction, even if its lease is renewed. */
  readonly transactionLifetimeMs?: bigint | undefined
  /** Only in responses. */
  readonly createdAtMs?: bigint | undefined
  /** Only in responses: the time of the last write to the segments that truncations have deleted. */
  readonly truncatedWriteMs?: bigint | undefined
  /** A `StreamKind`. Absent for a plain stream. `updateStream` ignores it. */
  readonly kind?: string | undefined
  /** Only in `createStream`: without `kind`, the stream gets the server's default kind. Pravega's server ignores it. */
  readonly hasDefaultKind?: boolean | undefined
  /** Only for the kind `metadata`. An update without it keeps the setting. */
  readonly exposeEnvelopes?: boolean | undefined
  /** Only for a topic. `updateStream` ignores it. */
  readonly compact?: boolean | undefined
  /** See `StreamPolicy`. `updateStream` ignores both. */
  readonly keysOnlyRoute?: boolean | undefined
  readonly allowKafkaStreams?: boolean | undefined
  /** Only in responses: set once Kafka's producers can write to the stream, whatever its kind. */
  readonly hasPartitions?: boolean | undefined
}

export const CreateStreamStatus = {
  SUCCESS: 0,
  FAILURE: 1,
  STREAM_EXISTS: 2,
  SCOPE_NOT_FOUND: 3,
  INVALID_STREAM_NAME: 4,
} as const
export interface CreateStreamStatus {
  readonly status: ValueOf<typeof CreateStreamStatus>
}

export const UpdateStreamStatus = {
  SUCCESS: 0,
  FAILURE: 1,
  STREAM_NOT_FOUND: 2,
  SCOPE_NOT_FOUND: 3,
  STREAM_SEALED: 4,
} as const
export interface UpdateStreamStatus {
  readonly status: ValueOf<typeof UpdateStreamStatus>
}

export const DeleteStreamStatus = {
  SUCCESS: 0,
  FAILURE: 1,
  STREAM_NOT_FOUND: 2,
  STREAM_NOT_SEALED: 3,
} as const
export interface DeleteStreamStatus {
  readonly status: ValueOf<typeof DeleteStreamStatus>
}

export interface StreamCut {
  readonly streamInfo: StreamInfo
  readonly cut: CutMap
}

/** An empty `from` means the head of the stream, an empty `to` the tail. */
export interface StreamCutRange {
  readonly streamInfo: StreamInfo
  readonly from: CutMap
  readonly to: CutMap
}

export interface StreamCutRangeResponse {
  readonly segments: readonly SegmentId[]
  readonly delegationToken: string
}

export interface ValidityResponse {
  readonly response: boolean
}

export interface GetSegmentsRequest {
  readonly streamInfo: StreamInfo
  readonly timestamp: bigint
}

export interface SegmentLocation {
  readonly segmentId: SegmentId
  readonly offset: number
}

export interface SegmentsAtTime {
  readonly segments: readonly SegmentLocation[]
  readonly delegationToken: string
}

export interface EpochRequest {
  readonly streamInfo: StreamInfo
  readonly epoch: number
}

/** `value` holds the ids of all predecessors of `segment`. */
export interface SuccessorEntry {
  readonly segment: SegmentRange
  readonly value: readonly bigint[]
}

export interface SuccessorResponse {
  readonly segments: readonly SuccessorEntry[]
  readonly delegationToken: string
}

// Scaling

export interface KeyRangeEntry {
  readonly start: number
  readonly end: number
}

export interface ScaleRequest {
  readonly streamInfo: StreamInfo
  readonly sealedSegments: readonly bigint[]
  readonly newKeyRanges: readonly KeyRangeEntry[]
  readonly scaleTimestamp: bigint
}

export const ScaleResponse = { STARTED: 0, FAILURE: 1, PRECONDITION_FAILED: 2 } as const
export interface ScaleResponse {
  readonly status: ValueOf<typeof ScaleResponse>
  readonly segments: readonly SegmentRange[]
  readonly epoch: number
}

export const ScaleStatusResponse = {
  IN_PROGRESS: 0,
  SUCCESS: 1,
  INVALID_INPUT: 2,
  INTERNAL_ERROR: 3,
} as const
export interface ScaleStatusResponse {
  readonly status: ValueOf<typeof ScaleStatusResponse>
}

// Transactions

export interface TxnId {
  readonly highBits: bigint
  readonly lowBits: bigint
}

export interface CreateTxnRequest {
  readonly streamInfo: StreamInfo
  readonly lease: bigint
  readonly scaleGracePeriod: bigint
  /** Of all transactions of the stream with this key, at most one commits. Millrace's addition to Pravega's protocol. */
  readonly idempotency?: Idempotency | undefined
  /** The keys of other writes that share the transaction. A server that takes them answers with `keyStates`. */
  readonly moreKeys?: readonly Idempotency[] | undefined
  /** For the outputs of `group.process()`. Also Millrace's addition. */
  readonly decidedBy?: DecidedBy | undefined
}

export interface Idempotency {
  readonly key: string
  /** Identifies the events, so that a key that is reused for others can be refused. */
  readonly digest: string
}

/** What a transaction with the same key and digest has reached, or `conflict` if the key came with another digest. */
export type UsedKey = 'committing' | 'committed' | 'conflict'

export type KeyState = 'unused' | UsedKey

export interface CreateTxnResponse {
  readonly txnId: TxnId
  readonly activeSegments: readonly SegmentRange[]
  readonly delegationToken: string
  /** For a request with `idempotency`. Only `unused` comes with a transaction. Missing or empty from other servers. */
  readonly keyState?: KeyState | '' | undefined
  /** Of the first key and each of `moreKeys`. A transaction has the unused ones. Without this, it has only the first. */
  readonly keyStates?: readonly KeyState[] | undefined
  /** Whether later writes with a key may send `keyed-append` to the active segments. */
  readonly takesKeyedAppends?: boolean | undefined
  /** How long the stream keeps a key. It comes with `takesKeyedAppends`. */
  readonly keysKeptMs?: number | undefined
  /** For a request with `decidedBy`. Missing from Pravega's server. */
  readonly output?: OutputIdentity | undefined
}

export interface TxnRequest {
  readonly streamInfo: StreamInfo
  readonly txnId: TxnId
  readonly writerId: string
  readonly timestamp: bigint
}

export const TxnStatus = { SUCCESS: 0, FAILURE: 1, STREAM_NOT_FOUND: 2, TRANSACTION_NOT_FOUND: 3 } as const
export interface TxnStatus {
  readonly status: ValueOf<typeof TxnStatus>
}

export interface PingTxnRequest {
  readonly streamInfo: StreamInfo
  readonly txnId: TxnId
  readonly lease: bigint
  /** The first phase of a two-phase commit. From now on, no seal, switch or planned promotion aborts it. */
  readonly prepare?: boolean | undefined
}

export const PingTxnStatus = {
  OK: 0,
  LEASE_TOO_LARGE: 1,
  MAX_EXECUTION_TIME_EXCEEDED: 2,
  SCALE_GRACE_TIME_EXCEEDED: 3,
  DISCONNECTED: 4,
  COMMITTED: 5,
  ABORTED: 6,
  UNKNOWN: 7,
} as const
export interface PingTxnStatus {
  readonly status: ValueOf<typeof PingTxnStatus>
}

export const TxnState = {
  UNKNOWN: 0,
  OPEN: 1,
  COMMITTING: 2,
  COMMITTED: 3,
  ABORTING: 4,
  ABORTED: 5,
} as const
export interface TxnState {
  readonly state: ValueOf<typeof TxnState>
}

export interface ListCompletedTxnRequest {
  readonly streamInfo: StreamInfo
}

export const TxnResponse = { COMMITTED: 0, ABORTED: 1 } as const
export interface TxnResponse {
  readonly txnId: TxnId
  readonly status: ValueOf<typeof TxnResponse>
}

export interface ListCompletedTxnResponse {
  readonly response: readonly TxnResponse[]
}

// Scopes

export const CreateScopeStatus = { SUCCESS: 0, FAILURE: 1, SCOPE_EXISTS: 2, INVALID_SCOPE_NAME: 3 } as const
export interface CreateScopeStatus {
  readonly status: ValueOf<typeof CreateScopeStatus>
}

export const DeleteScopeStatus = { SUCCESS: 0, FAILURE: 1, SCOPE_NOT_FOUND: 2, SCOPE_NOT_EMPTY: 3 } as const
export interface DeleteScopeStatus {
  readonly status: ValueOf<typeof DeleteScopeStatus>
}

export interface ScopesRequest {
  readonly continuationToken?: ContinuationToken | undefined
}

export interface ScopesResponse {
  readonly scopes: readonly string[]
  readonly continuationToken?: ContinuationToken | undefined
}

export interface StreamsInScopeRequest {
  readonly scope: ScopeInfo
  readonly continuationToken?: ContinuationToken | undefined
}

export interface StreamsInScopeWithTagRequest {
  readonly scope: ScopeInfo
  readonly tag: string
  readonly continuationToken?: ContinuationToken | undefined
}

export const ListInScopeStatus = { SUCCESS: 0, FAILURE: 1, SCOPE_NOT_FOUND: 2 } as const

export interface StreamsInScopeResponse {
  readonly streams: readonly StreamInfo[]
  readonly continuationToken?: ContinuationToken | undefined
  readonly status: ValueOf<typeof ListInScopeStatus>
}

// Timestamps of writers

export interface RemoveWriterRequest {
  readonly writer: string
  readonly stream: StreamInfo
}

export const RemoveWriterResponse = {
  SUCCESS: 0,
  UNKNOWN_WRITER: 1,
  STREAM_DOES_NOT_EXIST: 2,
  INTERNAL_ERROR: 3,
} as const
export interface RemoveWriterResponse {
  readonly result: ValueOf<typeof RemoveWriterResponse>
}

export interface TimestampFromWriter {
  readonly writer: string
  readonly position: StreamCut
  readonly timestamp: bigint
}

export const TimestampResponse = {
  SUCCESS: 0,
  INVALID_TIME: 1,
  INVALID_POSITION: 2,
  INTERNAL_ERROR: 3,
} as const
export interface TimestampResponse {
  readonly result: ValueOf<typeof TimestampResponse>
}

// Key-value tables

export interface KeyValueTableInfo {
  readonly scope: string
  readonly kvtName: string
}

export interface KeyValueTableConfig {
  readonly scope: string
  readonly kvtName: string
  readonly partitionCount: number
  readonly primaryKeyLength: number
  readonly secondaryKeyLength: number
  readonly rolloverSizeBytes: bigint
}

export const KeyValueTableConfigResponse = { SUCCESS: 0, FAILURE: 1, TABLE_NOT_FOUND: 2 } as const
export interface KeyValueTableConfigResponse {
  readonly config?: KeyValueTableConfig | undefined
  readonly status: ValueOf<typeof KeyValueTableConfigResponse>
}

export const CreateKeyValueTableStatus = {
  SUCCESS: 0,
  FAILURE: 1,
  TABLE_EXISTS: 2,
  SCOPE_NOT_FOUND: 3,
  INVALID_TABLE_NAME: 4,
} as const
export interface CreateKeyValueTableStatus {
  readonly status: ValueOf<typeof CreateKeyValueTableStatus>
}

export const DeleteKVTableStatus = { SUCCESS: 0, FAILURE: 1, TABLE_NOT_FOUND: 2 } as const
export interface DeleteKVTableStatus {
  readonly status: ValueOf<typeof DeleteKVTableStatus>
}

export interface KVTablesInScopeRequest {
  readonly scope: ScopeInfo
  readonly continuationToken?: ContinuationToken | undefined
}

export interface KVTablesInScopeResponse {
  readonly kvtables: readonly KeyValueTableInfo[]
  readonly continuationToken?: ContinuationToken | undefined
  readonly status: ValueOf<typeof ListInScopeStatus>
}

// Reader groups

/** Whether retention keeps what the group has not read, and if so, whether the user or the reader reports its progress. */
export const GroupRetention = { NONE: 0, MANUAL: 1, AUTOMATIC: 2 } as const

export interface ReaderGroupInfo {
  readonly scope: string
  readonly readerGroup: string
  readonly readerGroupId: string
  readonly generation: bigint
}

export interface ReaderGroupConfiguration {
  readonly scope: string
  readonly readerGroupName: string
  readonly groupRefreshTimeMillis: bigint
  readonly automaticCheckpointIntervalMillis: bigint
  readonly maxOutstandingCheckpointRequest: number
  readonly retentionType: number
  readonly generation: bigint
  readonly readerGroupId: string
  readonly startingStreamCuts: readonly StreamCut[]
  readonly endingStreamCuts: readonly StreamCut[]
  readonly rolloverSizeBytes: bigint
}

export const CreateReaderGroupResponse = {
  SUCCESS: 0,
  FAILURE: 1,
  SCOPE_NOT_FOUND: 2,
  INVALID_RG_NAME: 3,
} as const
export interface CreateReaderGroupResponse {
  readonly status: ValueOf<typeof CreateReaderGroupResponse>
  readonly config?: ReaderGroupConfiguration | undefined
}

export const ReaderGroupConfigResponse = { SUCCESS: 0, FAILURE: 1, RG_NOT_FOUND: 2 } as const
export interface ReaderGroupConfigResponse {
  readonly config?: ReaderGroupConfiguration | undefined
  readonly status: ValueOf<typeof ReaderGroupConfigResponse>
}

export const UpdateReaderGroupResponse = {
  SUCCESS: 0,
  FAILURE: 1,
  RG_NOT_FOUND: 2,
  INVALID_CONFIG: 3,
} as const
export interface UpdateReaderGroupResponse {
  readonly status: ValueOf<typeof UpdateReaderGroupResponse>
  readonly generation: bigint
}

export const DeleteReaderGroupStatus = { SUCCESS: 0, FAILURE: 1, RG_NOT_FOUND: 2 } as const
export interface DeleteReaderGroupStatus {
  readonly status: ValueOf<typeof DeleteReaderGroupStatus>
}

export const SubscribersResponse = { SUCCESS: 0, FAILURE: 1, STREAM_NOT_FOUND: 2 } as const
export interface SubscribersResponse {
  readonly subscribers: readonly string[]
  readonly status: ValueOf<typeof SubscribersResponse>
}

export interface SubscriberStreamCut {
  readonly subscriber: string
  readonly generation: bigint
  readonly readerGroupId: string
  readonly streamCut: StreamCut
}

export const UpdateSubscriberStatus = {
  SUCCESS: 0,
  FAILURE: 1,
  STREAM_NOT_FOUND: 2,
  SUBSCRIBER_NOT_FOUND: 3,
  STREAM_CUT_NOT_VALID: 4,
  GENERATION_MISMATCH: 5,
} as const
export interface UpdateSubscriberStatus {
  readonly status: ValueOf<typeof UpdateSubscriberStatus>
}
