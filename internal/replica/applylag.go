package replica

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

const (
	// applyWindow is how many bytes of entries a follower accepts before it must have applied the
	// earlier ones. That is about 3,000 small messages.
	applyWindow = 256 << 10
	// Raft's queue counts batches of up to batchEntries, so each counts as at least minBatchBytes.
	batchEntries, minBatchBytes = 64, applyWindow / 16
	// maxApplyWait stays far below the leader's RPC timeout, which would look like a network fault. A
	// waiting connection also does not notice that the leader has exited.
	maxApplyWait = 500 * time.Millisecond
)

// errApplyLag reaches the leader as text, so it must not change.
var errApplyLag = errors.New("the follower is still applying earlier entries")

// applyLag keeps a follower from accepting entries faster than it applies them. Raft would queue up to
// 128 batches, and then block its main loop, which also handles heartbeats. Two such followers depose
// their leader, and a new leader serves nothing until it has applied its queue.
type applyLag struct {
	machine *machine
	log     logthrottle.Logger
	// lastCommitted returns the last committed entry that the machine has yet to apply, or 0.
	lastCommitted func() uint64

	accepted int           // the bytes in the current window
	due      uint64        // the entry that must be applied before the next window starts
	missed   atomic.Uint64 // the last such entry for which a wait has timed out
}

// hold implements raftguard.Hold.
func (l *applyLag) hold(req *raft.AppendEntriesRequest) (wait func() error) {
	if l.accepted >= applyWindow {
		if due := l.due; l.machine.View().Index() < due {
			return func() error { return l.await(due) }
		}
		l.accepted, l.due = 0, l.lastCommitted()
	}
	bytes := 0
	for _, entry := range req.Entries {
		bytes += len(entry.Data)
	}
	l.accepted += max(bytes, (1+len(req.Entries)/batchEntries)*minBatchBytes)
	return nil
}

func (l *applyLag) await(index uint64) error {
	ctx, cancel := context.WithTimeoutCause(context.Background(), maxApplyWait, errApplyLag)
	defer cancel()
	_, err := l.machine.WaitApplied(ctx, index)
	if err != nil && l.missed.Swap(index) == index { // A single timeout is normal under load.
		l.log.Warn("this node is slow to apply the log, and delays new entries; check its CPU and disk",
			"applied", l.machine.View().Index(), "awaited", index)
	}
	return err
}

// overdue reports whether the node has rejected entries, and still cannot accept them.
func (l *applyLag) overdue() bool { return l.machine.View().Index() < l.missed.Load() }

// isApplyLag reports whether a request has failed only because its follower is behind.
func isApplyLag(err error) bool { return err != nil && err.Error() == errApplyLag.Error() }
