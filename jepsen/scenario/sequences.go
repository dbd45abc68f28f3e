//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// SequencesName is the name of the scenarios that the Sequences function returns.
	SequencesName = "sequences"
	// spares is the number of nodes that are available to replace members. The maximum number of
	// nodes is spares + mostMembers.
	spares, mostMembers = 4, 5
	// slowLinkRate is 100 Mbit/s in bytes per second.
	slowLinkRate = 12_500_000
)

// Sequences returns one round of a soak test, in which a cluster with a random history goes through
// random sequences of overlapping faults. The scenario must be run with the seed that is passed
// here.
func Sequences(d time.Duration, members int, network cluster.Backend, seed uint64) *Scenario {
	p := drawProfile(seed)
	return &Scenario{
		Name: SequencesName, About: p.String(),
		Nodes: min(members, mostMembers) + spares, Joining: spares, Backend: network, Disks: true, Flags: p.flags(),
		Release: p.release(), MemoryMiB: p.memoryMiB,
		Workloads: func(r *Run) []workload.Workload {
			return append(mixed(r), workload.Blobs(p.valueBytes), workload.Grants(), workload.Redeliveries{}.Workload())
		},
		Workers: 3, Rate: 30, Unpinned: true,
		Steps: func(ctx context.Context, r *Run) error {
			o := &operator{Run: r, profile: p, spares: r.Cluster.Nodes()[len(r.Cluster.Founders()):]}
			return o.run(ctx, d)
		},
		Expect: check.Expect{Applied: atLeast(10, history.Append, history.Increment, history.Put, history.Grant), Kills: 3},
	}
}

func (o *operator) run(ctx context.Context, d time.Duration) error {
	if err := o.makeHistory(ctx); err != nil {
		return fmt.Errorf("%s: %w", o.profile.origin, err)
	}
	outage, blackout := o.episode("outage", o.outage), o.episode("blackout", blackout)
	burst := o.episode("large-responses", largeResponses)
	for until := time.Now().Add(d); o.ShouldContinue(until) && ctx.Err() == nil; {
		if err := pick(o.Random, outage, outage, outage, outage, outage, blackout, burst).For(ctx, o.Env, 0); err != nil {
			return err
		}
	}
	// End with a power cut, which exposes any data that a fault left only in the page cache.
	return blackout.Inject(ctx, o.Env, o.Members())
}

// episode wraps the given function as one step of the schedule. The step begins and ends with a
// healthy cluster.
func (o *operator) episode(name string, do func(context.Context, *fault.Env) error) fault.Fault {
	return fault.Forever(fault.Fault{
		Name: name, Stops: true,
		Choose: func(context.Context, *fault.Env) ([]*cluster.Node, error) { return o.Members(), nil },
		Inject: func(ctx context.Context, e *fault.Env, _ []*cluster.Node) error {
			if err := do(ctx, e); err != nil {
				return err
			}
			return o.serve(ctx)
		},
		// The wrapped function confirms its own faults.
		Confirm: func(context.Context, *fault.Env, []*cluster.Node) error { return nil },
	})
}

// outage runs a random outage and then replaces the members that lost their disks.
func (o *operator) outage(ctx context.Context, e *fault.Env) error {
	if o.backup == "" {
		if err := o.takeBackup(ctx); err != nil {
			return err
		}
	}
	members := o.Members()
	reinstall := func(ctx context.Context, e *fault.Env, n *cluster.Node) error {
		switch e.Random.IntN(4) {
		case 0:
			return o.restoreNode(ctx, n, members)
		case 1:
			n.SetJoins()
		}
		return nil // Unless SetJoins was called, the node starts with its previous flags.
	}
	wiped, err := fault.Outage{Spares: len(o.spares), Reinstall: reinstall}.Run(ctx, e)
	if err != nil {
		return err
	}
	return o.replaceMembers(ctx, wiped...)
}

// blackout cuts the power of all members at once.
func blackout(ctx context.Context, e *fault.Env) error {
	cut := fault.PowerCut(nil)
	return errors.Join(cut.Inject(ctx, e, e.Members()), cut.Heal(ctx, e, e.Members()))
}

func largeResponses(ctx context.Context, e *fault.Env) error {
	requests := pick(e.Random, 30, 200, 1000)
	succeeded, err := fault.Burst(ctx, e, requests)
	e.Recorder.Event(history.Event{Type: history.Note, Text: fmt.Sprintf("%d of %d large responses", succeeded, requests)})
	return err
}
