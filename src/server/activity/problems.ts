/** The conditions of deploy/prometheus-alerts.yaml that a server can see by itself. */
import { problemOfKeys } from '../../controller/transaction/key-budget.ts'
import type { StuckJobs } from '../../broker/queues/monitoring/stuck.ts'
import type { GroupActivity, Problem, FailingTask } from '../../protocol/admin/activity.ts'
import { healthOf, REMEDIES } from '../../protocol/admin/mirror-health.ts'
import type { MirrorStatus } from '../../protocol/admin/mirrors.ts'
import { QUEUE_HISTORY } from '../../protocol/admin/queue-history.ts'
import { expiryOf } from '../monitoring/sources.ts'
import { showVolume, type Volume } from '../monitoring/volume-watch.ts'
import type { Server } from '../running.ts'
import { showTask } from '../../base/concurrency/task-names.ts'
import { withSegmentNumbers } from '../../protocol/admin/segment-numbers.ts'

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS
const DAY_MS = 24 * HOUR_MS
/** How long a failed node is reported. */
const EVICTION_MS = 15 * MINUTE_MS
/** An occasional dead letter is no problem of the queue. */
const FAILING_SHARE = 0.1
const REPAIR = 'Keep all servers running, and run "millrace repair --from BACKUPS".'

function critical(code: string, summary: string, remedy: string): Problem {
  return { code, severity: 'critical', summary: withSegmentNumbers(summary), remedy }
}

function warning(code: string, summary: string, remedy: string): Problem {
  return { code, severity: 'warning', summary: withSegmentNumbers(summary), remedy }
}

// biome-ignore format: one condition and one problem per pair of lines
export function* problemsOfServer(server: Server, volume: Volume | undefined): Generator<Problem> {
  const { store, corruption } = server
  const archive = store.archive?.stats()
  const memory = store.stateMemory.bytes / store.stateMemory.bytesMax
  const certificateMs = (expiryOf(server) ?? Infinity) - server.host.clock.now()
  if (store.failure !== undefined)
    yield critical('store-failed', 'The store has failed, and accepts nothing.', "Read the server's log, check the disk, and restart the server.")
  // The status of a cluster reports these for its nodes.
  if (!store.isNode) {
    const shut = store.containers.filter(({ failure }) => failure !== undefined).map(({ id }) => id)
    if (store.isDiskFull)
      yield critical('disk-full', 'The disk is full, and writes are rejected.', 'Enlarge the volume, or truncate or delete streams.')
    if (shut.length > 0 && store.failure === undefined)
      yield critical('containers-quarantined', `These containers are corrupt, and reject writes: ${shut.join(', ')}.`, REPAIR)
    if (archive?.isFailing === true)
      yield warning('archive-failing', 'Requests to the archive fail, so the disk fills.', "Read the cause in the server's log, and check the storage and the credentials.")
  }
  if (volume !== undefined && !store.isDiskFull) {
    // A node fills its directory only up to --local-size.
    const isFilling = !store.isNode && (volume.fullInMs ?? Infinity) < DAY_MS
    if (isFilling || volume.freeBytes < 0.1 * volume.bytes)
      yield warning('disk-filling', `${showVolume(volume).replace('the', 'The')}.`, 'Enlarge the volume, or shorten the retention of the largest streams.')
  }
  if (corruption.reads > 0)
    yield critical('corrupt-events', 'A read has found corrupt events.', REPAIR)
  if (corruption.repairs > 0)
    yield warning('corruption-repaired', 'A corrupt file was repaired, and nothing was lost.', 'Check the disk, run "millrace verify", and restart the server.')
  if (archive?.isReadOnly === true)
    yield critical('archive-read-only', 'The server runs on a restored backup or an old copy, and archives nothing.', 'If this is the copy to keep, restart the server with --take-over.')
  if (archive !== undefined && archive.waitingMs > 2 * HOUR_MS)
    yield warning('archive-behind', `Events have waited ${showSpan(archive.waitingMs)} to be archived.`, 'Search the log for "archiv", and check the bandwidth to the storage.')
  for (const { receiver, lostInOutage } of server.exportCounts())
    if (lostInOutage > 0)
      yield warning('reporter-failing', `Metrics do not reach ${receiver}.`, "Read the cause in the server's log, and check the receiver.")
  if (memory > 0.7)
    yield warning('state-memory-high', `Metadata and tables use ${Math.floor(100 * memory)}% of their memory.`, 'Delete unused streams and table entries, or raise --max-old-space-size.')
  yield* server.keyUsage().flatMap((usage) => problemOfKeys(usage) ?? [])
  for (const { scope, exceeded } of server.tenants())
    for (const { limit, isEnforced } of exceeded) {
      const remedy = `Run "millrace scope usage ${scope}". Delete what the scope does not need, or raise its quota.`
      yield isEnforced
        ? critical('quota-enforced', `The scope ${scope} exceeds its quota of ${limit}, and its growth is refused.`, remedy)
        : warning('quota-exceeded', `The scope ${scope} exceeds its quota of ${limit}.`, remedy)
    }
  for (const [node, atMs] of server.evictions)
    if (server.host.clock.now() - atMs <= EVICTION_MS && server.node?.roster.members.some(({ name }) => name === node) === false)
      yield warning('node-failed', `The node ${node} has failed, and the other nodes have taken over its containers.`, 'Read its log, and start it again or replace it.')
  if (certificateMs < 14 * DAY_MS) {
    const remedy = 'Replace its files; the server reloads them.'
    yield certificateMs > 0
      ? warning('certificate-expiring', `The TLS certificate expires in ${showSpan(certificateMs)}.`, remedy)
      : critical('certificate-expired', 'The TLS certificate has expired.', remedy)
  }
}

/** `text` is one of `ClusterStatus.problems`. Its second sentence, if any, says what to do. */
export function problemOfCluster(text: string): Problem {
  const [summary, remedy = 'Run "millrace cluster status", and read the logs of the nodes'] =
    text.split(/\. (?=[^.]*$)/)
  const make = /^The (clock|users|nodes differ)/.test(text) ? warning : critical
  return make('cluster', `${summary}.`, `${remedy}.`)
}

/** `eventsPerSecond` is the highest recent write rate of the group's streams. */
export function problemOfGroup(
  { type, name, readers, job, lag, lagMs }: Omit<GroupActivity, 'recent' | 'recentTimesMs'>,
  eventsPerSecond: number,
): Problem | undefined {
  const isAbandoned = readers === 0 && job !== true
  if (lag === 0 || !lagMs) return undefined
  const limitMs = (isAbandoned ? 1 : 5) * MINUTE_MS
  // Kafka's lag in records also counts those that retention or compaction has removed. Its lag in time does not.
  const estimateMs = type === 'kafka' && eventsPerSecond > 0 ? (1000 * lag) / eventsPerSecond : 0
  if (Math.max(lagMs, estimateMs) <= limitMs) return undefined
  const behind = `is ${lagMs > limitMs ? showSpan(lagMs) : `${lag.toLocaleString('en')} events`} behind`
  const problem = isAbandoned
    ? warning(
        'group-without-readers',
        `The group ${name} has no reader, and ${behind}.`,
        'Start its readers, or delete the group if it is abandoned.',
      )
    : warning(
        'group-lagging',
        `The group ${name} ${behind}.`,
        job === true
          ? 'Check that its job runs and completes checkpoints, or delete the group if the job is retired.'
          : 'Check its readers, or add more.',
      )
  return { ...problem, group: { type, name } }
}

export function problemsOfQueues(partitions: readonly StuckJobs[]): Problem[] {
  return [...Map.groupBy(partitions, ({ scope, queue }) => `${scope}/${queue}`)]
    .toSorted(([one], [other]) => (one < other ? -1 : 1))
    .flatMap(([queue, own]) => Array.from(problemsOfQueue(queue, own), (problem) => ({ ...problem, queue })))
}

// biome-ignore format: one condition and one problem per pair of lines
function* problemsOfQueue(name: string, partitions: readonly StuckJobs[]): Generator<Problem> {
  type Kind = 'failed' | 'blocked' | 'paused' | 'removed' | 'completed'
  const total = (kind: Kind): number => partitions.reduce((sum, one) => sum + one[kind], 0)
  const jobs = (kind: Kind, word: string = kind): string | undefined => {
    const count = total(kind)
    return count > 0 ? `${count.toLocaleString('en')} ${word} job${count === 1 ? '' : 's'}` : undefined
  }
  const [failed, blocked, waiting, removed] = [jobs('failed'), jobs('blocked'), jobs('paused', 'waiting'), jobs('removed', 'failed')]
  if (failed)
    yield warning('jobs-failed', `The queue ${name} has ${failed}${blocked ? ` and ${blocked}` : ''}.`, 'Read the errors, and then retry or skip the failed jobs.')
  else if (blocked)
    yield warning('jobs-blocked', `The queue ${name} has ${blocked}.`, 'Check that its workers finish the earlier jobs.')
  if (removed && total('removed') >= FAILING_SHARE * (total('removed') + total('completed')))
    yield warning('jobs-failing', `The queue ${name} has had ${removed} in the last ${showSpan(QUEUE_HISTORY.spanMs)}.`, "Read the errors in its dead letters, or in the workers' logs.")
  if (waiting)
    yield warning('queue-paused', `The queue ${name} is paused, and has ${waiting}.`, 'Resume it when its jobs may run.')
}

export function problemOfMirror(mirror: MirrorStatus): Problem | undefined {
  const { name, site, lagMs = 0, lastContactAgoMs } = mirror
  const health = healthOf(mirror)
  if (health === 'healthy') return undefined
  const silence = lastContactAgoMs === undefined ? 'yet' : `for ${showSpan(lastContactAgoMs)}`
  const reason = mirror.reason?.replace(/\.$/, '') ?? `${site} has not answered ${silence}`
  // biome-ignore format: one problem per line
  const problems = {
    stopped: critical('mirror-stopped', `The mirror ${name} has stopped: ${reason}.`, REMEDIES[mirror.remedy ?? 'copy']),
    failing: critical('mirror-failing', `The mirror ${name} is ${mirror.state === 'waiting' ? 'waiting' : 'failing'}: ${reason}.`, `Check the site ${site}, the link to it, and its credentials.`),
    lagging: warning('mirror-lagging', `The mirror ${name} is ${showSpan(lagMs)} behind ${site}.`, 'Check the bandwidth between the sites.'),
  }
  return { ...problems[health], mirror: name }
}

export function problemOfTask(task: FailingTask, nowMs: number): Problem {
  const { name, subject, sinceMs, reason, node } = task
  const since = `The first failure was ${showSpan(Math.max(0, nowMs - sinceMs))} ago`
  const summary = `${node ? `The node ${node}` : 'The server'} cannot ${showTask(task)}${reason ? `: ${reason}` : ''}.`
  const advice =
    reason === undefined ? 'Ask an administrator to read its log' : 'Remove the cause, and the work resumes'
  const problem =
    name === 'fencing'
      ? critical(
          'task-failing',
          summary,
          'Both sites may accept writes. Stop the writers at the old source, and check the link and that the credentials of its site have `update`.',
        )
      : warning('task-failing', summary, `${advice}. ${since}.`)
  return { ...problem, node, task: { name, subject } }
}

export function bySeverity(one: Problem, other: Problem): number {
  return one.severity.localeCompare(other.severity)
}

function showSpan(ms: number): string {
  if (ms >= 2 * DAY_MS) return `${Math.floor(ms / DAY_MS)} days`
  if (ms >= 2 * HOUR_MS) return `${Math.floor(ms / HOUR_MS)} hours`
  return ms >= 2 * MINUTE_MS ? `${Math.floor(ms / MINUTE_MS)} minutes` : `${Math.floor(ms / 1000)} seconds`
}
