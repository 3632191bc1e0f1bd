/**
 * The controller as its callers see it: the 46 RPCs of Pravega 0.13's ControllerService, over any transport (a call in the
 * process, `Host.network` or gRPC). Failures that Pravega's clients handle are a status in the response; all others
 * throw a `ControllerError`. Millrace's own calls are in `admin.ts`.
 */
import { ADMIN_CHANGES, ADMIN_RPC_NAMES, type AdminRpcName, type AdminService } from './admin.ts'
import type { CallContext } from './call-context.ts'
import type * as m from './messages.ts'
import type { Address } from '../../base/host.ts'
import type { Identity } from '../access/identity.ts'

export type { CallContext }

/* biome-ignore format: one line an RPC */
export interface ControllerService extends AdminService {
  getControllerServerList(request: m.ServerRequest, call?: CallContext): Promise<m.ServerResponse>
  createStream(request: m.StreamConfig, call?: CallContext): Promise<m.CreateStreamStatus>
  updateStream(request: m.StreamConfig, call?: CallContext): Promise<m.UpdateStreamStatus>
  truncateStream(request: m.StreamCut, call?: CallContext): Promise<m.UpdateStreamStatus>
  sealStream(request: m.StreamInfo, call?: CallContext): Promise<m.UpdateStreamStatus>
  deleteStream(request: m.StreamInfo, call?: CallContext): Promise<m.DeleteStreamStatus>
  /** Sorted by key; empty when the stream is sealed. */
  getCurrentSegments(request: m.StreamInfo, call?: CallContext): Promise<m.SegmentRanges>
  getEpochSegments(request: m.EpochRequest, call?: CallContext): Promise<m.SegmentRanges>
  /** The head of the stream: the timestamp has no effect, as in Pravega. */
  getSegments(request: m.GetSegmentsRequest, call?: CallContext): Promise<m.SegmentsAtTime>
  getSegmentsImmediatlyFollowing(request: m.SegmentId, call?: CallContext): Promise<m.SuccessorResponse>
  getSegmentsImmediatelyFollowing(request: m.SegmentId, call?: CallContext): Promise<m.SuccessorResponse>
  getSegmentsBetween(request: m.StreamCutRange, call?: CallContext): Promise<m.StreamCutRangeResponse>
  scale(request: m.ScaleRequest, call?: CallContext): Promise<m.ScaleResponse>
  checkScale(request: m.EpochRequest, call?: CallContext): Promise<m.ScaleStatusResponse>
  /** The address of a segment, computed from its name: it need not exist (pravega.md 30). */
  getURI(request: m.SegmentId, call?: CallContext): Promise<m.NodeUri>
  isSegmentValid(request: m.SegmentId, call?: CallContext): Promise<m.ValidityResponse>
  isStreamCutValid(request: m.StreamCut, call?: CallContext): Promise<m.ValidityResponse>
  createTransaction(request: m.CreateTxnRequest, call?: CallContext): Promise<m.CreateTxnResponse>
  commitTransaction(request: m.TxnRequest, call?: CallContext): Promise<m.TxnStatus>
  abortTransaction(request: m.TxnRequest, call?: CallContext): Promise<m.TxnStatus>
  pingTransaction(request: m.PingTxnRequest, call?: CallContext): Promise<m.PingTxnStatus>
  checkTransactionState(request: m.TxnRequest, call?: CallContext): Promise<m.TxnState>
  listCompletedTransactions(request: m.ListCompletedTxnRequest, call?: CallContext): Promise<m.ListCompletedTxnResponse>
  createScope(request: m.ScopeInfo, call?: CallContext): Promise<m.CreateScopeStatus>
  listScopes(request: m.ScopesRequest, call?: CallContext): Promise<m.ScopesResponse>
  checkScopeExists(request: m.ScopeInfo, call?: CallContext): Promise<m.ExistsResponse>
  checkStreamExists(request: m.StreamInfo, call?: CallContext): Promise<m.ExistsResponse>
  /** Internal streams are listed, too. Only an empty page is the last one (pravega.md 40). */
  listStreamsInScope(request: m.StreamsInScopeRequest, call?: CallContext): Promise<m.StreamsInScopeResponse>
  deleteScope(request: m.ScopeInfo, call?: CallContext): Promise<m.DeleteScopeStatus>
  deleteScopeRecursive(request: m.ScopeInfo, call?: CallContext): Promise<m.DeleteScopeStatus>
  getDelegationToken(request: m.StreamInfo, call?: CallContext): Promise<m.DelegationToken>
  removeWriter(request: m.RemoveWriterRequest, call?: CallContext): Promise<m.RemoveWriterResponse>
  noteTimestampFromWriter(request: m.TimestampFromWriter, call?: CallContext): Promise<m.TimestampResponse>
  createKeyValueTable(request: m.KeyValueTableConfig, call?: CallContext): Promise<m.CreateKeyValueTableStatus>
  getCurrentSegmentsKeyValueTable(request: m.KeyValueTableInfo, call?: CallContext): Promise<m.SegmentRanges>
  listKeyValueTablesInScope(request: m.KVTablesInScopeRequest, call?: CallContext): Promise<m.KVTablesInScopeResponse>
  getKeyValueTableConfiguration(request: m.KeyValueTableInfo, call?: CallContext): Promise<m.KeyValueTableConfigResponse>
  deleteKeyValueTable(request: m.KeyValueTableInfo, call?: CallContext): Promise<m.DeleteKVTableStatus>
  listSubscribers(request: m.StreamInfo, call?: CallContext): Promise<m.SubscribersResponse>
  updateSubscriberStreamCut(request: m.SubscriberStreamCut, call?: CallContext): Promise<m.UpdateSubscriberStatus>
  createReaderGroup(request: m.ReaderGroupConfiguration, call?: CallContext): Promise<m.CreateReaderGroupResponse>
  getReaderGroupConfig(request: m.ReaderGroupInfo, call?: CallContext): Promise<m.ReaderGroupConfigResponse>
  deleteReaderGroup(request: m.ReaderGroupInfo, call?: CallContext): Promise<m.DeleteReaderGroupStatus>
  updateReaderGroup(request: m.ReaderGroupConfiguration, call?: CallContext): Promise<m.UpdateReaderGroupResponse>
  getStreamConfiguration(request: m.StreamInfo, call?: CallContext): Promise<m.StreamConfig>
  listStreamsInScopeForTag(request: m.StreamsInScopeWithTagRequest, call?: CallContext): Promise<m.StreamsInScopeResponse>
}

/** A controller at the other end of a connection. `close` rejects pending calls with `unavailable`. */
export interface ControllerClient extends ControllerService {
  close(): Promise<void>
}

export type RpcName = keyof ControllerService

export type PravegaRpcName = Exclude<RpcName, AdminRpcName>

/**
 * Metadata key for an idempotency id, shared by all attempts of one call. The controller replays its first response
 * until it restarts or thousands of other calls evict the entry, so calls must still be safe to retry. Pravega's
 * clients send none.
 */
export const CALL_ID = 'millrace-call-id'

/**
 * Calls that do harm if a timed-out attempt arrives late, or if a retry follows another client's change. Transaction
 * calls are safe, because each names the only transaction that it can change.
 */
export const NON_IDEMPOTENT: ReadonlySet<RpcName> = new Set<RpcName>([
  'createScope',
  'createStream',
  'updateStream',
  'truncateStream',
  'scale',
  'sealStream',
  'deleteStream',
  'createReaderGroup',
  'updateReaderGroup',
  'deleteReaderGroup',
  'createKeyValueTable',
  'deleteKeyValueTable',
  'commitTransaction',
  ...ADMIN_RPC_NAMES.filter((rpc) => ADMIN_CHANGES.has(rpc)),
])

/**
 * Metadata key that pins a call to one incarnation of a stream, by the number of one of its segments. The request has
 * only the stream's name, which a new stream may have taken by the time it arrives. That stream has higher segment
 * numbers. Requests that name segments do not need this, and Pravega's clients never send it.
 */
export const SEGMENT_NUMBER = 'millrace-segment-number'

/** Metadata key: if the requested epoch is forgotten, `getEpochSegments` returns the oldest known one. */
export const OR_FIRST_KNOWN = 'millrace-or-first-known'

/** Metadata key: `getEpochSegments` returns only a `span`. The value is `FROM_MS UNTIL_MS`. gRPC does not carry the result. */
export const EPOCH_SPAN = 'millrace-epoch-span'

/** Metadata key: `listCompletedTransactions` returns only `unfinished`. gRPC does not carry the result. */
export const UNFINISHED = 'millrace-unfinished'

/**
 * Metadata key: `updateStream` ignores the request's scaling policy, and keeps the stream's policy and segments.
 * Pravega's controller and clients do not know this key.
 */
export const KEEPS_SCALING = 'millrace-keeps-scaling'

/**
 * The same for retention. Writing back a stale policy could delete events that another client has chosen to keep. With
 * `createStream`, the server's default retention does not apply.
 */
export const KEEPS_RETENTION = 'millrace-keeps-retention'

/** Metadata key: `listKeyValueTablesInScope` lists the tables of `store.table()` instead of Java's. */
export const CLIENT_TABLES = 'millrace-client-tables'

/** Metadata key: `getDelegationToken` returns a token of `store.token()`. The value is `PERMISSION TTL_MS`. */
export const STREAM_TOKEN = 'millrace-stream-token'

/** Metadata key for `Basic` or `Bearer` credentials. The transport authenticates them and does not pass them on. */
export const AUTHORIZATION = 'authorization'

/** `peer` is the common name of the client certificate, with mTLS. `signal` aborts when the caller disconnects. */
export type Identify = (
  authorization: string | undefined,
  from: Address | undefined,
  peer?: string,
  signal?: AbortSignal,
) => Promise<Identity | undefined>

/**
 * Decides on a caller without credentials, before its request is read. Returns the identity to authorize the call with,
 * or undefined for a public call. Otherwise throws an `unauthenticated` `ControllerError`.
 */
export type Admit = (rpc: RpcName, caller: CallContext) => Identity | undefined

export type ControllerErrorCode =
  | 'cancelled'
  | 'unknown'
  | 'invalid-argument'
  | 'deadline-exceeded'
  | 'not-found'
  | 'already-exists'
  | 'permission-denied'
  | 'resource-exhausted'
  | 'failed-precondition'
  | 'aborted'
  | 'out-of-range'
  | 'unimplemented'
  | 'internal'
  | 'unavailable'
  | 'data-loss'
  | 'unauthenticated'

/** Transient errors: a retry may succeed. */
export const RETRYABLE_CODES: ReadonlySet<ControllerErrorCode> = new Set<ControllerErrorCode>([
  'unknown',
  'deadline-exceeded',
  'failed-precondition',
  'aborted',
  'internal',
])

/**
 * A call failed without a response. The codes are those of gRPC. Choose them with care (pravega.md 38): Java's client never
 * retries `not-found`, `already-exists`, `invalid-argument`, `out-of-range`, `permission-denied`, `unauthenticated` and
 * `unimplemented`, but retries all others for minutes.
 */
export class ControllerError extends Error {
  override readonly name = 'ControllerError'
  readonly code: ControllerErrorCode

  constructor(code: ControllerErrorCode, message: string, options?: { cause?: unknown }) {
    super(message, options)
    this.code = code
  }
}

const rpcs: Record<PravegaRpcName, true> = {
  getControllerServerList: true,
  createStream: true,
  updateStream: true,
  truncateStream: true,
  sealStream: true,
  deleteStream: true,
  getCurrentSegments: true,
  getEpochSegments: true,
  getSegments: true,
  getSegmentsImmediatlyFollowing: true,
  getSegmentsImmediatelyFollowing: true,
  getSegmentsBetween: true,
  scale: true,
  checkScale: true,
  getURI: true,
  isSegmentValid: true,
  isStreamCutValid: true,
  createTransaction: true,
  commitTransaction: true,
  abortTransaction: true,
  pingTransaction: true,
  checkTransactionState: true,
  listCompletedTransactions: true,
  createScope: true,
  listScopes: true,
  checkScopeExists: true,
  checkStreamExists: true,
  listStreamsInScope: true,
  deleteScope: true,
  deleteScopeRecursive: true,
  getDelegationToken: true,
  removeWriter: true,
  noteTimestampFromWriter: true,
  createKeyValueTable: true,
  getCurrentSegmentsKeyValueTable: true,
  listKeyValueTablesInScope: true,
  getKeyValueTableConfiguration: true,
  deleteKeyValueTable: true,
  listSubscribers: true,
  updateSubscriberStreamCut: true,
  createReaderGroup: true,
  getReaderGroupConfig: true,
  deleteReaderGroup: true,
  updateReaderGroup: true,
  getStreamConfiguration: true,
  listStreamsInScopeForTag: true,
}

/** Every RPC of Pravega, in the order of Controller.proto. The type of `rpcs` makes sure that none is missing. */
export const RPC_NAMES: readonly PravegaRpcName[] = Object.keys(rpcs) as PravegaRpcName[]

/** Creates a service that passes every call to one function. Both ends of each transport are built with it. */
export function serviceOf(
  call: (rpc: RpcName, request: object, context: CallContext) => Promise<object>,
): ControllerService {
  const methods = [...RPC_NAMES, ...ADMIN_RPC_NAMES].map((rpc) => [
    rpc,
    (request: object, context: CallContext = {}): Promise<object> => call(rpc, request, context),
  ])
  return Object.fromEntries(methods) as ControllerService
}

/** Calls the RPC with this name. */
export function callByName(
  service: Partial<ControllerService>,
  call: { rpc: RpcName; request: object; context: CallContext },
): Promise<object> {
  const method = service[call.rpc] as unknown as (request: object, context: CallContext) => Promise<object>
  return method.call(service, call.request, call.context)
}
