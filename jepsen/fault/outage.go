//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// longestPause is the maximum time between two steps of an outage. It is long enough for a
	// restart and an election.
	longestPause = 3 * time.Second
	// diskErrorTimeout is how long to wait for a node to hit an injected disk error.
	diskErrorTimeout = time.Second
	// healthyTimeout is how long members may take to become ready. It allows for a long log on a
	// busy machine.
	healthyTimeout = 4 * time.Minute
)

// Outage is a random sequence of overlapping failures. Members fail one after another, each in its
// own way, some lose their disks, and all are started again.
type Outage struct {
	// Spares limits how many nodes lose their disks. Regardless of its value, at most a minority
	// do.
	Spares int
	// Reinstall simulates an operator who tries to prepare a wiped node to start under its old ID.
	Reinstall func(context.Context, *Env, *cluster.Node) error
}

// Run performs the outage. It returns the nodes that lost their disks, which are stopped and
// retired.
func (o Outage) Run(ctx context.Context, e *Env) (wiped []*cluster.Node, err error) {
	members := e.Members()
	failed := e.shuffled(members)
	if e.Random.IntN(3) == 0 {
		failed = failed[:1+e.Random.IntN(len(failed)-1)]
	}
	for _, n := range failed {
		if err := fail(ctx, e, n); err != nil {
			return nil, err
		}
		workload.Sleep(ctx, e.pause()/2)
	}
	wiped = e.shuffled(failed)[:e.Random.IntN(1+lossBudget(len(members), len(failed), o.Spares))]
	for _, n := range wiped {
		e.Retired[n.ID()] = true
		if err := errors.Join(Wipe(e, n), o.Reinstall(ctx, e, n)); err != nil {
			return nil, err
		}
	}
	if err := healPartitions(ctx, e); err != nil {
		return nil, err
	}
	for _, n := range e.startOrder(failed, wiped) {
		if err := start(ctx, e, n); err != nil {
			return nil, err
		}
		workload.Sleep(ctx, e.pause())
	}
	// The other nodes must recover while the wiped nodes are still trying to rejoin.
	return wiped, errors.Join(e.AwaitHealthy(ctx), each(stopWiped)(ctx, e, wiped))
}

// lossBudget returns how many disks may be lost without losing an acknowledged write.
func lossBudget(members, failed, spares int) int { return min((members-1)/2, failed, spares) }

func (e *Env) pause() time.Duration { return time.Duration(e.Random.Int64N(int64(longestPause))) }

func (e *Env) shuffled(nodes []*cluster.Node) []*cluster.Node {
	nodes = slices.Clone(nodes)
	e.Random.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	return nodes
}

// startOrder returns the order in which to restart the failed nodes: either random, or the worst
// case for an election, in which the nodes with the least data start first.
func (e *Env) startOrder(failed, wiped []*cluster.Node) []*cluster.Node {
	if e.Random.IntN(2) == 0 {
		return e.shuffled(failed)
	}
	intact := slices.DeleteFunc(slices.Clone(failed), func(n *cluster.Node) bool { return slices.Contains(wiped, n) })
	return slices.Concat(wiped, intact)
}

// fail takes a node down with a randomly chosen fault.
func fail(ctx context.Context, e *Env, n *cluster.Node) error {
	ways := []Fault{Kill(nil), PowerCut(nil), Isolate(nil), FullDisk(nil), BadSync(nil), BadSync(nil)}
	way := ways[e.Random.IntN(len(ways))]
	e.Note(n, way.Name)
	if err := way.Inject(ctx, e, []*cluster.Node{n}); err != nil {
		return err
	}
	// The node may not exit: an isolated node keeps running, and a node without a quorum may never
	// write to its disk.
	_ = Until(ctx, diskErrorTimeout, func(ctx context.Context) error { return confirmExited(ctx, e, n) })
	exit, err := n.Kill(ctx)
	if way.Name != "kill" && way.Name != "power-cut" { // These two faults record the exit themselves.
		e.Recorder.Event(history.Event{Type: history.Exited, Node: n.ID(), Text: exit.Text})
	}
	e.Disks[n.ID()].FailSync(0)
	e.Disks[n.ID()].FailWrites(0)
	return errors.Join(err, checkNoFalseCorruption(n))
}

// stopWiped stops a wiped node, and checks that the node has either exited or never become ready.
func stopWiped(ctx context.Context, e *Env, n *cluster.Node) error {
	if e.Cluster.Survey(ctx)[n.ID()].GetReady() {
		return errors.Join(misbehaviour("%s lost its disk and is ready under its old id", n.ID()), kill(ctx, e, n))
	}
	return kill(ctx, e, n)
}

// Wipe durably empties the data directory of a stopped node. The directory may be a mount point.
func Wipe(e *Env, n *cluster.Node) error {
	e.Note(n, "disk wiped")
	entries, err := os.ReadDir(n.DataDir())
	for _, entry := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(n.DataDir(), entry.Name())))
	}
	return errors.Join(err, syncDir(n.DataDir()))
}

// Note records in the history what the harness did to a node.
func (e *Env) Note(n *cluster.Node, text string) {
	e.Recorder.Event(history.Event{Type: history.Note, Node: n.ID(), Text: text})
}

// Start starts each of the given nodes that is not already running.
func (e *Env) Start(ctx context.Context, nodes ...*cluster.Node) error {
	return each(start)(ctx, e, nodes)
}

// Kill kills nodes.
func (e *Env) Kill(ctx context.Context, nodes ...*cluster.Node) error {
	return each(kill)(ctx, e, nodes)
}

// AwaitHealthy waits until all members are ready. Like a supervisor, it restarts any member that
// exits.
func (e *Env) AwaitHealthy(ctx context.Context) error {
	return Eventually(ctx, "become healthy", func(ctx context.Context) error {
		if err := Supervise(ctx, e); err != nil {
			return err
		}
		all := e.Cluster.Survey(ctx)
		for _, n := range e.Members() {
			if !all[n.ID()].GetReady() {
				return fmt.Errorf("%s is not ready", n.ID())
			}
		}
		return nil
	})
}

// Eventually retries an operation that must succeed on a cluster without faults. If it times out,
// the error is a Misbehaviour.
func Eventually(ctx context.Context, goal string, try func(context.Context) error) error {
	return within(ctx, healthyTimeout, goal, try)
}

func within(ctx context.Context, timeout time.Duration, goal string, try func(context.Context) error) error {
	err := Until(ctx, timeout, try)
	if err != nil && ctx.Err() == nil {
		return misbehaviour("failed to %s: %v", goal, err)
	}
	return err
}
