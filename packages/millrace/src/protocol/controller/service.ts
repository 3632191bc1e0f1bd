/**
 * The controller as its callers see it: the 46 RPCs of Pravega 0.13's ControllerService, over any transport (a call in the
 * process, `Host.network` or gRPC). Failures that Pravega's clients handle are a status in the response; all others
 * throw a `ControllerError`.
 */
import type * as m from './messages.ts'
import type { Address } from '../../base/host.ts'
import type { Identity } from '../access/identity.ts'

/* biome-ignore format: one line an RPC */
export interface ControllerService {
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

/**
 * The name, in the metadata of calls, of an id that all attempts to make one call have in common. The controller gives all of them the
 * same answer as long as it remembers the first one: until it is restarted, or has had thousands of other calls. So each call must also be
 * safe to repeat. Pravega's clients send none.
 */
export const CALL_ID = 'millrace-call-id'

/**
 * Calls that would do harm if an attempt that was given up arrived late, or if one whose answer was lost were repeated after another
 * program's change. Those for transactions name the only transaction that they can change.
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
  'commitTransaction',
])

/**
 * The name, in the metadata of calls that change or end a stream, of the number of one of its segments. The request itself has only the
 * stream's name, which another stream may have by the time it arrives. That one has higher numbers, and is not meant. Requests that name
 * segments need no such number, and Pravega's clients send none.
 */
export const SEGMENT_NUMBER = 'millrace-segment-number'

/** With this name in its metadata, `getEpochSegments` answers with the first epoch that the stream knows if it has forgotten the one in question. */
export const OR_FIRST_KNOWN = 'millrace-or-first-known'

/**
 * The name, in the metadata of `updateStream`, of a mark that the update is not about scaling: the stream keeps its scaling policy and its
 * segments, whatever the request says. Pravega's controllers do not know it, and its clients always mean the policy that they send.
 */
export const KEEPS_SCALING = 'millrace-keeps-scaling'

/** The same for retention: a policy that the caller has read a while ago could delete what another program has decided to keep since. */
export const KEEPS_RETENTION = 'millrace-keeps-retention'

/**
 * The name, in the metadata of calls, of what says who calls: `Basic` and the name and password, or `Bearer` and a token. Transports look at it once, and do not
 * pass it on.
 */
export const AUTHORIZATION = 'authorization'

/** `peer` is the common name in the certificate of the client, if the server asks for one. `signal` says that the caller has gone. */
export type Identify = (
  authorization: string | undefined,
  from: Address | undefined,
  peer?: string,
  signal?: AbortSignal,
) => Promise<Identity | undefined>

/**
 * Decides about those who have not said who they are, before anything of their request is read. Returns whose rights the call needs, or undefined if
 * anybody may make it. Throws an `unauthenticated` `ControllerError` for all others.
 */
export type Admit = (rpc: RpcName, caller: CallContext) => Identity | undefined

/** Describes the caller to the service. The transport fills it in; callers only set `signal` and `metadata`. */
export interface CallContext {
  /** The host and port under which the caller knows the controller. */
  readonly authority?: string | undefined
  /** This end of the caller's connection, and the other one. */
  readonly localAddress?: Address | undefined
  readonly remoteAddress?: Address | undefined
  /** Who calls. Absent if they have not said it, or were not asked. */
  readonly identity?: Identity | undefined
  readonly metadata?: Readonly<Record<string, string>> | undefined
  /** Ends the waiting, but does not undo what the call has started. */
  readonly signal?: AbortSignal | undefined
  /** Gets the work that goes on after the signal. */
  readonly onAbandoned?: ((work: Promise<unknown>) => void) | undefined
}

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

/** Errors that may not occur again on the next attempt. */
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

const rpcs: Record<RpcName, true> = {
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

/** Every RPC, in the order of Controller.proto. The type of `rpcs` makes sure that none is missing. */
export const RPC_NAMES: readonly RpcName[] = Object.keys(rpcs) as RpcName[]

/** Creates a service that passes every call to one function. Both ends of each transport are built with it. */
export function serviceOf(
  call: (rpc: RpcName, request: object, context: CallContext) => Promise<object>,
): ControllerService {
  const methods = RPC_NAMES.map((rpc) => [
    rpc,
    (request: object, context: CallContext = {}): Promise<object> => call(rpc, request, context),
  ])
  return Object.fromEntries(methods) as ControllerService
}

/** Calls the RPC with this name. */
export function callByName(
  service: ControllerService,
  call: { rpc: RpcName; request: object; context: CallContext },
): Promise<object> {
  const method = service[call.rpc] as unknown as (request: object, context: CallContext) => Promise<object>
  return method.call(service, call.request, call.context)
}
