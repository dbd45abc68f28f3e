package node

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/backup/shipping"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// deploy/alerts.yaml has the same limits for the lag and the base.
const (
	// backupGrace is how long the continuous backup may lag, fail or lack a base before the node
	// warns. It covers a leader change, a store's brief outage and the first base of a small
	// cluster.
	backupGrace = time.Minute
	// maxBaseAge is twice the longest interval between bases.
	maxBaseAge = 48 * time.Hour
)

// backupStatus returns the status of the continuous backup, or nil if this node has none.
func (n *Node) backupStatus() *kvoncev1.ContinuousBackup {
	if n.continuousBackup == nil {
		return nil
	}
	return describeBackup(n.continuousBackup())
}

func describeBackup(s shipping.Status) *kvoncev1.ContinuousBackup {
	// Paths and a store's responses may contain any bytes, but protobuf strings must be UTF-8.
	out := &kvoncev1.ContinuousBackup{Location: strings.ToValidUTF8(s.Location, "?"), Encrypted: s.Encrypted,
		State: string(s.State), LagMs: uint64(max(s.Lag.Milliseconds(), 0)), ShippedIndex: s.Shipped,
		BaseIndex: s.BaseIndex, BaseUnixMs: max(s.BaseTime.UnixMilli(), 0), WritingBase: s.WritingBase,
		UploadedBytes: s.UploadedBytes, Failures: s.Failures, RetentionMs: uint64(s.Retention.Milliseconds()),
		RecipientsHash: s.RecipientsHash, OldestUnixMs: max(s.Oldest.UnixMilli(), 0), Contested: s.Contested}
	if s.Err != nil {
		out.Error = strings.ToValidUTF8(s.Err.Error(), "?")
	}
	return out
}

// backupWatch turns the status of the continuous backup into warnings. It relies on watchHealth to
// sample the status several times per second.
type backupWatch struct {
	agreement atomic.Pointer[shipping.Agreement] // nil while the node is starting

	mu                                            sync.Mutex
	failing, starting, rekeying, ended, differing onset
}

// comparison returns the last comparison of the members' settings, or nil.
func (w *backupWatch) comparison() *kvoncev1.BackupAgreement {
	if a := w.agreement.Load(); a != nil {
		return a.Result()
	}
	return nil
}

// onset records when a condition began.
type onset struct{ since time.Time }

// persists reports whether the condition has held in every sample for backupGrace.
func (o *onset) persists(holds bool, now time.Time) bool {
	if !holds {
		o.since = time.Time{}
	} else if o.since.IsZero() {
		o.since = now
	}
	return holds && now.Sub(o.since) >= backupGrace
}

// backupWarnings returns the warnings about both kinds of backup.
func (n *Node) backupWarnings(now time.Time) (list []health.Warning) {
	w := &n.backupWatch
	w.mu.Lock()
	defer w.mu.Unlock()
	if n.continuousBackup != nil {
		s := n.continuousBackup()
		if list = w.storeWarnings(describeBackup(s), s.Checked, now); s.Copied {
			list = append(list, health.Warning{Name: shipping.CopyWarning, Message: "this node's data directory was copied or moved, " +
				"so it deletes no expired backups; if this cluster is a copy, change its --backup-to; " +
				"otherwise run 'kvnode admin backup-resume'"})
		}
	}
	if err := n.backupVolume.Err(); err != nil {
		list = append(list, health.Warning{Name: "backup_dir", Message: "no backup is written to --backup-dir: " + err.Error()})
	}
	return append(list, w.memberWarnings(w.comparison(), now)...)
}

func (w *backupWatch) memberWarnings(a *kvoncev1.BackupAgreement, now time.Time) (list []health.Warning) {
	if w.ended.persists(a.GetEnded(), now) {
		list = append(list, health.Warning{Name: "backup_ended", Message: "the continuous backup in " + a.GetExpectedLocation() +
			" has ended, because no reachable member has --backup-to; set it on every node, or run 'kvnode admin backup-off'"})
	}
	if w.differing.persists(a.GetDifference() != "", now) {
		list = append(list, health.Warning{Name: "backup_settings",
			Message: "the members' backup settings differ (" + a.GetDifference() + "); give every node the same ones"})
	}
	return list
}

func (w *backupWatch) storeWarnings(b *kvoncev1.ContinuousBackup, checked bool, now time.Time) (list []health.Warning) {
	warn := func(name, format string, args ...any) {
		list = append(list, health.Warning{Name: name,
			Message: "the continuous backup in " + b.Location + " " + fmt.Sprintf(format, args...)})
	}
	state := shipping.State(b.State)
	failing := w.failing.persists(b.Error != "", now)
	starting := w.starting.persists(state == shipping.Starting && checked, now)
	rekeying := w.rekeying.persists(state == shipping.Rekeying, now)
	switch {
	case b.Contested:
		warn("backup_conflict", "is also claimed by a cluster with the same ID and a different history, so nothing is pruned; "+
			"change the copy's --backup-to, then run 'kvnode admin backup-resume' on the original")
	case state == shipping.Conflict:
		warn("backup_conflict", "holds a different history of this cluster, so this node writes nothing to it; "+
			"if this cluster is a copy, change its --backup-to; otherwise stop the copy and run 'kvnode admin backup-resume'")
		return list // The other conditions follow from this one.
	case state == shipping.Broken:
		warn("backup_broken", "lacks a base or log entries, so later writes may not be restorable until the next base is complete")
	case starting && !failing: // A node that cannot read the store does not know whether it has a base.
		warn("backup_no_base", "has no base yet, so nothing can be restored from it")
	case b.BaseUnixMs > 0 && now.Sub(time.UnixMilli(b.BaseUnixMs)) > maxBaseAge:
		warn("backup_base_overdue", "has had no new base since %s, so it grows and takes longer to restore; "+
			"the nodes' logs give the reason", time.UnixMilli(b.BaseUnixMs).UTC().Format(time.RFC3339))
	}
	if rekeying {
		warn("backup_rekeying", "is not known to match this node's --backup-recipient yet, so keep the previous key; "+
			"a new base starts once all members are upgraded and have the same recipients")
	}
	if failing {
		warn("backup_store", "fails on this node (%s); check the store, its free space and this node's access to it", b.Error)
	}
	if lag := time.Duration(b.LagMs) * time.Millisecond; lag >= backupGrace {
		warn("backup_behind", "is %s behind; check the store and the network path to it", lag.Truncate(time.Second))
	}
	return list
}
