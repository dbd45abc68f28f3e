# What 'promtool test rules' compares the alerts with: each is silent in the first minutes, and goes off when it should.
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
            exp_annotations: { summary: "No node of kvonce leads. Nothing can be written." }
      - { alertname: KvonceNoLeader, eval_time: 14m, exp_alerts: *leaderless }
      - { alertname: KvonceNodeDown, eval_time: 9m }
      - alertname: KvonceNodeDown
        eval_time: 11m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 doesn't answer. The cluster serves as long as a majority does." }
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
            exp_annotations: { summary: "The nodes of kvonce have different states, and no majority agrees." }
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
            exp_annotations: { summary: "kvonce has had 60 changes of leader in 15 minutes." }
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
            exp_annotations: { summary: "n2 lacks 15000 log entries of a minute ago." }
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
            exp_annotations: { summary: "One in a hundred writes to the log of n1 takes 497ms." }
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
            exp_annotations: { summary: "kvonce gets more requests than it can handle." }
  - name: a limit is near
    interval: 15s
    input_series:
      - { series: 'kvonce_clients{job="kvonce", instance="n1"}', values: "70x20 90x40" }
      - { series: 'kvonce_inbox_bytes{job="kvonce", instance="n1"}', values: "70x60" }
      - { series: 'kvonce_setting{job="kvonce", instance="n1", name="max_clients"}', values: "100x60" }
      - { series: 'kvonce_setting{job="kvonce", instance="n1", name="inbox_bytes"}', values: "100x60" }
    alert_rule_test:
      - { alertname: KvonceNearLimit, eval_time: 9m }
      - alertname: KvonceNearLimit
        eval_time: 11m
        exp_alerts:
          - exp_labels: { job: kvonce, name: max_clients, severity: warning }
            exp_annotations: { summary: "kvonce has used 90% of the setting max_clients. At the limit it refuses." }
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
            exp_annotations: { summary: "2 messages of kvonce may have taken effect outside, or not. They wait for somebody to find out." }
  - name: messages are put aside
    interval: 15s
    input_series:
      - { series: 'kvonce_inbox_dead_letters{job="kvonce", instance="n1"}', values: "3x20 4x20" }
    alert_rule_test:
      - { alertname: KvonceDeadLetters, eval_time: 5m }
      - alertname: KvonceDeadLetters
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, severity: warning }
            exp_annotations: { summary: "Messages of kvonce were put aside." }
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
            exp_annotations: { summary: "Messages of kvonce came again shortly before they would have been forgotten, and taken effect twice." }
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
            exp_annotations: { summary: "A regular backup of kvonce is overdue." }
          - exp_labels: { job: kvonce-failing, severity: warning }
            exp_annotations: { summary: "A regular backup of kvonce-failing is overdue." }
  - name: a disk has no room for snapshots
    interval: 15s
    input_series:
      - { series: 'kvonce_snapshot_failures_total{job="kvonce", instance="n1"}', values: "0x20 1x20" }
    alert_rule_test:
      - { alertname: KvonceSnapshotFails, eval_time: 5m }
      - alertname: KvonceSnapshotFails
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kvonce, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 can't write snapshots, so its log grows until the disk is full." }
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
            exp_annotations: { summary: "The clock of n1 is wrong. It leads only when no other node can." }
  - name: a certificate ends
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
            exp_annotations: { summary: "The certificate of n1 ends in 13d 23h 59m 0s." }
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
            exp_annotations: { summary: "Other machines can still reach n1 in plain text." }
  - name: rights were disabled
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
            exp_annotations: { summary: "Whoever reaches a node of kvonce may do everything." }
