//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
)

// exitCorrupt is the exit code of a node that must not be restarted with its current data. exitDisk
// is the exit code of a node whose disk failed.
const exitCorrupt, exitDisk = 10, 11

type chooser = func(context.Context, *Env) ([]*cluster.Node, error)

// noop is the Action for faults that need no confirmation or no healing.
func noop(context.Context, *Env, []*cluster.Node) error { return nil }

// each returns an Action that applies f to all nodes concurrently.
func each(f func(context.Context, *Env, *cluster.Node) error) Action {
	return func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		errs := make([]error, len(nodes))
		var wg sync.WaitGroup
		for i, n := range nodes {
			wg.Go(func() { errs[i] = f(ctx, e, n) })
		}
		wg.Wait()
		return errors.Join(errs...)
	}
}

type nodeAction = func(context.Context, *Env, *cluster.Node) error

// inTurn applies the actions to a node in order, and stops at the first error.
func inTurn(ctx context.Context, e *Env, n *cluster.Node, actions ...nodeAction) error {
	for _, action := range actions {
		if err := action(ctx, e, n); err != nil {
			return err
		}
	}
	return nil
}

// Kill kills nodes. Healing restarts them.
func Kill(who chooser) Fault {
	return Fault{Name: "kill", Stops: true, Choose: who, Inject: each(kill), Confirm: each(confirmExited), Heal: each(start)}
}

// confirmExited returns nil if the node has exited.
func confirmExited(_ context.Context, _ *Env, n *cluster.Node) error {
	if _, ended := n.Exit(); !ended {
		return fmt.Errorf("%s is still running", n.ID())
	}
	return nil
}

// exits reports whether a node exits within d.
func exits(ctx context.Context, e *Env, n *cluster.Node, d time.Duration) bool {
	return Until(ctx, d, func(ctx context.Context) error { return confirmExited(ctx, e, n) }) == nil
}

func kill(ctx context.Context, e *Env, n *cluster.Node) error {
	_, err := n.Kill(ctx)
	e.Recorder.Event(history.Event{Type: history.Exited, Node: n.ID(), Text: "killed"})
	return err
}

func start(_ context.Context, e *Env, n *cluster.Node) error {
	if n.State().PID != 0 {
		return nil
	}
	err := n.Start()
	e.Recorder.Event(history.Event{Type: history.Started, Node: n.ID()})
	return err
}

const catchUpAttempts = 3

// startAndCatchUp starts a node and waits until it is ready. On a busy machine, the node can exit
// first because its disk appears to have stalled. AwaitReady then succeeds without it.
func startAndCatchUp(ctx context.Context, e *Env, n *cluster.Node) error {
	for range catchUpAttempts {
		if err := errors.Join(start(ctx, e, n), e.AwaitReady(ctx)); err != nil {
			return err
		}
		exit, ended := n.Exit()
		if !ended {
			return nil
		}
		e.Recorder.Event(history.Event{Type: history.Exited, Node: n.ID(), Text: exit.Text})
		if err := checkNoFalseCorruption(n); err != nil {
			return err
		}
	}
	return misbehaviour("%s exited %d times before it became ready", n.ID(), catchUpAttempts)
}

// stopTimeout is how long a node may take to stop.
const stopTimeout = 20 * time.Second

// stop stops a node gracefully, and checks that it exits with code 0.
func stop(ctx context.Context, e *Env, n *cluster.Node) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	exit, err := n.Stop(ctx)
	if err != nil {
		return err
	}
	e.Recorder.Event(history.Event{Type: history.Exited, Node: n.ID(), Text: exit.Text})
	if exit.Code != 0 {
		return misbehaviour("%s exited with %d on graceful shutdown", n.ID(), exit.Code)
	}
	return nil
}

// Restart performs a rolling restart: it gracefully stops and restarts one node at a time.
func Restart(who chooser) Fault {
	return Fault{
		Name: "restart", Choose: who,
		Inject: func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
			for _, n := range nodes {
				if err := errors.Join(stop(ctx, e, n), start(ctx, e, n), e.AwaitReady(ctx)); err != nil {
					return err
				}
			}
			return nil
		},
		Confirm: noop,
		Heal:    each(start),
	}
}

// Pause suspends nodes (SIGSTOP). Their connections stay open, and client requests queue up.
func Pause(who chooser) Fault {
	return Fault{
		Name: "pause", Stops: true, Choose: who,
		Inject: each(func(ctx context.Context, _ *Env, n *cluster.Node) error { return n.Pause(ctx) }),
		Confirm: each(func(_ context.Context, _ *Env, n *cluster.Node) error {
			if !n.Stopped() {
				return fmt.Errorf("%s is not paused", n.ID())
			}
			return nil
		}),
		Heal: each(resume),
	}
}

// resume resumes a node if it is paused. It does nothing if the node has exited.
func resume(ctx context.Context, _ *Env, n *cluster.Node) error {
	if err := n.Continue(ctx); !errors.Is(err, localcluster.ErrNotUp) {
		return err
	}
	return nil
}
