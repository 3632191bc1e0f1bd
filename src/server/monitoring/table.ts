/**
 * Every metric of the server. All reporters and docs/guide/metrics.md follow from this table. To add a metric, count where
 * it happens, add a row here that reads the count, and run `npm run generate`.
 */
import { totalBytesOf } from '../../admission/budget.ts'
import { VERSION } from '../../base/version.ts'
import { TASKS } from '../../base/concurrency/task-names.ts'
import { SOFT_LIMITS } from '../../controller/tenant/settings.ts'
import { healthOf } from '../../protocol/admin/mirror-health.ts'
import type { Labeled, Metric } from './series.ts'
import type { HistogramValue, Sample } from './snapshot.ts'
import type { Sources } from './sources.ts'

/** What a metric has one series for. */
interface Subject<T> {
  readonly labels: readonly string[]
  readonly all: (sources: Sources) => readonly Labeled<T>[]
}

function per<T>(labels: readonly string[], all: Subject<T>['all']): Subject<T> {
  return { labels, all }
}

/** `value` returns undefined if the metric does not apply. */
type Row<V> = <T>(
  name: string,
  of: Subject<T>,
  help: string,
  value: (item: T) => V | undefined,
) => Metric<Sources>

function row<V extends Sample['value']>(type: Metric<Sources>['type']): Row<V> {
  return (name, { labels, all }, help, value) => ({
    name,
    type,
    labels,
    help,
    *read(sources) {
      for (const [values, item] of all(sources)) yield [values, value(item)]
    },
  })
}

const counter = row<number>('counter')
const gauge = row<number>('gauge')
const histogram = row<HistogramValue>('histogram')

const SERVER = per([], (sources) => [[[], sources]])
const STREAM = per(['scope', 'stream'], (s) => s.streams)
const GROUP = per(['scope', 'group'], (s) => s.groups)
const KEYS = per(['scope'], (s) => s.server.keyUsage().map((usage) => [[usage.scope], usage] as const))
const STREAM_PROBLEM = perProblem('stream', (s) =>
  Array.from(s.server.scalingProblems(), ({ scope, stream, code }) => [scope, stream, code]),
)
const GROUP_PROBLEM = perProblem('group', (s) =>
  s.groups.flatMap(([labels, { problems }]) => problems.map(({ code }) => [...labels, code])),
)
const UNCOUNTED = per(['scope', 'group', 'reason'], (s) =>
  s.groups.flatMap(([labels, { uncounted }]) =>
    Object.entries(uncounted ?? {}).map(([reason, events]) => [[...labels, reason], events] as const),
  ),
)
const READER = per(['scope', 'group', 'reader'], (s) => s.readers)
const WRITER = per(['scope', 'stream', 'client', 'writer'], (s) => s.writers)
const TENANT = per(['scope'], (s) => s.server.admission.tenants.stats().map((one) => [[one.scope], one]))
const USAGE = per(['scope'], (s) => s.server.tenants().map((usage) => [[usage.scope], usage]))
const SOFT_LIMIT = per(['scope', 'limit'], (s) =>
  s.server.tenants().flatMap((usage) =>
    SOFT_LIMITS.map((limit) => {
      const isEnforced = usage.exceeded.some((one) => one.limit === limit && one.isEnforced)
      return [[usage.scope, limit], { used: usage[limit], quota: usage.quota[limit], isEnforced }] as const
    }),
  ),
)
const SCHEDULE = per(['scope', 'stream', 'schedule'], (s) => s.schedules)
const MIRROR = per(['site', 'scope', 'stream'], (s) => s.mirrors)
const ARCHIVE = per([], ({ archive }) => (archive === undefined ? [] : [[[], archive]]))
const TIERED_STREAM = per(['scope', 'stream'], (s) => (s.archive === undefined ? [] : s.streams))
const OPERATION = per(['operation'], ({ server }) =>
  [...(server.store.archive?.objects.counts ?? [])].map(([operation, counts]) => [[operation], counts]),
)
const NODE = per([], ({ server: { node } }) => (node === undefined ? [] : [[[], node]]))
const DATABASE = per([], ({ server }) => {
  const figures = server.node?.databaseFigures
  return figures === undefined ? [] : [[[], figures]]
})
const DEPENDENCY = per(['dependency', 'operation'], ({ server }) =>
  (server.node?.dependencies() ?? []).map((counts) => [[counts.dependency, counts.operation], counts]),
)
const TASK = per(['task'], ({ server }) => {
  const failing = server.failingTasks()
  return Object.keys(TASKS).map((task) => [[task], failing.filter(({ name }) => name === task).length])
})
const ERROR = per(['kind'], ({ server }) =>
  Object.entries({ ...server.errors, full: server.store.rejectedAppends }).map(([kind, count]) => [
    [kind],
    count,
  ]),
)
const BUILD = per(['version', 'node'], () => [[[VERSION, process.versions.node], 1]])
const ROUTE = per(['method', 'route'], (s) =>
  s.routes.map((counts) => [[counts.method, counts.route], counts]),
)
const STATUS = per(['method', 'status', 'route'], (s) =>
  s.routes.flatMap(({ method, route, byStatus }) =>
    [...byStatus].map(([status, count]) => [[method, String(status), route], count] as const),
  ),
)
const KAFKA = per([], ({ kafka }) => (kafka === undefined ? [] : [[[], kafka]]))
const QUEUE = per(['scope', 'stream', 'queue'], (s) => s.kafka?.queues ?? [])
const KAFKA_API = per(['api'], (s) => s.kafka?.apis ?? [])
const KAFKA_ERROR = per(['error', 'api'], (s) => s.kafka?.errors ?? [])
const KAFKA_TOPIC = per(['scope', 'topic'], (s) => s.kafka?.topics ?? [])
const KAFKA_GROUP = per(['scope', 'group'], (s) => s.kafka?.members ?? [])
const KAFKA_LAG = per(['scope', 'topic', 'group'], (s) => s.kafka?.lags ?? [])
const RECEIVER = per(['receiver'], (s) =>
  s.server.exportCounts().map((counts) => [[counts.receiver], counts]),
)

/** One series for each stream that an alias or a set stands for. */
function streamsOf(kind: 'alias' | 'set'): Subject<undefined> {
  return per(['scope', kind, 'stream'], (s) =>
    s.names
      .filter((one) => one.kind === kind)
      .flatMap(({ scope, name, streams }) => streams.map((one) => [[scope, name, one], undefined] as const)),
  )
}

/** Only present problems have a series, so that healthy groups and streams don't use up the limit. */
function perProblem(label: string, all: (sources: Sources) => (readonly string[])[]): Subject<undefined> {
  return per(['scope', label, 'problem'], (s) =>
    Array.from(new Map(all(s).map((labels) => [labels.join('/'), labels])).values(), (labels) => [
      labels,
      undefined,
    ]),
  )
}

function seconds(ms: number | undefined): number | undefined {
  return ms === undefined ? undefined : ms / 1000
}

/** By the heading in the guide. */
// biome-ignore format: one row per metric
export const METRICS: Readonly<Record<string, readonly Metric<Sources>[]>> = {
  Streams: [
    gauge('streams', SERVER, 'Streams with segments; the largest have their own series', (s) => s.survey.streamCount),
    counter('stream_written_events_total', STREAM, 'Events written', (s) => s.writtenEvents),
    counter('stream_written_bytes_total', STREAM, 'Bytes written, including event headers', (s) => s.writtenBytes),
    counter('stream_read_events_total', STREAM, 'Estimated events sent to readers', (s) => Math.round(s.readEvents)),
    counter('stream_read_bytes_total', STREAM, 'Bytes sent to readers, including event headers', (s) => s.readBytes),
    gauge('stream_events', STREAM, 'Events stored', (s) => s.events),
    gauge('stream_bytes', STREAM, 'Bytes stored, including event headers', (s) => s.bytes),
    gauge('stream_oldest_event_age_seconds', STREAM, 'Age of the oldest stored event; 0 if the stream is empty', (s) => seconds(s.ageMs)),
    gauge('stream_segments', STREAM, 'Open segments', (s) => s.segments),
    counter('stream_scales_total', STREAM, 'Scales, automatic and manual', (s) => s.scales),
    gauge('stream_problem', STREAM_PROBLEM, "1 while the stream has the problem `split-refused` or `hot-key`; otherwise absent. From the controller's node", () => 1),
    counter('stream_retries_total', STREAM, 'Duplicate appends, appends to a sealed segment, and writers that resumed on a new connection', (s) => s.retries),
    gauge('stream_in_flight_bytes', STREAM, 'Bytes that have arrived and are not durable yet', (s) => s.inFlightBytes),
    counter('auto_splits_total', SERVER, 'Automatic splits of streams', (s) => s.server.autoScales.splits),
    counter('auto_reader_splits_total', SERVER, 'Automatic splits that only slow readers needed', (s) => s.server.autoScales.readerSplits),
    counter('auto_merges_total', SERVER, 'Automatic merges of streams', (s) => s.server.autoScales.merges),
    counter('retention_truncations_total', SERVER, 'Truncations by retention policies', (s) => s.server.retention.truncations),
    counter('expired_streams_total', SERVER, 'Streams deleted by `expireAfterMs`', (s) => s.server.retention.expiredStreams),
    gauge('segments', SERVER, 'Segments of all kinds, including sealed and internal ones', (s) => s.store.segments),
    gauge('transactions', SERVER, 'Unfinished transactions', (s) => s.held.transactions),
  ],
  'Aliases and sets': [
    gauge('alias_target', streamsOf('alias'), "1 for the stream that takes the alias's writes; from the controller's node", () => 1),
    gauge('set_member', streamsOf('set'), "1 for each member of the set; from the controller's node", () => 1),
  ],
  'Reader groups': [
    gauge('groups', SERVER, 'Reader groups', (s) => s.survey.groupCount),
    counter('process_steps_total', SERVER, 'Committed steps of `process()`, `ingest()` and `schedule()`', (s) => s.server.store.steps.committed),
    counter('process_conflicts_total', SERVER, 'Steps of `process()`, `ingest()` and `schedule()` that were repeated, because a key or their progress had changed', (s) => s.server.store.steps.conflict),
    gauge('group_lag_events', GROUP, 'Events that the group has not read yet', (g) => g.events),
    gauge('group_lag_bytes', GROUP, 'Unread bytes, including event headers', (g) => g.bytes),
    gauge('group_lag_seconds', GROUP, 'Age of the oldest unread event; 0 if there is none', (g) => seconds(g.ms)),
    gauge('group_watermark_lag_seconds', GROUP, 'For a group of `windows()`: how long its first window is overdue, even one whose events all wait in a feeder, or the age of its oldest unprocessed event if that is greater; about 0 while it keeps up', (g) => seconds(g.watermarkLagMs)),
    counter('group_uncounted_events_total', UNCOUNTED, 'For a group of `windows()`: events that are in no window, since the group was created or last reset; `reason` is `late`, `future`, `no-time` or `undecodable`, or `partial`, which counts the windows that got no result because they lack events', (events) => events),
    counter('group_read_events_total', GROUP, 'Estimated events by which the saved positions have advanced', (g) => Math.round(g.read.events)),
    counter('group_read_bytes_total', GROUP, 'Bytes by which the saved positions have advanced', (g) => g.read.bytes),
    gauge('group_readers', GROUP, 'Readers in the group', (g) => g.readerCount),
    gauge('group_segments', GROUP, 'Segments that the group can read now', (g) => g.segments),
    gauge('group_unassigned_segments', GROUP, 'Segments that wait for a reader', (g) => g.unassigned),
    gauge('group_problem', GROUP_PROBLEM, '1 while the group has the problem `handler-stuck`, `group-stranded`, `backlog-undivided`, `not-retained`, `feeder-stopped`, `feeder-failing` or `windows-held`; otherwise absent', () => 1),
  ],
  Readers: [
    gauge('reader_lag_events', READER, 'Unread events in the segments of the reader', (r) => r.events),
    gauge('reader_lag_bytes', READER, 'Unread bytes in the segments of the reader', (r) => r.bytes),
    gauge('reader_lag_seconds', READER, 'Age of the oldest unread event in the segments of the reader', (r) => seconds(r.ms)),
    counter('reader_read_events_total', READER, 'Estimated events by which the saved positions have advanced', (r) => Math.round(r.read.events)),
    counter('reader_read_bytes_total', READER, 'Bytes by which the saved positions have advanced', (r) => r.read.bytes),
    gauge('reader_segments', READER, 'Segments that are assigned to the reader', (r) => r.segments),
    gauge('reads', SERVER, 'Reads in flight, including tail reads', (s) => s.held.reads),
  ],
  Queues: [
    gauge('queue_waiting_jobs', QUEUE, 'Jobs that wait for a worker or for their key, including offsets that the queue has not read yet', (q) => q.jobs.waiting),
    gauge('queue_active_jobs', QUEUE, 'Jobs that a worker has leased', (q) => q.jobs.active),
    gauge('queue_blocked_jobs', QUEUE, 'Jobs that wait for a failed job of their key', (q) => q.jobs.blocked),
    gauge('queue_delayed_jobs', QUEUE, 'Jobs that wait for their notBefore or for a retry', (q) => q.jobs.delayed),
    gauge('queue_failed_jobs', QUEUE, 'Failed jobs that wait for an operator, or for the dead-letter stream', (q) => q.jobs.failed),
    gauge('queue_lag_seconds', QUEUE, 'How long the oldest unfinished job has been due, including its retries; 0 if there is none', (q) => q.lagMs && seconds(q.lagMs)),
    gauge('queue_workers', QUEUE, 'Workers that hold a lease, or have asked for jobs in the last minute', (q) => q.workers),
    gauge('queue_lost_jobs', QUEUE, 'Offsets that were deleted before they were finished, since the queue was created', (q) => q.lost),
    gauge('queue_skipped_ticks', QUEUE, 'Ticks of schedules that were skipped for later ones, since the queue was created', (q) => q.skippedTicks),
    counter('queue_deliveries_total', QUEUE, 'Deliveries, including repeated ones', (q) => q.totals.delivered),
    counter('queue_acked_jobs_total', QUEUE, 'Jobs that a worker has acknowledged', (q) => q.totals.acked),
    counter('queue_retries_total', QUEUE, 'Deliveries after which the worker asked for a retry', (q) => q.totals.retried),
    counter('queue_expired_leases_total', QUEUE, 'Deliveries whose lease has expired', (q) => q.totals.expired),
    counter('queue_failures_total', QUEUE, 'Jobs that were rejected or have used all attempts, including dead letters', (q) => q.totals.failed),
    histogram('queue_wait_duration_seconds', QUEUE, "Time from a job's event time, or its notBefore, until its first delivery", (q) => q.waits),
    histogram('queue_run_duration_seconds', QUEUE, 'Time from the delivery of a job until its acknowledgement', (q) => q.runs),
    gauge('schedule_last_tick_timestamp_seconds', SCHEDULE, 'The last tick that was written, since 1970; absent before the first', (s) => seconds(s.lastMs)),
    gauge('schedule_next_tick_timestamp_seconds', SCHEDULE, 'The next tick to write, since 1970', (s) => seconds(s.nextMs)),
    gauge('schedule_overdue_seconds', SCHEDULE, 'How long that tick has been due; about 0 while a process runs the schedule', (s) => seconds(s.overdueMs)),
  ],
  Writers: [
    counter('writer_written_events_total', WRITER, 'Events that have become durable', (w) => w.events),
    counter('writer_written_bytes_total', WRITER, 'Bytes that have become durable, including event headers', (w) => w.bytes),
    counter('writer_retries_total', WRITER, 'Duplicate appends, appends to a sealed segment, and 1 if the writer resumed on this connection', (w) => w.retries),
    gauge('writer_in_flight_bytes', WRITER, 'Bytes that have arrived and are not durable yet', (w) => w.inFlightBytes),
    gauge('writers', SERVER, 'Writers that may append to a segment', (s) => s.held.writers),
    gauge('watermark_writers', SERVER, 'Writers whose noted times count for watermarks', (s) => s.held.watermarkWriters),
  ],
  Latency: [
    histogram('append_duration_seconds', SERVER, 'Time from the arrival of a batch of events until it is durable', (s) => s.server.store.appendDurations),
    histogram('fsync_duration_seconds', SERVER, 'Time for one write to the log, including its fsync', (s) => s.store.log.syncDurations),
    histogram('read_duration_seconds', SERVER, 'Time from the arrival of a read until its reply, except for reads that wait at the tail', (s) => s.server.store.readDurations),
    histogram('event_loop_delay_seconds', SERVER, 'Time that ready work waits for the event loop', (s) => s.server.loopDelay.histogram),
    gauge('utilization', SERVER, 'The busy share of the event loop or the used share of --capacity, whichever is higher, over at least the last 10 s', (s) => s.utilization),
  ],
  Cache: [
    counter('cache_hits_total', SERVER, 'Blocks that reads found in the cache', (s) => s.store.cache.hits),
    counter('cache_misses_total', SERVER, 'Blocks that reads had to wait for from the disk', (s) => s.store.cache.misses),
    counter('cache_evictions_total', SERVER, 'Blocks that were evicted to make room', (s) => s.store.cache.evictions),
    gauge('cache_bytes', SERVER, 'Event bytes in memory', (s) => s.store.cacheBytes),
    gauge('cache_bytes_max', SERVER, 'Limit of cache_bytes', (s) => s.store.cacheBytesMax),
    gauge('pinned_bytes', SERVER, 'Event bytes in memory that are being written or sent', (s) => s.store.pinnedBytes),
  ],
  Disk: [
    gauge('volume_bytes', SERVER, 'Size of the data volume', (s) => s.volume?.bytes),
    gauge('volume_free_bytes', SERVER, 'Free space on the data volume', (s) => s.volume?.freeBytes),
    gauge('volume_full_seconds', SERVER, 'Time until the data volume is full, at the rate of the last hour; absent unless it is filling', (s) => seconds(s.volume?.fullInMs)),
    gauge('disk_full', SERVER, '1 if there is no space for the next log file: appends are rejected, or soon will be', (s) => Number(s.server.store.isDiskFull)),
    counter('log_syncs_total', SERVER, 'Log fsyncs', (s) => s.store.log.syncs),
    counter('log_frames_total', SERVER, 'Frames written to the log', (s) => s.store.log.frames),
    counter('log_frame_bytes_total', SERVER, 'Bytes written to the log, including headers and padding', (s) => s.store.log.frameBytes),
    gauge('erasure_waiting_seconds', SERVER, 'For how long deleted data has been waiting for its erasure; normally below 86,400', (s) => seconds(s.server.store.erasure.waitingMs)),
    gauge('log_files', SERVER, 'Number of log files', (s) => s.store.log.files),
    gauge('log_file_bytes', SERVER, 'Total size of the log files', (s) => s.store.log.fileBytes),
  ],
  Archive: [
    histogram('archive_request_duration_seconds', OPERATION, 'Time for one attempt of a request to the object store; a listing counts as one request', (o) => o.durations),
    counter('archive_request_errors_total', OPERATION, 'Attempts that failed and will be retried', (o) => o.errors),
    counter('archive_transferred_bytes_total', OPERATION, 'Bytes uploaded (create) and downloaded (read)', (o) => o.bytes),
    counter('archive_uncompressed_bytes_total', ARCHIVE, 'Size of the uploaded chunks before compression', (a) => a.contentBytes),
    counter('archive_compressed_bytes_total', ARCHIVE, 'Size of the uploaded chunks as they are stored', (a) => a.objectBytes),
    gauge('archive_failing', ARCHIVE, '1 while requests to the object store keep failing', (a) => Number(a.isFailing)),
    gauge('archive_read_only', ARCHIVE, '1 if the data directory is a restored backup or an old copy, and archives nothing', (a) => Number(a.isReadOnly)),
    gauge('archive_waiting_bytes', ARCHIVE, 'Bytes that are not archived yet, except in streams that are never archived', (a) => a.waitingBytes),
    gauge('archive_waiting_seconds', ARCHIVE, 'Longest wait of those bytes, without the 23 hours that a segment may take to collect 64 KiB; 0 if there are none', (a) => seconds(a.waitingMs)),
    gauge('archive_unused_chunks', ARCHIVE, 'Objects that wait for their removal', (a) => a.unusedChunks),
    gauge('archive_cache_bytes', ARCHIVE, 'Memory of the history that was read back or is being downloaded', (a) => a.cacheBytes),
    gauge('stream_archived_bytes', TIERED_STREAM, 'Bytes in the archive, before compression; some may also be local', (s) => s.archivedBytes),
    gauge('stream_local_bytes', TIERED_STREAM, 'Bytes in the local log', (s) => s.localBytes),
  ],
  Cluster: [
    gauge('cluster_members', NODE, 'Nodes in the cluster, as this node knows it', (n) => n.roster.members.length),
    gauge('cluster_ready', SERVER, '1 while /readyz succeeds', ({ server: { node, admission } }) => node && Number(node.unreadiness === undefined && !admission.isStalled)),
    gauge('cluster_controller', NODE, '1 if the controller runs on this node', (n) => Number(n.controller.isHere)),
    gauge('cluster_containers', NODE, 'Containers that this node serves', (n) => n.served.length),
    gauge('cluster_containers_max', NODE, 'Containers of the whole cluster', (n) => n.roster.owners.length),
    counter('cluster_failovers_total', NODE, 'Failed nodes that this node has evicted', (n) => n.peers.evictions),
    gauge('cluster_last_rollback_timestamp_seconds', NODE, 'When the cluster last found that its database may have lost writes, in Unix time; 0 if it never has', (n) => seconds(n.roster.rollback?.atMs ?? 0)),
    counter('cluster_rejoins_total', NODE, 'Times that this node lost its containers and joined again', (n) => n.counts.rejoins),
    counter('cluster_adopted_containers_total', NODE, 'Containers that this node has taken over, after a failure or a hand-over', (n) => n.counts.adopted),
    counter('cluster_released_containers_total', NODE, 'Containers that this node has handed over', (n) => n.counts.released),
    gauge('cluster_journal_silence_seconds', NODE, 'Time since the last successful write to the journal began; an idle node writes every 2 s', (n) => seconds(n.journalSilentMs)),
    gauge('cluster_unreachable_peers', NODE, 'Other nodes that did not answer the last heartbeat of this node', (n) => n.peers.all.filter(({ problem }) => problem !== undefined).length),
    gauge('cluster_isolated', NODE, '1 while a partition keeps this node out of the cluster', (n) => Number(n.isIsolated)),
    gauge('cluster_unaccepted_async_standby', NODE, '1 while PostgreSQL has only asynchronous standbys, unless the cluster has accepted that', (n) => Number(n.standbyProblem !== undefined)),
    gauge('cluster_users_version', NODE, 'Version of the stored users that is in effect; 0 if there are none, or the node cannot load them', (n) => n.users.number),
    gauge('cluster_peers_with_other_users', NODE, 'Other nodes whose users have differed from those of this node for 10 s', (n) => n.differingUsers.length),
    gauge('database_table_bytes', DATABASE, 'Size of the table in PostgreSQL, with its index and its dead rows', (d) => d.tableBytes),
    gauge('database_live_bytes', DATABASE, 'Size of the objects in that table', (d) => d.liveBytes),
    gauge('database_synchronous_standby', DATABASE, '1 if PostgreSQL shows a synchronous standby; some providers replicate without one', (d) => Number(d.hasSynchronousStandby)),
    histogram('dependency_request_duration_seconds', DEPENDENCY, 'Time for one attempt of a request for the journal, a checkpoint or the roster', (d) => d.durations),
    counter('dependency_request_errors_total', DEPENDENCY, 'Attempts that failed', (d) => d.errors),
    counter('dependency_hedged_requests_total', DEPENDENCY, 'Attempts that were sent because an earlier one took unusually long', (d) => d.hedges),
    counter('dependency_transferred_bytes_total', DEPENDENCY, 'Bytes written and read', (d) => d.bytes),
  ],
  Mirrors: [
    gauge('mirror_stopped', MIRROR, "1 if copying has ended, and needs an administrator; only the controller's node reports mirrors", (m) => Number(healthOf(m) === 'stopped')),
    gauge('mirror_failing', MIRROR, '1 while the mirror is failing or waiting, and until its source first answers', (m) => Number(healthOf(m) === 'failing')),
    gauge('mirror_lag_bytes', MIRROR, 'Bytes that the source had at the last contact, and that have not arrived', (m) => m.lagBytes),
    gauge('mirror_lag_seconds', MIRROR, 'Time since the mirror last had everything that the source had; it grows without contact', (m) => seconds(m.lagMs)),
    gauge('mirror_silence_seconds', MIRROR, 'Time since the source last answered; absent if it has not answered this controller', (m) => seconds(m.lastContactAgoMs)),
    counter('mirror_copied_bytes_total', MIRROR, 'Bytes copied from the source, including event headers', (m) => m.copiedBytes),
  ],
  'Memory and connections': [
    gauge('resident_bytes', SERVER, 'Resident memory of the process', () => process.memoryUsage.rss()),
    gauge('state_bytes', SERVER, 'Estimated memory for streams, writers, tables and open partitions', (s) => s.server.store.stateMemory.bytes),
    gauge('state_bytes_max', SERVER, 'Limit of state_bytes, above which creation fails; one scope may use three quarters', (s) => s.server.store.stateMemory.bytesMax),
    gauge('idempotency_key_bytes', KEYS, "Estimated memory for the scope's idempotency keys; from the controller's node", (k) => k.bytes),
    gauge('idempotency_key_usage_ratio', KEYS, "The used part of the scope's share of that memory, or of an issuer's if higher. At 1, new keys are refused", (k) => k.used),
    gauge('connections', SERVER, 'Client connections on all ports', (s) => s.pools.connections),
    gauge('connections_max', SERVER, 'Limit of connections (--max-connections)', (s) => s.server.admission.budget.connections),
    gauge('paused_connections', SERVER, 'Connections that must wait before they send more', (s) => s.held.pausedConnections),
    counter('evicted_connections_total', SERVER, 'Connections closed or refused for lack of memory or connection slots', (s) => s.pools.evictions),
    gauge('receive_bytes', SERVER, 'Memory reserved for large requests that are still arriving', (s) => s.pools.receive),
    gauge('receive_bytes_max', SERVER, 'Above this limit, large requests wait', (s) => s.server.admission.budget.receive),
    gauge('in_flight_bytes', SERVER, 'Memory of requests in flight, mostly appends that wait for fsync', (s) => s.pools.inFlight),
    gauge('in_flight_bytes_max', SERVER, 'Above this limit, the server stops reading requests', (s) => s.server.admission.budget.inFlight),
    gauge('reply_bytes', SERVER, 'Event data that was read and is not sent yet', (s) => s.pools.reply),
    gauge('reply_bytes_max', SERVER, 'Above this limit, replies to reads are shorter', (s) => s.server.admission.budget.reply),
    gauge('session_bytes', SERVER, 'Memory of writers, parked reads, other replies and buffered input', (s) => s.pools.session),
    gauge('session_bytes_max', SERVER, 'Above this limit, the largest connections are evicted', (s) => s.server.admission.budget.session),
    gauge('traffic_bytes_max', SERVER, 'Memory of all caches, buffers, pools and connections at their limits', (s) => totalBytesOf(s.server.admission.budget)),
    gauge('controller_calls', SERVER, 'Controller calls in flight, including background work', (s) => s.held.calls),
    gauge('controller_changes', SERVER, 'Scopes, streams, groups and transactions that are being changed', (s) => s.held.changes),
  ],
  Tenants: [
    gauge('scope_used', SOFT_LIMIT, "The bytes, streams or segments of a scope that has a quota, weight or guarantee; from the controller's node", (l) => l.used),
    gauge('scope_quota', SOFT_LIMIT, 'The soft limit on them; absent if there is none', (l) => l.quota),
    gauge('scope_quota_enforced', SOFT_LIMIT, '1 if the grace period of the limit has ended, and growth is refused', (l) => Number(l.isEnforced)),
    gauge('scope_guaranteed_bytes_per_second', USAGE, 'The sum of the guarantees of all open segments', (u) => u.guaranteedBytesPerSecond),
    counter('scope_write_delay_seconds_total', TENANT, 'Time that writes have waited for a rate limit or for their share of --capacity, summed over requests', (t) => t.delayedMs.write / 1000),
    counter('scope_read_delay_seconds_total', TENANT, 'Time that reads have waited for a rate limit, summed over requests', (t) => t.delayedMs.read / 1000),
    counter('scope_guarantee_missed_seconds_total', TENANT, 'Time in which a write within its guarantee was still not durable after 1 s', (t) => t.guaranteeMissedMs / 1000),
  ],
  HTTP: [
    counter('http_requests_total', STATUS, 'Finished HTTP requests; the status is 499 if the client left before the response', (count) => count),
    histogram('http_request_duration_seconds', ROUTE, 'Time until the response is sent, except for server-sent events', (r) => r.durations),
    gauge('http_followers', SERVER, 'Reads that follow a stream with server-sent events; each read of `POST /api/follow` counts', (s) => s.followers),
  ],
  Kafka: [
    gauge('kafka_connections', KAFKA, "Connections of Kafka's clients", (k) => k.connections),
    counter('kafka_requests_total', KAFKA_API, 'Requests that were answered, or stored without an acknowledgement', (durations) => durations.count),
    histogram('kafka_request_duration_seconds', KAFKA_API, 'Time until the response is ready, including the waits of Fetch, JoinGroup and SyncGroup', (durations) => durations),
    counter('kafka_errors_total', KAFKA_ERROR, "Error codes in responses, by Kafka's name; each partition or group of a response counts", (count) => count),
    counter('kafka_written_records_total', KAFKA_TOPIC, "Records written by Kafka's producers and over HTTP", (t) => t.writtenRecords),
    counter('kafka_written_bytes_total', KAFKA_TOPIC, 'Bytes of their batches, as compressed by the producer', (t) => t.writtenBytes),
    counter('kafka_read_records_total', KAFKA_TOPIC, "Offsets in the batches read by Kafka's consumers and over HTTP", (t) => t.readRecords),
    counter('kafka_read_bytes_total', KAFKA_TOPIC, 'Bytes of those batches', (t) => t.readBytes),
    gauge('kafka_group_members', KAFKA_GROUP, 'Members of the group', (count) => count),
    gauge('kafka_group_lag_records', KAFKA_LAG, 'End offset minus committed offset, summed over the partitions that have a committed offset', (lag) => lag.records),
    gauge('kafka_group_lag_seconds', KAFKA_LAG, 'Age of the oldest retained record after the committed offsets; 0 if there is none', (lag) => seconds(lag.ms)),
  ],
  Reporters: [
    counter('sent_exports_total', RECEIVER, 'Exports of metrics that were sent (--report)', (r) => r.sent),
    counter('lost_exports_total', RECEIVER, 'Exports that failed, or were skipped because the previous one was still pending', (r) => r.lost),
  ],
  Errors: [
    gauge('store_failed', SERVER, '1 if the store has failed, for example in an fsync, and the server must restart', (s) => Number(s.server.store.failure !== undefined)),
    counter('invalid_events_total', SERVER, "Events that failed their stream's `validate` or a topic's checks, without those that were refused along with them", (s) => s.server.store.invalidEvents),
    gauge('failing_tasks', TASK, 'Background tasks whose last attempt has failed', (count) => count),
    counter('errors_total', ERROR, 'Errors by kind', (count) => count),
    gauge('quarantined_containers', SERVER, 'Quarantined containers, which reject writes, usually because of corruption', (s) => s.server.store.containers.filter(({ failure }) => failure !== undefined && failure.code !== 'moved').length),
    counter('corrupt_reads_total', SERVER, 'Reads that failed because stored events are corrupt', (s) => s.server.corruption.reads),
    counter('repairs_total', SERVER, 'Corrupt files that were repaired from redundant data', (s) => s.server.corruption.repairs),
    counter('auto_scale_failures_total', SERVER, 'Automatic scales that failed and will be retried', (s) => s.server.autoScales.failures),
    counter('retention_failures_total', SERVER, 'Retention runs that failed and will be retried', (s) => s.server.retention.failures),
    counter('failed_logins_total', SERVER, 'Requests with a wrong password, or an invalid or expired token', (s) => s.server.failedLogins()),
  ],
  Server: [
    gauge('build_info', BUILD, 'Always 1; the labels are the versions of Millrace and Node', () => 1),
    gauge('users', SERVER, 'Stored and static users, without tokens and OIDC groups', (s) => s.server.userCounts().users),
    counter('user_changes_total', SERVER, 'Changes of users, grants and tokens that have taken effect on this server', (s) => s.server.userCounts().changes),
    gauge('start_time_seconds', SERVER, 'When the server started, in Unix time', (s) => seconds(s.server.startedMs)),
    gauge('backup_last_success_timestamp_seconds', SERVER, 'The moment that the last complete backup captured, in Unix time; 0 if there is none', ({ server }) => seconds((server.node?.roster ?? server.store).backedUpMs ?? 0)),
    gauge('certificate_expiry_time_seconds', SERVER, 'When the TLS certificate expires, in Unix time; absent without TLS', (s) => seconds(s.certificateExpiresMs)),
  ],
}
