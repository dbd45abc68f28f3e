package httpapi

import (
	"cmp"
	"net/http"
	"time"

	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxWaiting is the maximum number of messages that are listed as needing an operator's attention.
const maxWaiting = 10

// cluster reports the status of all members, and the messages that need an operator's attention.
func (a *api) cluster(w http.ResponseWriter, r *request) *problem.Details {
	stats, self := a.node.Stats(), a.node.Describe()
	statuses := a.node.Survey(r.Context(), self)
	leader := &kvoncev1.StatusResponse{}
	var newest, replayed, duplicates uint64
	for _, m := range statuses {
		newest, replayed = max(newest, m.GetAppliedIndex()), replayed+m.GetReplayed()
		duplicates += m.GetDuplicates()
		// A former leader that is partitioned from the cluster may still claim to be the leader.
		if m.GetRole() == "leader" && m.GetTerm() >= leader.GetTerm() {
			leader = m
		}
	}
	nodes := objects(statuses, func(m *kvoncev1.StatusResponse) kvjson.Object { return nodeJSON(m, newest, self.GetMembers()) })
	writeJSON(w, kvjson.Object{
		"cluster_name": self.GetClusterName(), "node": self.GetNodeId(), "loaded": stats.Loaded, "leader": leader.GetNodeId(),
		"term": cmp.Or(leader.GetTerm(), stats.Term), "leader_changes": stats.LeaderChanges, "duplicates": duplicates,
		"nodes": nodes, "writes": latenciesJSON(leader.GetWrites()), "replayed": replayed, "clients": stats.Clients, "keys": stats.Keys,
		"write_count": leader.GetWriteCount(),
		"messages": kvjson.Object{"uncertain": stats.Inbox.Uncertain, "dead_letters": stats.Inbox.Letters,
			"dead_letters_waiting": stats.Inbox.WaitingLetters,
			"in_progress":          stats.Inbox.InProgress, "completed": stats.Inbox.Completed},
		"waiting": objects(a.node.Waiting(r.Context(), maxWaiting), waitingJSON), "quotas": objects(stats.Quotas, quotaJSON),
		"backlogs": backlogsJSON(a.node.ConsumerStats(r.Context()).Backlogs),
	})
	return nil
}

// backlogsJSON lists the consumers whose messages have been pending the longest. The argument is in
// that order, to the minute.
func backlogsJSON(backlogs []service.Backlog) []kvjson.Object {
	n := 0
	for n < min(len(backlogs), maxWaiting) && backlogs[n].LongestPending >= time.Minute {
		n++
	}
	return objects(backlogs[:n], func(b service.Backlog) kvjson.Object {
		o := kvjson.Object{"longest_pending_ms": b.LongestPending.Milliseconds()}
		o.Bytes("consumer", []byte(b.Consumer))
		return o
	})
}

func nodeJSON(m *kvoncev1.StatusResponse, newestIndex uint64, members []*kvoncev1.Member) kvjson.Object {
	o := kvjson.Object{"id": m.GetNodeId(), "answers": m.GetRole() != "", "role": m.GetRole(), "ready": m.GetReady(),
		"behind": newestIndex - m.GetAppliedIndex(), "version": m.GetVersion(), "leaderless": m.GetLeaderless(),
		"digest_alarm": m.GetDigestAlarm(), "clock_alarm": m.GetClockAlarm(), "conflicting_cluster": m.GetConflictingCluster(),
		"warnings": kvjson.Warnings(m), "storage": kvjson.Storage(m), "certificate_expiry_unix_ms": m.GetCertificateExpiryUnixMs(),
		"last_backup_unix_ms": m.GetLastBackupUnixMs(), "backup_every_ms": m.GetBackupEveryMs(),
		"applied_index": m.GetAppliedIndex(), "plain_text_exposed": m.GetPlainTextExposed(), "open_to_all": m.GetOpenToAll()}
	o.ContinuousBackup(m.GetContinuousBackup())
	for _, member := range members {
		if member.GetId() == m.GetNodeId() {
			o["http"], o["voter"] = member.GetHttpAddress(), member.GetVoter()
		}
	}
	return o
}

func quotaJSON(q health.Quota) kvjson.Object {
	o := kvjson.Object{"name": q.Name, "used": q.Used, "limit": q.Limit}
	o.Bytes("consumer", []byte(q.Consumer))
	if q.User != "" {
		o["user"] = q.User
	}
	return o
}

func waitingJSON(m service.Waiting) kvjson.Object {
	o := kvjson.Object{"reason": m.Reason}
	o.Bytes("consumer", []byte(m.Consumer))
	o.Bytes("key", []byte(m.Message))
	return o
}

func latenciesJSON(t *kvoncev1.Times) kvjson.Object {
	bounds := objects(t.GetAtMost(), func(b *kvoncev1.TimeBound) kvjson.Object {
		return kvjson.Object{"seconds": b.GetSeconds(), "count": b.GetCount()}
	})
	return kvjson.Object{"count": t.GetCount(), "at_most": bounds}
}
