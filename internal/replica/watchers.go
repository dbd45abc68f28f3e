package replica

import (
	"context"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/internal/replica/watch"
)

const (
	// contactInterval is how often a node with watchers confirms that its state is current.
	contactInterval = 500 * time.Millisecond
	// contactTimeout is how long a node may fail to confirm that its state is current before it
	// interrupts its watchers. The timeout exceeds the duration of a normal election.
	contactTimeout = 2 * time.Second
)

// Watches returns the hub that has this node's recent key changes.
func (r *Replica) Watches() *watch.Hub { return r.machine.watches }

// resumeWatchHistory must run after the snapshot is restored, and before Raft applies an entry.
func (r *Replica) resumeWatchHistory() {
	if r.config.WatchHistory == nil {
		return
	}
	view := r.View()
	if err := r.Watches().Resume(r.config.WatchHistory, view.ClusterID(), view.Revision()); err != nil {
		r.config.Log.Warn("cannot use the saved watch history; the history starts at the snapshot", "error", err)
	}
}

// guardWatchers interrupts this node's watchers if the node cannot keep up with a leader. Otherwise
// the watchers would receive no events and wrongly conclude that nothing has changed.
func (r *Replica) guardWatchers(ctx context.Context) {
	defer r.Watches().Interrupt(ErrShuttingDown)
	current := time.Now()
	every(ctx, contactInterval, func(ctx context.Context) {
		if r.Watches().Stats().Watchers == 0 || r.isCurrent(ctx) {
			current = time.Now()
		} else if time.Since(current) >= contactTimeout {
			r.Watches().Interrupt(fmt.Errorf("%w: this node has lost contact with the leader", ErrNotReady))
		}
	})
}

func (r *Replica) isCurrent(ctx context.Context) bool {
	_, err := r.Newest(ctx)
	return err == nil
}
