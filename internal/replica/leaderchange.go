package replica

import (
	"context"
	"sync"

	"github.com/hashicorp/raft"
)

// leaderSignal notifies waiters when a new leader is discovered. The zero value is ready to use.
type leaderSignal struct {
	mu     sync.Mutex
	next   context.Context
	cancel context.CancelFunc
}

func (s *leaderSignal) wait() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next == nil {
		s.next, s.cancel = context.WithCancel(context.Background())
	}
	return s.next
}

func (s *leaderSignal) fire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next != nil {
		s.cancel()
		s.next = nil
	}
}

// UntilNextLeader derives a context that is also cancelled when this node learns of a new leader,
// so that a request stops waiting for the old leader.
func (r *Replica) UntilNextLeader(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(r.nextLeader.wait(), cancel)
	return ctx, func() { stop(); cancel() }
}

// observeLeader counts each new leader and notifies waiters. It is registered as the filter of a
// Raft observer and always returns false, so no observation is queued.
func (r *Replica) observeLeader(o *raft.Observation) bool {
	if l, ok := o.Data.(raft.LeaderObservation); ok && l.LeaderID != "" {
		r.leaderChanges.Add(1)
		r.nextLeader.fire()
	}
	return false
}
