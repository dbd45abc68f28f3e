package replica

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/fsm"
)

// At startup a node restores its newest snapshot. The log after the snapshot may end with
// uncommitted entries, and only a leader knows the commit index. Until the node hears from a
// leader, its state may therefore be older than the state it served before the restart.

// replayPollInterval is how often a restarted node that is not applying any entries checks whether
// its log was truncated.
const replayPollInterval = 100 * time.Millisecond

// ErrNotRecalled is returned for a request that could see data older than what the node served
// before it restarted.
var ErrNotRecalled = errors.New("this node has restarted and needs a leader to learn the commit index; " +
	"start the other nodes or use another endpoint")

// AfterCatchUp waits until the state is at least as new as it was before the restart and the node
// has finished joining (see HasJoined). It then calls done with nil. If the wait exceeds
// readTimeout, done receives ErrNotRecalled. If a joining node started with an empty log and has
// not caught up, done receives ErrNotReady. The done callback may be called asynchronously and must
// not block.
func (r *Replica) AfterCatchUp(done func(error)) {
	select {
	case <-r.replayed:
		done(nil)
		return
	default:
	}
	if r.logAtStart == 0 && !r.HasJoined() { // a node with an empty log may not even be a member yet
		done(ErrNotReady)
		return
	}
	go func() {
		select {
		case <-r.replayed:
			done(nil)
		case <-time.After(readTimeout):
			done(ErrNotRecalled)
		}
	}()
}

// HasJoined reports whether this node has finished joining the cluster. The result is always true
// for a founding member. A joining node first replays the cluster's history. Its data and
// permissions are outdated until it applies its own node record, which the leader appends after
// that history.
func (r *Replica) HasJoined() bool { return r.hasJoined(r.View()) }

func (r *Replica) hasJoined(s *fsm.State) bool {
	if !r.config.Joins {
		return true
	}
	_, recorded := s.Node(string(r.config.ID))
	return recorded
}

// beforePublish passes s to Config.BeforePublish, unless the node is still replaying history from
// before it joined.
func (r *Replica) beforePublish(s *fsm.State) {
	if r.config.BeforePublish != nil && r.hasJoined(s) {
		r.config.BeforePublish(s)
	}
}

// watchStartupReplay closes r.replayed once every command that was in the log at startup has been
// applied or, if it was never committed, truncated.
func (r *Replica) watchStartupReplay(ctx context.Context) {
	for {
		next := r.machine.nextPublish()
		if r.reads.lastCommand(min(r.logAtStart, r.raft.LastIndex())) == 0 && r.HasJoined() {
			close(r.replayed)
			return
		}
		select {
		case <-next:
		case <-time.After(replayPollInterval):
		case <-ctx.Done():
			return
		}
	}
}
