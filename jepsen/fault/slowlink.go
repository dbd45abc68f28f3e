//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
)

const (
	// largeValues is the number of maximum-size values that a follower misses before its link is
	// throttled. Sending them in one message would exceed Raft's timeout.
	largeValues = 24
	// catchUpTimeout is how long the follower may take to catch up. It is several times the
	// transfer time.
	catchUpTimeout = 60 * time.Second
)

// SlowLink throttles a lagging follower's link so that it can carry the normal load, but cannot
// deliver the backlog in a single message. The follower must still catch up.
func SlowLink(bytesPerSecond int) Fault {
	f := Isolate(Follower)
	f.Name = "slow-link"
	cut := f.Inject
	f.Inject = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		if err := cut(ctx, e, nodes); err != nil {
			return err
		}
		missed, err := putValues(ctx, e, largeValues, 1<<20)
		if err = errors.Join(err, e.Cluster.Limit(ctx, nodes[0].ID(), bytesPerSecond), healPartitions(ctx, e)); err != nil {
			return err
		}
		err = Until(ctx, catchUpTimeout, func(ctx context.Context) error {
			s, err := nodes[0].Status(ctx)
			if err == nil && s.GetAppliedIndex() < missed {
				err = fmt.Errorf("the node has applied entry %d of %d", s.GetAppliedIndex(), missed)
			}
			return err
		})
		if err != nil && ctx.Err() == nil {
			return misbehaviour("%s did not catch up within %v at %d bytes/s: %v", nodes[0].ID(), catchUpTimeout, bytesPerSecond, err)
		}
		return err
	}
	return f
}
