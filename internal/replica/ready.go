package replica

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
)

const (
	// applyTimeout is how long CaughtUp waits. Under write load some entries are always in flight,
	// and that should not make the node unready.
	applyTimeout = 250 * time.Millisecond
	// levelTimeout bounds how long a starting node waits for a feature level upgrade, which cannot
	// happen while a member is down. It allows for one retry by the leader.
	levelTimeout = 2 * levelRetryDelay
)

// CaughtUp reports whether the state machine has applied a commit index obtained from the current
// leader, and everything that this node knows to have been committed since.
func (r *Replica) CaughtUp() bool {
	ctx, cancel := context.WithTimeout(context.Background(), applyTimeout)
	defer cancel()
	return r.syncedWithLeader(ctx) && r.awaitApplied(ctx, r.raft.CommitIndex()) && r.Arrived()
}

// syncedWithLeader reports whether a linearizable read has completed since this node last
// discovered a leader, and attempts one if not. Raft's own commit index is not enough: heartbeats
// name the leader but carry no commit index, so it is stale after a restart or a partition.
func (r *Replica) syncedWithLeader(ctx context.Context) bool {
	if r.Leader() == nil {
		return false
	}
	epoch := r.leaderChanges.Load() + 1 // 0 means never
	if r.reads.syncedEpoch.Load() == epoch {
		return true
	}
	done := make(chan error, 1)
	r.Read(func(_ *fsm.State, err error) {
		if err == nil {
			r.reads.syncedEpoch.Store(epoch) // a read that outlasts ctx counts for the next check
		}
		done <- err
	})
	select {
	case err := <-done:
		return err == nil
	case <-ctx.Done():
		return false
	}
}

func (r *Replica) awaitApplied(ctx context.Context, commit uint64) bool {
	_, err := r.machine.WaitApplied(ctx, r.reads.lastCommand(commit))
	return err == nil
}

// AwaitsLevel reports whether this node is starting and a feature level upgrade is imminent. Until
// the upgrade, the cluster would reject commands that all members support. The node must be caught
// up.
func (r *Replica) AwaitsLevel() bool {
	return r.lead.upgrader.startup.continues(func() bool { return mayUpgradeLevel(r.View(), r.Members(), r.config.Peers.Records()) })
}

// mayUpgradeLevel reports whether a higher feature level exists and no member is known to block the
// upgrade. A member's handshake takes precedence over its replicated record, which is stale just
// after the member is upgraded.
func mayUpgradeLevel(view *fsm.State, members raft.Configuration, handshakes []fsm.Node) bool {
	for _, s := range members.Servers {
		n, known := view.Node(string(s.ID))
		if i := slices.IndexFunc(handshakes, func(h fsm.Node) bool { return h.ID == string(s.ID) }); i >= 0 {
			n, known = &handshakes[i], true
		}
		if known && n.FeatureLevel <= view.Level() {
			return false
		}
	}
	return view.Level() < fsm.FeatureLevel
}

// levelWait tracks a starting node's wait for a feature level upgrade. The wait happens only once
// per process. Otherwise the last step of a rolling upgrade would make all nodes unready at the
// same time.
type levelWait struct {
	mu       sync.Mutex
	deadline time.Time
	over     bool
}

func (w *levelWait) continues(pending func() bool) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.deadline.IsZero() {
		w.deadline = time.Now().Add(levelTimeout)
	}
	w.over = w.over || !time.Now().Before(w.deadline) || !pending()
	return !w.over
}
