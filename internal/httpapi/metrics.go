package httpapi

import (
	"runtime"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvonce/kvonce/internal/service"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// metric is one number of a node.
type metric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(*service.Stats) float64
}

func gauge(name, help string, value func(*service.Stats) float64) metric {
	return metric{prometheus.NewDesc("kvonce_"+name, help, nil, nil), prometheus.GaugeValue, value}
}

func counter(name, help string, value func(*service.Stats) float64) metric {
	return metric{prometheus.NewDesc("kvonce_"+name+"_total", help, nil, nil), prometheus.CounterValue, value}
}

func flag(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

var metrics = []metric{
	gauge("started", "1 once the node is part of a cluster.", func(s *service.Stats) float64 { return flag(s.Started) }),
	gauge("certificate_end_timestamp_seconds", "When the certificate of this node ends, in seconds since 1970; 0 without one.", func(s *service.Stats) float64 { return float64(max(s.CertificateEnd.Unix(), 0)) }),
	gauge("plain_text_exposed", "1 while other machines can reach this node in plain text.", func(s *service.Stats) float64 { return flag(s.PlainTextExposed) }),
	gauge("open_to_all", "1 while other machines can reach this node and rights aren't enabled.", func(s *service.Stats) float64 { return flag(s.OpenToAll) }),
	gauge("leader", "1 while this node leads.", func(s *service.Stats) float64 { return flag(s.Leader) }),
	gauge("term", "Raft term.", func(s *service.Stats) float64 { return float64(s.Term) }),
	gauge("commit_index", "Last entry known to be committed.", func(s *service.Stats) float64 { return float64(s.CommitIndex) }),
	gauge("applied_index", "Last command the state machine has applied.", func(s *service.Stats) float64 { return float64(s.AppliedIndex) }),
	gauge("last_log_index", "Last entry in the log.", func(s *service.Stats) float64 { return float64(s.LastLogIndex) }),
	gauge("revision", "Changes to the key space.", func(s *service.Stats) float64 { return float64(s.Revision) }),
	gauge("keys", "Keys stored.", func(s *service.Stats) float64 { return float64(s.Keys) }),
	gauge("key_space_bytes", "Size of the key space as it counts against its limit.", func(s *service.Stats) float64 { return float64(s.KeySpaceBytes) }),
	gauge("clients", "Registered clients.", func(s *service.Stats) float64 { return float64(s.Clients) }),
	gauge("tombstones", "Expired clients whose verdicts are kept.", func(s *service.Stats) float64 { return float64(s.Tombstones) }),
	gauge("answers", "Stored answers.", func(s *service.Stats) float64 { return float64(s.Answers) }),
	gauge("answer_bytes", "Stored answers as they count against their cap.", func(s *service.Stats) float64 { return float64(s.AnswerBytes) }),
	gauge("proposals_queued", "Proposals that wait for an entry.", func(s *service.Stats) float64 { return float64(s.Queued) }),
	gauge("cluster_time_seconds", "Cluster time.", func(s *service.Stats) float64 { return s.ClusterTime.Seconds() }),
	gauge("clock_offset_seconds", "How far the wall clock of this node is ahead of the leader's.", func(s *service.Stats) float64 { return s.ClockAhead.Seconds() }),
	gauge("clock_alarm", "1 while the wall clock of this node is off by more than max_clock_skew_ms.", func(s *service.Stats) float64 { return flag(s.ClockAlarm) }),
	gauge("last_disk_write_seconds", "How long the last write to the log took.", func(s *service.Stats) float64 { return s.LastDiskWrite.Seconds() }),
	gauge("last_snapshot_timestamp_seconds", "When this process last took, received or restored a snapshot, in seconds since 1970; 0 for never.", func(s *service.Stats) float64 { return float64(max(s.SnapshotAt.UnixMilli(), 0)) / 1000 }),
	gauge("last_snapshot_seconds", "How long that took.", func(s *service.Stats) float64 { return s.SnapshotTook.Seconds() }),
	gauge("snapshot_timestamp_seconds", "When the newest entry in the newest snapshot was proposed, in seconds since 1970; 0 without one.", func(s *service.Stats) float64 { return float64(max(s.Snapshot.Wall.UnixMilli(), 0)) / 1000 }),
	gauge("snapshot_bytes", "Size of the newest snapshot.", func(s *service.Stats) float64 { return float64(s.Snapshot.Size) }),
	counter("snapshot_failures", "Snapshots that this process couldn't write. The log goes on growing until one succeeds.", func(s *service.Stats) float64 { return float64(s.SnapshotFailures) }),
	gauge("last_backup_timestamp_seconds", "When the newest backup in --backup-dir was taken, in seconds since 1970; 0 for none.", func(s *service.Stats) float64 { return float64(max(s.BackedUp.Unix(), 0)) }),
	gauge("backup_every_seconds", "The time between two regular backups; 0 without --backup-dir.", func(s *service.Stats) float64 { return s.BackupEvery.Seconds() }),
	gauge("replay_seconds", "How long the next start would take to apply the log after the newest snapshot.", func(s *service.Stats) float64 { return s.Replay.Seconds() }),
	counter("replayed", "Requests answered with the answer of an earlier copy.", func(s *service.Stats) float64 { return float64(s.Replayed) }),
	counter("proposals", "Requests put into the log by this node.", func(s *service.Stats) float64 { return float64(s.Proposals) }),
	counter("entries", "Log entries proposed by this node.", func(s *service.Stats) float64 { return float64(s.Entries) }),
	counter("proposals_refused", "Requests that raft refused before it took them.", func(s *service.Stats) float64 { return float64(s.Refusals) }),
	counter("proposals_unknown", "Requests whose outcome this node could not learn.", func(s *service.Stats) float64 { return float64(s.Unknown) }),
	counter("reads", "Linearizable reads.", func(s *service.Stats) float64 { return float64(s.Reads) }),
	counter("read_rounds", "Proofs of leadership or indexes asked for, each shared by the reads that waited.", func(s *service.Stats) float64 { return float64(s.ReadRounds) }),
	gauge("digest_alarm", "1 while the voters have different states and no majority agrees; no snapshots are sent then.", func(s *service.Stats) float64 { return flag(s.DigestAlarm) }),
	counter("leader_changes", "Times this node learned who leads, after it knew of nobody or of another one.", func(s *service.Stats) float64 { return float64(s.LeaderChanges) }),
	counter("restores", "Snapshots restored since the process started.", func(s *service.Stats) float64 { return float64(s.Restores) }),
	counter("digest_alarms", "Times the voters had different states and no majority agreed.", func(s *service.Stats) float64 { return float64(s.DigestAlarms) }),
	gauge("feature_level", "Feature level of the cluster: what all its members know.", func(s *service.Stats) float64 { return float64(s.FeatureLevel) }),
	gauge("inbox_records", "Messages that are remembered.", func(s *service.Stats) float64 { return float64(s.Inbox.Records) }),
	gauge("inbox_bytes", "Messages, results and dead letters as they count against their limit.", func(s *service.Stats) float64 { return float64(s.Inbox.Bytes) }),
	gauge("inbox_in_progress", "Messages that a worker was granted.", func(s *service.Stats) float64 { return float64(s.Inbox.InProgress) }),
	gauge("inbox_uncertain", "Messages whose effect outside may have happened: an operator has to resolve them.", func(s *service.Stats) float64 { return float64(s.Inbox.Uncertain) }),
	gauge("inbox_dead_letters", "Messages that were put aside.", func(s *service.Stats) float64 { return float64(s.Inbox.Letters) }),
	gauge("inbox_consumers", "Consumers in the inbox.",
		func(s *service.Stats) float64 { return float64(s.Inbox.Consumers) }),
	gauge("inbox_entities", "Entities whose last sequence is retained.",
		func(s *service.Stats) float64 { return float64(s.Inbox.Entities) }),
	gauge("memory_live_bytes", "Live heap at the last garbage collection.",
		func(s *service.Stats) float64 { return float64(s.Memory.Used) }),
	gauge("memory_limit_bytes", "The lowest of the Go memory limit, the cgroup limit and the machine's memory.",
		func(s *service.Stats) float64 { return float64(s.Memory.Limit) }),
	gauge("audit_log_failing", "1 while the audit log is unwritable.",
		func(s *service.Stats) float64 { return flag(s.AuditLogFailing) }),
	counter("audit_events_lost", "Audit events dropped because the audit log was unwritable or too slow.",
		func(s *service.Stats) float64 { return float64(s.AuditEventsLost) }),
	gauge("split_cluster_alarm", "1 while another live cluster competes with this one.",
		func(s *service.Stats) float64 { return flag(s.SplitCluster) }),
	gauge("last_digest_comparison_timestamp_seconds", "When this node, as leader, last found a quorum with equal digests, in seconds since 1970; 0 for never.",
		func(s *service.Stats) float64 { return float64(max(s.DigestsCompared.Unix(), 0)) }),
}

var (
	readiness  = prometheus.NewDesc("kvonce_ready", "1 while /readyz reports that this node is ready.", nil, nil)
	build      = prometheus.NewDesc("kvonce_build_info", "1, with the version of this node.", []string{"version", "goversion"}, nil)
	deliveries = prometheus.NewDesc("kvonce_inbox_deliveries_total", "Calls about messages that this node answered, by what became of them.", []string{"status"}, nil)
	expired    = prometheus.NewDesc("kvonce_expired_total", "Items that this node removed because their time had come. After a restart it applies a part of the log again, and counts it.", []string{"reason"}, nil)
	setting    = prometheus.NewDesc("kvonce_setting", "Value of a setting of the cluster, in the unit that 'kvclient settings' says.", []string{"name"}, nil)
	ages       = prometheus.NewDesc("kvonce_inbox_duplicate_age_ratio",
		"Age of duplicates as a part of the time for which their key is kept. Near 1, a queue comes close to being believed again.", nil, nil)
)

// collector reads the numbers of a node when they are asked for.
type collector struct{ node Node }

// Describe implements prometheus.Collector.
func (collector) Describe(ch chan<- *prometheus.Desc) {
	for _, m := range metrics {
		ch <- m.desc
	}
	ch <- readiness
	ch <- build
	ch <- deliveries
	ch <- expired
	ch <- setting
	ch <- ages
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	// Readiness comes first, so that a scrape marked ready has no figures from before the catch-up.
	ch <- prometheus.MustNewConstMetric(readiness, prometheus.GaugeValue, flag(service.Ready(c.node.Checks())))
	s := c.node.Stats()
	for _, m := range metrics {
		ch <- prometheus.MustNewConstMetric(m.desc, m.kind, m.value(&s))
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
	buckets := map[float64]uint64{}
	for i, bound := range service.DuplicateAges {
		buckets[bound] = d.Ages[i]
	}
	duplicates := d.Statuses[kvoncev1.InboxResult_DUPLICATE] + d.Statuses[kvoncev1.InboxResult_DUPLICATE_RESULT_GONE]
	ch <- prometheus.MustNewConstHistogram(ages, duplicates, d.AgeSum, buckets)
}
