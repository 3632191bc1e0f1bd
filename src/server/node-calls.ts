/** Answers the calls of `NodeService` on the controller's port. */
import type { Caller } from '../access/caller.ts'
import { anyOf } from '../base/concurrency/waiting.ts'
import { type ErrorCode, isMillraceError } from '../client/errors.ts'
import type { ClusterNode } from '../cluster/node.ts'
import type { ReaderWatch } from '../controller/group/reader-watch.ts'
import { EVERYTHING, groupResource } from '../protocol/access/resources.ts'
import { ADMINISTRATION } from '../protocol/access/rights.ts'
import {
  type Activity,
  type ActivityQuery,
  GROUP_SORTS,
  ROWS_MAX,
  STREAM_SORTS,
  type FailingTask,
} from '../protocol/admin/activity.ts'
import type { QueueService } from '../protocol/controller/queues.ts'
import { isUserChange } from '../protocol/admin/users.ts'
import type { NodeService } from '../protocol/controller/admin.ts'
import {
  type CallContext,
  ControllerError,
  type ControllerErrorCode,
  type ControllerService,
  type RpcName,
} from '../protocol/controller/service.ts'
import type { GroupPosition, TopicService } from '../protocol/kafka/service.ts'
import type { Purges } from './purge.ts'
import type { AccessControl } from './security/access-control.ts'
import { userAdminOf } from './security/users.ts'

interface Parts {
  readonly node: ClusterNode | undefined
  readonly readers: Pick<ReaderWatch, 'locate'>
  activityFor(query: ActivityQuery, caller: Caller, guard?: AccessControl): Promise<Activity>
  failingTasksFor(caller: Caller, guard?: AccessControl): Promise<readonly FailingTask[]>
  topicsOf(caller: Caller, guard?: AccessControl): Promise<TopicService>
  queuesOf(caller: Caller, guard?: AccessControl): Promise<QueueService>
  loadPurges(): Promise<Purges>
}

type Handler = (request: never, call?: CallContext) => Promise<object>

const LOCATE_MS = 1000
const CODES: Readonly<Partial<Record<ErrorCode, ControllerErrorCode>>> = {
  'stream-not-found': 'not-found',
  'invalid-argument': 'invalid-argument',
}

/** Without `guard`, callers have all rights. */
export function withNodeCalls(
  service: ControllerService,
  parts: Parts,
  guard?: AccessControl,
): ControllerService {
  const kafka = async <T>(
    call: CallContext | undefined,
    work: (topics: TopicService) => Promise<T>,
  ): Promise<T> =>
    work(await parts.topicsOf(callerOf(call), guard)).catch((error: unknown) => {
      if (!isMillraceError(error)) throw error
      // With `unavailable`, the command would report that the server is down.
      throw new ControllerError(CODES[error.code] ?? 'failed-precondition', error.message)
    })
  /** These can wait or loop, so their signal also aborts when the caller loses a right. */
  const onQueue =
    <N extends keyof QueueService>(rpc: N) =>
    (request: Parameters<QueueService[N]>[0], call?: CallContext): ReturnType<QueueService[N]> => {
      const serve = async (caller: Caller, context: CallContext | undefined): Promise<unknown> =>
        (await parts.queuesOf(caller, guard))[rpc](request as never, context)
      const running = call?.identity && guard?.requests.track(callerOf(call), rpc)
      const serving =
        running?.run(() => serve(running.caller, { ...call, signal: anyOf(call!.signal, running.signal) })) ??
        serve(callerOf(call), call)
      return serving as ReturnType<QueueService[N]>
    }
  const calls: NodeService = {
    describeJob: onQueue('describeJob'),
    listCompletedJobs: onQueue('listCompletedJobs'),
    listJobs: onQueue('listJobs'),
    skipJob: onQueue('skipJob'),
    retryJobs: onQueue('retryJobs'),
    cancelJobs: onQueue('cancelJobs'),
    pauseQueue: onQueue('pauseQueue'),
    redriveJobs: onQueue('redriveJobs'),
    resetQueue: onQueue('resetQueue'),
    putQueue: onQueue('putQueue'),
    listQueues: onQueue('listQueues'),
    describeQueue: onQueue('describeQueue'),
    deleteQueue: onQueue('deleteQueue'),
    receiveJobs: onQueue('receiveJobs'),
    cancelReceives: onQueue('cancelReceives'),
    settleJobs: onQueue('settleJobs'),
    async describeCluster(_request, call) {
      if (parts.node === undefined) return {}
      // The status names hosts and storage, so it needs the same right as the metrics.
      guard?.authorize(callerOf(call), 'cluster status', { resource: EVERYTHING, permission: 'view' })
      return { status: await parts.node.status() }
    },
    listUsers: async ({ name }, call) => ({
      users: userAdminOf(guard).read(callerOf(call), 'listUsers', name).list(name),
    }),
    async changeUsers({ change }, call) {
      if (!isUserChange(change))
        throw new ControllerError('invalid-argument', 'The request is not a valid change of users')
      return userAdminOf(guard).change(callerOf(call), change)
    },
    async purge({ id, isForBackup }, call) {
      const caller = callerOf(call)
      guard?.authorize(caller, 'purge', ADMINISTRATION)
      return (await parts.loadPurges()).ask({ id, isForBackup: isForBackup === true }, (isComplete) =>
        guard?.audit(caller, {
          call: 'purge',
          resource: EVERYTHING,
          outcome: isComplete ? 'done' : 'failed',
        }),
      )
    },
    getActivity: async (query, call) => parts.activityFor(checked({ ...query }), callerOf(call), guard),
    async listFailingTasks({ scope, stream }, call) {
      const all = await parts.failingTasksFor(callerOf(call), guard)
      return {
        tasks: all.filter(({ subject = scope }) => subject === scope || subject === `${scope}/${stream}`),
      }
    },
    async locateReaders({ scope, group }, call) {
      const resource = groupResource(scope, group)
      if (resource === undefined) throw new ControllerError('invalid-argument', 'The name is not valid')
      guard?.authorize(callerOf(call), 'locateReaders', { resource, permission: 'view' })
      // One node has the log of the group, and so the connections of all its readers.
      const own = parts.readers.locate({ scope, group })
      if (own.length > 0 || parts.node === undefined) return { readers: own }
      const others = await parts.node.askPeers('locateReaders', { scope, group }, LOCATE_MS)
      return { readers: others.flatMap(({ readers }) => readers) }
    },
    skipKafkaRecord: async (skip, call) => ({ skipped: await kafka(call, (one) => one.skipRecord(skip)) }),
    getTopicOfStream: async (name, call) => ({ topic: await kafka(call, (one) => one.topicOfStream(name)) }),
    listKafkaTransactions: async (name, call) => ({
      transactions: await kafka(call, (one) => one.listTransactions(name)),
    }),
    listKafkaGroups: async (scope, call) => ({ ids: await kafka(call, (one) => one.listGroups(scope)) }),
    describeKafkaGroup: async (name, call) => ({ info: await kafka(call, (one) => one.describeGroup(name)) }),
    async createKafkaGroup(request, call) {
      checkPosition(request)
      return { created: await kafka(call, (one) => one.createGroup(request)) }
    },
    async resetKafkaGroup(request, call) {
      checkPosition(request)
      return { moved: await kafka(call, (one) => one.resetGroup({ ...request, isDryRun: false })) }
    },
    deleteKafkaGroup: async (name, call) => ({
      wasDeleted: await kafka(call, (one) => one.deleteGroup(name)),
    }),
  }
  if (guard === undefined) return { ...service, ...calls }
  // No guard stands in front of these calls, and their handlers check only rights.
  const admitted = Object.entries(calls).map(([rpc, serve]: [string, Handler]): [string, Handler] => [
    rpc,
    async (request, call) => {
      if (call?.identity?.isStreamToken === true) guard.admit(rpc as RpcName, call)
      return serve(request, call)
    },
  ])
  return { ...service, ...Object.fromEntries(admitted) }
}

function checkPosition({ to, topic = '' }: GroupPosition): void {
  const isTime = typeof to === 'object' && Number.isSafeInteger(to?.ms)
  if (to !== 'head' && to !== 'tail' && !isTime)
    throw new ControllerError(
      'invalid-argument',
      "`to` must be 'head', 'tail' or { ms }, in milliseconds since 1970",
    )
  if (typeof topic !== 'string') throw new ControllerError('invalid-argument', '`topic` must be a string')
}

function callerOf({ identity, authorization, peer, remoteAddress }: CallContext = {}): Caller {
  return { identity, authorization, peer, remoteAddress }
}

function checked(query: ActivityQuery): ActivityQuery {
  const { filter = '', scope = '', stream = '', group = '', sort = 'name', groupSort = 'name' } = query
  const { limit = 0, offset = 0, since = 0, withPolicy = false } = query
  const isValid =
    [filter, scope, stream, group].every((one) => typeof one === 'string') &&
    [limit, offset, since].every((one) => Number.isFinite(one) && one >= 0) &&
    typeof withPolicy === 'boolean' &&
    STREAM_SORTS.includes(sort) &&
    GROUP_SORTS.includes(groupSort)
  if (isValid && limit <= ROWS_MAX) return query
  throw new ControllerError('invalid-argument', `The request is not a valid query of up to ${ROWS_MAX} rows`)
}
