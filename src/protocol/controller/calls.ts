/**
 * The table of the controller's calls. Transports, retries, the resolver of names, the guard and the cluster read what
 * they need to know about a call from its entry. A call without an entry does not compile.
 */
import {
  administration,
  aliasChange,
  authenticated,
  deletion,
  emptyScope,
  everyStream,
  group,
  groupOfStreams,
  inScope,
  inStream,
  listIn,
  newStream,
  newTransaction,
  processing,
  stepDecision,
  stepSkip,
  producer,
  schemas,
  setChange,
  stream,
  table,
  token,
} from '../access/call-rights.ts'
import {
  groupResource,
  prefixResource,
  type Right,
  scopeResource,
  streamResource,
  subscriberResource,
  tableResource,
} from '../access/resources.ts'
import { right } from '../access/rights.ts'
import type { AliasName } from '../admin/aliases.ts'
import type { MirrorService } from '../admin/mirrors.ts'
import type { SetName } from '../admin/sets.ts'
import type { StreamName } from '../names.ts'
import type { AdminService, NodeService } from './admin.ts'
import type { PravegaService } from './pravega.ts'
import type { RegistryService } from './registry.ts'

type Service = PravegaService & AdminService
type Name = keyof Service
type RequestOf<N extends Name> = Parameters<Service[N]>[0]

interface Call<Request> {
  /** What the guard requires. `anybody` includes unauthenticated callers, and the request must be empty. */
  readonly rights: ((request: Request) => readonly Right[]) | 'anybody'
  /** The resource that the call affects. Most calls affect the resource of their first right. */
  readonly subject: ((request: Request) => string | undefined) | 'first-right'
  /** The fields that lead to the stream's name, which may be an alias or a set. With null, the name is not replaced. */
  readonly streamPath: readonly string[] | null
  /** Whether the guard writes the outcome to the audit log. It always writes a refusal. */
  readonly audit: boolean
  /**
   * `with-id` is for a call that does harm if a timed-out attempt arrives late, or if a retry follows another client's
   * change. Its attempts share a `CALL_ID`.
   */
  readonly retry: 'safe' | 'with-id' | 'never'
  /**
   * - `controller`: the one controller, from its metadata.
   * - `registry`, `mirrors`: a part of the controller that is loaded at its first call.
   * - `guard`: the access control in front of the controller. The call needs no metadata.
   * - `roster`: any node, from the addresses that it knows. The call needs no metadata.
   * - `node`: any node, before the guard. The handler checks rights and audits.
   */
  readonly servedBy: 'controller' | 'registry' | 'mirrors' | 'guard' | 'roster' | 'node'
  /** The message that can take megabytes: a request with a schema, tags or a cut, or a response with a list. */
  readonly large?: 'request' | 'response'
  /** It waits for other clients, so transports must not let it hold anything that their calls need. */
  readonly waits?: true
}

/** The paths to the stream names in a request. */
type PathIn<T> = T extends StreamName
  ? readonly []
  : {
      [K in keyof T]-?: T[K] extends readonly unknown[]
        ? never
        : T[K] extends object
          ? readonly [K, ...PathIn<T[K]>]
          : never
    }[keyof T]

type ServerOf<N extends Name> = N extends keyof NodeService
  ? 'node'
  : N extends keyof RegistryService
    ? 'registry'
    : N extends keyof MirrorService
      ? 'mirrors'
      : 'controller' | 'guard' | 'roster'

type Entry<N extends Name> = Omit<Call<RequestOf<N>>, 'streamPath' | 'servedBy'> & {
  readonly streamPath: PathIn<RequestOf<N>> | null
  readonly servedBy: ServerOf<N>
}

type AdminEntry<N extends Name> = Entry<N> & {
  /** The fields of the JSON request that rights depend on. They must be strings. The handler validates all others. */
  readonly names: readonly (keyof RequestOf<N>)[]
}

/** A query, or a step of a reader or a writer. Transactions and positions are too frequent to audit. */
const ROUTINE = { subject: 'first-right', audit: false, retry: 'safe', servedBy: 'controller' } as const
/** An act of administration. */
const CHANGE = { ...ROUTINE, audit: true, retry: 'with-id' } as const
const ON_NODE = { ...ROUTINE, servedBy: 'node', rights: authenticated, streamPath: null } as const

const ofScope = ({ scope }: { readonly scope: string }): string | undefined => scopeResource(scope)
const ofAlias = ({ scope, alias }: AliasName): string | undefined => streamResource(scope, alias)
const ofSet = ({ scope, set }: SetName): string | undefined => streamResource(scope, set)
const ofMirror = ({ scope, stream: name }: RequestOf<'deleteMirror'>): string | undefined =>
  typeof name === 'string' ? streamResource(scope, name) : scopeResource(scope)

const PRAVEGA: { readonly [N in keyof PravegaService]: Entry<N> } = {
  // Clients use it as a health check.
  getControllerServerList: { ...ROUTINE, servedBy: 'roster', rights: 'anybody', streamPath: null },
  createStream: {
    ...CHANGE,
    rights: newStream,
    subject: ({ streamInfo }) => streamResource(streamInfo.scope, streamInfo.stream),
    streamPath: null,
  },
  updateStream: { ...CHANGE, rights: inStream('update'), streamPath: ['streamInfo'] },
  truncateStream: { ...CHANGE, rights: inStream('update'), streamPath: ['streamInfo'] },
  sealStream: { ...CHANGE, rights: stream('update'), streamPath: [] },
  deleteStream: { ...CHANGE, rights: deletion, streamPath: [] },
  getCurrentSegments: { ...ROUTINE, rights: stream('describe'), streamPath: [], large: 'response' },
  getEpochSegments: {
    ...ROUTINE,
    rights: inStream('describe'),
    streamPath: ['streamInfo'],
    large: 'response',
  },
  getSegments: { ...ROUTINE, rights: inStream('describe'), streamPath: ['streamInfo'], large: 'response' },
  getSegmentsImmediatlyFollowing: {
    ...ROUTINE,
    rights: inStream('describe'),
    streamPath: ['streamInfo'],
    large: 'response',
  },
  getSegmentsImmediatelyFollowing: {
    ...ROUTINE,
    rights: inStream('describe'),
    streamPath: ['streamInfo'],
    large: 'response',
  },
  getSegmentsBetween: {
    ...ROUTINE,
    rights: inStream('describe'),
    streamPath: ['streamInfo'],
    large: 'response',
  },
  scale: { ...CHANGE, rights: inStream('update'), streamPath: ['streamInfo'], large: 'response' },
  checkScale: { ...ROUTINE, rights: inStream('describe'), streamPath: ['streamInfo'] },
  getURI: { ...ROUTINE, servedBy: 'roster', rights: inStream('describe'), streamPath: null },
  isSegmentValid: { ...ROUTINE, rights: inStream('describe'), streamPath: ['streamInfo'] },
  isStreamCutValid: { ...ROUTINE, rights: inStream('describe'), streamPath: ['streamInfo'] },
  // Its response is not `large`, because all responses for a stream share one list of segments.
  createTransaction: { ...ROUTINE, rights: newTransaction, streamPath: ['streamInfo'] },
  commitTransaction: { ...ROUTINE, retry: 'with-id', rights: producer, streamPath: ['streamInfo'] },
  abortTransaction: { ...ROUTINE, rights: producer, streamPath: ['streamInfo'] },
  pingTransaction: { ...ROUTINE, rights: producer, streamPath: ['streamInfo'] },
  checkTransactionState: { ...ROUTINE, rights: inStream('describe'), streamPath: ['streamInfo'] },
  listCompletedTransactions: {
    ...ROUTINE,
    rights: inStream('describe'),
    streamPath: ['streamInfo'],
    large: 'response',
  },
  createScope: { ...CHANGE, rights: emptyScope, streamPath: null },
  listScopes: { ...ROUTINE, rights: authenticated, streamPath: null, large: 'response' },
  checkScopeExists: { ...ROUTINE, rights: inScope('describe'), streamPath: null },
  checkStreamExists: { ...ROUTINE, rights: stream('describe'), streamPath: [] },
  listStreamsInScope: { ...ROUTINE, rights: listIn, streamPath: null, large: 'response' },
  // Another controller process could apply a retry to a new scope of the same name, and delete its data.
  deleteScope: { ...CHANGE, retry: 'never', rights: emptyScope, streamPath: null },
  deleteScopeRecursive: {
    ...CHANGE,
    retry: 'never',
    rights: administration,
    subject: ofScope,
    streamPath: null,
  },
  getDelegationToken: { ...ROUTINE, servedBy: 'guard', rights: token, streamPath: [] },
  removeWriter: {
    ...ROUTINE,
    rights: ({ stream: streamInfo }) => producer({ streamInfo }),
    streamPath: ['stream'],
  },
  noteTimestampFromWriter: {
    ...ROUTINE,
    rights: ({ position }) => producer(position),
    streamPath: ['position', 'streamInfo'],
  },
  createKeyValueTable: {
    ...CHANGE,
    rights: inScope('update'),
    subject: ({ scope, kvtName }) => tableResource(scope, kvtName),
    streamPath: null,
  },
  getCurrentSegmentsKeyValueTable: {
    ...ROUTINE,
    rights: table('describe'),
    streamPath: null,
    large: 'response',
  },
  listKeyValueTablesInScope: { ...ROUTINE, rights: listIn, streamPath: null, large: 'response' },
  getKeyValueTableConfiguration: { ...ROUTINE, rights: table('describe'), streamPath: null },
  deleteKeyValueTable: { ...CHANGE, rights: table('update'), streamPath: null },
  listSubscribers: { ...ROUTINE, rights: stream('view'), streamPath: [], large: 'response' },
  updateSubscriberStreamCut: {
    ...ROUTINE,
    rights: ({ subscriber, streamCut }) => [
      right('read', subscriberResource(subscriber)),
      ...inStream('read')(streamCut),
    ],
    streamPath: ['streamCut', 'streamInfo'],
  },
  createReaderGroup: { ...CHANGE, rights: groupOfStreams, streamPath: null },
  getReaderGroupConfig: { ...ROUTINE, rights: group('view'), streamPath: null, large: 'response' },
  deleteReaderGroup: { ...CHANGE, rights: group('update'), streamPath: null },
  updateReaderGroup: { ...CHANGE, rights: groupOfStreams, streamPath: null },
  getStreamConfiguration: { ...ROUTINE, rights: stream('describe'), streamPath: [] },
  listStreamsInScopeForTag: { ...ROUTINE, rights: listIn, streamPath: null, large: 'response' },
}

const ADMIN: { readonly [N in keyof AdminService]: AdminEntry<N> } = {
  patchStream: {
    ...CHANGE,
    names: ['scope', 'stream'],
    rights: stream('update'),
    streamPath: [],
    large: 'request',
  },
  truncateSealedStream: {
    ...CHANGE,
    names: ['scope', 'stream'],
    rights: stream('update'),
    streamPath: [],
    large: 'request',
  },
  describeName: { ...ROUTINE, names: ['scope', 'stream'], rights: stream('describe'), streamPath: [] },
  pointAlias: {
    ...CHANGE,
    names: ['scope', 'alias', 'target'],
    rights: aliasChange,
    subject: ofAlias,
    streamPath: null,
  },
  // The resolver fills in `ifTarget`, the stream that the switch seals.
  switchAlias: {
    ...CHANGE,
    names: ['scope', 'alias', 'target'],
    rights: (change) => [
      ...aliasChange(change),
      ...stream('update')({ scope: change.scope, stream: String(change.ifTarget ?? change.alias) }),
    ],
    subject: ofAlias,
    streamPath: null,
  },
  deleteAlias: {
    ...CHANGE,
    names: ['scope', 'alias'],
    rights: inScope('update'),
    subject: ofAlias,
    streamPath: null,
  },
  listAliases: { ...ROUTINE, names: ['scope'], rights: inScope('describe'), streamPath: null },
  createSet: { ...CHANGE, names: ['scope', 'set'], rights: setChange, subject: ofSet, streamPath: null },
  updateSet: { ...CHANGE, names: ['scope', 'set'], rights: setChange, subject: ofSet, streamPath: null },
  deleteSet: { ...CHANGE, names: ['scope', 'set'], rights: setChange, subject: ofSet, streamPath: null },
  // The resolver replaces the set by its members.
  describeSet: {
    ...ROUTINE,
    names: ['scope', 'set'],
    rights: ({ scope, set }) => [right('describe', streamResource(scope, set))],
    streamPath: null,
  },
  listSets: { ...ROUTINE, names: ['scope'], rights: inScope('describe'), streamPath: null },
  startProcessing: {
    ...ROUTINE,
    names: ['scope', 'readerGroup', 'groupId', 'table'],
    rights: processing,
    streamPath: null,
  },
  getProcessedOffsets: {
    ...ROUTINE,
    names: ['scope', 'readerGroup'],
    rights: group('view'),
    streamPath: null,
  },
  skipInRun: { ...ROUTINE, names: ['scope', 'readerGroup', 'input'], rights: stepSkip, streamPath: null },
  decideSteps: { ...ROUTINE, names: ['table'], rights: stepDecision, streamPath: null },
  reportPace: {
    ...ROUTINE,
    names: ['scope', 'stream', 'groupScope', 'readerGroup'],
    rights: (report) => [
      ...stream('read')(report),
      ...group('read')({ ...report, scope: report.groupScope }),
    ],
    streamPath: null,
  },
  mayGroupRead: {
    ...ROUTINE,
    names: ['scope', 'readerGroup', 'stream'],
    rights: group('view'),
    streamPath: null,
  },
  updateScope: { ...CHANGE, names: ['scope'], rights: administration, subject: ofScope, streamPath: null },
  getScopeUsage: { ...ROUTINE, names: ['scope'], rights: inScope('describe'), streamPath: null },
  listDeletedScopes: { ...ROUTINE, names: [], rights: administration, streamPath: null },
  getDeletedLength: { ...ROUTINE, names: ['scope', 'stream'], rights: stream('describe'), streamPath: [] },
  getEpochSpan: {
    ...ROUTINE,
    names: ['scope', 'stream'],
    rights: stream('describe'),
    streamPath: [],
    large: 'response',
  },
  // Any writer who knows an id can end that transaction.
  listUnfinishedTransactions: {
    ...ROUTINE,
    names: ['scope', 'stream'],
    rights: stream('update'),
    streamPath: [],
    large: 'response',
  },
  listTables: {
    ...ROUTINE,
    names: ['scope'],
    rights: inScope('describe'),
    streamPath: null,
    large: 'response',
  },
  // The issuer needs the right that the token grants.
  createStreamToken: {
    ...ROUTINE,
    servedBy: 'guard',
    names: ['scope', 'stream', 'permission'],
    rights: (terms) => stream(terms.permission)(terms),
    streamPath: [],
  },
  createPrefixToken: {
    ...ROUTINE,
    servedBy: 'guard',
    names: ['scope', 'prefix', 'permission'],
    rights: ({ scope, prefix, permission }) => [right(permission, prefixResource(scope, prefix))],
    streamPath: null,
  },
  // All subjects share the scope's ids, so choosing one is administration.
  registerSchema: {
    ...CHANGE,
    servedBy: 'registry',
    names: ['scope', 'subject'],
    rights: (request) => [
      ...schemas('write')(request),
      ...(request.id === undefined ? [] : [right('update', scopeResource(request.scope))]),
    ],
    streamPath: null,
    large: 'request',
  },
  checkSchema: {
    ...ROUTINE,
    servedBy: 'registry',
    names: ['scope', 'subject'],
    rights: schemas('describe'),
    streamPath: null,
    large: 'request',
  },
  findSchema: {
    ...ROUTINE,
    servedBy: 'registry',
    names: ['scope', 'subject'],
    rights: schemas('describe'),
    streamPath: null,
    large: 'request',
  },
  // An id names no resource. The registry finds only what the caller's subjects have or refer to.
  getSchema: { ...ROUTINE, servedBy: 'registry', names: ['scope'], rights: authenticated, streamPath: null },
  listSchemas: {
    ...ROUTINE,
    servedBy: 'registry',
    names: ['scope'],
    rights: schemas('describe'),
    streamPath: null,
  },
  getStreamSchemas: {
    ...ROUTINE,
    servedBy: 'registry',
    names: ['scope', 'stream'],
    rights: stream('describe'),
    streamPath: null,
  },
  deleteSchemas: {
    ...CHANGE,
    servedBy: 'registry',
    names: ['scope', 'subject'],
    rights: schemas('update'),
    streamPath: null,
  },
  getSchemaSettings: {
    ...ROUTINE,
    servedBy: 'registry',
    names: ['scope'],
    rights: schemas('describe'),
    streamPath: null,
  },
  updateSchemaSettings: {
    ...CHANGE,
    servedBy: 'registry',
    names: ['scope'],
    rights: schemas('update'),
    streamPath: null,
  },
  describeStore: { ...ROUTINE, servedBy: 'mirrors', names: [], rights: authenticated, streamPath: null },
  getMirrorRound: {
    ...ROUTINE,
    servedBy: 'mirrors',
    names: ['scope', 'stream'],
    rights: stream('read'),
    streamPath: null,
  },
  stepDown: {
    ...CHANGE,
    servedBy: 'mirrors',
    names: ['scope', 'stream', 'successor'],
    rights: stream('update'),
    streamPath: null,
  },
  getGroupProgress: {
    ...ROUTINE,
    servedBy: 'mirrors',
    names: ['scope', 'readerGroup'],
    rights: group('read'),
    streamPath: null,
  },
  getIdempotencyKeys: {
    ...ROUTINE,
    servedBy: 'mirrors',
    names: ['scope', 'stream'],
    rights: stream('read'),
    streamPath: null,
  },
  getTopicOffsets: {
    ...ROUTINE,
    servedBy: 'mirrors',
    names: ['scope', 'stream'],
    rights: stream('read'),
    streamPath: null,
  },
  listSourceQueues: {
    ...ROUTINE,
    servedBy: 'mirrors',
    names: ['scope', 'stream'],
    rights: stream('read'),
    streamPath: null,
  },
  readSourceQueue: {
    ...ROUTINE,
    servedBy: 'mirrors',
    names: ['scope', 'stream'],
    rights: stream('read'),
    streamPath: null,
  },
  // A hold has the power of a group's position, so it needs the same rights.
  holdForMirror: {
    ...ROUTINE,
    servedBy: 'mirrors',
    names: ['scope', 'stream', 'holder'],
    rights: (request) => [
      ...stream('read')(request),
      right('read', groupResource(request.scope, `mirror-${request.holder}`)),
    ],
    streamPath: null,
  },
  holdScopeForMirror: {
    ...ROUTINE,
    servedBy: 'mirrors',
    names: ['scope', 'holder'],
    rights: (request) => [
      ...everyStream('read')(request),
      right('read', groupResource(request.scope, `mirror-${request.holder}`)),
    ],
    streamPath: null,
  },
  // A mirror acts with the credentials of its site.
  addSite: {
    ...CHANGE,
    servedBy: 'mirrors',
    names: ['site', 'uri'],
    rights: administration,
    streamPath: null,
  },
  listSites: { ...ROUTINE, servedBy: 'mirrors', names: [], rights: administration, streamPath: null },
  removeSite: { ...CHANGE, servedBy: 'mirrors', names: ['site'], rights: administration, streamPath: null },
  createMirror: {
    ...CHANGE,
    servedBy: 'mirrors',
    names: ['scope', 'from'],
    rights: administration,
    subject: ofMirror,
    streamPath: null,
  },
  promoteMirror: {
    ...CHANGE,
    servedBy: 'mirrors',
    names: ['scope'],
    rights: administration,
    subject: ofMirror,
    streamPath: null,
  },
  rejoinMirror: {
    ...CHANGE,
    servedBy: 'mirrors',
    names: ['scope'],
    rights: administration,
    subject: ofMirror,
    streamPath: null,
  },
  restoreStream: {
    ...CHANGE,
    servedBy: 'mirrors',
    names: ['scope', 'stream', 'from'],
    rights: administration,
    subject: ofMirror,
    streamPath: null,
  },
  deleteMirror: {
    ...CHANGE,
    servedBy: 'mirrors',
    names: ['scope'],
    rights: administration,
    subject: ofMirror,
    streamPath: null,
  },
  // The handler leaves out the streams that the caller may not see.
  listMirrors: { ...ROUTINE, servedBy: 'mirrors', names: [], rights: authenticated, streamPath: null },
  // Anybody may learn that a server is not a cluster.
  describeCluster: { ...ON_NODE, names: [], rights: 'anybody' },
  listUsers: { ...ON_NODE, names: [], large: 'response' },
  changeUsers: { ...ON_NODE, retry: 'never', names: [], large: 'request' },
  purge: { ...ON_NODE, names: ['id'] },
  getActivity: { ...ON_NODE, names: [] },
  listFailingTasks: { ...ON_NODE, names: ['scope', 'stream'] },
  locateReaders: { ...ON_NODE, names: ['scope', 'group'], large: 'response' },
  getTopicOfStream: { ...ON_NODE, names: ['scope', 'stream'] },
  listKafkaTransactions: { ...ON_NODE, names: ['scope', 'stream'], large: 'response' },
  listKafkaGroups: { ...ON_NODE, names: ['scope'] },
  describeKafkaGroup: { ...ON_NODE, names: ['scope', 'group'] },
  // A node keeps no responses, so a retry could discard offsets that a consumer has committed since.
  createKafkaGroup: { ...ON_NODE, retry: 'never', names: ['scope', 'group', 'topic'] },
  resetKafkaGroup: { ...ON_NODE, retry: 'never', names: ['scope', 'group'] },
  skipKafkaRecord: { ...ON_NODE, retry: 'never', names: ['scope', 'group', 'event'] },
  deleteKafkaGroup: { ...ON_NODE, retry: 'never', names: ['scope', 'group'] },
  describeJob: { ...ON_NODE, names: ['scope', 'queue', 'stream'], large: 'response' },
  listCompletedJobs: { ...ON_NODE, names: ['scope', 'queue', 'stream'], large: 'response' },
  listJobs: { ...ON_NODE, names: ['scope', 'queue', 'stream'], large: 'response' },
  skipJob: { ...ON_NODE, names: ['scope', 'queue', 'stream'] },
  cancelJobs: { ...ON_NODE, retry: 'never', names: ['scope', 'queue', 'stream'] },
  pauseQueue: { ...ON_NODE, names: ['scope', 'queue'] },
  retryJobs: { ...ON_NODE, retry: 'never', names: ['scope', 'queue', 'stream'] },
  redriveJobs: { ...ON_NODE, names: ['scope', 'queue', 'stream'] },
  resetQueue: { ...ON_NODE, retry: 'never', names: ['scope', 'queue', 'stream'] },
  putQueue: { ...ON_NODE, names: ['scope', 'queue'] },
  listQueues: { ...ON_NODE, names: ['scope'], large: 'response' },
  describeQueue: { ...ON_NODE, names: ['scope', 'queue'], large: 'response' },
  deleteQueue: { ...ON_NODE, retry: 'never', names: ['scope', 'queue'] },
  cancelReceives: { ...ON_NODE, names: ['scope', 'queue', 'stream'] },
  // A worker repeats these two itself, because its demand and its leases change meanwhile.
  receiveJobs: {
    ...ON_NODE,
    retry: 'never',
    names: ['scope', 'queue', 'stream'],
    large: 'response',
    waits: true,
  },
  settleJobs: { ...ON_NODE, retry: 'never', names: ['scope', 'queue', 'stream'], large: 'request' },
}

export const CALLS: typeof PRAVEGA & typeof ADMIN = { ...PRAVEGA, ...ADMIN }

/** Pravega's calls, in the order of Controller.proto. */
export const RPC_NAMES = Object.keys(PRAVEGA) as readonly (keyof PravegaService)[]

export const ADMIN_RPC_NAMES = Object.keys(ADMIN) as readonly (keyof AdminService)[]

export function callsServedBy(part: Call<object>['servedBy']): Name[] {
  return (Object.keys(CALLS) as Name[]).filter((rpc) => CALLS[rpc].servedBy === part)
}

/** Whether the call needs no authentication. */
export function isForAnybody(rpc: Name): boolean {
  return CALLS[rpc].rights === 'anybody'
}

export function rightsOf(rpc: Name, request: object): readonly Right[] {
  const { rights } = CALLS[rpc] as Call<object>
  return rights === 'anybody' ? [] : rights(request)
}

/** The resource that a call affects, or empty if there is none. */
export function subjectOf(rpc: Name, request: object): string {
  const { subject } = CALLS[rpc] as Call<object>
  const named = subject === 'first-right' ? undefined : subject(request)
  if (named !== undefined) return named
  const [first] = rightsOf(rpc, request)
  return first?.or ?? first?.resource ?? ''
}
