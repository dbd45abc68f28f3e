# Prometheus alerting rules for kvonce. Name each cluster's scrape job kvonce or kvonce-SUFFIX.
# Page on critical alerts; warnings can wait for working hours.
# docs/operations/monitoring.md explains how to respond to each alert.
groups:
  - name: kvonce
    rules:
      - alert: KvonceNoLeader
        expr: max by (job) (kvonce_leader or up{job=~"kvonce(-.+)?"} * 0) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Cluster {{ $labels.job }} has no leader and cannot serve writes.
      - alert: KvonceClusterDiskFull
        expr: max by (job) (kvonce_cluster_disk_full) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} rejects new data, because too few voters have free disk space."
      - alert: KvonceFilesLost
        expr: kvonce_files_lost == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has lost data files. Save a backup before you restart any node."
      # A leader whose Raft loop has stalled still reports that it leads.
      - alert: KvonceNoReadyNode
        expr: max by (job) (kvonce_ready) == 0 and max by (job) (kvonce_leader) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Cluster {{ $labels.job }} has a leader, but no node is ready.
      - alert: KvonceDigestAlarm
        expr: max by (job) (kvonce_digest_alarm) == 1
        labels: { severity: critical }
        annotations:
          summary: The replicas of {{ $labels.job }} have different state digests, and no majority agrees.
      - alert: KvonceSplitCluster
        expr: max by (job) (kvonce_split_cluster_alarm) == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has split into two live clusters. See docs/operations/runbook.md#two-clusters-are-running."
      - alert: KvonceNoTargets
        expr: |
          (group by (job) (last_over_time(up{job=~"kvonce(-.+)?"}[1d])) unless on (job) up)
            or absent_over_time(up{job=~"kvonce(-.+)?"}[1d])
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Prometheus has no targets for {{ or $labels.job "kvonce" }}, so no other alert can fire.
      # The leader reports this, so it also fires when a dead member is no longer a target.
      - alert: KvonceMemberUnreachable
        expr: max by (job) (kvonce_unreachable_members) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: The leader of {{ $labels.job }} cannot reach {{ $value }} of its members. Another failure may stop the cluster.
      - alert: KvonceInboxFull
        expr: sum by (job) (rate(kvonce_inbox_quota_rejections_total[2m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} keeps rejecting messages, because an inbox quota is full."
      - alert: KvonceQuotaFull
        expr: |
          sum by (job, name) (rate(kvonce_quota_rejections_total{name=~"key_space_bytes|max_clients|total_answer_bytes"}[2m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} keeps rejecting writes, because {{ $labels.name }} is full."
      - alert: KvonceFullSoon
        expr: |
          (min by (job, name) (kvonce_full_in_seconds{name!="disk"}) or kvonce_full_in_seconds{name="disk"}) < 6 * 3600
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "In {{ or $labels.instance $labels.job }}, {{ $labels.name }} will be full in {{ $value | humanizeDuration }}."
      - alert: KvonceCertificateUrgent
        expr: max by (job, instance) (kvonce_warning{name="certificate_urgent"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The certificate of {{ $labels.instance }} is about to expire, or has expired.
      - alert: KvonceEarlierCluster
        expr: max by (job) (kvonce_warning{name="earlier_cluster"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} was founded empty, although its backup holds a cluster of the same name."
      - alert: KvonceNodeDown
        expr: up{job=~"kvonce(-.+)?"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is unreachable. The cluster stays available while it has a quorum."
      - alert: KvonceNodeNotReady
        expr: kvonce_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is running but not ready."
      - alert: KvonceLeaderChanges
        expr: max by (job) (increase(kvonce_leader_changes_total[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has had {{ $value | printf \"%.0f\" }} leader changes in 15 minutes."
      - alert: KvonceNodeBehind
        expr: max by (job) (kvonce_applied_index offset 1m) - on (job) group_right kvonce_applied_index > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} log entries behind where the cluster was a minute ago."
      # The leader reports this, so it also fires when the non-voter is down or cannot be scraped.
      - alert: KvonceNonVoterBehind
        expr: |
          max by (job, member) (kvonce_member_lag_entries{voter="false"})
            > on (job) group_left max by (job) (kvonce_commit_index) - max by (job) (kvonce_commit_index offset 1m)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Non-voter {{ $labels.member }} of {{ $labels.job }} is over a minute behind. A failover to it would lose {{ $value }} log entries.
      - alert: KvonceDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(kvonce_disk_sync_seconds_bucket[5m]))) > 0.2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The p99 disk sync latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}."
      - alert: KvonceConnectionsHigh
        expr: kvonce_budget_used{resource=~".+_connections"} / kvonce_budget_limit >= 0.8
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its {{ $labels.resource }}."
      - alert: KvonceInodesLow
        expr: kvonce_disk_free_inodes < 1000 and kvonce_disk_total_inodes > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} free inodes, and exits when it cannot create a file."
      - alert: KvonceSnapshotFails
        expr: increase(kvonce_snapshot_failures_total[30m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write snapshots, so its log will grow until the disk is full."
      - alert: KvonceBusy
        expr: |
          sum by (job) (rate(kvonce_request_seconds_count{code="BUSY"}[5m])) > 0
            or sum by (job) (rate(kvonce_rejections_total{resource!~"disk|invalid_grpc_requests"}[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} is overloaded and is rejecting requests with BUSY."
      # A setting of 0 means no limit.
      - alert: KvonceNearLimit
        expr: max by (job, name) (kvonce_quota_used) / max by (job, name) (kvonce_setting > 0) >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has used {{ $value | humanizePercentage }} of its {{ $labels.name }} quota. Requests that exceed it are rejected."
      - alert: KvonceClientQuotaFull
        expr: |
          sum by (job, name) (rate(kvonce_quota_rejections_total{name!~"key_space_bytes|max_clients|total_answer_bytes"}[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} keeps rejecting the writes of a client or user that has reached {{ $labels.name }}."
      - alert: KvonceRateExceedsQuota
        expr: max by (job, name) (kvonce_quota_projected) / max by (job, name) (kvonce_setting > 0) > 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "At the current rate and retention, {{ $labels.job }} will need {{ $value | humanizePercentage }} of its {{ $labels.name }} quota."
      - alert: KvonceFilling
        expr: |
          (min by (job, name) (kvonce_full_in_seconds{name!="disk"}) or kvonce_full_in_seconds{name="disk"}) < 72 * 3600
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "In {{ or $labels.instance $labels.job }}, {{ $labels.name }} will be full in {{ $value | humanizeDuration }}."
      - alert: KvonceDiskSpaceLow
        expr: kvonce_disk_free_bytes < kvonce_disk_reserve_bytes and kvonce_disk_total_bytes > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space, and exits when the disk is full."
      - alert: KvonceArchivePinned
        expr: kvonce_archive_oldest_pin_seconds > 6 * 3600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has been unable to delete expired messages for {{ $value | humanizeDuration }}."
      - alert: KvonceMemoryHigh
        expr: kvonce_memory_live_bytes / kvonce_memory_limit_bytes >= 0.7
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Live data uses {{ $value | humanizePercentage }} of the memory limit of {{ $labels.instance }}.
      # The next four ignore nodes that are catching up: their gauges show past states.
      - alert: KvonceUncertainMessages
        expr: max by (job) (kvonce_inbox_uncertain unless kvonce_ready == 0) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} messages in {{ $labels.job }} are uncertain. Check the downstream system and resolve them."
      - alert: KvonceMessagesStuck
        expr: |
          max by (job, consumer) (kvonce_consumer_longest_pending_seconds unless on (job, instance) kvonce_ready == 0) > 1800
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A message of consumer {{ $labels.consumer }} in {{ $labels.job }} is unfinished after {{ $value | humanizeDuration }}. See docs/operations/runbook.md#a-message-is-stuck.
      - alert: KvonceConsumerFailing
        expr: |
          sum by (job, consumer) (increase(kvonce_consumer_calls_total{status="abandoned"}[5m])) > 0
            unless sum by (job, consumer) (increase(kvonce_consumer_calls_total{status="processed"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Consumer {{ $labels.consumer }} in {{ $labels.job }} has failures, and has applied nothing for 15 minutes. See docs/operations/runbook.md#a-dependency-is-down.
      - alert: KvonceConsumersPaused
        expr: max by (job) (kvonce_inbox_paused unless kvonce_ready == 0) == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Consumers in {{ $labels.job }} have been paused for an hour. Their messages wait in the broker.
      - alert: KvonceDeadLetters
        expr: |
          max by (job) (kvonce_inbox_dead_letters unless kvonce_ready == 0)
            > min_over_time(max by (job) (kvonce_inbox_dead_letters unless kvonce_ready == 0)[1h:1m])
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} has new dead letters. See docs/operations/runbook.md#dead-letters.
      - alert: KvonceMessagesAlmostForgotten
        expr: |
          sum by (job) (increase(kvonce_inbox_duplicate_age_ratio_count[1h]))
            - sum by (job) (increase(kvonce_inbox_duplicate_age_ratio_bucket{le="0.9"}[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: Duplicates reached {{ $labels.job }} in the last 10% of their retention. Later ones would be processed twice.
      - alert: KvonceBackupOld
        expr: time() - max by (job) (kvonce_last_backup_timestamp_seconds) > 2 * max by (job) (kvonce_backup_every_seconds > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A scheduled backup of {{ $labels.job }} is overdue.
      # One node that keeps the store up to date is enough. A node that is cut off from the cluster
      # sees no writes, and one without a base cannot measure its lag, so neither counts.
      - alert: KvonceBackupBehind
        expr: |
          min by (job) (
            kvonce_continuous_backup_lag_seconds
              and on (job, instance) kvonce_continuous_backup_state{state="current"} == 1
              and on (job, instance) kvonce_ready == 1
          ) >= 60
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The continuous backup of {{ $labels.job }} is {{ $value | humanizeDuration }} behind.
      - alert: KvonceBackupBroken
        expr: max by (job, state) (kvonce_continuous_backup_state{state=~"broken|conflict"}) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The continuous backup of {{ $labels.job }} is in the state {{ $labels.state }}, so recent writes cannot be restored.
      - alert: KvonceBackupEnded
        expr: min by (job) (kvonce_continuous_backup_ended) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The continuous backup of {{ $labels.job }} has ended without being turned off.
      - alert: KvonceBackupSettingsDiffer
        expr: max by (job) (kvonce_continuous_backup_settings_differ) == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The members of {{ $labels.job }} have different settings for the continuous backup.
      - alert: KvonceBackupRekeying
        expr: max by (job) (kvonce_continuous_backup_state{state="rekeying"}) == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The continuous backup of {{ $labels.job }} may still need a previous key.
      - alert: KvonceBackupNoBase
        expr: |
          max by (job) (kvonce_continuous_backup_state{state="starting"}) == 1
            unless max by (job) (kvonce_continuous_backup_state{state!="starting"}) == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: No node of {{ $labels.job }} finds a base in the continuous backup, so there may be nothing to restore.
      - alert: KvonceBackupBaseOld
        expr: time() - max by (job) (kvonce_continuous_backup_base_timestamp_seconds != 0) > 48 * 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The newest base in the continuous backup of {{ $labels.job }} is over 48 hours old.
      - alert: KvonceBackupStoreFailing
        expr: kvonce_continuous_backup_failing == 1 unless on (job, instance) kvonce_continuous_backup_state{state="conflict"} == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use the store of the continuous backup. 'kvclient status' shows the error."
      - alert: KvonceAuditLogFailing
        expr: kvonce_audit_log_failing == 1 or increase(kvonce_audit_events_lost_total[15m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log."
      - alert: KvonceLogLinesDropped
        expr: increase(kvonce_log_lines_dropped_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines, because its standard error is blocked or too slow."
      # Digests are compared only after new entries.
      - alert: KvonceDigestComparisonStale
        expr: |
          time() - max by (job) (kvonce_last_digest_comparison_timestamp_seconds) > 300
            and max by (job) (changes(kvonce_applied_index[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} applies entries but does not complete digest comparisons."
      - alert: KvonceClockMarkAlarm
        expr: max by (job) (kvonce_clock_mark_alarm) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A leader's clock in {{ $labels.job }} was ahead. Correct the clocks, then run 'kvclient clock reset-mark'.
      - alert: KvonceClockAlarm
        expr: kvonce_clock_alarm == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.instance }} is skewed. The node becomes leader only if no other can.
      - alert: KvonceCertificateEnds
        expr: (kvonce_certificate_end_timestamp_seconds > 0) - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
      - alert: KvonceCertificateFiles
        expr: max by (job, instance) (kvonce_warning{name="certificate_files"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The TLS files of {{ $labels.instance }} are unusable. Repair them before it restarts.
      - alert: KvoncePlainText
        expr: kvonce_plain_text_exposed == 1 and kvonce_certificate_end_timestamp_seconds > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Other hosts can still reach {{ $labels.instance }} without TLS.
      - alert: KvonceOpenToAll
        expr: max by (job) (kvonce_open_to_all) == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Authentication is disabled on {{ $labels.job }}, so any client that connects has full access.
