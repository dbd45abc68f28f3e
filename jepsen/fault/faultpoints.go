//go:build linux

package fault

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// controlFileDelay is the maximum time until a node notices a change to a fault control file.
const controlFileDelay = 100 * time.Millisecond

// Points returns the fault points at which a node can be made to crash, as named in
// internal/sys/faultpoint.
func Points() []string {
	return []string{"store.before", "store.after", "apply.before", "apply.after", "answer.before", "snapshot.before", "snapshot.after",
		"restore.before", "restore.after", "leader.gained", "leader.lost", "install.before"}
}

// Crash makes a node crash the next time that it reaches point. It chooses a random node, unless
// only the leader or only a follower can reach the point.
func Crash(point string) Fault {
	who := Anyone
	switch point {
	case "answer.before", "leader.lost", "install.before":
		who = Leader
	case "leader.gained", duringTransfer:
		who = Follower
	case duringCleanup:
		who = largestBatch
	}
	return Fault{
		Name: "crash " + point, Stops: true, Choose: who,
		Inject: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			arm := func() error {
				defer workload.Sleep(ctx, controlFileDelay)
				return os.WriteFile(n.PointFile(), []byte(point+" crash"), 0o600)
			}
			if drive := triggers[point]; drive != nil {
				return drive(ctx, e, n, arm)
			}
			return arm()
		}),
		Confirm: each(confirmExited),
		Heal: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			if err := os.Remove(n.PointFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			return restartIfExited(ctx, e, n)
		}),
	}
}

// A trigger drives a node to a fault point that normal traffic does not reach. It calls the arm
// function to enable the crash.
type trigger func(ctx context.Context, e *Env, n *cluster.Node, arm func() error) error

var triggers = map[string]trigger{
	"snapshot.before": takeSnapshot, "snapshot.after": takeSnapshot,
	"restore.before": restart, "restore.after": restart,
	"leader.gained": gainLead, "leader.lost": loseLead,
	"install.before": sendSnapshot,
	// Archived rows are deleted once no retained snapshot needs them.
	duringTransfer: needTransfer, duringCleanup: takeSnapshot,
	DuringSeal: awaitCrash, AfterCatalog: awaitCrash,
}

func takeSnapshot(ctx context.Context, e *Env, n *cluster.Node, arm func() error) error {
	if err := arm(); err != nil {
		return err
	}
	return Until(ctx, confirmTimeout, func(ctx context.Context) error {
		_ = n.Snapshot(ctx) // The call fails because the node crashes.
		return confirmExited(ctx, e, n)
	})
}

func restart(ctx context.Context, e *Env, n *cluster.Node, arm func() error) error {
	if err := errors.Join(n.Snapshot(ctx), kill(ctx, e, n), arm()); err != nil {
		return err
	}
	return start(ctx, e, n)
}

// gainLead transfers leadership to a node. If the transfer fails, it forces elections until the
// node wins one.
func gainLead(ctx context.Context, e *Env, n *cluster.Node, arm func() error) error {
	if err := arm(); err != nil {
		return err
	}
	return Until(ctx, confirmTimeout, func(ctx context.Context) error {
		leader := e.Cluster.Leader(ctx)
		if leader == nil || leader == n || leader.TransferLeader(ctx, n.ID()) == nil {
			return confirmExited(ctx, e, n)
		}
		return errors.Join(kill(ctx, e, leader), start(ctx, e, leader), confirmExited(ctx, e, n))
	})
}

func loseLead(ctx context.Context, _ *Env, n *cluster.Node, arm func() error) error {
	if err := arm(); err != nil {
		return err
	}
	_ = n.TransferLeader(ctx, "") // The call fails because the node crashes.
	return nil
}

// sendSnapshot makes n send a snapshot. To do so, it keeps another node down until the log entries
// that the stopped node lacks have been compacted.
func sendSnapshot(ctx context.Context, e *Env, n *cluster.Node, arm func() error) error {
	for _, other := range e.Cluster.Nodes() {
		if other == n || !other.Running() {
			continue
		}
		if err := kill(ctx, e, other); err != nil {
			return err
		}
		s, err := n.Details(ctx)
		if err == nil {
			err = Until(ctx, confirmTimeout, func(ctx context.Context) error { return compactPast(ctx, e, other, s.GetLastLogIndex()) })
		}
		return errors.Join(err, arm(), start(ctx, e, other))
	}
	return nil
}
