package check

import (
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// clusterTimeStep is the most that one log entry advances cluster time.
	clusterTimeStep = 2 * time.Second
	minOrphans      = 3
	// noticeSeconds is how long a holder may take to notice a forced release, beyond its TTL.
	noticeSeconds = 5
)

// DeadHolders checks that the lock of a dead holder is freed near its TTL, in cluster time. It
// allows a second TTL, because a renewal that was in flight when the holder died may arrive that
// late.
func DeadHolders(ops []history.Operation) history.CheckerReport {
	f := &findings{checker: "dead holders"}
	freed, longest := 0, time.Duration(0)
	for _, op := range ofKind(ops, history.Orphan) {
		if op.Lock.Orphaned > 2*op.Lock.TTL+clusterTimeStep {
			f.add(LockOutlivedHolder, op.Key, []uint64{op.ID},
				"the holder died at %v, and its lock with a TTL of %v was still held after %v of cluster time",
				runTime(op.Start), op.Lock.TTL, op.Lock.Orphaned)
		}
		freed, longest = freed+boolToInt(op.Outcome == history.Applied), max(longest, op.Lock.Orphaned)
	}
	f.needAtLeast("freed locks", freed, minOrphans)
	return f.verdict("%d locks of dead holders were freed; the longest was held for %v of cluster time", freed, longest)
}

// ForcedReleases checks that a holder stops soon after an operator has released its lock, and that
// holders overlap in no other case.
func ForcedReleases(ops []history.Operation) history.CheckerReport {
	f := &findings{checker: "forced releases"}
	tenures, releases := ofKind(ops, history.Tenure), ofKind(ops, history.Release)
	checked := 0
	for _, t := range tenures {
		forced := false
		for _, r := range releases {
			if r.Key != t.Key || r.Lock.Token != t.Lock.Token {
				continue
			}
			forced = forced || r.Outcome != history.Failed
			if r.Outcome == history.Applied {
				checked++
				f.checkNoticed(ops, t, r)
			}
		}
		i := slices.IndexFunc(tenures, func(next history.Operation) bool {
			return next.Key == t.Key && next.Lock.Token > t.Lock.Token && next.End < t.Lock.LiveUntil
		})
		if i >= 0 && !forced {
			f.add(TwoHolders, t.Key, ids(t.ID, tenures[i].ID), "token %d was granted at %v, but token %d was live at %v",
				tenures[i].Lock.Token, runTime(tenures[i].End), t.Lock.Token, runTime(t.Lock.LiveUntil))
		}
	}
	f.needAtLeast("forced releases", checked, 1)
	return f.verdict("%d grants, of which %d were released by force", len(tenures), checked)
}

func (f *findings) checkNoticed(ops []history.Operation, tenure, release history.Operation) {
	served := len(servedSeconds(ops, release.End, tenure.Lock.LiveUntil))
	if served > int(tenure.Lock.TTL.Seconds())+noticeSeconds {
		f.add(TwoHolders, tenure.Key, ids(tenure.ID, release.ID),
			"token %d was released by force at %v, but its context was still live at %v; the TTL is %v",
			tenure.Lock.Token, runTime(release.End), runTime(tenure.Lock.LiveUntil), tenure.Lock.TTL)
	}
}
