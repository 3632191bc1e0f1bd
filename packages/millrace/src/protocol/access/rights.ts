/**
 * The authorization table: the rights that each controller call and each segment store request needs.
 *
 * Rights depend only on names, so a denial does not reveal whether a resource exists. Controller calls need the same
 * rights as in Pravega, so its ACLs carry over, except that reader groups always need rights of their own, and that
 * deleting one needs `update`. Pravega has no `write`.
 */
import type { StreamInfo } from '../controller/messages.ts'
import { AccessOperation } from '../controller/messages.ts'
import { ownerOfSubject } from '../controller/registry.ts'
import type { ControllerService, RpcName } from '../controller/service.ts'
import {
  groupOfSegment,
  groupOfStream,
  isInternalName,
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

/** `anybody` includes unauthenticated callers. List calls filter their results by the caller's permissions. */
type CallRights = { readonly [N in RpcName]: ((request: RequestOf<N>) => readonly Right[]) | 'anybody' }

/** An invalid name requires administrator rights. */
function right(permission: Permission, resource: string | undefined): Right {
  return resource === undefined ? ADMINISTRATION : { resource, permission }
}

const ADMINISTRATION: Right = { resource: EVERYTHING, permission: 'update' }

const administration = (): readonly Right[] => [ADMINISTRATION]

const authenticated = (): readonly Right[] => []

const listIn = ({ scope }: { readonly scope: { readonly scope: string } }): readonly Right[] => [
  right('describe', scopeResource(scope.scope)),
]

const stream =
  (permission: Permission) =>
  (named: StreamInfo | { readonly streamInfo: StreamInfo }): readonly Right[] => {
    const { scope, stream: name } = 'streamInfo' in named ? named.streamInfo : named
    return [right(permission, streamResource(scope, name))]
  }

/** Calls of a stream's writers. Only the server's own streams have internal names, and `write` does not cover them. */
function producer(named: StreamInfo | { readonly streamInfo: StreamInfo }): readonly Right[] {
  const info = 'streamInfo' in named ? named.streamInfo : named
  return stream(isInternalName(info.stream) ? 'update' : 'write')(info)
}

const table =
  (permission: Permission) =>
  ({ scope, kvtName }: { readonly scope: string; readonly kvtName: string }): readonly Right[] => [
    right(permission, tableResource(scope, kvtName)),
  ]

const group =
  (permission: Permission) =>
  ({ scope, readerGroup }: RequestOf<'getReaderGroupConfig'>): readonly Right[] => [
    right(permission, groupResource(scope, readerGroup)),
  ]

/**
 * The first reader creates its group, and any reader may finish an interrupted reset, so `read` on the group suffices.
 * Also requires `read` on the group's streams: the group reads them, and can hold back their retention.
 */
function groupOfStreams(config: RequestOf<'createReaderGroup'>): readonly Right[] {
  const cuts = [...config.startingStreamCuts, ...config.endingStreamCuts]
  return [right('read', groupResource(config.scope, config.readerGroupName)), ...cuts.flatMap(stream('read'))]
}

/** Pravega requires an administrator. Millrace also accepts a principal that may create streams in the scope. */
function emptyScope({ scope }: RequestOf<'createScope'>): readonly Right[] {
  return [{ ...ADMINISTRATION, or: scopeResource(scope) }]
}

function newStream({ streamInfo }: RequestOf<'createStream'>): readonly Right[] {
  return [right('update', scopeResource(streamInfo.scope))]
}

/** An alias takes a name in the scope, as a stream does, and keeps its target from being sealed or deleted. */
function aliasChange({ scope, target }: RequestOf<'pointAlias'>): readonly Right[] {
  return [right('update', scopeResource(scope)), ...stream('update')({ scope, stream: target })]
}

/** A set can delete the events of streams that do not exist yet, so it needs a right that covers every name. */
function setChange({ scope }: { readonly scope: string }): readonly Right[] {
  const resource = scopeResource(scope)
  return [right('update', resource), right('update', resource && `${resource}/stream:*`)]
}

/** The subjects `S-value` and `S-key` have the rights of the stream `S`. Others, and the registry itself, have the scope's. */
export function subjectResource(scope: string, subject: unknown): string | undefined {
  const owner = typeof subject === 'string' ? ownerOfSubject(subject) : undefined
  return owner === undefined ? scopeResource(scope) : streamResource(scope, owner.stream)
}

const schemas =
  (permission: Permission) =>
  ({ scope, subject }: { readonly scope: string; readonly subject?: unknown }): readonly Right[] => [
    right(permission, subjectResource(scope, subject)),
  ]

/**
 * A token never exceeds the caller's permission, so this only refuses a writer early. Java requests a read token to get
 * a segment's length, and older clients state no operation.
 */
function token(request: StreamInfo): readonly Right[] {
  const { WRITE, READ_WRITE } = AccessOperation
  // Java readers request write access to a stream's watermarks, although they only read them.
  const writes =
    !isMarkStream(request.stream) &&
    (request.accessOperation === WRITE || request.accessOperation === READ_WRITE)
  return stream(writes ? permissionToChange(request.stream, 'write') : 'describe')(request)
}

/** Whether the call needs no authentication. Such calls have empty requests. */
export function isForAnybody(rpc: RpcName): boolean {
  return CALL_RIGHTS[rpc] === 'anybody'
}

export const CALL_RIGHTS: CallRights = {
  // Clients use it as a health check.
  getControllerServerList: 'anybody',
  createStream: newStream,
  updateStream: stream('update'),
  truncateStream: stream('update'),
  sealStream: stream('update'),
  deleteStream: stream('update'),
  getCurrentSegments: stream('describe'),
  getEpochSegments: stream('describe'),
  getSegments: stream('describe'),
  getSegmentsImmediatlyFollowing: stream('describe'),
  getSegmentsImmediatelyFollowing: stream('describe'),
  getSegmentsBetween: stream('describe'),
  scale: stream('update'),
  checkScale: stream('describe'),
  getURI: stream('describe'),
  isSegmentValid: stream('describe'),
  isStreamCutValid: stream('describe'),
  createTransaction: producer,
  commitTransaction: producer,
  abortTransaction: producer,
  pingTransaction: producer,
  checkTransactionState: stream('describe'),
  listCompletedTransactions: stream('describe'),
  createScope: emptyScope,
  listScopes: authenticated,
  checkScopeExists: ({ scope }) => [right('describe', scopeResource(scope))],
  checkStreamExists: stream('describe'),
  listStreamsInScope: listIn,
  deleteScope: emptyScope,
  deleteScopeRecursive: administration,
  getDelegationToken: token,
  removeWriter: ({ stream: info }) => producer(info),
  noteTimestampFromWriter: ({ position }) => producer(position),
  createKeyValueTable: ({ scope }) => [right('update', scopeResource(scope))],
  getCurrentSegmentsKeyValueTable: table('describe'),
  listKeyValueTablesInScope: listIn,
  getKeyValueTableConfiguration: table('describe'),
  deleteKeyValueTable: table('update'),
  listSubscribers: stream('read'),
  updateSubscriberStreamCut: ({ subscriber, streamCut }) => [
    right('read', subscriberResource(subscriber)),
    ...stream('read')(streamCut),
  ],
  createReaderGroup: groupOfStreams,
  getReaderGroupConfig: group('read'),
  deleteReaderGroup: group('update'),
  updateReaderGroup: groupOfStreams,
  getStreamConfiguration: stream('describe'),
  listStreamsInScopeForTag: listIn,
  // Millrace's own calls.
  describeName: stream('describe'),
  pointAlias: aliasChange,
  // The resolver fills in `ifTarget`, the stream that the switch seals.
  switchAlias: (change) => [
    ...aliasChange(change),
    ...stream('update')({ scope: change.scope, stream: String(change.ifTarget ?? change.alias) }),
  ],
  deleteAlias: ({ scope }) => [right('update', scopeResource(scope))],
  listAliases: ({ scope }) => [right('describe', scopeResource(scope))],
  createSet: setChange,
  updateSet: setChange,
  deleteSet: setChange,
  // The resolver replaces the set by its members.
  describeSet: ({ scope, set }) => [right('describe', streamResource(scope, set))],
  listSets: ({ scope }) => [right('describe', scopeResource(scope))],
  mayGroupRead: ({ scope, readerGroup }) => [right('read', groupResource(scope, readerGroup))],
  updateScope: administration,
  getScopeUsage: ({ scope }) => [right('describe', scopeResource(scope))],
  // All subjects share the scope's ids, so choosing one is administration.
  registerSchema: (request) => [
    ...schemas('write')(request),
    ...(request.id === undefined ? [] : [right('update', scopeResource(request.scope))]),
  ],
  checkSchema: schemas('describe'),
  findSchema: schemas('describe'),
  // An id names no resource. The registry finds only what the caller's subjects have or refer to.
  getSchema: authenticated,
  listSchemas: schemas('describe'),
  getStreamSchemas: stream('describe'),
  deleteSchemas: schemas('update'),
  getSchemaSettings: schemas('describe'),
  updateSchemaSettings: schemas('update'),
  describeStore: authenticated,
  getMirrorRound: stream('read'),
  stepDown: stream('update'),
  getTopicOffsets: stream('read'),
  // A hold has the power of a group's position, so it needs the same rights.
  holdForMirror: (request) => [
    ...stream('read')(request),
    right('read', groupResource(request.scope, `mirror-${request.holder}`)),
  ],
  // A mirror acts with the credentials of its site.
  addSite: administration,
  listSites: administration,
  removeSite: administration,
  createMirror: administration,
  promoteMirror: administration,
  rejoinMirror: administration,
  deleteMirror: administration,
  // The handler leaves out the streams that the caller may not see.
  listMirrors: authenticated,
  // `NodeService` answers these before the guard, and its handlers check rights themselves. Anybody may learn that a server is not a cluster.
  describeCluster: 'anybody',
  getActivity: authenticated,
  getTopicOfStream: authenticated,
  listKafkaGroups: authenticated,
  describeKafkaGroup: authenticated,
  deleteKafkaGroup: authenticated,
}

function mirrored({ scope, stream: name }: RequestOf<'deleteMirror'>): string | undefined {
  return typeof name === 'string' ? streamResource(scope, name) : scopeResource(scope)
}

/** Calls whose required right is on a parent of the resource that they affect. */
const SUBJECTS: { readonly [N in RpcName]?: (request: RequestOf<N>) => string | undefined } = {
  createStream: ({ streamInfo }) => streamResource(streamInfo.scope, streamInfo.stream),
  createKeyValueTable: ({ scope, kvtName }) => tableResource(scope, kvtName),
  deleteScopeRecursive: ({ scope }) => scopeResource(scope),
  pointAlias: ({ scope, alias }) => streamResource(scope, alias),
  switchAlias: ({ scope, alias }) => streamResource(scope, alias),
  deleteAlias: ({ scope, alias }) => streamResource(scope, alias),
  createSet: ({ scope, set }) => streamResource(scope, set),
  updateSet: ({ scope, set }) => streamResource(scope, set),
  deleteSet: ({ scope, set }) => streamResource(scope, set),
  updateScope: ({ scope }) => scopeResource(scope),
  createMirror: mirrored,
  promoteMirror: mirrored,
  rejoinMirror: mirrored,
  deleteMirror: mirrored,
}

/** The resource that a call affects, or empty if there is none. Not for calls that need no authentication. */
export function subjectOf(rpc: RpcName, request: object): string {
  const subject = (SUBJECTS[rpc] as ((request: object) => string | undefined) | undefined)?.(request)
  if (subject !== undefined) return subject
  const [first] = (CALL_RIGHTS[rpc] as (request: object) => readonly Right[])(request)
  return first?.or ?? first?.resource ?? ''
}

/**
 * What a request does with each segment that it names. `create` is for administrators: a segment that the controller
 * does not know of would never be deleted. `annotate` is not writing, because attributes hold the segment's policy and
 * the progress of other writers.
 */
type Use =
  | 'describe'
  | 'read'
  | 'write'
  | 'write-large'
  | 'annotate'
  | 'truncate'
  | 'change'
  | 'create-table'
  | 'create'

type KindWithToken = {
  [K in CommandKind]: 'delegationToken' extends keyof Message<K> ? K : never
}[CommandKind]

/** Appends carry no token. They are authorized by their `setup-append`. */
export type RequestWithToken = Message<KindWithToken>

const USES: Readonly<Record<KindWithToken, Use>> = {
  'read-segment': 'read',
  'read-arrivals': 'read',
  // The segment store refuses it even to an administrator.
  'copy-segment': 'create',
  'get-stream-segment-info': 'describe',
  'get-segment-attribute': 'describe',
  'get-table-segment-info': 'describe',
  'read-table': 'read',
  'read-table-keys': 'read',
  'read-table-entries': 'read',
  'read-table-entries-delta': 'read',
  'setup-append': 'write',
  'create-transient-segment': 'write-large',
  'update-segment-attribute': 'annotate',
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

/** Java finishes a large event by merging its parts into their parent. Any other merge removes events from its source. */
function useOf(message: RequestWithToken): Use {
  if (message.kind !== 'merge-segments') return USES[message.kind]
  const isLargeEvent = message.source.startsWith(`${message.target}#transient.`)
  // The head of a large request is checked before its updates are decoded.
  return isLargeEvent && message.attributeUpdates?.length === 0 ? 'write-large' : 'change'
}

export function needsToken(message: AnyMessage): message is RequestWithToken {
  return Object.hasOwn(USES, message.kind)
}

/**
 * The rights that a segment store request needs. A request that names no segment requires an administrator. Lazy,
 * because a request may name thousands of segments and the first denial ends the check.
 */
export function* rightsOfRequest(message: RequestWithToken): Generator<Right, void> {
  const use = useOf(message)
  const segments = segmentsOf(message)
  if (segments.length === 0 || use === 'create') return yield ADMINISTRATION
  for (const segment of segments) yield rightOnSegment(segment, use)
}

/**
 * Whether a request changes a stream directly, bypassing the controller, as Java's byte streams do. Operations on
 * transaction and large-event segments count as writing. Truncating a group's state counts as reading.
 */
export function changesStream(message: RequestWithToken): boolean {
  const use = useOf(message)
  if (['describe', 'read', 'write', 'write-large', 'annotate'].includes(use)) return false
  if (message.kind === 'delete-table-segment') return true
  // The target of a merge only gains events. Its sources are deleted.
  const changed = segmentsOf(message).slice('target' in message ? 1 : 0)
  const endsGroup = (segment: string): boolean => use === 'change' && groupOfSegment(segment) !== undefined
  return changed.some((segment) => userStreamOf(segment) !== undefined || endsGroup(segment))
}

/** The segments that a message names. The first one determines the container. */
export function segmentsOf(message: AnyMessage): readonly string[] {
  if ('segment' in message) return [message.segment]
  if ('parentSegment' in message) return [message.parentSegment]
  if ('sources' in message) return [message.target, ...message.sources]
  return 'source' in message && 'target' in message ? [message.target, message.source] : []
}

/** Transaction and large-event segments have the rights of the segment that they will be merged into, and order logs those of their stream. */
const SEGMENT =
  /^([^/]+)\/([^/]+)\/[^/#]+(?:#epoch\.\d+)?(?:#kafka\.\w+)?(?:#transaction\.[0-9a-f]{32})?(?:#transient\.[0-9a-f]{32}\.[0-9a-f]{32})?$/

/**
 * Pravega's schema registry creates these with a token for the stream that their name suggests. Its other tables have
 * names that are invalid for a stream, so it gets an administrator's token for them.
 */
const REGISTRY_TABLES: ReadonlySet<string> = new Set([
  '_schemaregistry/groups/0',
  '_schemaregistry/schemas/0',
])

function rightOnSegment(segment: string, use: Exclude<Use, 'create'>): Right {
  const [, scope, name] = SEGMENT.exec(segment) ?? []
  if (scope === undefined || name === undefined) return ADMINISTRATION
  // Under any other name, a table would outlive its stream or take the name of a future segment.
  if (
    use === 'create-table' &&
    !(isTable(name) && segment === segmentNameOfId(scope, name, 0n)) &&
    !REGISTRY_TABLES.has(segment)
  )
    return ADMINISTRATION
  return right(
    use === 'describe' || use === 'read' ? use : permissionToChange(name, use),
    streamResource(scope, name),
  )
}

/** Whether this stream is authorized as a table. The Rust and Python clients create its only segment themselves. */
export function isTable(stream: string): boolean {
  return tableOfStream(stream) !== undefined && groupOfStream(stream) === undefined
}

/**
 * Readers append to, mark and truncate their group's state, so those need only `read`. A stream's watermarks are the
 * controller's to write.
 */
function permissionToChange(name: string, use: Exclude<Use, 'describe' | 'read' | 'create'>): Permission {
  if (groupOfStream(name) !== undefined)
    return use === 'write' || use === 'annotate' || use === 'truncate' ? 'read' : 'update'
  return (use === 'write' || use === 'write-large') && !isMarkStream(name) ? 'write' : 'update'
}
