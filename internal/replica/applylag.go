package replica

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

const (
	// maxQueuedBatches leaves room for one request in Raft's apply queue of 128 batches. A much lower
	// limit would stall writes whenever the quorum needs a follower that is still catching up.
	maxQueuedBatches = 100
	// maxApplyWait stays far below the leader's RPC timeout, which would look like a network fault. A
	// waiting connection also does not notice that the leader has exited.
	maxApplyWait = 500 * time.Millisecond
)

// errApplyLag reaches the leader as text, so it must not change.
var errApplyLag = errors.New("the follower is still applying earlier entries")

// applyLag makes new entries wait outside Raft's main loop while a follower's apply queue is nearly
// full. A full queue blocks that loop, which also handles heartbeats, so two slow followers would
// depose their leader.
type applyLag struct {
	raft    *raft.Raft
	machine *machine
	log     logthrottle.Logger
	missed  atomic.Uint64 // the last entry for which a wait has timed out
}

// hold implements raftguard.Hold.
func (l *applyLag) hold() (wait func() error) {
	next := l.machine.View().Index() + 1
	if l.raft.AppliedIndex() < next+maxQueuedBatches-1 { // Raft counts the queued entries as applied.
		return nil
	}
	if queued, _ := strconv.Atoi(l.raft.Stats()["fsm_pending"]); queued < maxQueuedBatches {
		return nil
	}
	return func() error { return l.await(next) }
}

func (l *applyLag) await(index uint64) error {
	ctx, cancel := context.WithTimeoutCause(context.Background(), maxApplyWait, errApplyLag)
	defer cancel()
	_, err := l.machine.WaitApplied(ctx, index)
	if err != nil && l.missed.Swap(index) == index { // A single timeout is normal under load.
		l.log.Warn("this node is slow to apply the log, and delays new entries; check its CPU and disk", "index", index)
	}
	return err
}

// overdue reports whether the node has rejected entries, and still cannot accept them.
func (l *applyLag) overdue() bool { return l.machine.View().Index() < l.missed.Load() }

// isApplyLag reports whether a request has failed only because its follower is behind.
func isApplyLag(err error) bool { return err != nil && err.Error() == errApplyLag.Error() }
