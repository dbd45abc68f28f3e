package service

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Describe returns this node's status and its view of the cluster.
func (s *Service) Describe() *kvoncev1.StatusResponse {
	out := &kvoncev1.StatusResponse{NodeId: s.self.ID, ClusterName: s.self.ClusterName, Version: s.self.Version, Role: "starting",
		PlainTextExposed: s.self.plaintextExposed(), OpenToAll: s.OpenToAll(), ConflictingCluster: s.self.conflictingCluster(),
		CertificateExpiryUnixMs: unixMs(s.self.certificateExpiry()), LastBackupUnixMs: unixMs(s.lastBackup()),
		BackupEveryMs: uint64(s.self.BackupEvery.Milliseconds()), ContinuousBackup: s.self.continuousBackup(),
		BackupAgreement: s.self.backupAgreement()}
	if h := s.started.Load(); h != nil {
		h.describe(out, h.disks.Space())
		out.Sizing = s.sizing(h)
	}
	// The warnings come last, because a node that has not caught up yet omits most of them.
	for _, w := range s.Warnings() {
		out.Warnings = append(out.Warnings, &kvoncev1.Warning{Name: w.Name, Message: w.Message})
	}
	return out
}

// unixMs returns t in Unix milliseconds, or 0 for the zero time.
func unixMs(t time.Time) int64 { return max(t.UnixMilli(), 0) }

// OpenToAll reports whether other machines can reach this node while authentication is disabled. It
// returns false until the node has loaded a state, because there is nothing to access yet.
func (s *Service) OpenToAll() bool {
	return s.self.Networked && s.loadedReplica() != nil && !s.policy().Rules.Enabled
}

// describe fills in the status fields that come from Raft and the state machine.
func (h *requestHandler) describe(out *kvoncev1.StatusResponse, disk health.DiskSpace) {
	caughtUp := h.replica.CaughtUp()
	// Read the role before looking up the leader, so that a newly elected node is not reported as
	// ready.
	out.Role = h.replica.Role()
	out.Leader = h.replica.Leader()
	if out.Leader == nil {
		out.Leaderless = h.whyLeaderless()
	}
	out.Ready = Ready(h.checks(caughtUp, out.Leader))
	view, stats := h.replica.View(), h.replica.Stats()
	out.Term, out.CommitIndex, out.LastLogIndex = stats.Term, stats.CommitIndex, stats.LastLogIndex
	// The index is 0 if there is no snapshot or if the snapshots cannot be listed.
	out.SnapshotIndex, _ = h.replica.NewestSnapshot()
	describeState(out, view)
	out.Storage = &kvoncev1.Storage{DiskFreeBytes: disk.Free, DiskTotalBytes: disk.Total,
		ArchiveDiskBytes: stats.Archive.DiskBytes, ArchiveRecords: stats.Archive.Records}
	out.Replayed, out.Duplicates, out.Writes = h.replayed.Load(), h.duplicates.Load(), h.writeLatencies()
	out.WriteCount = out.Writes.GetCount()
	out.LeaderChanges, out.DigestAlarm, out.ClockAlarm = stats.LeaderChanges, stats.DigestAlarm, stats.ClockAlarm
	for _, m := range h.replica.Members().Servers {
		out.Members = append(out.Members, memberOf(view, m))
	}
}

func describeState(out *kvoncev1.StatusResponse, view *fsm.State) {
	r := view.Registry()
	if view.Initialized() {
		clusterID := view.ClusterID()
		out.Incarnation = clusterID[:]
	}
	out.AppliedIndex, out.Revision, out.ClusterTimeMs = view.Index(), view.Revision(), view.Time()
	out.FeatureLevel = uint32(view.Level())
	out.Clients, out.Tombstones = uint64(r.Clients()), uint64(r.Tombstones())
	out.Answers, out.AnswerBytes = uint64(r.Responses()), r.ResponseBytes()
	out.Keys, out.KeySpaceBytes = uint64(view.Keys()), view.KeySpaceBytes()
	out.Digest = fmt.Sprintf("%016x", view.Digest())
}

func memberOf(view *fsm.State, s raft.Server) *kvoncev1.Member {
	m := &kvoncev1.Member{Id: string(s.ID), RaftAddress: replica.AddressOf(s), Voter: s.Suffrage == raft.Voter}
	if n, ok := view.Node(m.Id); ok {
		m.ClientAddress, m.HttpAddress, m.Version, m.FeatureLevel = n.ClientAddress, n.HTTPAddress, n.Version, uint32(n.FeatureLevel)
	}
	return m
}

func (h *requestHandler) whyLeaderless() string {
	if h.replica.Files().Halted() {
		return "it has lost data files and stopped replicating"
	}
	if reason := h.leaderless.Load(); reason != nil {
		return *reason
	}
	return ""
}

// Stats is a snapshot of a node's statistics.
type Stats struct {
	// Started is false while the node is waiting for its cluster. During that time, the values from
	// Raft and the state machine are 0.
	Started bool
	// Loaded reports that the node has caught up since it started. Until then, the values from the
	// state machine may be far too low.
	Loaded bool
	// Version is the node's version. PlainTextExposed reports that other machines can reach the
	// node without TLS. Both are set even before the node has started.
	Version          string
	PlainTextExposed bool
	// OpenToAll reports that other machines can reach the node and authentication is disabled.
	OpenToAll bool
	// CertificateExpiry is the expiry time of the node's certificate, or the zero time if it has
	// none.
	CertificateExpiry time.Time
	// HandshakesWaiting and HandshakesDropped describe the queue of clients' TLS handshakes.
	HandshakesWaiting int
	HandshakesDropped uint64
	// SplitCluster reports that another live cluster competes with this one.
	SplitCluster bool
	// AuditLogFailing reports that the last write to the audit log failed or is stalled.
	AuditLogFailing bool
	// AuditEventsLost counts the audit events dropped since startup.
	AuditEventsLost uint64
	// LogLinesDropped counts the log lines dropped since startup.
	LogLinesDropped uint64
	// Memory is the live heap and the memory limit, in bytes.
	Memory health.Usage
	Disk   health.DiskSpace
	// ClusterDiskFull reports that the cluster rejects new data, because too few voters have space.
	ClusterDiskFull bool
	// FilesLost reports that this node has lost data files. ClusterFilesLost reports that the
	// cluster rejects writes for that reason.
	FilesLost, ClusterFilesLost bool
	DiskSlow                    bool
	// Quotas holds the usage of each quota. Projected holds the
	// usage that the quotas will reach if traffic continues at the current rate.
	Quotas, Projected []health.Quota
	Forecasts         []health.Forecast
	// QuotaRejections counts the requests that each quota outside the inbox has rejected.
	QuotaRejections map[string]uint64
	// Warnings includes those that the status merges into another warning with the same cause.
	Warnings []health.Warning
	replica.Stats
	Revision, Keys, KeySpaceBytes                 uint64
	Clients, Tombstones, Responses, ResponseBytes uint64
	Replayed, Forwarded, FeatureLevel             uint64
	ClusterTime                                   time.Duration
	// BackedUp is the time of the newest scheduled backup, or the zero time if this node does not
	// know of any backup.
	BackedUp time.Time
	// BackupEvery is the interval between scheduled backups, or 0 if they are disabled on this
	// node.
	BackupEvery time.Duration
	// ContinuousBackup is nil if this node has no continuous backup.
	ContinuousBackup *kvoncev1.ContinuousBackup
	BackupAgreement  *kvoncev1.BackupAgreement
	Inbox            inbox.Stats
	Deliveries       Deliveries
	Expired          []fsm.Expiry
	// ConsumersPaused reports that some or all consumers are paused.
	ConsumersPaused bool
	// Settings holds the cluster settings.
	Settings []*kvoncev1.SettingInfo
}

// Stats returns the node's current statistics.
func (s *Service) Stats() Stats {
	out := Stats{Version: s.self.Version, PlainTextExposed: s.self.plaintextExposed(), OpenToAll: s.OpenToAll(),
		CertificateExpiry: s.self.certificateExpiry(), SplitCluster: s.self.conflictingCluster() != "",
		Memory: s.self.memory(), ContinuousBackup: s.self.continuousBackup(),
		AuditLogFailing: s.audit.Err() != nil, AuditEventsLost: s.audit.Lost(),
		BackupAgreement: s.self.backupAgreement(), Warnings: s.warnings(health.EveryWarning)}
	if s.self.Handshakes != nil {
		out.HandshakesWaiting, out.HandshakesDropped = s.self.Handshakes()
	}
	if s.self.DroppedLogLines != nil {
		out.LogLinesDropped = s.self.DroppedLogLines()
	}
	if h := s.started.Load(); h != nil {
		// Read the Loaded flag first, so that the other values are at least as recent as the flag.
		out.Loaded = s.loadedReplica() != nil
		h.fillStats(&out)
		out.BackupEvery, out.BackedUp = s.self.BackupEvery, s.lastBackup()
	}
	return out
}

// fillStats fills in the statistics that come from Raft and the state machine.
func (h *requestHandler) fillStats(out *Stats) {
	sample, view := h.usage.LastSample(), h.replica.View()
	r := view.Registry()
	out.Started, out.Stats = true, h.replica.Stats()
	out.Revision, out.Keys, out.KeySpaceBytes = view.Revision(), uint64(view.Keys()), view.KeySpaceBytes()
	out.Clients, out.Tombstones = uint64(r.Clients()), uint64(r.Tombstones())
	out.Responses, out.ResponseBytes = uint64(r.Responses()), r.ResponseBytes()
	out.Forwarded = h.leaderLink.forwarded.Load()
	out.Replayed, out.FeatureLevel, out.ClusterTime = h.replayed.Load(), view.Level(), time.Duration(view.Time())*time.Millisecond
	out.Inbox, out.Deliveries = view.Inbox().Stats(), h.delivered.read()
	out.ConsumersPaused = len(pauseWarnings(view)) > 0
	out.Disk, out.Quotas, out.Projected = h.disks.Space(), sample.Used(view), sample.Projected(view)
	out.ClusterDiskFull = h.disks.ClusterFull() != nil
	out.Forecasts = sample.Forecasts
	out.QuotaRejections = h.quotaRejections.read()
	out.DiskSlow = h.replica.SlowDisk().Write > 0
	out.FilesLost, out.ClusterFilesLost = h.replica.Files().Loss() != nil, h.disks.ClusterFilesLost() != nil
	out.Expired, out.Settings = view.Expired(), settingsOf(view)
}

// MaxPayloadBytes returns the latest value of the inbox_payload_bytes setting that this node knows.
func (s *Service) MaxPayloadBytes() uint64 {
	if k := s.loadedReplica(); k != nil {
		return k.View().Settings()[fsm.InboxPayloadBytes]
	}
	return fsm.DefaultSettings()[fsm.InboxPayloadBytes]
}
