//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// AccidentsName is the name of the scenarios that the Accidents function returns.
	AccidentsName = "accidents"
	// No action begins while a probe has been failing for longer than stuckAfter.
	stuckAfter = 10 * time.Second
	// patience is how long the round waits for failing probes. The checkers need less.
	patience = 45 * time.Second
	// reclaimTimeout limits the wait for the nodes to free memory and disk space.
	reclaimTimeout = 2 * time.Minute
)

// scaledSettings are low enough that a round reaches the limits within seconds.
var scaledSettings = map[string]uint64{
	"removals_per_entry": 1, "max_clients": 100, "key_space_bytes": 64 << 20,
	"inbox_records": 1_000_000, "inbox_bytes": 1 << 30, "inbox_consumer_bytes": 256 << 20, "inbox_memory_bytes": 4 << 20,
}

// Accidents returns one round of a soak test, in which tenants share a cluster with authentication
// while ordinary actions and accidents overlap at random. It checks liveness and resource use.
func Accidents(d time.Duration, nodes int) *Scenario {
	// The longer timeouts keep the greedy tenant's CPU use from causing elections and exits.
	flags := append(raftTimeoutFlags(time.Second), "--disk-stall-timeout=2m")
	for name, value := range scaledSettings {
		flags = append(flags, fmt.Sprintf("--setting=%s=%d", name, value))
	}
	var names []string
	for _, a := range actions {
		names = append(names, a.name)
	}
	return &Scenario{
		Name:  AccidentsName,
		About: "tenants with locks, journals and consumers, under overlapping operator actions and accidents",
		// The Go client sends a token without TLS only to a loopback address.
		Nodes: nodes, Backend: cluster.Loopback, Accidents: true,
		Flags: flags, MemoryMiB: 1024, ArchiveRecords: []int{100, 200, 50},
		Workloads: countersOnly, Workers: 1, Rate: 10, NoBackground: true,
		Steps:  func(ctx context.Context, r *Run) error { return runAccidents(ctx, r, d) },
		Expect: check.Expect{Applied: atLeast(100, history.Increment), Archived: nodes, Faults: names},
	}
}

func runAccidents(ctx context.Context, r *Run, d time.Duration) error {
	t := &tenants{Run: r}
	defer t.close()
	if err := t.start(ctx); err != nil {
		return err
	}
	t.awaitProbes(ctx, 0)
	if err := t.deal(ctx, d); err != nil {
		return err
	}
	if t.violated() {
		return t.finish(ctx)
	}
	if err := t.conclude(ctx); err != nil {
		return err
	}
	t.awaitFootprints(ctx)
	return t.finish(ctx)
}

// deal starts one action after another for the given time, without waiting for earlier ones to end.
// It draws them like cards from a shuffled deck, and always finishes the first deck.
func (t *tenants) deal(ctx context.Context, d time.Duration) (err error) {
	running := map[string]func() error{}
	var deck []int
	for i, until := 0, time.Now().Add(d); (i < len(actions) || t.ShouldContinue(until)) && ctx.Err() == nil; i++ {
		if len(deck) == 0 {
			deck = t.Random.Perm(len(actions))
		}
		a := actions[deck[0]]
		deck = deck[1:]
		if wait := running[a.group()]; (wait != nil && wait() != nil) || !t.awaitProbes(ctx, stuckAfter) {
			break
		}
		workload.Sleep(ctx, between(t.Random, 500*time.Millisecond, 2500*time.Millisecond))
		running[a.group()] = a.fault(t).Overlap(ctx, t.Env, between(t.Random, a.longest/3, a.longest))
	}
	for _, wait := range running {
		err = errors.Join(err, wait())
	}
	return errors.Join(err, t.checkRunning())
}

func between(random *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(random.Int64N(int64(most-least)+1))
}

// checkRunning returns an error if a node has exited. No action gives a node a reason to.
func (t *tenants) checkRunning() error {
	for _, n := range t.Members() {
		if exit, ended := n.Exit(); ended {
			return &fault.Misbehaviour{Text: fmt.Sprintf("%s exited unexpectedly: %s", n.ID(), exit.Text)}
		}
	}
	return nil
}

// violated reports whether the history so far has a violation, which makes the rest of the round
// unnecessary.
func (t *tenants) violated() bool {
	ops, events := t.Recorder.History()
	return history.Worst(check.Accidents(ops, events, excusedActions)) == history.Fail
}

func (t *tenants) failingSince(at int64) bool {
	return slices.ContainsFunc(t.probes, func(p *workload.Probe) bool { return p.LastSuccess() < at })
}

// awaitProbes waits until every probe has succeeded since d before the call, and reports whether
// that happened in time.
func (t *tenants) awaitProbes(ctx context.Context, d time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for since := t.Recorder.Now() - int64(d); t.failingSince(since) && ctx.Err() == nil; {
		workload.Sleep(ctx, pollInterval)
	}
	return ctx.Err() == nil
}

// conclude runs the actions that end every round, so that each checker has something to check. They
// are not steps of the schedule, and so are never skipped.
func (t *tenants) conclude(ctx context.Context) error {
	e := *t.Env
	e.Again, e.Schedule, e.Random = nil, nil, rand.New(rand.NewPCG(t.Seed, 13))
	// The remaining imports expire during the outage, at the default rate.
	err := t.set(ctx, "removals_per_entry", 1000)
	if t.hasImports() {
		err = errors.Join(err, changeRetention.fault(t).For(ctx, &e, 0))
	}
	// Only a forced release shows whether the last holders can still notice one.
	if err := errors.Join(err, forceReleases.fault(t).For(ctx, &e, 0)); err != nil {
		return err
	}
	// Consecutive seeds cover all causes of an outage.
	causes := []action{lowerQuota, fillAllDisks, pauseConsumers, loseQuorum}
	err = causes[t.Seed%uint64(len(causes))].fault(t).For(ctx, &e, check.LongOutage+2*time.Second)
	t.awaitProbes(ctx, 0)
	return err
}
