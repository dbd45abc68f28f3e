package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/status"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

const (
	// memberTimeout bounds one membership change.
	memberTimeout = 10 * time.Second
	// catchUpTimeout is how long a promotion waits for the node to catch up. It is shorter than
	// kvclient's request timeout.
	catchUpTimeout = 4 * time.Second
	// memberResponseTimeout is how long to wait for a response from a node being promoted, or from
	// the remaining voters before a removal.
	memberResponseTimeout = 2 * time.Second
)

var errLastVoter = errors.New("it is the last voter")

// member returns the first server in the latest configuration for which match returns true.
func (r *Replica) member(match func(raft.Server) bool) (raft.Server, bool) {
	for _, s := range r.Members().Servers {
		if match(s) {
			return s, true
		}
	}
	return raft.Server{}, false
}

func (r *Replica) memberByID(id string) (raft.Server, bool) {
	return r.member(func(s raft.Server) bool { return string(s.ID) == id })
}

// AddMember verifies a node's identity and adds it as a non-voter, which does not count toward the
// quorum.
func (r *Replica) AddMember(ctx context.Context, id, address string) error {
	if err := checkMember(id, address); err != nil {
		return err
	}
	return r.withMembershipLock(ctx, func() error {
		if s, ok := r.memberByID(id); ok && string(s.Address) == address {
			return nil // an earlier attempt already added the member
		} else if ok {
			return fmt.Errorf("node %s is already a member at %s; to move it, update its address", id, s.Address)
		}
		if err := r.config.Peers.Verify(ctx, id, address); err != nil {
			return err
		}
		if err := r.releaseAddress(ctx, address); err != nil {
			return err
		}
		return r.setAddress(ctx, id, address)
	})
}

// PromoteMember waits for a non-voter to catch up and then makes it a voter, which counts toward
// the quorum.
func (r *Replica) PromoteMember(ctx context.Context, id string) error {
	s, ok := r.memberByID(id)
	switch {
	case !ok:
		return fmt.Errorf("node %s is not a member; add it first", id)
	case s.Suffrage == raft.Voter:
		return nil
	}
	if err := r.awaitCaughtUp(ctx, id); err != nil {
		return err
	}
	return r.withMembershipLock(ctx, func() error {
		s, ok := r.memberByID(id)
		if !ok {
			return fmt.Errorf("node %s was removed while it was catching up", id)
		}
		if err := r.recordFounders(ctx); err != nil {
			return err
		}
		return r.awaitMembershipChange(ctx, r.raft.AddVoter(s.ID, s.Address, 0, memberTimeout))
	})
}

// awaitCaughtUp waits until a node has applied every entry that this node had applied at the time
// of the call.
func (r *Replica) awaitCaughtUp(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	want, lastResponse := r.View().Index(), time.Now()
	lastErr := errors.New("its address is not known yet")
	for {
		if n, ok := r.View().Node(id); ok {
			applied, err := r.appliedBy(ctx, n.ClientAddress)
			switch {
			case err == nil && applied >= want:
				return nil
			case err == nil:
				lastResponse, lastErr = time.Now(), fmt.Errorf("it has applied entry %d of %d", applied, want)
			case time.Since(lastResponse) >= memberResponseTimeout:
				return fmt.Errorf("node %s is not responding at %s: %s", id, n.ClientAddress, status.Convert(err).Message())
			}
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("node %s has not caught up: %w", id, lastErr)
		}
	}
}

// appliedBy queries the applied index of the node at a client address.
func (r *Replica) appliedBy(ctx context.Context, address string) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, memberResponseTimeout)
	defer cancel()
	s, err := r.config.Remotes.Status(ctx, address)
	return s.GetAppliedIndex(), err
}

// RemoveMember removes a node from the cluster. A quorum of the remaining voters must be
// responding, or the cluster could no longer commit writes.
func (r *Replica) RemoveMember(ctx context.Context, id string) error {
	if _, member := r.memberByID(id); member && id == string(r.config.ID) {
		if err := r.HandOver(ctx); err != nil {
			return fmt.Errorf("node %s is the leader and cannot transfer leadership: %w", id, err)
		}
		return ErrNotLeader
	}
	return r.withMembershipLock(ctx, func() error {
		// Look up the member while holding the lock, because a concurrent promotion may have made
		// it a voter.
		s, ok := r.memberByID(id)
		if !ok {
			if _, known := r.View().Node(id); !known {
				return fmt.Errorf("node %q has never been a member", id)
			}
			return nil // an earlier attempt already removed the member
		}
		if err := r.checkQuorumWithout(ctx, s); err != nil {
			return fmt.Errorf("cannot remove node %s: %w", id, err)
		}
		return r.awaitMembershipChange(ctx, r.raft.RemoveServer(s.ID, 0, memberTimeout))
	})
}

// checkQuorumWithout waits until a quorum of the voters, excluding the one being removed, has
// acknowledged an RPC that was sent after this call began. Older responses do not count, because
// the nodes that sent them may have failed in the meantime.
func (r *Replica) checkQuorumWithout(ctx context.Context, removed raft.Server) error {
	if removed.Suffrage != raft.Voter {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, memberResponseTimeout)
	defer cancel()
	since := time.Now()
	for {
		voters, responding := r.remainingVoters(removed, since)
		switch {
		case voters == 0:
			return errLastVoter
		case responding > voters/2:
			return nil
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("the cluster would lose quorum: %d voters would remain, with only %d responding", voters, responding)
		}
	}
}

// remainingVoters returns the number of voters, excluding the one being removed. It also returns
// how many of them have acknowledged an RPC that was sent after the given time.
func (r *Replica) remainingVoters(removed raft.Server, since time.Time) (voters, responding int) {
	for _, s := range r.Members().Servers {
		if s.Suffrage != raft.Voter || s.ID == removed.ID {
			continue
		}
		voters++
		if at, acked := r.transport.LastAck(s.ID); s.ID == r.config.ID || (acked && at.After(since)) {
			responding++
		}
	}
	return voters, responding
}

func (r *Replica) awaitMembershipChange(ctx context.Context, f raft.IndexFuture) error {
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	return raftguard.Await(ctx, f)
}

// MayHappen reports whether a membership change that failed with err has an unknown outcome. If
// Raft had already accepted the change, it may have taken effect or may take effect later.
func MayHappen(err error) bool {
	var unwritten *raftguard.LogStoreError
	return errors.Is(err, raftguard.ErrAbandoned) || errors.Is(err, raft.ErrLeadershipLost) || errors.Is(err, raft.ErrRaftShutdown) ||
		errors.Is(err, raft.ErrAbortedByRestore) || errors.As(err, &unwritten)
}
