//go:build linux

package fault

import (
	"context"
	"errors"
	"os"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
)

// Forever returns f without its healing step, so that its effects are permanent.
func Forever(f Fault) Fault {
	f.Heal = noop
	return f
}

// Lost chooses a node that has exited and is not retired. If there is no such node, it chooses a
// follower.
func Lost(ctx context.Context, e *Env) ([]*cluster.Node, error) {
	for _, n := range e.Cluster.Nodes() {
		if _, ended := n.Exit(); ended && !e.Retired[n.ID()] {
			return []*cluster.Node{n}, nil
		}
	}
	return Follower(ctx, e)
}

// Empty restarts a node with an empty data directory, as after a disk replacement. The node has
// lost the record of its vote, so it must refuse to rejoin. The node is then retired.
func Empty(who chooser) Fault {
	return Fault{
		Name: "empty", Stops: true, Choose: who,
		Inject: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			return errors.Join(kill(ctx, e, n), os.RemoveAll(n.DataDir()), start(ctx, e, n))
		}),
		Confirm: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			if err := confirmExited(ctx, e, n); err != nil {
				return err
			}
			return checkRefusedToStart(e, n)
		}),
		Heal: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			if confirmExited(ctx, e, n) != nil {
				return misbehaviour("a wiped node is still running")
			}
			e.Retired[n.ID()] = true
			return nil
		}),
	}
}

// checkRefusedToStart records the exit of a node and checks that its exit code is 10, which forbids
// a restart.
func checkRefusedToStart(e *Env, n *cluster.Node) error {
	exit, _ := n.Exit()
	e.Recorder.Event(history.Event{Type: history.Exited, Node: n.ID(), Text: exit.Text})
	if exit.Code != 10 {
		return misbehaviour("%s must reject this data directory, but exited with %d instead of 10", n.ID(), exit.Code)
	}
	return nil
}
