//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
)

// Snapshots has nodes take snapshots at the same moment, between two that they would take.
func Snapshots(who chooser) Fault {
	return Fault{
		Name: "snapshot", Choose: who,
		Inject: each(snapshot),
		Confirm: each(func(ctx context.Context, _ *Env, n *cluster.Node) error {
			if s, err := n.Details(ctx); err != nil || s.GetSnapshotIndex() == 0 {
				return fmt.Errorf("%s has no snapshot: %w", n.ID(), err)
			}
			return nil
		}),
		Heal: nothing,
	}
}

// snapshot has a node take a snapshot. One that can't because it has just ended may say that its data are damaged.
func snapshot(ctx context.Context, _ *Env, n *cluster.Node) error {
	err := n.Snapshot(ctx)
	if err == nil {
		return nil
	}
	_ = Until(ctx, time.Second, func(context.Context) error { // it may be about to end, and needn't be
		if _, ended := n.Exit(); !ended {
			return err
		}
		return nil
	})
	return errors.Join(err, unsound(n))
}

// BlackHole cuts a node off until the others have compacted away what it lacks, so that it needs a snapshot.
func BlackHole(who chooser) Fault {
	f := Isolate(who)
	f.Name = "black-hole"
	f.Confirm = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		cut, err := nodes[0].Details(ctx)
		return errors.Join(err, e.Cluster.Confirm(ctx), outrun(ctx, e, nodes[0], cut.GetLastLogIndex()))
	}
	return f
}

// outrun has all nodes but one compact their logs, and returns nil once none holds what follows the last entry of that one.
func outrun(ctx context.Context, e *Env, behind *cluster.Node, last uint64) error {
	return each(func(ctx context.Context, e *Env, n *cluster.Node) error {
		if n == behind {
			return nil
		}
		if err := snapshot(ctx, e, n); err != nil {
			return err
		}
		s, err := n.Details(ctx)
		if err == nil && (s.GetSnapshotIndex() <= last || s.GetLastLogIndex() > 0 && s.GetFirstLogIndex() <= last+1) {
			err = fmt.Errorf("%s still has what %s lacks", n.ID(), behind.ID())
		}
		return err
	})(ctx, e, e.Members())
}

// LateSnapshot holds back the snapshot that a follower needs after a cut, until the leader has sent it a newer one. When the
// fault is healed the first one arrives. Only the loopback has it.
func LateSnapshot() Fault {
	f := BlackHole(Follower)
	f.Name = "late-snapshot"
	behind, before := f.Confirm, uint64(0)
	installed := func(ctx context.Context, _ *Env, nodes []*cluster.Node) error {
		s, err := nodes[0].Details(ctx)
		if err == nil && s.GetRestores() == before {
			err = fmt.Errorf("%s has installed no snapshot", nodes[0].ID())
		}
		return err
	}
	mend := func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		s, err := nodes[0].Details(ctx)
		before = s.GetRestores()
		return errors.Join(err, mendHolding(ctx, e, nodes[0]))
	}
	var steps []Action
	isolate := f.Inject
	f.Inject = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		steps = []Action{behind, mend, behind, installed}
		return isolate(ctx, e, nodes)
	}
	f.Confirm = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		for ; len(steps) > 0; steps = steps[1:] {
			if err := steps[0](ctx, e, nodes); err != nil {
				return err
			}
		}
		return nil
	}
	return f
}

// mendHolding ends the cut of a node, but for the first snapshot that the leader sends to it.
func mendHolding(ctx context.Context, e *Env, cut *cluster.Node) error {
	leader, err := Leader(ctx, e)
	if err != nil {
		return err
	}
	const field = "SnapshotVersion" // raft sends it with a snapshot alone
	err = e.Cluster.Change(ctx, func(from, to string, now cluster.Link) cluster.Link {
		if from == leader[0].ID() && to == cut.ID() {
			now.Hold = field
		}
		return now
	})
	return errors.Join(err, mend(ctx, e))
}

// TransferToDead kills nodes and offers leadership to the first of them, twice.
func TransferToDead(who chooser) Fault {
	f := Kill(who)
	f.Name = "transfer-to-dead"
	f.Inject = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		if err := each(kill)(ctx, e, nodes); err != nil {
			return err
		}
		for range 2 {
			leader, err := Leader(ctx, e)
			if err != nil {
				return err
			}
			if leader[0].TransferLeader(ctx, nodes[0].ID()) == nil {
				return misbehaviour("leadership went to %s, which is dead", nodes[0].ID())
			}
		}
		return nil
	}
	return f
}
