package cluster

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/replica"
)

const (
	// accessInterval is the time between a follower's test calls to its leader, and their timeout.
	accessInterval = time.Second
	// accessFailures is the number of consecutive failed calls after which the leader is unreachable.
	accessFailures = 3
)

// WatchLeaderAccess reports when this node cannot call its leader, and reports an empty reason when
// it can again. Raft does not notice that, because it uses connections that the leader has opened.
// Such a follower replicates, but can neither forward a write nor serve a linearizable read.
func (p *Peers) WatchLeaderAccess(ctx context.Context, k *replica.Replica, report func(leader, why string)) {
	leader := k.OtherLeader
	call := func(ctx context.Context, id string) error { _, err := p.Remotes.Clock(ctx, id); return err }
	watchAccess(ctx, leader, call, func(leader, why string) {
		if why != "" {
			p.config.Log.Warn("this node is not ready, because it cannot serve clients", "because", why)
		}
		report(leader, why)
	})
}

func watchAccess(ctx context.Context, leader func() string, call func(context.Context, string) error, report func(leader, why string)) {
	tick := time.NewTicker(accessInterval)
	defer tick.Stop()
	for last, failures := "", 0; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		id := leader()
		unreachable := id != "" && !responds(ctx, id, call)
		if id != last || !unreachable {
			if failures >= accessFailures {
				report(last, "")
			}
			last, failures = id, 0
		}
		if !unreachable {
			continue
		}
		if failures++; failures == accessFailures {
			report(id, fmt.Sprintf("%s does not respond to this node's calls; check that this node can connect to its Raft port", id))
		}
	}
}

// responds counts a rejection as a response.
func responds(ctx context.Context, id string, call func(context.Context, string) error) bool {
	ctx, cancel := context.WithTimeout(ctx, accessInterval)
	defer cancel()
	code := status.Code(call(ctx, id))
	return code != codes.Unavailable && code != codes.DeadlineExceeded
}
