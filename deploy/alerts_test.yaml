# Tests for 'promtool test rules'. Each alert must be silent at first and then fire.
rule_files: [alerts.yaml]
evaluation_interval: 15s
tests:
  - name: the leader is gone, and later every node
    interval: 15s
    input_series:
      - { series: 'up{job="kvonce", instance="n1"}', values: "1x20 0x40" }
      - { series: 'up{job="kvonce", instance="n2"}', values: "1x40 0x20" }
      - { series: 'kvonce_leader{job="kvonce", instance="n1"}', values: "1x20 stale" }
      - { series: 'kvonce_leader{job="kvonce", instance="n2"}', values: "0x40 stale" }
    alert_rule_test:
      - { alertname: KvonceNoLeader, eval_time: 5m }
      - alertname: KvonceNoLeader
        eval_time: 6m
        exp_alerts: &leaderless
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "Cluster kvonce has no leader and cannot serve writes." }
      - { alertname: KvonceNoLeader, eval_time: 14m, exp_alerts: *leaderless }
      - { alertname: KvonceNodeDown, eval_time: 9m }
      - alertname: KvonceNodeDown
        eval_time: 11m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 is unreachable. The cluster stays available while it has a quorum." }
  - name: states differ
    interval: 15s
    input_series:
      - { series: 'kvonce_digest_alarm{job="kvonce", instance="n1"}', values: "0x20 1x20" }
    alert_rule_test:
      - { alertname: KvonceDigestAlarm, eval_time: 4m }
      - alertname: KvonceDigestAlarm
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "The replicas of kvonce have different state digests, and no majority agrees." }
  - name: leaders come and go
    interval: 15s
    input_series:
      - { series: 'kvonce_leader_changes_total{job="kvonce", instance="n1"}', values: "1x60 2+1x60" }
    alert_rule_test:
      - { alertname: KvonceLeaderChanges, eval_time: 14m }
      - alertname: KvonceLeaderChanges
        eval_time: 30m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "kvonce has had 60 leader changes in 15 minutes." }
  - name: a node is behind
    interval: 15s
    input_series:
      - { series: 'kvonce_applied_index{job="kvonce", instance="n1"}', values: "20000x60" }
      - { series: 'kvonce_applied_index{job="kvonce", instance="n2"}', values: "20000x20 5000x40" }
    alert_rule_test:
      - { alertname: KvonceNodeBehind, eval_time: 9m }
      - alertname: KvonceNodeBehind
        eval_time: 11m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n2, severity: warning }
            exp_annotations: { summary: "n2 is 15000 log entries behind where the cluster was a minute ago." }
  - name: a disk gets slow
    interval: 15s
    input_series:
      - { series: 'kvonce_disk_sync_seconds_bucket{job="kvonce", instance="n1", le="0.2"}', values: "0+10x20 200x60" }
      - { series: 'kvonce_disk_sync_seconds_bucket{job="kvonce", instance="n1", le="0.5"}', values: "0+10x80" }
      - { series: 'kvonce_disk_sync_seconds_bucket{job="kvonce", instance="n1", le="+Inf"}', values: "0+10x80" }
    alert_rule_test:
      - { alertname: KvonceDiskSlow, eval_time: 5m }
      - alertname: KvonceDiskSlow
        eval_time: 18m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "The p99 disk sync latency of n1 is 497ms." }
  - name: a user has used up a share of the HTTP requests
    interval: 15s
    input_series:
      - { series: 'kvonce_rejections_total{job="kvonce", instance="n1", resource="http_requests"}', values: "0x20 1+1x60" }
    alert_rule_test:
      - alertname: KvonceBusy
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "kvonce is overloaded and is rejecting requests with BUSY." }
  - name: too many requests
    interval: 15s
    input_series:
      - { series: 'kvonce_request_seconds_count{job="kvonce", instance="n1", method="write", code="BUSY"}', values: "0x20 1+1x60" }
    alert_rule_test:
      - { alertname: KvonceBusy, eval_time: 8m }
      - alertname: KvonceBusy
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "kvonce is overloaded and is rejecting requests with BUSY." }
  - name: a limit is near
    interval: 15s
    input_series:
      - { series: 'kvonce_quota_used{job="kvonce", instance="n1", name="max_clients"}', values: "70x20 90x40" }
      - { series: 'kvonce_quota_used{job="kvonce", instance="n1", name="inbox_bytes"}', values: "70x60" }
      - { series: 'kvonce_setting{job="kvonce", instance="n1", name="max_clients"}', values: "100x60" }
      - { series: 'kvonce_setting{job="kvonce", instance="n1", name="inbox_bytes"}', values: "100x60" }
    alert_rule_test:
      - { alertname: KvonceNearLimit, eval_time: 9m }
      - alertname: KvonceNearLimit
        eval_time: 11m
        exp_alerts:
          - exp_labels: { job: kvonce, name: max_clients, severity: warning }
            exp_annotations: { summary: "kvonce has used 90% of its max_clients quota. Requests that exceed it are rejected." }
  - name: nobody knows whether messages took effect
    interval: 15s
    input_series:
      - { series: 'kvonce_inbox_uncertain{job="kvonce", instance="n1"}', values: "0x20 2x20" }
    alert_rule_test:
      - { alertname: KvonceUncertainMessages, eval_time: 5m }
      - alertname: KvonceUncertainMessages
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "2 messages in kvonce are uncertain. Check the downstream system and resolve them." }
  - name: new dead letters
    interval: 15s
    input_series:
      - { series: 'kvonce_inbox_dead_letters{job="kvonce", instance="n1"}', values: "3x20 4x20" }
    alert_rule_test:
      - { alertname: KvonceDeadLetters, eval_time: 5m }
      - alertname: KvonceDeadLetters
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "Cluster kvonce has new dead letters. See docs/operations/runbook.md#dead-letters." }
  - name: messages are almost forgotten
    interval: 15s
    input_series:
      - { series: 'kvonce_inbox_duplicate_age_ratio_bucket{job="kvonce", instance="n1", le="0.9"}', values: "5x40" }
      - { series: 'kvonce_inbox_duplicate_age_ratio_count{job="kvonce", instance="n1"}', values: "5x20 6x20" }
    alert_rule_test:
      - { alertname: KvonceMessagesAlmostForgotten, eval_time: 5m }
      - alertname: KvonceMessagesAlmostForgotten
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "Duplicates reached kvonce in the last 10% of their retention. Later ones would be processed twice." }
  - name: no backup for hours
    interval: 15s
    input_series:
      - { series: 'kvonce_last_backup_timestamp_seconds{job="kvonce", instance="n1"}', values: "1x1000" }
      - { series: 'kvonce_last_backup_timestamp_seconds{job="kvonce", instance="n2"}', values: "0x1000" }
      - { series: 'kvonce_backup_every_seconds{job="kvonce", instance="n1"}', values: "3600x1000" }
      - { series: 'kvonce_last_backup_timestamp_seconds{job="kvonce-failing", instance="n1"}', values: "0x1000" }
      - { series: 'kvonce_backup_every_seconds{job="kvonce-failing", instance="n1"}', values: "3600x1000" }
      - { series: 'kvonce_last_backup_timestamp_seconds{job="kvonce-daily", instance="n1"}', values: "1x1000" }
      - { series: 'kvonce_backup_every_seconds{job="kvonce-daily", instance="n1"}', values: "86400x1000" }
      - { series: 'kvonce_last_backup_timestamp_seconds{job="kvonce-without", instance="n1"}', values: "0x1000" }
      - { series: 'kvonce_backup_every_seconds{job="kvonce-without", instance="n1"}', values: "0x1000" }
    alert_rule_test:
      - { alertname: KvonceBackupOld, eval_time: 2h }
      - alertname: KvonceBackupOld
        eval_time: 2h6m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "A scheduled backup of kvonce is overdue." }
          - exp_labels: { job: kvonce-failing, severity: warning }
            exp_annotations: { summary: "A scheduled backup of kvonce-failing is overdue." }
  - name: a disk lacks the space for snapshots
    interval: 15s
    input_series:
      - { series: 'kvonce_snapshot_failures_total{job="kvonce", instance="n1"}', values: "0x20 1x20" }
    alert_rule_test:
      - { alertname: KvonceSnapshotFails, eval_time: 5m }
      - alertname: KvonceSnapshotFails
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 cannot write snapshots, so its log will grow until the disk is full." }
  - name: a leader's clock was ahead
    interval: 15s
    input_series:
      - { series: 'kvonce_clock_mark_alarm{job="kvonce", instance="n1"}', values: "0x20 1x20" }
      - { series: 'kvonce_clock_mark_alarm{job="kvonce", instance="n2"}', values: "0x20 1x20" }
    alert_rule_test:
      - { alertname: KvonceClockMarkAlarm, eval_time: 5m }
      - alertname: KvonceClockMarkAlarm
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "A leader's clock in kvonce was ahead. Correct the clocks, then run 'kvclient clock reset-mark'." }
  - name: a clock is wrong
    interval: 15s
    input_series:
      - { series: 'kvonce_clock_alarm{job="kvonce", instance="n1"}', values: "0x20 1x20" }
    alert_rule_test:
      - { alertname: KvonceClockAlarm, eval_time: 5m }
      - alertname: KvonceClockAlarm
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "The clock of n1 is skewed. The node becomes leader only if no other can." }
  - name: a certificate expires
    interval: 15s
    input_series:
      - { series: 'kvonce_certificate_end_timestamp_seconds{job="kvonce", instance="n1"}', values: "1209900x40" }
      - { series: 'kvonce_certificate_end_timestamp_seconds{job="kvonce", instance="n2"}', values: "0x40" }
    alert_rule_test:
      - { alertname: KvonceCertificateEnds, eval_time: 4m }
      - alertname: KvonceCertificateEnds
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "The certificate of n1 expires in 13d 23h 59m 0s." }
  - name: a renewal has failed
    interval: 1m
    input_series:
      - { series: 'kvonce_warning{job="kvonce", instance="n1", name="certificate_urgent"}', values: "_x5 1x20" }
      - { series: 'kvonce_warning{job="kvonce", instance="n1", name="certificate_files"}', values: "1x25" }
      - { series: 'kvonce_warning{job="kvonce", instance="n2", name="certificate"}', values: "1x25" }
    alert_rule_test:
      - { alertname: KvonceCertificateUrgent, eval_time: 4m }
      - alertname: KvonceCertificateUrgent
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: critical }
            exp_annotations: { summary: "The certificate of n1 is about to expire, or has expired." }
      - { alertname: KvonceCertificateFiles, eval_time: 9m }
      - alertname: KvonceCertificateFiles
        eval_time: 11m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "The TLS files of n1 are unusable. Repair them before it restarts." }
  - name: an empty cluster has replaced the real one
    interval: 1m
    input_series:
      - { series: 'kvonce_warning{job="kvonce", instance="n1", name="earlier_cluster"}', values: "_x5 1x5" }
    alert_rule_test:
      - { alertname: KvonceEarlierCluster, eval_time: 4m }
      - alertname: KvonceEarlierCluster
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "kvonce was founded empty, although its backup holds a cluster of the same name." }
  - name: a quota is filling
    interval: 1m
    input_series:
      - { series: 'kvonce_full_in_seconds{job="kvonce", instance="n1", name="inbox_records"}', values: "28800-60x130" }
      - { series: 'kvonce_full_in_seconds{job="kvonce", instance="n1", name="disk"}', values: "300000x130" }
    alert_rule_test:
      - { alertname: KvonceFilling, eval_time: 59m }
      - alertname: KvonceFilling
        eval_time: 61m
        exp_alerts:
          - exp_labels: { job: kvonce, name: inbox_records, severity: warning }
            exp_annotations: { summary: "In kvonce, inbox_records will be full in 6h 59m 0s." }
      - { alertname: KvonceFullSoon, eval_time: 124m }
      - alertname: KvonceFullSoon
        eval_time: 127m
        exp_alerts:
          - exp_labels: { job: kvonce, name: inbox_records, severity: critical }
            exp_annotations: { summary: "In kvonce, inbox_records will be full in 5h 53m 0s." }
  - name: plain text is still open
    interval: 15s
    input_series:
      - { series: 'kvonce_plain_text_exposed{job="kvonce", instance="n1"}', values: "1x300" }
      - { series: 'kvonce_certificate_end_timestamp_seconds{job="kvonce", instance="n1"}', values: "0x20 9e9x280" }
    alert_rule_test:
      - { alertname: KvoncePlainText, eval_time: 1h4m }
      - alertname: KvoncePlainText
        eval_time: 1h6m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "Other hosts can still reach n1 without TLS." }
  - name: authentication is disabled
    interval: 15s
    input_series:
      - { series: 'kvonce_open_to_all{job="kvonce", instance="n1"}', values: "0x20 1x280" }
      - { series: 'kvonce_open_to_all{job="kvonce", instance="n2"}', values: "0x20 1x280" }
    alert_rule_test:
      - { alertname: KvonceOpenToAll, eval_time: 1h4m }
      - alertname: KvonceOpenToAll
        eval_time: 1h6m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "Authentication is disabled on kvonce, so any client that connects has full access." }
  - name: all targets of one cluster disappear
    interval: 15s
    input_series:
      - { series: 'up{job="kvonce", instance="n1"}', values: "1x20 stale" }
      - { series: 'up{job="kvonce-other", instance="n1"}', values: "1x20 stale" }
      - { series: 'up{job="kvonce-other", instance="n2"}', values: "1x60" }
    alert_rule_test:
      - { alertname: KvonceNoTargets, eval_time: 5m }
      - alertname: KvonceNoTargets
        eval_time: 8m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "Prometheus has no targets for kvonce, so no other alert can fire." }
  - name: no cluster was ever scraped
    interval: 15s
    input_series:
      - { series: 'up{job="prometheus"}', values: "1x20" }
    alert_rule_test:
      - { alertname: KvonceNoTargets, eval_time: 30s }
      - alertname: KvonceNoTargets
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "Prometheus has no targets for kvonce, so no other alert can fire." }
  - name: two clusters compete
    interval: 15s
    input_series:
      - { series: 'kvonce_split_cluster_alarm{job="kvonce", instance="n1"}', values: "0x20 1x20" }
    alert_rule_test:
      - { alertname: KvonceSplitCluster, eval_time: 4m }
      - alertname: KvonceSplitCluster
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "kvonce has split into two live clusters. See docs/operations/runbook.md#two-clusters-are-running." }
  - name: a node stays unready
    interval: 15s
    input_series:
      - { series: 'kvonce_ready{job="kvonce", instance="n1"}', values: "1x20 0x60" }
      - { series: 'kvonce_ready{job="kvonce", instance="n2"}', values: "0x10 1x70" }
    alert_rule_test:
      - { alertname: KvonceNodeNotReady, eval_time: 9m }
      - alertname: KvonceNodeNotReady
        eval_time: 11m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 is running but not ready." }
  - name: the audit log is unwritable
    interval: 15s
    input_series:
      - { series: 'kvonce_audit_log_failing{job="kvonce", instance="n1"}', values: "0x20 1x20 0x20" }
    alert_rule_test:
      - { alertname: KvonceAuditLogFailing, eval_time: 5m }
      - { alertname: KvonceAuditLogFailing, eval_time: 12m }
      - alertname: KvonceAuditLogFailing
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 cannot write its audit log." }
  - name: the audit log drops events
    interval: 15s
    input_series:
      - { series: 'kvonce_audit_events_lost_total{job="kvonce", instance="n1"}', values: "0x20 4x80" }
    alert_rule_test:
      - { alertname: KvonceAuditLogFailing, eval_time: 5m }
      - { alertname: KvonceAuditLogFailing, eval_time: 22m }
      - alertname: KvonceAuditLogFailing
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 cannot write its audit log." }
  - name: data approaches the memory limit
    interval: 15s
    input_series:
      - { series: 'kvonce_memory_live_bytes{job="kvonce", instance="n1"}', values: "60x20 75x20" }
      - { series: 'kvonce_memory_limit_bytes{job="kvonce", instance="n1"}', values: "100x40" }
    alert_rule_test:
      - { alertname: KvonceMemoryHigh, eval_time: 5m }
      - alertname: KvonceMemoryHigh
        eval_time: 8m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "Live data uses 75% of the memory limit of n1." }
  - name: a joining node replays old dead letters
    interval: 15s
    input_series:
      - { series: 'kvonce_inbox_dead_letters{job="kvonce", instance="n1"}', values: "3x60" }
      - { series: 'kvonce_inbox_dead_letters{job="kvonce", instance="n4"}', values: "_x20 0x4 9x4 3x30" }
      - { series: 'kvonce_ready{job="kvonce", instance="n4"}', values: "_x20 0x9 1x30" }
    alert_rule_test:
      - { alertname: KvonceDeadLetters, eval_time: 7m }
      - { alertname: KvonceDeadLetters, eval_time: 10m }
  - name: a restarted cluster reloads its dead letters
    interval: 15s
    input_series:
      - { series: 'kvonce_inbox_dead_letters{job="kvonce", instance="n1"}', values: "3x20 0x8 3x30" }
      - { series: 'kvonce_ready{job="kvonce", instance="n1"}', values: "1x20 0x8 1x30" }
    alert_rule_test:
      - { alertname: KvonceDeadLetters, eval_time: 10m }
  - name: a dead letter arrives after others were cleared
    interval: 15s
    input_series:
      - { series: 'kvonce_inbox_dead_letters{job="kvonce", instance="n1"}', values: "5x20 0x20 1x300" }
    alert_rule_test:
      - { alertname: KvonceDeadLetters, eval_time: 9m }
      - { alertname: KvonceDeadLetters, eval_time: 75m }
      - alertname: KvonceDeadLetters
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "Cluster kvonce has new dead letters. See docs/operations/runbook.md#dead-letters." }
  - name: a joining node replays resolved messages
    interval: 15s
    input_series:
      - { series: 'kvonce_inbox_uncertain{job="kvonce", instance="n4"}', values: "2x20" }
      - { series: 'kvonce_ready{job="kvonce", instance="n4"}', values: "0x20" }
    alert_rule_test:
      - { alertname: KvonceUncertainMessages, eval_time: 4m }
  - name: digest comparisons stop under load
    interval: 15s
    input_series:
      - { series: 'kvonce_last_digest_comparison_timestamp_seconds{job="kvonce", instance="n1"}', values: "0+15x20 300x120" }
      - { series: 'kvonce_last_digest_comparison_timestamp_seconds{job="kvonce", instance="n2"}', values: "0x140" }
      - { series: 'kvonce_applied_index{job="kvonce", instance="n1"}', values: "0+10x140" }
    alert_rule_test:
      - { alertname: KvonceDigestComparisonStale, eval_time: 15m }
      - alertname: KvonceDigestComparisonStale
        eval_time: 25m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "kvonce applies entries but does not complete digest comparisons." }
  - name: an idle cluster needs no digest comparisons
    interval: 15s
    input_series:
      - { series: 'kvonce_last_digest_comparison_timestamp_seconds{job="kvonce", instance="n1"}', values: "1x140" }
      - { series: 'kvonce_applied_index{job="kvonce", instance="n1"}', values: "10x140" }
    alert_rule_test:
      - { alertname: KvonceDigestComparisonStale, eval_time: 30m }
  - name: one consumer retries a message for an hour
    interval: 1m
    input_series:
      - { series: 'kvonce_consumer_longest_pending_seconds{job="kvonce", instance="n1", consumer="payments"}', values: "0+60x60 0x10" }
      - { series: 'kvonce_consumer_longest_pending_seconds{job="kvonce", instance="n2", consumer="payments"}', values: "0+60x60 0x10" }
      - { series: 'kvonce_consumer_longest_pending_seconds{job="kvonce", instance="n1", consumer="mail"}', values: "20x70" }
      - { series: 'kvonce_ready{job="kvonce", instance="n1"}', values: "1x70" }
    alert_rule_test:
      - { alertname: KvonceMessagesStuck, eval_time: 33m }
      - { alertname: KvonceMessagesStuck, eval_time: 62m }
      - alertname: KvonceMessagesStuck
        eval_time: 40m
        exp_alerts:
          - exp_labels: { job: kvonce, consumer: payments, severity: warning }
            exp_annotations: { summary: "A message of consumer payments in kvonce is unfinished after 40m 0s. See docs/operations/runbook.md#a-message-is-stuck." }
  - name: a node that is catching up has an old stuck message and an old pause
    interval: 1m
    input_series:
      - { series: 'kvonce_consumer_longest_pending_seconds{job="kvonce", instance="n4", consumer="payments"}', values: "7200x70" }
      - { series: 'kvonce_inbox_paused{job="kvonce", instance="n4"}', values: "1x70" }
      - { series: 'kvonce_ready{job="kvonce", instance="n4"}', values: "0x70" }
    alert_rule_test:
      - { alertname: KvonceMessagesStuck, eval_time: 65m }
      - { alertname: KvonceConsumersPaused, eval_time: 65m }
  - name: one consumer only fails for a while, one fails among successes, and one is idle
    interval: 1m
    input_series:
      - { series: 'kvonce_consumer_calls_total{job="kvonce", instance="n1", consumer="payments", status="abandoned"}', values: "0+10x60" }
      - { series: 'kvonce_consumer_calls_total{job="kvonce", instance="n1", consumer="payments", status="processed"}', values: "0+10x10 100x29 110+10x20" }
      - { series: 'kvonce_consumer_calls_total{job="kvonce", instance="n1", consumer="emails", status="abandoned"}', values: "0+10x60" }
      - { series: 'kvonce_consumer_calls_total{job="kvonce", instance="n1", consumer="emails", status="processed"}', values: "0+1x60" }
      - { series: 'kvonce_consumer_calls_total{job="kvonce", instance="n1", consumer="idle", status="abandoned"}', values: "7x60" }
    alert_rule_test:
      - { alertname: KvonceConsumerFailing, eval_time: 22m }
      - { alertname: KvonceConsumerFailing, eval_time: 43m }
      - alertname: KvonceConsumerFailing
        eval_time: 27m
        exp_alerts:
          - exp_labels: { job: kvonce, consumer: payments, severity: warning }
            exp_annotations: { summary: "Consumer payments in kvonce has failures, and has applied nothing for 15 minutes. See docs/operations/runbook.md#a-dependency-is-down." }
  - name: consumers are resumed late
    interval: 1m
    input_series:
      - { series: 'kvonce_inbox_paused{job="kvonce", instance="n1"}', values: "1x70 0x10" }
    alert_rule_test:
      - { alertname: KvonceConsumersPaused, eval_time: 55m }
      - { alertname: KvonceConsumersPaused, eval_time: 75m }
      - alertname: KvonceConsumersPaused
        eval_time: 65m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "Consumers in kvonce have been paused for an hour. Their messages wait in the broker." }
  - name: a quota is nearly used, and one of 0 is off
    interval: 1m
    input_series:
      - { series: 'kvonce_quota_used{job="kvonce", instance="n1", name="http_key_records"}', values: "70x5 90x15" }
      - { series: 'kvonce_setting{job="kvonce", instance="n1", name="http_key_records"}', values: "100x20" }
      - { series: 'kvonce_quota_used{job="kvonce", instance="n1", name="inbox_consumer_records"}', values: "90x20" }
      - { series: 'kvonce_setting{job="kvonce", instance="n1", name="inbox_consumer_records"}', values: "0x20" }
      - { series: 'kvonce_quota_used{job="kvonce", instance="n1", name="max_clients"}', values: "10x20" }
      - { series: 'kvonce_setting{job="kvonce", instance="n1", name="max_clients"}', values: "100x20" }
    alert_rule_test:
      - { alertname: KvonceNearLimit, eval_time: 9m }
      - alertname: KvonceNearLimit
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: kvonce, name: http_key_records, severity: warning }
            exp_annotations: { summary: "kvonce has used 90% of its http_key_records quota. Requests that exceed it are rejected." }
  - name: a sustained rate will exceed a quota, unlike a burst
    interval: 1m
    input_series:
      - { series: 'kvonce_quota_projected{job="kvonce", instance="n1", name="inbox_records"}', values: "900x20 50x9 150x90" }
      - { series: 'kvonce_setting{job="kvonce", instance="n1", name="inbox_records"}', values: "100x120" }
      - { series: 'kvonce_quota_projected{job="kvonce", instance="n1", name="inbox_consumer_bytes"}', values: "150x120" }
      - { series: 'kvonce_setting{job="kvonce", instance="n1", name="inbox_consumer_bytes"}', values: "0x120" }
    alert_rule_test:
      - { alertname: KvonceRateExceedsQuota, eval_time: 80m }
      - alertname: KvonceRateExceedsQuota
        eval_time: 95m
        exp_alerts:
          - exp_labels: { job: kvonce, name: inbox_records, severity: warning }
            exp_annotations: { summary: "At the current rate and retention, kvonce will need 150% of its inbox_records quota." }
  - name: one disk is nearly full, and the size of another is unknown
    interval: 1m
    input_series:
      - { series: 'kvonce_disk_free_bytes{job="kvonce", instance="n1"}', values: "2147483648x5 104857600x15" }
      - { series: 'kvonce_disk_reserve_bytes{job="kvonce", instance="n1"}', values: "536870912x20" }
      - { series: 'kvonce_disk_total_bytes{job="kvonce", instance="n1"}', values: "1099511627776x20" }
      - { series: 'kvonce_disk_free_bytes{job="kvonce", instance="n2"}', values: "0x20" }
      - { series: 'kvonce_disk_reserve_bytes{job="kvonce", instance="n2"}', values: "536870912x20" }
      - { series: 'kvonce_disk_total_bytes{job="kvonce", instance="n2"}', values: "0x20" }
    alert_rule_test:
      - { alertname: KvonceDiskSpaceLow, eval_time: 9m }
      - alertname: KvonceDiskSpaceLow
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 has 100MiB of free disk space, and exits when the disk is full." }
  - name: an application leaks connections
    interval: 1m
    input_series:
      - { series: 'kvonce_budget_used{job="kvonce", instance="n1", resource="client_connections"}', values: "79x5 90x5" }
      - { series: 'kvonce_budget_limit{job="kvonce", instance="n1", resource="client_connections"}', values: "100x11" }
    alert_rule_test:
      - { alertname: KvonceConnectionsHigh, eval_time: 5m }
      - alertname: KvonceConnectionsHigh
        eval_time: 9m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, resource: client_connections, severity: warning }
            exp_annotations: { summary: "n1 uses 90% of its client_connections." }
  - name: one disk runs out of inodes, and another has no fixed number
    interval: 1m
    input_series:
      - { series: 'kvonce_disk_free_inodes{job="kvonce", instance="n1"}', values: "1000x5 10x5" }
      - { series: 'kvonce_disk_total_inodes{job="kvonce", instance="n1"}', values: "9000x11" }
      - { series: 'kvonce_disk_free_inodes{job="kvonce", instance="n2"}', values: "0x11" }
      - { series: 'kvonce_disk_total_inodes{job="kvonce", instance="n2"}', values: "0x11" }
    alert_rule_test:
      - { alertname: KvonceInodesLow, eval_time: 5m }
      - alertname: KvonceInodesLow
        eval_time: 8m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 has 10 free inodes, and exits when it cannot create a file." }
  - name: a node loses its files
    interval: 1m
    input_series:
      - { series: 'kvonce_files_lost{job="kvonce", instance="n1"}', values: "0x5 1x5" }
    alert_rule_test:
      - { alertname: KvonceFilesLost, eval_time: 5m }
      - alertname: KvonceFilesLost
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: critical }
            exp_annotations: { summary: "n1 has lost data files. Save a backup before you restart any node." }
  - name: the cluster rejects new data
    interval: 1m
    input_series:
      - { series: 'kvonce_cluster_disk_full{job="kvonce", instance="n1"}', values: "0x5 1x5" }
      - { series: 'kvonce_cluster_disk_full{job="kvonce", instance="n2"}', values: "0x5 1x5" }
    alert_rule_test:
      - { alertname: KvonceClusterDiskFull, eval_time: 5m }
      - alertname: KvonceClusterDiskFull
        eval_time: 8m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "kvonce rejects new data, because too few voters have free disk space." }
  - name: a member restarts, and later dies and leaves service discovery
    interval: 15s
    input_series:
      - { series: 'up{job="kvonce", instance="n1"}', values: "1x160" }
      - { series: 'up{job="kvonce", instance="n2"}', values: "1x160" }
      - { series: 'up{job="kvonce", instance="n3"}', values: "1x80 stale" }
      # Leadership moves from n1 to n2 at 25m.
      - { series: 'kvonce_unreachable_members{job="kvonce", instance="n1"}', values: "0x8 1x19 0x51 1x18 0x60" }
      - { series: 'kvonce_unreachable_members{job="kvonce", instance="n2"}', values: "0x99 1x60" }
    alert_rule_test:
      - { alertname: KvonceMemberUnreachable, eval_time: 7m }
      - { alertname: KvonceMemberUnreachable, eval_time: 29m }
      - { alertname: KvonceNodeDown, eval_time: 31m }
      - alertname: KvonceMemberUnreachable
        eval_time: 31m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "The leader of kvonce cannot reach 1 of its members. Another failure may stop the cluster." }
  - name: the inbox rejects one message, and later every message
    interval: 15s
    input_series:
      - { series: 'kvonce_inbox_quota_rejections_total{job="kvonce", instance="n1"}', values: "0x4 1x55 2+10x40" }
    alert_rule_test:
      - { alertname: KvonceInboxFull, eval_time: 7m }
      - { alertname: KvonceInboxFull, eval_time: 19m }
      - alertname: KvonceInboxFull
        eval_time: 21m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "kvonce keeps rejecting messages, because an inbox quota is full." }
  - name: one client exceeds its quota, and later the key space is full
    interval: 15s
    input_series:
      - { series: 'kvonce_quota_rejections_total{job="kvonce", instance="n1", name="ephemeral_keys_per_client"}', values: "0x4 1+10x96" }
      - { series: 'kvonce_quota_rejections_total{job="kvonce", instance="n1", name="key_space_bytes"}', values: "0x4 1x55 2+10x40" }
    alert_rule_test:
      - { alertname: KvonceClientQuotaFull, eval_time: 5m }
      - alertname: KvonceClientQuotaFull
        eval_time: 21m
        exp_alerts:
          - exp_labels: { job: kvonce, name: ephemeral_keys_per_client, severity: warning }
            exp_annotations: { summary: "kvonce keeps rejecting the writes of a client or user that has reached ephemeral_keys_per_client." }
      - { alertname: KvonceQuotaFull, eval_time: 19m }
      - alertname: KvonceQuotaFull
        eval_time: 21m
        exp_alerts:
          - exp_labels: { job: kvonce, name: key_space_bytes, severity: critical }
            exp_annotations: { summary: "kvonce keeps rejecting writes, because key_space_bytes is full." }
  - name: a follower is unready, and later the leader stalls
    interval: 15s
    input_series:
      - { series: 'kvonce_leader{job="kvonce", instance="n1"}', values: "1x40" }
      - { series: 'kvonce_ready{job="kvonce", instance="n1"}', values: "1x20 0x20" }
      - { series: 'kvonce_ready{job="kvonce", instance="n2"}', values: "0x40" }
    alert_rule_test:
      - { alertname: KvonceNoReadyNode, eval_time: 6m }
      - alertname: KvonceNoReadyNode
        eval_time: 8m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "Cluster kvonce has a leader, but no node is ready." }
  - name: a scrub pins the archive for an hour, and a transfer for much longer
    interval: 15s
    input_series:
      - { series: 'kvonce_archive_oldest_pin_seconds{job="kvonce", instance="n1"}', values: "3600x10 25200x10" }
    alert_rule_test:
      - { alertname: KvonceArchivePinned, eval_time: 2m }
      - alertname: KvonceArchivePinned
        eval_time: 4m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 has been unable to delete expired messages for 7h 0m 0s." }
  - name: the log reader stalls
    interval: 15s
    input_series:
      - { series: 'kvonce_log_lines_dropped_total{job="kvonce", instance="n1"}', values: "0x20 5x80" }
    alert_rule_test:
      - { alertname: KvonceLogLinesDropped, eval_time: 4m }
      - alertname: KvonceLogLinesDropped
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 has dropped log lines, because its standard error is blocked or too slow." }
      - { alertname: KvonceLogLinesDropped, eval_time: 22m }
  - name: a non-voter lags a little, and later is cut off from a cluster that becomes idle
    interval: 1m
    input_series:
      # The cluster commits 1,000 entries per minute until 12m. Leadership moves from n1 to n2 at 13m.
      - { series: 'kvonce_commit_index{job="kvonce", instance="n1"}', values: "0+1000x12 12000x10" }
      - { series: 'kvonce_commit_index{job="kvonce", instance="n2"}', values: "0+1000x12 12000x10" }
      - { series: 'kvonce_member_lag_entries{job="kvonce", instance="n1", member="r1", voter="false"}', values: "0 50x9 1000 2000 3000 stale" }
      - { series: 'kvonce_member_lag_entries{job="kvonce", instance="n2", member="r1", voter="false"}', values: "_x13 3000x10" }
      - { series: 'kvonce_member_lag_entries{job="kvonce", instance="n2", member="n3", voter="true"}', values: "_x13 3000x10" }
      - { series: 'kvonce_member_lag_entries{job="kvonce", instance="n2", member="r2", voter="false"}', values: "_x13 0x10" }
    alert_rule_test:
      - { alertname: KvonceNonVoterBehind, eval_time: 10m }
      - { alertname: KvonceNonVoterBehind, eval_time: 12m }
      - alertname: KvonceNonVoterBehind
        eval_time: 14m
        exp_alerts:
          - exp_labels: { job: kvonce, member: r1, severity: warning }
            exp_annotations: { summary: "Non-voter r1 of kvonce is over a minute behind. A failover to it would lose 3000 log entries." }
      - alertname: KvonceNonVoterBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kvonce, member: r1, severity: warning }
            exp_annotations: { summary: "Non-voter r1 of kvonce is over a minute behind. A failover to it would lose 3000 log entries." }
  - name: the store fails briefly, then for one node, then for all
    interval: 1m
    input_series:
      # n3 is cut off from the cluster, n4 has not read the store, and n5 runs without --backup-to.
      - { series: 'kvonce_continuous_backup_lag_seconds{job="kvonce", instance="n1"}', values: "0 70 0x17 60+60x10" }
      - { series: 'kvonce_continuous_backup_lag_seconds{job="kvonce", instance="n2"}', values: "0 70 0x2 60+60x25" }
      - { series: 'kvonce_continuous_backup_lag_seconds{job="kvonce", instance="n3"}', values: "0x30" }
      - { series: 'kvonce_continuous_backup_lag_seconds{job="kvonce", instance="n4"}', values: "0x30" }
      - { series: 'kvonce_continuous_backup_lag_seconds{job="kvonce", instance="n5"}', values: "0x30" }
      - { series: 'kvonce_continuous_backup_state{job="kvonce", instance="n1", state="current"}', values: "1x30" }
      - { series: 'kvonce_continuous_backup_state{job="kvonce", instance="n2", state="current"}', values: "1x30" }
      - { series: 'kvonce_continuous_backup_state{job="kvonce", instance="n3", state="current"}', values: "1x30" }
      - { series: 'kvonce_continuous_backup_state{job="kvonce", instance="n4", state="current"}', values: "0x30" }
      - { series: 'kvonce_continuous_backup_state{job="kvonce", instance="n5", state="current"}', values: "0x30" }
      - { series: 'kvonce_ready{job="kvonce", instance="n1"}', values: "1x30" }
      - { series: 'kvonce_ready{job="kvonce", instance="n2"}', values: "1x30" }
      - { series: 'kvonce_ready{job="kvonce", instance="n3"}', values: "0x30" }
      - { series: 'kvonce_ready{job="kvonce", instance="n4"}', values: "1x30" }
      - { series: 'kvonce_ready{job="kvonce", instance="n5"}', values: "1x30" }
      - { series: 'kvonce_continuous_backup_failing{job="kvonce", instance="n1"}', values: "0 1 0x17 1x10" }
      - { series: 'kvonce_continuous_backup_failing{job="kvonce", instance="n2"}', values: "0 1 0x2 1x25" }
    alert_rule_test:
      - { alertname: KvonceBackupBehind, eval_time: 2m }
      - { alertname: KvonceBackupBehind, eval_time: 19m }
      - { alertname: KvonceBackupStoreFailing, eval_time: 2m }
      - { alertname: KvonceBackupStoreFailing, eval_time: 14m }
      - alertname: KvonceBackupStoreFailing
        eval_time: 16m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n2, severity: warning }
            exp_annotations: { summary: "n2 cannot use the store of the continuous backup. 'kvclient status' shows the error." }
      - alertname: KvonceBackupBehind
        eval_time: 23m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "The continuous backup of kvonce is 4m 0s behind." }
  - name: a base repairs the chain, and later the store conflicts
    interval: 1m
    input_series:
      - { series: 'kvonce_continuous_backup_state{job="kvonce", instance="n1", state="broken"}', values: "0 1x2 0x20" }
      - { series: 'kvonce_continuous_backup_state{job="kvonce", instance="n1", state="conflict"}', values: "0x9 1x14" }
      - { series: 'kvonce_continuous_backup_failing{job="kvonce", instance="n1"}', values: "0x9 1x14" }
    alert_rule_test:
      - { alertname: KvonceBackupStoreFailing, eval_time: 22m }
      - { alertname: KvonceBackupBroken, eval_time: 3m }
      - { alertname: KvonceBackupBroken, eval_time: 9m }
      - alertname: KvonceBackupBroken
        eval_time: 16m
        exp_alerts:
          - exp_labels: { job: kvonce, state: conflict, severity: critical }
            exp_annotations: { summary: "The continuous backup of kvonce is in the state conflict, so recent writes cannot be restored." }
  - name: the first base never completes
    interval: 1m
    input_series:
      - { series: 'kvonce_continuous_backup_state{job="kvonce", instance="n1", state="starting"}', values: "1x40" }
      - { series: 'kvonce_continuous_backup_state{job="kvonce", instance="n1", state="current"}', values: "0x40" }
      - { series: 'kvonce_continuous_backup_state{job="kvonce-one-node", instance="n1", state="starting"}', values: "1x40" }
      - { series: 'kvonce_continuous_backup_state{job="kvonce-one-node", instance="n2", state="current"}', values: "1x40" }
      - { series: 'kvonce_continuous_backup_state{job="kvonce-without", instance="n1", state="starting"}', values: "0x40" }
    alert_rule_test:
      - { alertname: KvonceBackupNoBase, eval_time: 29m }
      - alertname: KvonceBackupNoBase
        eval_time: 31m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "No node of kvonce finds a base in the continuous backup, so there may be nothing to restore." }
  - name: a backup that has ended or has mixed settings
    interval: 1m
    input_series:
      - { series: 'kvonce_continuous_backup_ended{job="kvonce", instance="n1"}', values: "1x40" }
      - { series: 'kvonce_continuous_backup_settings_differ{job="kvonce", instance="n1"}', values: "1x40" }
      - { series: 'kvonce_continuous_backup_state{state="rekeying", job="kvonce", instance="n1"}', values: "1x40" }
    alert_rule_test:
      - { alertname: KvonceBackupEnded, eval_time: 4m }
      - alertname: KvonceBackupEnded
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: critical }
            exp_annotations: { summary: "The continuous backup of kvonce has ended without being turned off." }
      - { alertname: KvonceBackupSettingsDiffer, eval_time: 29m }
      - alertname: KvonceBackupSettingsDiffer
        eval_time: 31m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "The members of kvonce have different settings for the continuous backup." }
      - { alertname: KvonceBackupRekeying, eval_time: 29m }
      - alertname: KvonceBackupRekeying
        eval_time: 31m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "The continuous backup of kvonce may still need a previous key." }
  - name: no new base for two days
    interval: 1m
    input_series:
      # The test starts at Unix time 0, when this base is 47 h 55 min old.
      - { series: 'kvonce_continuous_backup_base_timestamp_seconds{job="kvonce", instance="n1"}', values: "-172500+0x15" }
      - { series: 'kvonce_continuous_backup_base_timestamp_seconds{job="kvonce-without", instance="n1"}', values: "0x15" }
    alert_rule_test:
      - { alertname: KvonceBackupBaseOld, eval_time: 9m }
      - alertname: KvonceBackupBaseOld
        eval_time: 11m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "The newest base in the continuous backup of kvonce is over 48 hours old." }
