package replica

import (
	"context"
	"errors"
	"time"
)

// A node that starts restores its newest snapshot. The log behind it may not be committed as far as it goes, which only a leader can tell. Until
// one does, the state is older than what the node had shown before it stopped.

// recallCheck is how long a node that applies nothing waits before it looks again whether its log has been cut off.
const recallCheck = 100 * time.Millisecond

// ErrNotRecalled refuses what would show less than before the start of the node.
var ErrNotRecalled = errors.New("this node was started and hasn't heard yet which of its newest entries are committed: start the others, or ask one that runs")

// Recall calls done when the state has all that it had when the node was last stopped, or refuses after a while. Done may be called later, and
// must not block.
func (r *Replica) Recall(done func(error)) {
	select {
	case <-r.recalled:
		done(nil)
		return
	default:
	}
	go func() {
		select {
		case <-r.recalled:
			done(nil)
		case <-time.After(readTimeout):
			done(ErrNotRecalled)
		}
	}()
}

// watchRecall closes recalled when every command is applied that the log had at the start. Those that weren't committed may be gone.
func (r *Replica) watchRecall(ctx context.Context) {
	for {
		next := r.machine.change()
		if r.reads.lastCommand(min(r.logAtStart, r.raft.LastIndex())) == 0 {
			close(r.recalled)
			return
		}
		select {
		case <-next:
		case <-time.After(recallCheck):
		case <-ctx.Done():
			return
		}
	}
}
