//go:build linux

// Package fault defines the faults that scenarios use. Each fault is injected, confirmed to have
// taken effect, and healed.
package fault

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/lossfs"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// confirmTimeout is how long a fault may take to have an effect. healTimeout is how long
	// healing may take.
	confirmTimeout = 15 * time.Second
	healTimeout    = 30 * time.Second
	// readyTimeout is how long to wait for all nodes to become ready again.
	readyTimeout = 20 * time.Second
	// simulatedDiskReadyTimeout is longer, because a busy machine needs seconds to open or copy each of
	// the archive's generations through FUSE.
	simulatedDiskReadyTimeout = time.Minute
)

// Misbehaviour is an error that reports incorrect behavior of the cluster. Any other error is a
// failure of the test harness.
type Misbehaviour struct{ Text string }

func (m *Misbehaviour) Error() string { return m.Text }

func misbehaviour(format string, args ...any) error {
	return &Misbehaviour{fmt.Sprintf(format, args...)}
}

// Env is the environment that faults operate on.
type Env struct {
	Cluster  *cluster.Cluster
	Recorder *workload.Recorder
	Random   *rand.Rand
	// Disks holds the simulated file system under each node's data directory, by node ID. It is
	// empty if the run does not use simulated disks.
	Disks map[string]*lossfs.FS
	// Retired holds the IDs of nodes that are not members: they were stopped permanently or have
	// not joined yet.
	Retired map[string]bool
	// Schedule, if not nil, is called with each step before its fault is injected.
	Schedule func(Step) error
	// Again holds the steps to replay from an earlier run. Faults that are not listed are skipped.
	// If Again is nil, all faults run with fresh seeds.
	Again []Step

	steps int // number of steps so far, including skipped ones
}

// Fault is a failure that can be injected into a cluster. It can be injected again after it is
// healed.
type Fault struct {
	Name string
	// Stops is true if the affected nodes cannot serve while the fault is active. If it is false, a
	// quorum stays available whichever nodes are affected.
	Stops bool
	// Least is the minimum duration of the fault. It overrides a shorter duration passed to
	// Fault.For.
	Least time.Duration
	// Choose selects the affected nodes when the fault begins.
	Choose func(context.Context, *Env) ([]*cluster.Node, error)
	Inject Action
	// Confirm returns nil once the fault has taken effect. It is polled until then.
	Confirm Action
	// ConfirmTimeout, if not zero, replaces the default limit for that polling.
	ConfirmTimeout time.Duration
	// Prolong, if not nil, runs after the fault's duration has elapsed, and delays its healing.
	Prolong func(context.Context)
	// Heal may be called more than once.
	Heal Action
}

// Action operates on the nodes that a fault affects.
type Action = func(context.Context, *Env, []*cluster.Node) error

// For waits until all nodes are ready, injects the fault, confirms it, keeps it active for d and
// heals it. The fault is healed even if ctx is cancelled. If the fault cannot be confirmed, no
// error is returned, but no confirmation is recorded either, so the run is weaker evidence. During
// a replay, the fault is skipped if the schedule omits this step.
func (f Fault) For(ctx context.Context, e *Env, d time.Duration) error {
	step, wanted, err := e.next(f.Name)
	if err != nil || !wanted {
		return err
	}
	if err := e.AwaitReady(ctx); err != nil {
		return err
	}
	return f.run(ctx, e.seeded(step.Seed), step, d)
}

// Overlap is like For, but it runs the fault in the background and does not wait for the nodes to
// be ready. The returned function waits until the fault is healed, and may be called repeatedly.
func (f Fault) Overlap(ctx context.Context, e *Env, d time.Duration) (wait func() error) {
	step, wanted, err := e.next(f.Name)
	if err != nil || !wanted {
		return func() error { return err }
	}
	own, done := e.seeded(step.Seed), make(chan error, 1)
	go func() { done <- f.run(ctx, own, step, d) }()
	return sync.OnceValue(func() error { return <-done })
}

func (f Fault) run(ctx context.Context, e *Env, step Step, d time.Duration) error {
	targets, err := f.Choose(ctx, e)
	if err != nil {
		return fmt.Errorf("%s: %w", f.Name, err)
	}
	step.Nodes = ids(targets)
	if err := e.recordStep(step, d); err != nil {
		return err
	}
	event := history.Event{Type: history.FaultInjected, Fault: f.Name, Node: strings.Join(step.Nodes, ","), Quorum: !f.Stops || e.hasQuorumWithout(targets)}
	e.Recorder.Event(event)
	defer func() {
		e.Recorder.Event(history.Event{Type: history.FaultHealed, Fault: f.Name, Node: strings.Join(step.Nodes, ",")})
	}()
	minEnd := time.Now().Add(f.Least)
	if err = f.Inject(ctx, e, targets); err == nil {
		err = f.confirmAndHold(ctx, e, targets, event, d)
	}
	if err == nil {
		workload.Sleep(ctx, time.Until(minEnd))
	}
	if err == nil && f.Prolong != nil {
		f.Prolong(ctx)
	}
	healCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), healTimeout)
	defer cancel()
	if err = errors.Join(err, f.Heal(healCtx, e, targets)); err != nil {
		return fmt.Errorf("%s: %w", f.Name, err)
	}
	return nil
}

// hasQuorumWithout reports whether the running members form a quorum without the given nodes.
func (e *Env) hasQuorumWithout(broken []*cluster.Node) bool {
	available := 0
	for _, n := range e.Members() {
		if n.Running() && !slices.Contains(broken, n) {
			available++
		}
	}
	return 2*available > len(e.Members())
}

// Members returns the nodes that are not retired.
func (e *Env) Members() []*cluster.Node {
	return slices.DeleteFunc(e.Cluster.Nodes(), func(n *cluster.Node) bool { return e.Retired[n.ID()] })
}

// Supervise restarts the members that have exited, as a supervisor would. For example, a node that
// was paused during a write exits because its disk appears to have stalled.
func Supervise(ctx context.Context, e *Env) error { return each(restartIfExited)(ctx, e, e.Members()) }

// AwaitReady waits until all running nodes are ready, which they must be soon after every fault.
func (e *Env) AwaitReady(ctx context.Context) error {
	timeout := readyTimeout
	if len(e.Disks) > 0 {
		timeout = simulatedDiskReadyTimeout
	}
	ready, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := e.Cluster.WaitReady(ready)
	if err != nil && ctx.Err() == nil {
		return misbehaviour("the cluster did not recover within %v after the faults were healed: %v", timeout, err)
	}
	return err
}

// confirmAndHold confirms that the fault has taken effect, and then keeps it active for d.
func (f Fault) confirmAndHold(ctx context.Context, e *Env, targets []*cluster.Node, event history.Event, d time.Duration) error {
	timeout := cmp.Or(f.ConfirmTimeout, confirmTimeout)
	err := Until(ctx, timeout, func(ctx context.Context) error { return f.Confirm(ctx, e, targets) })
	var violation *Misbehaviour
	switch {
	case errors.As(err, &violation):
		return err
	case err != nil:
		e.Recorder.Event(history.Event{Type: history.Note, Text: f.Name + " was not confirmed: " + err.Error()})
	default:
		event.Type = history.FaultConfirmed
		e.Recorder.Event(event)
		workload.Sleep(ctx, d)
	}
	return nil
}

func ids(nodes []*cluster.Node) (all []string) {
	for _, n := range nodes {
		all = append(all, n.ID())
	}
	return all
}

// Until calls the try function repeatedly until it returns nil or a Misbehaviour. After d has
// elapsed, Until returns the last error.
func Until(ctx context.Context, d time.Duration, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	var previous error
	for {
		err := try(ctx)
		if err != nil && ctx.Err() != nil && previous != nil { // The last error may only say that time ran out.
			return fmt.Errorf("%w; previous attempt: %v", err, previous)
		}
		previous = err
		var violation *Misbehaviour
		if err == nil || ctx.Err() != nil || errors.As(err, &violation) {
			return err
		}
		workload.Sleep(ctx, 50*time.Millisecond)
	}
}

// HealAll restores all links, proxies, disks and processes. It is safe to call regardless of which
// faults are active.
func HealAll(ctx context.Context, e *Env) error {
	err := e.Cluster.Heal(ctx)
	for _, d := range e.Disks {
		healDisk(d)
	}
	return errors.Join(err, each(resume)(ctx, e, e.Members()), each(start)(ctx, e, e.Members()))
}

// Leader chooses the current leader. A leader must exist, because faults begin only when all nodes
// are ready.
func Leader(ctx context.Context, e *Env) (nodes []*cluster.Node, err error) {
	err = Until(ctx, confirmTimeout, func(ctx context.Context) error {
		n := e.Cluster.Leader(ctx)
		if n == nil {
			return errors.New("there is no leader")
		}
		nodes = []*cluster.Node{n}
		return nil
	})
	if err != nil && context.Cause(ctx) == nil {
		err = misbehaviour("there was no leader for %v although no fault was active", confirmTimeout)
	}
	return nodes, err
}

// Follower chooses a random running follower.
func Follower(ctx context.Context, e *Env) ([]*cluster.Node, error) {
	leader, err := Leader(ctx, e)
	if err != nil {
		return nil, err
	}
	var others []*cluster.Node
	for _, n := range e.Cluster.Nodes() {
		if n != leader[0] && n.Running() {
			others = append(others, n)
		}
	}
	if len(others) == 0 {
		return nil, errors.New("there is no follower")
	}
	return []*cluster.Node{others[e.Random.IntN(len(others))]}, nil
}

// Anyone chooses a random node.
func Anyone(_ context.Context, e *Env) ([]*cluster.Node, error) {
	all := e.Cluster.Nodes()
	return []*cluster.Node{all[e.Random.IntN(len(all))]}, nil
}

// Everyone chooses all nodes.
func Everyone(_ context.Context, e *Env) ([]*cluster.Node, error) { return e.Cluster.Nodes(), nil }

// Minority chooses a minority of the nodes, always including the leader.
func Minority(ctx context.Context, e *Env) ([]*cluster.Node, error) {
	chosen, err := Leader(ctx, e)
	if err != nil {
		return nil, err
	}
	for _, i := range e.Random.Perm(len(e.Cluster.Nodes())) {
		if n := e.Cluster.Nodes()[i]; n != chosen[0] && len(chosen) < (len(e.Cluster.Nodes())-1)/2 {
			chosen = append(chosen, n)
		}
	}
	return chosen, nil
}
