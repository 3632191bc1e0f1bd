/**
 * The one table of access control: which rights each call to the controller and each request to a segment store needs. They depend only on names,
 * so whoever lacks them learns nothing about what exists. The rights for calls are those of Pravega's controller, so that its access lists carry
 * over, but groups always need rights of their own.
 */
import type { StreamInfo } from '../controller/messages.ts'
import { AccessOperation } from '../controller/messages.ts'
import type { ControllerService, RpcName } from '../controller/service.ts'
import {
  groupOfSegment,
  groupOfStream,
  isMarkStream,
  segmentNameOfId,
  tableOfStream,
  userStreamOf,
} from '../names.ts'
import type { AnyMessage, CommandKind, Message } from '../wire/commands.ts'
import {
  EVERYTHING,
  groupResource,
  type Permission,
  type Right,
  scopeResource,
  streamResource,
  subscriberResource,
  tableResource,
} from './resources.ts'

type RequestOf<N extends RpcName> = Parameters<ControllerService[N]>[0]

/** `anybody`: also those who have not said who they are. Lists show only what the caller may read. */
type CallRights = { readonly [N in RpcName]: ((request: RequestOf<N>) => readonly Right[]) | 'anybody' }

/** Whatever has no proper name is for administrators. */
function right(permission: Permission, resource: string | undefined): Right {
  return resource === undefined ? ADMINISTRATION : { resource, permission }
}

const ADMINISTRATION: Right = { resource: EVERYTHING, permission: 'update' }

const administration = (): readonly Right[] => [ADMINISTRATION]

const known = (): readonly Right[] => []

const listIn = ({ scope }: { readonly scope: { readonly scope: string } }): readonly Right[] => [
  right('read', scopeResource(scope.scope)),
]

const stream =
  (permission: Permission) =>
  (named: StreamInfo | { readonly streamInfo: StreamInfo }): readonly Right[] => {
    const { scope, stream: name } = 'streamInfo' in named ? named.streamInfo : named
    return [right(permission, streamResource(scope, name))]
  }

const table =
  (permission: Permission) =>
  ({ scope, kvtName }: { readonly scope: string; readonly kvtName: string }): readonly Right[] => [
    right(permission, tableResource(scope, kvtName)),
  ]

/** Readers of a group write its state, so whoever may read in a group may also create and delete it. */
function group({ scope, readerGroup }: RequestOf<'getReaderGroupConfig'>): readonly Right[] {
  return [right('read', groupResource(scope, readerGroup))]
}

/** The group reads these streams, and retention may wait for it. */
function groupOfStreams(config: RequestOf<'createReaderGroup'>): readonly Right[] {
  const cuts = [...config.startingStreamCuts, ...config.endingStreamCuts]
  return [right('read', groupResource(config.scope, config.readerGroupName)), ...cuts.flatMap(stream('read'))]
}

/** In Pravega only administrators may make scopes. Here, so may whoever may make streams there. */
function emptyScope({ scope }: RequestOf<'createScope'>): readonly Right[] {
  return [{ ...ADMINISTRATION, or: scopeResource(scope) }]
}

function newStream({ streamInfo }: RequestOf<'createStream'>): readonly Right[] {
  return [right('update', scopeResource(streamInfo.scope))]
}

/** What a token is for decides. Older clients do not say it, and get one for what they may do. */
function token(asked: StreamInfo): readonly Right[] {
  const { WRITE, READ_WRITE } = AccessOperation
  // Java's readers open the watermarks of a stream as if they were to write there.
  const writes =
    !isMarkStream(asked.stream) && (asked.accessOperation === WRITE || asked.accessOperation === READ_WRITE)
  return stream(writes ? forChanges(asked.stream, 'write') : 'read')(asked)
}

/** Such calls ask for nothing in particular: their requests are empty. */
export function isForAnybody(rpc: RpcName): boolean {
  return CALL_RIGHTS[rpc] === 'anybody'
}

export const CALL_RIGHTS: CallRights = {
  // Clients ask it to find out whether a controller is there.
  getControllerServerList: 'anybody',
  createStream: newStream,
  updateStream: stream('update'),
  truncateStream: stream('update'),
  sealStream: stream('update'),
  deleteStream: stream('update'),
  getCurrentSegments: stream('read'),
  getEpochSegments: stream('read'),
  getSegments: stream('read'),
  getSegmentsImmediatlyFollowing: stream('read'),
  getSegmentsImmediatelyFollowing: stream('read'),
  getSegmentsBetween: stream('read'),
  scale: stream('update'),
  checkScale: stream('read'),
  getURI: stream('read'),
  isSegmentValid: stream('read'),
  isStreamCutValid: stream('read'),
  createTransaction: stream('update'),
  commitTransaction: stream('update'),
  abortTransaction: stream('update'),
  pingTransaction: stream('update'),
  checkTransactionState: stream('read'),
  listCompletedTransactions: stream('read'),
  createScope: emptyScope,
  listScopes: known,
  checkScopeExists: ({ scope }) => [right('read', scopeResource(scope))],
  checkStreamExists: stream('read'),
  listStreamsInScope: listIn,
  deleteScope: emptyScope,
  deleteScopeRecursive: administration,
  getDelegationToken: token,
  removeWriter: ({ stream: info }) => stream('update')(info),
  noteTimestampFromWriter: ({ position }) => stream('update')(position),
  createKeyValueTable: ({ scope }) => [right('update', scopeResource(scope))],
  getCurrentSegmentsKeyValueTable: table('read'),
  listKeyValueTablesInScope: listIn,
  getKeyValueTableConfiguration: table('read'),
  deleteKeyValueTable: table('update'),
  listSubscribers: stream('read'),
  updateSubscriberStreamCut: ({ subscriber, streamCut }) => [
    right('read', subscriberResource(subscriber)),
    ...stream('read')(streamCut),
  ],
  createReaderGroup: groupOfStreams,
  getReaderGroupConfig: group,
  deleteReaderGroup: group,
  updateReaderGroup: groupOfStreams,
  getStreamConfiguration: stream('read'),
  listStreamsInScopeForTag: listIn,
}

/** For calls that take a right on more than they are about. */
const SUBJECTS: { readonly [N in RpcName]?: (request: RequestOf<N>) => string | undefined } = {
  createStream: ({ streamInfo }) => streamResource(streamInfo.scope, streamInfo.stream),
  createKeyValueTable: ({ scope, kvtName }) => tableResource(scope, kvtName),
  deleteScopeRecursive: ({ scope }) => scopeResource(scope),
}

/** The resource that a call is about; empty if there is none. Not for calls that anybody may make. */
export function subjectOf(rpc: RpcName, request: object): string {
  const subject = (SUBJECTS[rpc] as ((request: object) => string | undefined) | undefined)?.(request)
  if (subject !== undefined) return subject
  const [first] = (CALL_RIGHTS[rpc] as (request: object) => readonly Right[])(request)
  return first?.or ?? first?.resource ?? ''
}

/** What a request does with each segment that it names. Clients create streams by the controller: nobody could delete a segment that it does not know. */
type Use = 'read' | 'write' | 'write-large' | 'truncate' | 'change' | 'create-table' | 'create'

type KindWithToken = {
  [K in CommandKind]: 'delegationToken' extends keyof Message<K> ? K : never
}[CommandKind]

/** Appends have no token: they rest on `setup-append`. */
export type RequestWithToken = Message<KindWithToken>

const USES: Readonly<Record<KindWithToken, Use>> = {
  'read-segment': 'read',
  'get-stream-segment-info': 'read',
  'get-segment-attribute': 'read',
  'get-table-segment-info': 'read',
  'read-table': 'read',
  'read-table-keys': 'read',
  'read-table-entries': 'read',
  'read-table-entries-delta': 'read',
  'setup-append': 'write',
  'create-transient-segment': 'write-large',
  'update-segment-attribute': 'write',
  'update-table-entries': 'write',
  'remove-table-keys': 'write',
  'truncate-segment': 'truncate',
  'create-segment': 'create',
  'seal-segment': 'change',
  'delete-segment': 'change',
  'update-segment-policy': 'change',
  'merge-segments': 'change',
  'merge-segments-batch': 'change',
  'create-table-segment': 'create-table',
  'delete-table-segment': 'change',
  'flush-to-storage': 'change',
  'list-storage-chunks': 'change',
}

export function needsToken(message: AnyMessage): message is RequestWithToken {
  return Object.hasOwn(USES, message.kind)
}

/**
 * The rights that a request to a segment store needs. Those that name no segment are for administrators. A request may name thousands, so each right
 * is found only when it is asked for.
 */
export function* rightsOfRequest(message: RequestWithToken): Generator<Right, void> {
  const use = USES[message.kind]
  const segments = segmentsOf(message)
  if (segments.length === 0 || use === 'create') return yield ADMINISTRATION
  for (const segment of segments) yield rightOnSegment(segment, use)
}

/**
 * Whether a request does to a stream what is otherwise asked of the controller, as Java's byte streams do. What clients do with the segments of
 * transactions and large events is part of writing, and to shorten the state of a group is part of reading.
 */
export function changesStream(message: RequestWithToken): boolean {
  const use = USES[message.kind]
  if (use === 'read' || use === 'write' || use === 'write-large') return false
  // The target of a merge only gets events; its sources are gone.
  const changed = segmentsOf(message).slice('target' in message ? 1 : 0)
  const endsGroup = (segment: string): boolean => use === 'change' && groupOfSegment(segment) !== undefined
  return changed.some((segment) => userStreamOf(segment) !== undefined || endsGroup(segment))
}

/** The segments that a message names. The container of the first one answers. */
export function segmentsOf(message: AnyMessage): readonly string[] {
  if ('segment' in message) return [message.segment]
  if ('parentSegment' in message) return [message.parentSegment]
  if ('sources' in message) return [message.target, ...message.sources]
  return 'source' in message && 'target' in message ? [message.target, message.source] : []
}

/** The segments of transactions and large events belong to those that they will be merged into. */
const SEGMENT =
  /^([^/]+)\/([^/]+)\/[^/#]+(?:#epoch\.\d+)?(?:#transaction\.[0-9a-f]{32})?(?:#transient\.[0-9a-f]{32}\.[0-9a-f]{32})?$/

function rightOnSegment(segment: string, use: Exclude<Use, 'create'>): Right {
  const [, scope, name] = SEGMENT.exec(segment) ?? []
  if (scope === undefined || name === undefined) return ADMINISTRATION
  // Elsewhere a table would outlast its stream, and could have the name of a segment that is still to come.
  if (use === 'create-table' && !(isTable(name) && segment === segmentNameOfId(scope, name, 0n)))
    return ADMINISTRATION
  return right(use === 'read' ? use : forChanges(name, use), streamResource(scope, name))
}

/** Whether rights on this stream are those on a table. Rust and Python create its only segment themselves. */
export function isTable(stream: string): boolean {
  return tableOfStream(stream) !== undefined && groupOfStream(stream) === undefined
}

/** Readers write the state of their group, and shorten it. */
function forChanges(name: string, use: Exclude<Use, 'read' | 'create'>): Permission {
  return groupOfStream(name) !== undefined && (use === 'write' || use === 'truncate') ? 'read' : 'update'
}
