package service

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	targetPollInterval = 50 * time.Millisecond
	// targetSilence is how long a target may fail to respond, which covers reconnecting to it.
	targetSilence = 2 * time.Second
	// defaultTargetWait applies to a request without a deadline.
	defaultTargetWait = time.Minute
)

// awaitTarget waits until the voter that an operator chose has applied what this leader has applied
// now. Having the entries in its log is not enough, because a new leader accepts no writes until it
// has applied them. The error is a gRPC status that proves that nothing was changed.
func (s *Service) awaitTarget(ctx context.Context, k *replica.Replica, id string) error {
	members := s.Describe().GetMembers()
	i := slices.IndexFunc(members, func(m *kvoncev1.Member) bool { return m.GetId() == id && m.GetVoter() })
	if i < 0 {
		return nil // TransferTo chooses a voter, or rejects the ID.
	}
	ctx, cancel := context.WithTimeout(ctx, targetWait(ctx))
	defer cancel()
	const silent = "it is not responding"
	want, lastResponse, reason := k.View().Index(), time.Now(), silent
	for ctx.Err() == nil {
		applied, responded := s.appliedBy(ctx, members[i])
		switch {
		case !k.Stats().Leader:
			return status.Error(codes.FailedPrecondition, replica.ErrNotLeader.Error())
		case responded && applied >= want:
			return nil
		case responded:
			lastResponse = time.Now()
			reason = fmt.Sprintf("it has applied only entry %d of %d; retry later, or with a longer timeout", applied, want)
		case time.Since(lastResponse) >= targetSilence:
			return cannotTakeOver(id, silent)
		}
		select {
		case <-time.After(targetPollInterval):
		case <-ctx.Done():
		}
	}
	return cannotTakeOver(id, reason)
}

func cannotTakeOver(id, reason string) error {
	return status.Errorf(codes.Aborted, "leadership transfer: node %s cannot take over: %s", id, reason)
}

// targetWait leaves time for the transfer or the rejection. If the caller timed out first, its
// outcome would be unknown.
func targetWait(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return defaultTargetWait
	}
	left := time.Until(deadline)
	return left - min(left/4, time.Second)
}

// appliedBy returns a member's applied index, which is 0 while it loads its state or has yet to
// apply the entry with the cluster's ID.
func (s *Service) appliedBy(ctx context.Context, m *kvoncev1.Member) (index uint64, responded bool) {
	ctx, cancel := context.WithTimeout(ctx, targetSilence)
	defer cancel()
	out, err := s.started.Load().remotes.PeerStatus(ctx, m.GetId())
	starting := errors.Is(err, errNotReady) || status.Code(err) == codes.FailedPrecondition
	return out.GetAppliedIndex(), err == nil || starting
}
