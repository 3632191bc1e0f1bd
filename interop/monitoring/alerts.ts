/** Checks with `promtool test rules` that each alert fires on its problem, and on no other. */
import { deepStrictEqual } from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'

export const RULES: string = join(import.meta.dirname, '../../deploy/prometheus-alerts.yaml')

/** Values by series, one per minute, in promtool's notation: `5+2x60` starts at 5, and adds 2 sixty times. */
type Series = Readonly<Record<string, string>>

/** A histogram whose observations all lie in one of its finite buckets. */
function latency(name: string, speed: 'fast' | 'slow' | 'stalling'): Series {
  return {
    [`${name}_bucket{le="0.01"}`]: speed === 'fast' ? '0+100x60' : '0x60',
    [`${name}_bucket{le="1"}`]: speed === 'stalling' ? '0x60' : '0+100x60',
    [`${name}_bucket{le="5"}`]: '0+100x60',
    [`${name}_bucket{le="+Inf"}`]: '0+100x60',
  }
}

/** A healthy node of a cluster. Its bucket is slower than a disk, and its scratch space is filling. */
const NODE: Series = {
  ...latency('millrace_fsync_duration_seconds', 'slow'),
  millrace_volume_free_bytes: '50000-100x60',
  millrace_cluster_members: '2x60',
  'millrace_cluster_containers{instance="a"}': '8x59 0',
  'millrace_cluster_containers{instance="b"}': '8x60',
  'millrace_cluster_containers_max{instance="a"}': '16x60',
  'millrace_cluster_containers_max{instance="b"}': '16x60',
  millrace_cluster_ready: '1x59 0',
  millrace_cluster_unreachable_peers: '0x59 1',
  'millrace_cluster_failovers_total{instance="a"}': '0x50 1x10',
  'millrace_cluster_failovers_total{instance="b"}': '0x50 1x10',
  // Vacuum works again, but has not shrunk the table.
  millrace_database_table_bytes: '9e9x60',
  millrace_database_live_bytes: '1e8x60',
  millrace_dependency_request_errors_total: '0+1x60',
  millrace_dependency_request_duration_seconds_count: '0+100x60',
  millrace_cluster_peers_with_other_users: '0x58 1 1',
}

const UNCOUNTED = 'millrace_group_uncounted_events_total'
const BACKUP = 'millrace_backup_last_success_timestamp_seconds'
/** The alerts about backups are evaluated after 27 hours. */
const NEXT_DAY = 27 * 60
const BACKED_UP: Series = {
  millrace_start_time_seconds: `1x${NEXT_DAY}`,
  [`${BACKUP}{instance="unscheduled"}`]: `0x${NEXT_DAY}`,
  [`${BACKUP}{backup="daily"}`]: '0x120 7200x1500',
  [`${BACKUP}{backup="new"}`]: '_x120 0x1500',
}

const HEALTHY: Series = {
  'up{job="millrace"}': '1x60',
  millrace_start_time_seconds: '1x40 2x20',
  millrace_store_failed: '0x60',
  'millrace_failing_tasks{task="retention"}': '0x59 1',
  millrace_disk_full: '0x60',
  millrace_volume_bytes: '100000x60',
  millrace_volume_free_bytes: '50000-1x60',
  millrace_quarantined_containers: '0x60',
  millrace_corrupt_reads_total: '0x60',
  millrace_repairs_total: '0x60',
  ...latency('millrace_fsync_duration_seconds', 'fast'),
  ...latency('millrace_event_loop_delay_seconds', 'fast'),
  millrace_archive_failing: '0x57 1x3',
  millrace_archive_read_only: '0x60',
  millrace_archive_waiting_seconds: '0+60x60',
  millrace_mirror_stopped: '0x60',
  millrace_mirror_failing: '0x59 1',
  millrace_mirror_lag_seconds: '1x60',
  millrace_group_lag_seconds: '20x60',
  'millrace_schedule_overdue_seconds{scope="shop",stream="reports"}': '0x57 20 80 0',
  // The stream was promoted at another site.
  'millrace_schedule_overdue_seconds{scope="shop",stream="moved"}': '0+60x60',
  'millrace_mirror_stopped{scope="shop",stream="moved"}': '0x60',
  'millrace_group_watermark_lag_seconds{group="live"}': '0x55 1 0 2 0 1',
  // An import of last year's events has begun, and closes a day's windows each minute.
  'millrace_group_watermark_lag_seconds{group="import"}': '0x47 31536000-86400x12',
  'millrace_group_watermark_lag_seconds{group="replay"}': '86400-600x60',
  [`${UNCOUNTED}{group="new"}`]: '_x50 0x10',
  [`${UNCOUNTED}{group="reset"}`]: '7x50 0x10',
  // These were late long ago. The server is down for 35 minutes, and the group moves to another node.
  [`${UNCOUNTED}{group="old",instance="a"}`]: '7x20 stale',
  [`${UNCOUNTED}{group="old",instance="b"}`]: '_x55 7x5',
  // A peak of some minutes.
  'millrace_stream_problem{problem="split-refused"}': '_x55 1x5',
  'millrace_stream_problem{problem="hot-key"}': '_x45 1x15',
  // One slow event, and a backlog that its reader clears.
  'millrace_group_problem{problem="handler-stuck"}': '_x57 1 1 stale',
  'millrace_group_problem{problem="backlog-undivided"}': '_x54 1x4 stale',
  millrace_process_steps_total: '0+100x60',
  millrace_process_conflicts_total: '0+10x60',
  millrace_queue_lag_seconds: '20x60',
  millrace_queue_failed_jobs: '0x58 1 1',
  // A partition with an old loss moves to another node.
  'millrace_queue_lost_jobs{instance="a"}': '7x50 0x9',
  'millrace_queue_lost_jobs{instance="b"}': '0x51 7x8',
  'millrace_kafka_group_lag_seconds{topic="orders",group="billing"}': '20x60',
  'millrace_kafka_group_lag_records{topic="orders",group="billing"}': '400x60',
  'millrace_kafka_written_records_total{topic="orders"}': '0+10x60',
  'millrace_stream_written_events_total{stream="orders"}': '0+100x60',
  // Only a transaction marker is unread.
  'millrace_kafka_group_lag_seconds{topic="idle",group="billing"}': '0x60',
  'millrace_kafka_group_lag_records{topic="idle",group="billing"}': '1x60',
  'millrace_kafka_written_records_total{topic="idle"}': '5x60',
  millrace_scope_used: '90x60',
  millrace_scope_quota: '100x60',
  millrace_scope_guarantee_missed_seconds_total: '0+1x60',
  millrace_state_bytes: '50x60',
  millrace_state_bytes_max: '100x60',
  millrace_in_flight_bytes: '50x60',
  millrace_in_flight_bytes_max: '100x60',
  millrace_evicted_connections_total: '3x60',
  millrace_certificate_expiry_time_seconds: `${30 * 86_400}x60`,
  millrace_failed_logins_total: '0+1x60',
  millrace_lost_exports_total: '0x55 1x5',
}

/** How each problem differs from a healthy server. */
const PROBLEMS: Readonly<Record<string, Series>> = {
  MillraceDown: { 'up{job="millrace"}': '1x55 0x5' },
  MillraceMetricsAbsent: { millrace_start_time_seconds: '1x40' },
  MillraceStoreFailed: { millrace_store_failed: '0x50 1 0x9' },
  MillraceRestarting: { millrace_start_time_seconds: '1x50 2 3 4x8' },
  MillraceDiskFull: { millrace_disk_full: '0x59 1' },
  MillraceDiskNearlyFull: { millrace_volume_free_bytes: '9000x60' },
  MillraceDiskFilling: { millrace_volume_free_bytes: '50000-100x60' },
  MillraceContainerQuarantined: { millrace_quarantined_containers: '0x59 1' },
  MillraceCorruptEvents: { millrace_corrupt_reads_total: '0x59 1' },
  // Recovery repairs files before the first scrape, so this counter is never seen to rise.
  MillraceCorruptionRepaired: { millrace_repairs_total: '1x60' },
  MillraceSlowFsync: latency('millrace_fsync_duration_seconds', 'slow'),
  MillraceTaskFailing: { 'millrace_failing_tasks{task="fencing"}': '0x55 1x4' },
  MillraceArchiveFailing: { millrace_archive_failing: '0x50 1x10' },
  MillraceArchiveReadOnly: { millrace_archive_read_only: '0x59 1' },
  MillraceArchiveBehind: { millrace_archive_waiting_seconds: '4800+60x60' },
  MillraceContainersUnserved: { ...NODE, 'millrace_cluster_containers{instance="a"}': '8x55 7x5' },
  MillraceNodeNotReady: { ...NODE, millrace_cluster_ready: '1x55 0x5' },
  MillracePeerUnreachable: { ...NODE, millrace_cluster_unreachable_peers: '0x55 1x5' },
  MillraceFrequentFailovers: { ...NODE, 'millrace_cluster_failovers_total{instance="a"}': '0x50 2x10' },
  MillraceDependencyFailing: { ...NODE, millrace_dependency_request_errors_total: '0+20x60' },
  MillraceSlowJournal: { ...NODE, ...latency('millrace_fsync_duration_seconds', 'stalling') },
  MillraceDatabaseBloated: { ...NODE, millrace_database_table_bytes: '9e9+1e8x60' },
  MillraceAsyncStandby: { ...NODE, millrace_cluster_unaccepted_async_standby: '0x50 1x10' },
  MillraceUsersDiffer: { ...NODE, millrace_cluster_peers_with_other_users: '0x50 1x10' },
  MillraceMirrorStopped: { millrace_mirror_stopped: '0x59 1', millrace_mirror_lag_seconds: '0+60x60' },
  // The controller moves to another node meanwhile.
  MillraceMirrorFailing: {
    'millrace_mirror_failing{instance="a"}': '0x55 1x3 stale',
    'millrace_mirror_failing{instance="b"}': '_x60 1',
    millrace_mirror_failing: '0x50',
  },
  MillraceMirrorLagging: { millrace_mirror_failing: '0x60', millrace_mirror_lag_seconds: '0+10x60' },
  MillraceSplitRefused: { 'millrace_stream_problem{problem="split-refused"}': '1x60' },
  MillraceHotKey: { 'millrace_stream_problem{problem="hot-key"}': '1x60' },
  MillraceGroupLagging: { millrace_group_lag_seconds: '0+60x60' },
  // The group moves to another node.
  MillraceWatermarkStalled: {
    'millrace_group_watermark_lag_seconds{instance="a"}': '0+60x54 stale',
    'millrace_group_watermark_lag_seconds{instance="b"}': '_x55 3300+60x5',
  },
  // A whole backfill was late before the first scrape.
  MillraceEventsUncounted: { [`${UNCOUNTED}{group="backfill"}`]: '_x50 5000x10' },
  // One scrape misses the problem, and then the group moves to another node.
  MillraceHandlerStuck: {
    'millrace_group_problem{problem="handler-stuck",instance="a"}': '1x56 stale',
    'millrace_group_problem{problem="handler-stuck",instance="b"}': '_x58 1x2',
  },
  MillraceBacklogUndivided: { 'millrace_group_problem{problem="backlog-undivided"}': '1x60' },
  MillraceGroupNeedsReset: { 'millrace_group_problem{problem="group-stranded"}': '1x60' },
  MillraceKafkaGroupLagging: { 'millrace_kafka_group_lag_seconds{topic="orders",group="billing"}': '600x60' },
  MillraceQueueLagging: { millrace_queue_lag_seconds: '0+60x60' },
  MillraceQueueJobsFailed: { millrace_queue_failed_jobs: '1x60' },
  MillraceScheduleOverdue: { 'millrace_schedule_overdue_seconds{scope="shop",stream="reports"}': '0+60x60' },
  MillraceQueueJobsLost: { 'millrace_queue_lost_jobs{instance="a"}': '7x50 0x3 1x6' },
  MillraceProcessConflicts: { millrace_process_conflicts_total: '0+200x60' },
  MillraceQuotaExceeded: { millrace_scope_used: '101x60' },
  MillraceGuaranteeMissed: { millrace_scope_guarantee_missed_seconds_total: '0+30x60' },
  MillraceStateMemoryHigh: { millrace_state_bytes: '74x60' },
  MillraceBackpressure: { millrace_in_flight_bytes: '74x60' },
  MillraceConnectionsEvicted: { millrace_evicted_connections_total: '3x58 4 4' },
  MillraceEventLoopSlow: latency('millrace_event_loop_delay_seconds', 'slow'),
  MillraceBackupTooOld: { [`${BACKUP}{backup="daily"}`]: `60x${NEXT_DAY}` },
  // The pod is replaced meanwhile.
  MillraceBackupMissing: {
    [`${BACKUP}{backup="failing",instance="a"}`]: '0x800 stale',
    [`${BACKUP}{backup="failing",instance="b"}`]: '_x820 0x800',
  },
  MillraceDatabaseRolledBack: { millrace_cluster_last_rollback_timestamp_seconds: '0x50 3000x10' },
  MillraceCertificateExpiring: { millrace_certificate_expiry_time_seconds: `${13 * 86_400}x60` },
  MillraceFailedLogins: { millrace_failed_logins_total: '0+5x60' },
  MillraceReporterFailing: { millrace_lost_exports_total: '0+6x60' },
}

export async function checkAlerts(promtool: string, directory: string): Promise<void> {
  const alerts = readFileSync(RULES, 'utf8').match(/(?<=- alert: )\w+/g)
  deepStrictEqual(alerts, Object.keys(PROBLEMS), 'Every alert needs a problem that makes it fire')
  const testOf = (firing: readonly string[], series: Series, minutes = 60): object => ({
    interval: '1m',
    input_series: Object.entries(series).map(([name, values]) => ({ series: name, values })),
    promql_expr_test: [
      {
        expr: 'count by (alertname) (ALERTS{alertstate="firing"})',
        eval_time: `${minutes}m`,
        exp_samples: firing.map((name) => ({ labels: `{alertname="${name}"}`, value: 1 })),
      },
    ],
  })
  const problems = Object.entries(PROBLEMS).map(([name, series]) =>
    name.startsWith('MillraceBackup')
      ? testOf([name], { ...BACKED_UP, ...series }, NEXT_DAY)
      : testOf([name], { ...HEALTHY, ...series }),
  )
  const unreadIsDeleted = testOf(['MillraceKafkaGroupLagging'], {
    ...HEALTHY,
    'millrace_kafka_group_lag_records{topic="orders",group="billing"}': '0+100x60',
  })
  // Between two scrapes, while no node was scraped, and after a reset: fewer than before it, and as many.
  const becameLate = ['0x50 5000x10', '7x10 stale _x40 9x9', '7x50 3x10', '7x50 0 7x9'].map((values) =>
    testOf(['MillraceEventsUncounted'], { ...HEALTHY, [`${UNCOUNTED}{group="backfill"}`]: values }),
  )
  const file = join(directory, 'alerts.test.json')
  const healthy = [testOf([], HEALTHY), testOf([], { ...HEALTHY, ...NODE }), testOf([], BACKED_UP, NEXT_DAY)]
  writeFileSync(
    file,
    JSON.stringify({ rule_files: [RULES], tests: [...healthy, ...problems, unreadIsDeleted, ...becameLate] }),
  )
  for (const args of [
    ['check', 'rules', RULES],
    ['test', 'rules', file],
  ])
    await new Child({ name: `promtool ${args[0]} rules`, command: promtool, args }).finish(600_000)
  console.log(`ok   promtool: each of ${problems.length} alerts fires on its problem alone`)
}
