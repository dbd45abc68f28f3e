package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Leadership is transferred only to a node that has all committed entries, or gets them within
// caughtUpTimeout.
const (
	caughtUpTimeout      = time.Second
	caughtUpPollInterval = 5 * time.Millisecond
)

var errBehind = errors.New("it has not caught up with the commit index")

// HandOver transfers leadership to the most suitable other voter. It does nothing if this node is
// not the leader.
func (r *Replica) HandOver(ctx context.Context) error {
	if r.raft.State() != raft.Leader {
		return nil
	}
	target, ok := r.bestVoter(r.clocks.compareClocks(ctx))
	if !ok {
		return errors.New("no other voter is responding")
	}
	return r.transferTo(ctx, target)
}

// Fitness is what a voter's latest status says about its ability to lead. The zero value describes
// a voter that has not reported.
type Fitness struct {
	Fit     bool
	Applied uint64 // the index of its last applied entry
}

// SetFitness records the fitness of the voters by ID, so that a transfer need not ask them.
func (r *Replica) SetFitness(voters map[string]Fitness) { r.fitness.Store(voters) }

// successors returns the other voters that have responded, the most suitable first. Unfit voters
// are included, because a transfer to one is still better than an election among them.
func (r *Replica) successors() (list []raft.Server) {
	acks := map[raft.ServerID]time.Time{}
	for _, s := range r.Members().Servers {
		if at, acked := r.transport.LastAck(s.ID); acked && s.ID != r.config.ID && s.Suffrage == raft.Voter {
			list, acks[s.ID] = append(list, s), at
		}
	}
	fitness, _ := r.fitness.Load().(map[string]Fitness)
	slices.SortFunc(list, func(a, b raft.Server) int {
		switch fa, fb := fitness[string(a.ID)], fitness[string(b.ID)]; {
		case fa.Fit == fb.Fit:
			return cmp.Or(cmp.Compare(fb.Applied, fa.Applied), acks[b.ID].Compare(acks[a.ID]))
		case fa.Fit:
			return -1
		}
		return 1
	})
	return list
}

// bestVoter returns the first successor whose clock agrees with the largest number of voters'
// clocks. The clocks take precedence, because they also show who has failed since the last survey.
func (r *Replica) bestVoter(c clocks) (best raft.Server, ok bool) {
	for _, s := range r.successors() {
		if !ok || c.agreeing(s.ID) > c.agreeing(best.ID) {
			best, ok = s, true
		}
	}
	return best, ok
}

// probeServer checks that a node can take over leadership: it must respond and have all committed
// entries. Raft rejects all writes while it sends missing entries to the target, which may take a
// long time.
func (r *Replica) probeServer(ctx context.Context, s raft.Server) error {
	if err := r.config.Peers.Probe(ctx, string(s.ID)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, caughtUpTimeout)
	defer cancel()
	// A follower cannot confirm an entry as committed before it is on this node's disk.
	for want := min(r.raft.CommitIndex(), r.ahead.Stored()); r.config.Confirmed.Of(string(s.ID)) < want; {
		select {
		case <-time.After(caughtUpPollInterval):
		case <-ctx.Done():
			return errBehind
		}
	}
	return nil
}

// TransferTo transfers leadership to the voter with the given ID, or to the most suitable voter if
// id is empty. This node must be the leader. The error wraps raftguard.ErrTransferOpen if the
// outcome is unknown.
func (r *Replica) TransferTo(ctx context.Context, id string) error {
	if id == "" {
		return r.HandOver(ctx)
	}
	s, ok := r.memberByID(id)
	if !ok || s.Suffrage != raft.Voter {
		return fmt.Errorf("node %q is not a voter", id)
	}
	return r.transferTo(ctx, s)
}

// transferTo runs a transfer. Raft counts it as complete once this node has stepped down and stored
// the new term, so on a slow disk it reports a timeout although leadership has moved.
func (r *Replica) transferTo(ctx context.Context, s raft.Server) error {
	err := r.transfer.To(ctx, s.ID, s.Address)
	if errors.Is(err, raftguard.ErrTransferOpen) && r.raft.State() == raft.Follower {
		if n, ok := r.View().Node(string(s.ID)); ok {
			ctx, cancel := context.WithTimeout(ctx, caughtUpTimeout)
			defer cancel()
			if status, _ := r.config.Remotes.Status(ctx, n.ClientAddress); status.GetRole() == "leader" {
				return nil
			}
		}
	}
	return err
}

// Resign transfers leadership to the given voter, logs the result with the reason, and reports
// whether it succeeded.
func (r *Replica) Resign(ctx context.Context, id, reason string) bool {
	if err := r.TransferTo(ctx, id); err != nil {
		r.config.Log.Warn(reason+", and leadership could not be transferred", "to", id, "error", err)
		return false
	}
	r.config.Log.Warn("transferred leadership because "+reason, "to", id)
	return true
}

// NextLeader waits for this node to learn of the new leader after a transfer, and returns that
// leader. It returns nil if no new leader is known within the election timeout.
func (r *Replica) NextLeader(ctx context.Context) *kvoncev1.Leader {
	ctx, cancel := context.WithTimeout(ctx, r.config.Tuning.ElectionTimeout)
	defer cancel()
	for {
		if l := r.Leader(); l != nil && l.NodeId != string(r.config.ID) {
			return l
		}
		select {
		case <-time.After(5 * time.Millisecond):
		case <-ctx.Done():
			return nil
		}
	}
}

// Elect makes another voter start an election immediately, without waiting for its heartbeat
// timeout. This deposes the current leader.
func (r *Replica) Elect(id string) error {
	s, ok := r.memberByID(id)
	if !ok || s.Suffrage != raft.Voter {
		return fmt.Errorf("node %q is not a voter", id)
	}
	request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(r.config.ID)}}
	return r.transport.TimeoutNow(s.ID, s.Address, request, &raft.TimeoutNowResponse{})
}
