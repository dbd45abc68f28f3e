package httpapi

import (
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// metric is the current value of a metric without labels.
type metric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value float64
}

func newDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("kvonce_"+name, help, labels, nil)
}

func gauge[T int | int64 | uint64 | float64](name string, value T, help string) metric {
	return metric{newDesc(name, help), prometheus.GaugeValue, float64(value)}
}

func counter(name string, value uint64, help string) metric {
	return metric{newDesc(name+"_total", help), prometheus.CounterValue, float64(value)}
}

func flag(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func metricsOf(s *service.Stats) []metric {
	return append(slices.Concat(replicationMetrics(s), storageMetrics(s), backupMetrics(s.ContinuousBackup, s.BackupAgreement)),
		gauge("started", flag(s.Started), "1 once this node is part of a cluster."),
		gauge("certificate_end_timestamp_seconds", max(s.CertificateExpiry.Unix(), 0),
			"Unix time of the earliest expiry in this node's certificate chain; 0 if it has none."),
		gauge("tls_handshakes_waiting", s.HandshakesWaiting, "TLS handshakes of clients that are queued for CPU time."),
		counter("tls_handshakes_dropped", s.HandshakesDropped,
			"Queued TLS handshakes that were never computed, because the connection closed or the wait timed out."),
		gauge("plain_text_exposed", flag(s.PlainTextExposed), "1 while other hosts can reach this node without TLS."),
		gauge("open_to_all", flag(s.OpenToAll), "1 while other hosts can reach this node and authentication is disabled."),
		gauge("revision", s.Revision, "Current revision of the key space."),
		gauge("keys", s.Keys, "Number of keys."),
		gauge("key_space_bytes", s.KeySpaceBytes, "Size of the key space, as counted against key_space_bytes."),
		gauge("watchers", s.Watches.Watchers, "Watches that this node serves, over gRPC and HTTP."),
		gauge("watch_history_bytes", s.Watches.HistoryBytes, "Size of the watch history, as counted against --watch-history-bytes."),
		gauge("watch_history_oldest_revision", s.Watches.OldestRevision, "Lowest revision after which a watch can resume on this node."),
		gauge("clients", s.Clients, "Registered clients."),
		gauge("tombstones", s.Tombstones, "Expired clients whose request outcomes are retained."),
		gauge("answers", s.Responses, "Responses stored in the client registry."),
		gauge("answer_bytes", s.ResponseBytes, "Size of stored responses, as counted against total_answer_bytes."),
		gauge("cluster_time_seconds", s.ClusterTime.Seconds(), "Current cluster time."),
		gauge("clock_offset_seconds", s.ClockAhead.Seconds(), "How far this node's wall clock is ahead of the leader's."),
		gauge("clock_alarm", flag(s.ClockAlarm), "1 while this node's clock skew exceeds max_clock_skew_ms."),
		gauge("clock_mark_alarm", flag(s.ClockMarkAhead > 0),
			"1 while the highest wall time of any leader is more than max_clock_skew_ms in the future."),
		gauge("last_backup_timestamp_seconds", max(s.BackedUp.Unix(), 0),
			"Unix time of the newest backup in --backup-dir; 0 if there is none."),
		gauge("backup_every_seconds", s.BackupEvery.Seconds(), "Scheduled backup interval; 0 without --backup-dir."),
		counter("replayed", s.Replayed,
			"Retries by registered clients that got a stored response. For idempotency keys and messages, see kvonce_inbox_deliveries_total."),
		counter("forwarded_requests", s.Forwarded,
			"Requests that this node has forwarded for gRPC clients that cannot reach the leader."),
		gauge("feature_level", s.FeatureLevel, "Feature level of the cluster, which all members support."),
		gauge("inbox_records", s.Inbox.Records, "Records retained in the inbox."),
		gauge("inbox_bytes", s.Inbox.Bytes, "Size of records, results and dead letters, as counted against inbox_bytes."),
		gauge("inbox_in_progress", s.Inbox.InProgress, "Messages currently granted to a worker."),
		gauge("inbox_uncertain", s.Inbox.Uncertain, "Messages whose external side effect an operator must verify."),
		gauge("inbox_dead_letters", s.Inbox.Letters, "Dead letters in the inbox."),
		gauge("inbox_consumers", s.Inbox.Consumers, "Consumers in the inbox."),
		gauge("inbox_paused", flag(s.ConsumersPaused), "1 while some or all consumers are paused."),
		counter("inbox_quota_rejections", s.Deliveries.OverQuota,
			"Inbox calls and HTTP writes with an Idempotency-Key that an inbox quota rejected."),
		gauge("inbox_entities", s.Inbox.Entities, "Entities whose last sequence is retained."),
		gauge("memory_live_bytes", s.Memory.Used, "Live heap at the last garbage collection."),
		gauge("memory_limit_bytes", s.Memory.Limit, "Lowest of GOMEMLIMIT, the cgroup limit and the machine's memory."),
		gauge("audit_log_failing", flag(s.AuditLogFailing), "1 while the audit log is unwritable."),
		counter("audit_events_lost", s.AuditEventsLost,
			"Audit events dropped because the audit log was unwritable or too slow."),
		counter("log_lines_dropped", s.LogLinesDropped, "Log lines dropped because standard error was unwritable or too slow."),
		gauge("split_cluster_alarm", flag(s.SplitCluster), "1 while another live cluster competes with this one."),
	)
}

func replicationMetrics(s *service.Stats) []metric {
	return []metric{
		gauge("leader", flag(s.Leader), "1 while this node is the leader."),
		gauge("unreachable_members", s.UnreachableMembers, "On the leader, members that have not responded in the last 30 s; otherwise 0."),
		gauge("term", s.Term, "Current Raft term."),
		gauge("commit_index", s.CommitIndex, "Index of the last log entry known to be committed."),
		gauge("applied_index", s.AppliedIndex, "Index of the last command applied to the state machine."),
		gauge("last_log_index", s.LastLogIndex, "Index of the last entry in this node's log."),
		gauge("proposals_queued", s.Queued, "Proposals waiting to be batched into a log entry."),
		gauge("last_disk_write_seconds", s.LastDiskWrite.Seconds(), "Duration of the last log write."),
		gauge("last_snapshot_timestamp_seconds", float64(max(s.SnapshotAt.UnixMilli(), 0))/1000,
			"Unix time when this process last took, received or restored a snapshot; 0 if never."),
		gauge("last_snapshot_seconds", s.SnapshotTook.Seconds(), "Time spent taking or restoring the last snapshot."),
		gauge("snapshot_timestamp_seconds", float64(max(s.Snapshot.Wall.UnixMilli(), 0))/1000,
			"Unix time when the last entry in the newest snapshot was proposed; 0 without a snapshot."),
		gauge("snapshot_bytes", s.Snapshot.Size, "Size of the newest snapshot."),
		counter("snapshot_failures", s.SnapshotFailures, "Failed snapshot writes. The log grows until one succeeds."),
		gauge("replay_seconds", s.Replay.Seconds(), "Estimated time to reapply the log at the next startup."),
		counter("proposals", s.Proposals, "Requests that this node proposed to Raft."),
		counter("entries", s.Entries, "Log entries that this node proposed, each a batch of requests."),
		counter("proposals_refused", s.Refusals, "Requests that Raft rejected before appending them."),
		counter("proposals_unknown", s.Unknown, "Requests whose outcome this node could not determine."),
		counter("reads", s.Reads, "Linearizable reads."),
		counter("read_rounds", s.ReadRounds, "Leadership checks and read index requests, each shared by waiting reads."),
		gauge("digest_alarm", flag(s.DigestAlarm),
			"1 while voters' state digests differ and no majority agrees. No snapshots are sent meanwhile."),
		counter("leader_changes", s.LeaderChanges, "Leader changes seen by this node, including the first election."),
		counter("restores", s.Restores, "Snapshots restored by this process."),
		counter("digest_alarms", s.DigestAlarms, "Times voters' state digests differed and no majority agreed."),
		gauge("last_digest_comparison_timestamp_seconds", max(s.DigestsCompared.Unix(), 0),
			"Unix time when this node, as leader, last found a quorum with equal digests; 0 if never."),
	}
}

var (
	readiness  = newDesc("ready", "1 while /readyz reports that this node is ready.")
	build      = newDesc("build_info", "Always 1. The labels identify the build.", "version", "goversion")
	setting    = newDesc("setting", "Value of a cluster setting. Durations are in ms and sizes in bytes.", "name")
	expired    = newDesc("expired_total", "Items that expired. Reapplying the log at startup counts some again.", "reason")
	deliveries = newDesc("inbox_deliveries_total",
		"Inbox calls and HTTP writes with an Idempotency-Key that this node handled.", "status")
	memberLag = newDesc("member_lag_entries",
		"On the leader, committed log entries that a member has not stored yet, even if it is down or cut off.", "member", "voter")
	ages = newDesc("inbox_duplicate_age_ratio",
		"Age of duplicates as a fraction of their retention. Past 1, a duplicate would be processed again.")
)

// collector reads a node's statistics on each scrape.
type collector struct{ node Node }

// Describe implements prometheus.Collector.
func (collector) Describe(ch chan<- *prometheus.Desc) {
	for _, m := range metricsOf(&service.Stats{}) {
		ch <- m.desc
	}
	for _, d := range []*prometheus.Desc{readiness, build, deliveries, expired, setting, ages, quotaUsed, quotaProjected,
		backupState, memberLag, activeWarning, fullIn, quotaRejections} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	// Collect readiness first. If a scrape reports the node as ready, none of its other values may
	// date from before the node caught up.
	ch <- prometheus.MustNewConstMetric(readiness, prometheus.GaugeValue, flag(service.Ready(c.node.Checks())))
	s := c.node.Stats()
	for _, m := range metricsOf(&s) {
		ch <- prometheus.MustNewConstMetric(m.desc, m.kind, m.value)
	}
	ch <- prometheus.MustNewConstMetric(build, prometheus.GaugeValue, 1, s.Version, runtime.Version())
	d := &s.Deliveries
	for status, n := range d.Statuses[1:] {
		name := strings.ToLower(kvoncev1.InboxResult_Status(status + 1).String())
		ch <- prometheus.MustNewConstMetric(deliveries, prometheus.CounterValue, float64(n), name)
	}
	for _, x := range s.Expired {
		ch <- prometheus.MustNewConstMetric(expired, prometheus.CounterValue, float64(x.Count), x.Reason)
	}
	for _, x := range s.Settings {
		ch <- prometheus.MustNewConstMetric(setting, prometheus.GaugeValue, float64(x.GetValue()), x.GetName())
	}
	for _, m := range s.MemberLags {
		ch <- prometheus.MustNewConstMetric(memberLag, prometheus.GaugeValue, float64(m.Entries), m.ID, strconv.FormatBool(m.Voter))
	}
	collectBackupState(ch, s.ContinuousBackup)
	collectQuotas(ch, quotaUsed, s.Quotas)
	collectQuotas(ch, quotaProjected, s.Projected)
	collectWarnings(ch, &s)
	buckets := map[float64]uint64{}
	for i, bound := range service.DuplicateAges {
		buckets[bound] = d.Ages[i]
	}
	duplicates := d.Statuses[kvoncev1.InboxResult_DUPLICATE] + d.Statuses[kvoncev1.InboxResult_DUPLICATE_RESULT_GONE]
	ch <- prometheus.MustNewConstHistogram(ages, duplicates, d.AgeSum, buckets)
}
