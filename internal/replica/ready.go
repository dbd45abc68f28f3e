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
	// levelTimeout limits how long a starting node waits for a feature level upgrade. The limit is
	// needed because an upgrade cannot happen while a member is down. It is long enough for the
	// leader to retry once.
	levelTimeout = 2 * levelRetryDelay
)

// CaughtUp reports whether the state machine is up to date. The state machine must have reached a
// commit index obtained from the current leader, and must have applied every later entry that this
// node knows is committed.
func (r *Replica) CaughtUp() bool {
	ctx, cancel := context.WithTimeout(context.Background(), applyTimeout)
	defer cancel()
	return r.syncedWithLeader(ctx) && r.awaitApplied(ctx, r.raft.CommitIndex()) && r.HasJoined()
}

// syncedWithLeader reports whether a linearizable read has completed since this node last
// discovered a leader. If not, it attempts such a read. Raft's own commit index is not enough,
// because it is stale after a restart or a partition: heartbeats identify the leader but carry no
// commit index.
func (r *Replica) syncedWithLeader(ctx context.Context) bool {
	if r.Leader() == nil {
		return false
	}
	epoch := r.leaderChanges.Load() + 1 // add 1, because a syncedEpoch of 0 means "never synced"
	if r.reads.syncedEpoch.Load() == epoch {
		return true
	}
	done := make(chan error, 1)
	r.Read(func(_ *fsm.State, err error) {
		if err == nil {
			// Even if the read completes after ctx is done, the next check can use its result.
			r.reads.syncedEpoch.Store(epoch)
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
// the upgrade, the cluster would reject some commands even though all members support them. Call
// AwaitsLevel only after the node has caught up.
func (r *Replica) AwaitsLevel() bool {
	return r.lead.upgrader.startup.continues(func() bool { return r.MayUpgradeLevel(r.View()) })
}

// MayUpgradeLevel reports whether the view's feature level is expected to rise once all members
// respond.
func (r *Replica) MayUpgradeLevel(view *fsm.State) bool {
	return mayUpgradeLevel(view, r.Members(), r.config.Peers.Records())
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

// levelWait tracks how long a starting node has waited for a feature level upgrade. A node waits
// only once per process. Otherwise the last step of a rolling upgrade would make all nodes unready
// at the same time.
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
