# Alert rules for Prometheus. List this file under rule_files, and name the scrape job "millrace".
# Adjust the thresholds to your workload. See docs/guide/monitoring.md.
groups:
  - name: millrace-availability
    rules:
      - alert: MillraceDown
        expr: up{job="millrace"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}. Check that the server runs, and that the token of Prometheus is valid.
      - alert: MillraceMetricsAbsent
        expr: absent(millrace_start_time_seconds)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: No Millrace server has delivered metrics for 5 minutes. Check the server, and the scrape job or the collector.
      # The server exits when its store fails. A reporter's last export shows the failure, but a scrape is often too late.
      - alert: MillraceStoreFailed
        expr: max_over_time(millrace_store_failed[15m]) == 1
        labels: { severity: critical }
        annotations:
          summary: The store of {{ $labels.instance }} has failed, usually in an fsync. Read the server's log, check the disk, and restart the server.
      - alert: MillraceRestarting
        expr: changes(millrace_start_time_seconds[30m]) >= 3
        labels: { severity: critical }
        annotations:
          summary: The server {{ $labels.instance }} keeps restarting. Search its log for "the store failed", and the system's log for out-of-memory kills.

  - name: millrace-disk
    rules:
      - alert: MillraceDiskFull
        expr: millrace_disk_full == 1
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.instance }} is full, and writes are rejected. Enlarge the volume, or truncate or delete streams. In a cluster, check the archive and --local-size.
      - alert: MillraceDiskNearlyFull
        expr: millrace_volume_free_bytes / millrace_volume_bytes < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} left. Enlarge the volume, or shorten the retention of the largest streams.
      # A node of a cluster fills its directory only up to --local-size.
      - alert: MillraceDiskFilling
        expr: predict_linear(millrace_volume_free_bytes[1h], 86400) < 0 unless millrace_cluster_members
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.instance }} will be full within a day. Set retention on the streams that grow, or enlarge the volume.
      - alert: MillraceContainerQuarantined
        expr: millrace_quarantined_containers > 0
        labels: { severity: critical }
        annotations:
          summary: A container of {{ $labels.instance }} is corrupt, and its segments reject writes. Keep all servers running, and run "millrace repair --from BACKUPS".
      - alert: MillraceCorruptEvents
        expr: millrace_corrupt_reads_total > 0
        labels: { severity: critical }
        annotations:
          summary: A read on {{ $labels.instance }} found corrupt events. Keep all servers running, and run "millrace repair --from BACKUPS".
      - alert: MillraceCorruptionRepaired
        expr: millrace_repairs_total > 0
        labels: { severity: warning }
        annotations:
          summary: The server {{ $labels.instance }} repaired a corrupt file, and nothing was lost. Check the disk, and run "millrace verify". A restart clears this alert.
      # A node of a cluster writes to its journal instead. See MillraceSlowJournal.
      - alert: MillraceSlowFsync
        expr: histogram_quantile(0.99, rate(millrace_fsync_duration_seconds_bucket[5m])) > 0.25 unless millrace_cluster_members
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Writes on {{ $labels.instance }} wait {{ $value | humanizeDuration }} for fsync at the 99th percentile. Check the disk's IOPS limit, and what else uses the disk.

  - name: millrace-tasks
    rules:
      # MillraceMirrorFailing covers mirroring, and names the stream.
      - alert: MillraceTaskFailing
        expr: max without (instance) (millrace_failing_tasks{task!="mirroring"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The background task {{ $labels.task }} of {{ $labels.job }} keeps failing. Run "millrace top --once" for its subject and the cause.

  - name: millrace-archive
    rules:
      - alert: MillraceArchiveFailing
        expr: millrace_archive_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The server {{ $labels.instance }} cannot use its archive. Reads of history may wait, and the disk fills. Read the cause in its log, and check the storage and the credentials.
      - alert: MillraceArchiveReadOnly
        expr: millrace_archive_read_only == 1
        labels: { severity: critical }
        annotations:
          summary: The server {{ $labels.instance }} runs on a restored backup or an old copy, and archives nothing. If it is the copy to keep, restart it with --take-over.
      # Keep the threshold above the longest --archive-after of your streams. The default is one hour.
      - alert: MillraceArchiveBehind
        expr: millrace_archive_waiting_seconds > 2 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Events on {{ $labels.instance }} have waited {{ $value | humanizeDuration }} to be archived. Search its log for "archiv", and check the bandwidth to the storage.

  - name: millrace-cluster
    rules:
      # Give each cluster its own job.
      - alert: MillraceContainersUnserved
        expr: sum by (job) (millrace_cluster_containers) < max by (job) (millrace_cluster_containers_max)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Some containers of {{ $labels.job }} have no node that serves them, and their streams wait. Run "millrace cluster status", and read the logs of the nodes.
      - alert: MillraceNodeNotReady
        expr: millrace_cluster_ready == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The node {{ $labels.instance }} cannot join its cluster, write its journal or reach the controller. Its /readyz says which, and its log says why.
      - alert: MillracePeerUnreachable
        expr: millrace_cluster_unreachable_peers > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The node {{ $labels.instance }} cannot reach a running node, so it is isolated, or calls may stall. Check the network between their peer ports.
      - alert: MillraceFrequentFailovers
        expr: sum by (job) (increase(millrace_cluster_failovers_total[30m])) > 2.5
        labels: { severity: warning }
        annotations:
          summary: Nodes of {{ $labels.job }} keep being evicted. Search the logs for "evicting", and check the CPU of the nodes and their connection to the storage.
      - alert: MillraceDependencyFailing
        expr: rate(millrace_dependency_request_errors_total[5m]) / rate(millrace_dependency_request_duration_seconds_count[5m]) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Of the {{ $labels.operation }} requests from {{ $labels.instance }} to the {{ $labels.dependency }}, {{ $value | humanizePercentage }} fail. Read the cause in the node's log.
      # Lower the threshold for PostgreSQL or BookKeeper.
      - alert: MillraceSlowJournal
        expr: histogram_quantile(0.99, rate(millrace_fsync_duration_seconds_bucket[5m])) > 2 and millrace_cluster_members
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Writes on {{ $labels.instance }} wait {{ $value | humanizeDuration }} for the journal at the 99th percentile. Check the database and its standby, the bucket or the bookies.
      # Vacuum rarely shrinks a table, so one that no longer grows is healthy. Only the controller's node has these metrics.
      - alert: MillraceDatabaseBloated
        expr: max by (job) (millrace_database_table_bytes > 2 * millrace_database_live_bytes + 2 ^ 31 and delta(millrace_database_table_bytes[15m]) > 2 ^ 24)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The table of {{ $labels.job }} in PostgreSQL takes {{ $value | humanize1024 }}B, is mostly dead rows, and keeps growing. End what stops vacuum, such as a long transaction in pg_stat_activity or a stale slot in pg_replication_slots.
      - alert: MillraceAsyncStandby
        expr: max by (job) (millrace_cluster_unaccepted_async_standby) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: PostgreSQL has no synchronous standby, so a fail-over can lose acknowledged writes of {{ $labels.job }}. Set synchronous_standby_names, or start a node with --accept-async-standby.
      - alert: MillraceUsersDiffer
        expr: millrace_cluster_peers_with_other_users > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The node {{ $labels.instance }} has other users than its peers. Run "millrace cluster status", and give all nodes the same --static-users.

  # Only the controller's node reports mirrors. Without the instance, an alert continues when the controller moves.
  - name: millrace-mirrors
    rules:
      - alert: MillraceMirrorStopped
        expr: max without (instance) (millrace_mirror_stopped) > 0
        labels: { severity: critical }
        annotations:
          summary: The mirror {{ $labels.scope }}/{{ $labels.stream }} has stopped, and will not continue by itself. Run "millrace mirror status" for the reason.
      - alert: MillraceMirrorFailing
        expr: max without (instance) (millrace_mirror_failing) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The mirror {{ $labels.scope }}/{{ $labels.stream }} copies nothing from {{ $labels.site }}. Run "millrace mirror status", and check that site, the link and the credentials.
      - alert: MillraceMirrorLagging
        expr: max without (instance) (millrace_mirror_lag_seconds unless millrace_mirror_failing + millrace_mirror_stopped > 0) > 60
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The mirror {{ $labels.scope }}/{{ $labels.stream }} is {{ $value | humanizeDuration }} behind {{ $labels.site }}. Check the bandwidth between the sites.

  - name: millrace-load
    rules:
      - alert: MillraceSplitRefused
        expr: max without (instance) (max_over_time(millrace_stream_problem{problem="split-refused"}[2m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The stream {{ $labels.scope }}/{{ $labels.stream }} needs more segments, but a quota or a limit refuses its split. Run "millrace stream describe" for that limit, and for what to do.
      - alert: MillraceHotKey
        expr: max without (instance) (max_over_time(millrace_stream_problem{problem="hot-key"}[2m])) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: One key keeps a segment of {{ $labels.scope }}/{{ $labels.stream }} over its target. Run "millrace stream describe" for the key, and for what to do.
      - alert: MillraceGroupLagging
        expr: millrace_group_lag_seconds > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The reader group {{ $labels.scope }}/{{ $labels.group }} is {{ $value | humanizeDuration }} behind. Check its readers or add more. Delete the group if it is abandoned.
      - alert: MillraceWatermarkStalled
        # The lag is high during a replay or an import of old events too, but then it falls.
        # The series moves between the nodes of a cluster.
        expr: >-
          max without (instance) (millrace_group_watermark_lag_seconds) > 300
          unless max without (instance) (millrace_group_watermark_lag_seconds)
          < max without (instance) (millrace_group_watermark_lag_seconds offset 5m)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The windows of the reader group {{ $labels.scope }}/{{ $labels.group }} are {{ $value | humanizeDuration }} overdue, and it is not catching up. Run "millrace group describe" for what its watermark waits for.
      - alert: MillraceEventsUncounted
        # It fires for 30 minutes after a count has changed. increase() would miss a series that begins above 0.
        # The count is stored with the group, so a restart or a move to another node does not change it.
        expr: >-
          max without (instance) (millrace_group_uncounted_events_total) > 0
          unless (
            max without (instance) (millrace_group_uncounted_events_total)
            == min without (instance) (min_over_time(millrace_group_uncounted_events_total[30m]))
            == last_over_time((max without (instance) (millrace_group_uncounted_events_total))[1d:2m] offset 30m)
          )
        labels: { severity: warning }
        annotations:
          summary: The totals of the reader group {{ $labels.scope }}/{{ $labels.group }} lack {{ $value | humanize }} {{ if eq $labels.reason "partial" }}windows, which missed deleted events or results of an earlier windows(). Its diagnostic window-skipped names them.{{ else }}events ({{ $labels.reason }}). Its onUncounted has got them. Check the clocks and delays of the writers.{{ end }} To total old events, use windows() with a period.
      - alert: MillraceHandlerStuck
        # The series moves between the nodes of a cluster, and is absent for a moment after a snapshot of the group's state.
        expr: max without (instance) (max_over_time(millrace_group_problem{problem="handler-stuck"}[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A handler of the reader group {{ $labels.scope }}/{{ $labels.group }} has spent over a minute on one event. Run "millrace group describe" for its reader and the event. Check what it waits for, or skip the event.
      - alert: MillraceBacklogUndivided
        expr: max without (instance) (max_over_time(millrace_group_problem{problem="backlog-undivided"}[2m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The reader group {{ $labels.scope }}/{{ $labels.group }} is behind in fewer segments than it has readers, so more readers won't help. Run "millrace group describe" for the cause. An ordered queue divides one segment among workers.
      - alert: MillraceGroupNeedsReset
        expr: max without (instance) (max_over_time(millrace_group_problem{problem=~"not-retained|group-stranded"}[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The reader group {{ $labels.scope }}/{{ $labels.group }} cannot continue, because events were deleted before it read them, or its alias names another stream. Run "millrace group describe" for the reset that continues it.
      - alert: MillraceKafkaGroupLagging
        # The lag in time stays low while retention or compaction removes unread records. So the lag in records is
        # also compared with what the topic got in 5 minutes, unless only transaction markers are unread.
        # The stream's counter includes other protocols and mirrors. Kafka's includes topics without events.
        expr: >-
          max without (instance) (millrace_kafka_group_lag_seconds) > 300
          or (
            max without (instance) (millrace_kafka_group_lag_records) > ignoring (group) group_left
            max without (stream) (
              sum without (instance) (increase(millrace_kafka_written_records_total[5m]))
              or label_replace(sum without (instance) (increase(millrace_stream_written_events_total[5m])), "topic", "$1", "stream", "(.+)")
            )
            and max without (instance) (max_over_time(millrace_kafka_group_lag_seconds[5m])) > 0
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The Kafka group {{ $labels.group }} is more than 5 minutes behind on {{ $labels.scope }}/{{ $labels.topic }}. Check its consumers or add more. Delete the group if it is abandoned.
      - alert: MillraceQueueLagging
        expr: max without (instance) (millrace_queue_lag_seconds) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The oldest job of the queue {{ $labels.scope }}/{{ $labels.queue }} has been due for {{ $value | humanizeDuration }}. Run "millrace queue describe" for its last error and the workers.
      - alert: MillraceQueueJobsFailed
        expr: sum without (instance) (millrace_queue_failed_jobs) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The queue {{ $labels.scope }}/{{ $labels.queue }} has {{ $value }} failed jobs, which hold back retention. Retry or skip them.
      - alert: MillraceScheduleOverdue
        # The schedules of a stream that has become a mirror run at another site.
        expr: max without (instance) (millrace_schedule_overdue_seconds) > 300 unless on (scope, stream) millrace_mirror_stopped
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The schedule {{ $labels.schedule }} of {{ $labels.scope }}/{{ $labels.stream }} is {{ $value | humanizeDuration }} overdue. Check that a process calls schedule(), and whether that call has rejected. "millrace schedule list" says how to end it for good.
      - alert: MillraceQueueJobsLost
        # The count moves with its partition, and is absent while that loads.
        expr: >-
          sum without (instance) (millrace_queue_lost_jobs)
          > max_over_time((sum without (instance) (millrace_queue_lost_jobs))[15m:1m] offset 15m)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Events were deleted before the queue {{ $labels.scope }}/{{ $labels.queue }} had finished them. Check for a truncation, and the size limits of the stream and its scope.
      - alert: MillraceProcessConflicts
        expr: >-
          sum without (instance) (rate(millrace_process_conflicts_total[5m]))
          > sum without (instance) (rate(millrace_process_steps_total[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Most steps of process() on {{ $labels.job }} conflict and run again. Its workers change the same table keys. Key the table like the stream, or run fewer workers.
      - alert: MillraceQuotaExceeded
        expr: max without (instance) (millrace_scope_used / millrace_scope_quota) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The scope {{ $labels.scope }} uses {{ $value | humanizePercentage }} of its quota of {{ $labels.limit }}. Raise the quota or delete data before its grace period ends.
      - alert: MillraceGuaranteeMissed
        expr: rate(millrace_scope_guarantee_missed_seconds_total[5m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The scope {{ $labels.scope }} does not get its guaranteed rate on {{ $labels.instance }}. Measure the disk again, and lower --capacity.
      - alert: MillraceStateMemoryHigh
        expr: millrace_state_bytes / millrace_state_bytes_max > 0.7
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Metadata and tables on {{ $labels.instance }} use {{ $value | humanizePercentage }} of their memory. Delete unused streams and table entries, or raise --max-old-space-size.
      - alert: MillraceBackpressure
        expr: millrace_in_flight_bytes / millrace_in_flight_bytes_max > 0.7
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Writers send faster than {{ $labels.instance }} can store. Use a faster disk, or raise --memory if the load comes in bursts.
      - alert: MillraceConnectionsEvicted
        expr: increase(millrace_evicted_connections_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: The server {{ $labels.instance }} closes connections for lack of memory or slots. Look for a client that leaks connections, or raise --memory or --max-connections.
      - alert: MillraceEventLoopSlow
        expr: histogram_quantile(0.99, rate(millrace_event_loop_delay_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The CPU of {{ $labels.instance }} does not keep up. Raise its CPU limit, use faster cores, or make writers send larger batches.

  - name: millrace-operation
    rules:
      # Keep both times above the interval of your backups plus their duration.
      - alert: MillraceBackupTooOld
        expr: time() - (millrace_backup_last_success_timestamp_seconds > 0) > 26 * 3600
        labels: { severity: warning }
        annotations:
          summary: The last complete backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} old. Read the output of the backup job, and run it again.
      # If a store's backups are scheduled, give its targets the label "backup" with its name. The Helm chart does that.
      # The range and the aggregation keep the alert pending while servers restart.
      - alert: MillraceBackupMissing
        expr: max by (job, namespace, backup) (max_over_time(millrace_backup_last_success_timestamp_seconds{backup!=""}[1h])) == 0
        for: 26h
        labels: { severity: warning }
        annotations:
          summary: Backups of {{ $labels.backup }} are scheduled, but none has ever succeeded. Read the output of the backup job, and run it again.
      - alert: MillraceDatabaseRolledBack
        expr: time() - (millrace_cluster_last_rollback_timestamp_seconds > 0) < 3600
        labels: { severity: critical }
        annotations:
          summary: The database of {{ $labels.instance }} may have lost acknowledged writes. Run `millrace cluster status` to see since when.
      - alert: MillraceCertificateExpiring
        expr: millrace_certificate_expiry_time_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: The TLS certificate of {{ $labels.instance }} expires within 14 days, or has expired. Replace its files; the server reloads them.
      - alert: MillraceFailedLogins
        expr: increase(millrace_failed_logins_total[10m]) > 20
        labels: { severity: warning }
        annotations:
          summary: Many logins to {{ $labels.instance }} fail. Find the address in the audit log, then renew that client's credentials or block it.
      - alert: MillraceReporterFailing
        expr: increase(millrace_lost_exports_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The server {{ $labels.instance }} cannot send metrics to {{ $labels.receiver }}. Read the reason in its log, and check the receiver.
