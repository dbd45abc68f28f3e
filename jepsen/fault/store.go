//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/jepsen/bucket"
	"github.com/kvonce/kvonce/jepsen/cluster"
)

// Store makes the store of the continuous backup misbehave.
func Store(b *bucket.Bucket, f bucket.Fault) Fault {
	set := func(f bucket.Fault) Action {
		return func(context.Context, *Env, []*cluster.Node) error { b.Set(f); return nil }
	}
	return Fault{
		Name: string(f), Choose: Everyone, Inject: set(f), Heal: set(bucket.None),
		Confirm: func(context.Context, *Env, []*cluster.Node) error {
			if b.Affected() == 0 {
				return errors.New("the store has received no request")
			}
			return nil
		},
	}
}

// StopIsolatedLeader isolates the leader, and stops it gracefully while its log ends with entries
// that will never be committed. A stopping node ships its log one last time.
func StopIsolatedLeader() Fault {
	f := Isolate(Leader)
	f.Name = "stop-isolated-leader"
	heal := f.Heal
	f.Confirm = each(func(ctx context.Context, e *Env, n *cluster.Node) error {
		if leader := e.Cluster.Leader(ctx); leader == nil || leader == n {
			return errors.New("no other node leads")
		}
		s, err := n.Status(ctx)
		if err != nil || s.GetLastLogIndex() <= s.GetCommitIndex() {
			return errors.Join(fmt.Errorf("%s has no uncommitted entry", n.ID()), err)
		}
		return stop(ctx, e, n)
	})
	f.Heal = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		return errors.Join(heal(ctx, e, nodes), each(start)(ctx, e, nodes))
	}
	return f
}

// CompactLeader isolates a follower until the leader has compacted the entries that it lacks.
// Unlike BlackHole, it does not wait for the other followers, which release their logs to a
// continuous backup only every 10 s.
func CompactLeader() Fault {
	f := Isolate(Follower)
	f.Name = "compact-leader"
	f.Confirm = each(func(ctx context.Context, e *Env, behind *cluster.Node) error {
		cut, err := behind.Details(ctx)
		leader := e.Cluster.Leader(ctx)
		if err != nil || leader == nil {
			return errors.Join(errors.New("the follower or the leader is unavailable"), err)
		}
		return Compact(ctx, e, leader, cut.GetLastLogIndex()+1)
	})
	return f
}
