//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
)

// Snapshots makes nodes take a snapshot simultaneously, outside of their regular schedule.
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
		Heal: noop,
	}
}

// snapshot makes a node take a snapshot. If the request fails because the node has just exited, the
// function also checks that the node did not report corrupt data.
func snapshot(ctx context.Context, _ *Env, n *cluster.Node) error {
	err := n.Snapshot(ctx)
	if err == nil {
		return nil
	}
	_ = Until(ctx, time.Second, func(context.Context) error { // The node may be about to exit, so give it time.
		if _, ended := n.Exit(); !ended {
			return err
		}
		return nil
	})
	return errors.Join(err, checkNoFalseCorruption(n))
}

// BlackHole isolates a node until the other nodes have compacted the log entries that it lacks. The
// isolated node then needs a snapshot to catch up.
func BlackHole(who chooser) Fault {
	f := Isolate(who)
	f.Name = "black-hole"
	f.Confirm = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		cut, err := nodes[0].Details(ctx)
		return errors.Join(err, e.Cluster.Confirm(ctx), compactPast(ctx, e, nodes[0], cut.GetLastLogIndex()))
	}
	return f
}

// compactPast makes all nodes except the lagging one compact their logs. It returns nil once none
// of them still has the entry at index last+1.
func compactPast(ctx context.Context, e *Env, behind *cluster.Node, last uint64) error {
	return each(func(ctx context.Context, e *Env, n *cluster.Node) error {
		if n == behind {
			return nil
		}
		return Compact(ctx, e, n, last+1)
	})(ctx, e, e.Members())
}

// Compact makes a node take a snapshot, and returns nil if its log no longer has the given entry.
func Compact(ctx context.Context, e *Env, n *cluster.Node, index uint64) error {
	if err := snapshot(ctx, e, n); err != nil {
		return err
	}
	s, err := n.Details(ctx)
	if err == nil && (s.GetSnapshotIndex() < index || (s.GetLastLogIndex() > 0 && s.GetFirstLogIndex() <= index)) {
		err = fmt.Errorf("%s has not yet compacted log entry %d", n.ID(), index)
	}
	return err
}

// heldSnapshotTimeout is how long a leader may take to give up on a snapshot that a proxy holds.
// Its deadline grows by a second for each 16 KiB, and a proxy buffers up to 4 MiB.
const heldSnapshotTimeout = 5 * time.Minute

// LateSnapshot partitions a follower so that it needs a snapshot, and delays that snapshot until
// the leader has sent a newer one. The older snapshot arrives when the fault is healed. This fault
// requires the loopback backend.
func LateSnapshot() Fault {
	f := BlackHole(Follower)
	f.Name, f.ConfirmTimeout = "late-snapshot", heldSnapshotTimeout
	behind, before := f.Confirm, uint64(0)
	installed := func(ctx context.Context, _ *Env, nodes []*cluster.Node) error {
		s, err := nodes[0].Details(ctx)
		if err == nil && s.GetRestores() == before {
			err = fmt.Errorf("%s has installed no snapshot", nodes[0].ID())
		}
		return err
	}
	reconnect := func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		s, err := nodes[0].Details(ctx)
		before = s.GetRestores()
		return errors.Join(err, healButHoldSnapshot(ctx, e, nodes[0]))
	}
	var steps []Action
	isolate := f.Inject
	f.Inject = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		steps = []Action{behind, reconnect, behind, installed}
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

// healButHoldSnapshot reconnects an isolated node, but holds back the first snapshot that the
// leader sends to it.
func healButHoldSnapshot(ctx context.Context, e *Env, cut *cluster.Node) error {
	leader, err := Leader(ctx, e)
	if err != nil {
		return err
	}
	const field = "SnapshotVersion" // This field name appears only in Raft's InstallSnapshot request.
	err = e.Cluster.Change(ctx, func(from, to string, now cluster.Link) cluster.Link {
		if from == leader[0].ID() && to == cut.ID() {
			now.Hold = field
		}
		return now
	})
	return errors.Join(err, healPartitions(ctx, e))
}

// TransferToDead kills nodes and then tries twice to transfer leadership to the first killed node.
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
