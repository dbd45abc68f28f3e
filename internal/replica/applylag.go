package replica

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// applyWindow is how many bytes of entries a follower accepts before it must have applied the
	// earlier ones. That is about 3,000 small messages.
	applyWindow = 256 << 10
	// maxApplyWait is shorter than the leader's RPC timeout, so that the leader logs the real cause.
	maxApplyWait = 2 * time.Second
)

var errApplyLag = errors.New("the follower is still applying earlier entries")

// applyLag keeps a follower from accepting entries faster than it applies them. Raft would queue up to
// 128 batches, and then block its main loop, which also handles heartbeats. Two such followers depose
// their leader, and a new leader serves nothing until it has applied its queue.
type applyLag struct {
	machine *machine
	// lastCommitted returns the last committed entry that the machine has yet to apply, or 0.
	lastCommitted func() uint64

	accepted int    // the bytes in the current window
	due      uint64 // the entry that must be applied before the next window starts
}

// hold implements raftguard.Hold.
func (l *applyLag) hold(req *raft.AppendEntriesRequest) (wait func() error) {
	if l.accepted >= applyWindow {
		if due := l.due; l.machine.View().Index() < due {
			return func() error { return l.await(due) }
		}
		l.accepted, l.due = 0, l.lastCommitted()
	}
	for _, entry := range req.Entries {
		l.accepted += len(entry.Data)
	}
	return nil
}

func (l *applyLag) await(index uint64) error {
	ctx, cancel := context.WithTimeoutCause(context.Background(), maxApplyWait, errApplyLag)
	defer cancel()
	_, err := l.machine.WaitApplied(ctx, index)
	return err
}
