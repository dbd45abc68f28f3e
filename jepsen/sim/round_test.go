package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/report"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	faultsPerRound = 5
	// snapshotPause limits the pause between a node's snapshots during the faults.
	snapshotPause = time.Second
	// recoveryLimit is how soon every kind of operation must work again after the faults.
	recoveryLimit = 15 * time.Second
)

// round is one run of a seed: several faults, which test safety, and one episode, which tests progress.
type round struct {
	*world
	mix
	random   *rand.Rand // used only by the test's goroutine
	recorder *workload.Recorder
	basis    check.Basis
	admin    *client.Client
}

func newRound(w *world, m mix) *round {
	r := &round{world: w, mix: m, random: rand.New(rand.NewPCG(m.seed, 80)), recorder: workload.NewRecorder()}
	r.basis.Expect.Applied = map[history.Kind]int{history.Append: 10, history.List: 5, history.Increment: 5}
	return r
}

func (r *round) run() {
	r.t.Logf("%+v", r.mix)
	defer r.judge() // A round that ends early has a history too.
	go r.observe()
	go r.watchSnapshotIndexes()
	r.setUpAccess()
	finish := r.startTraffic()
	time.Sleep(500 * time.Millisecond)
	e := episodes[r.seed%uint64(len(episodes))] // Consecutive seeds cover them all.
	if oneOf(r.random, true, false) {
		r.play(e)
		r.injectFaults()
	} else {
		r.injectFaults()
		r.play(e)
	}
	r.awaitReady()
	r.checkRoles()
	finish()
	r.await("all nodes to reach one index", r.recordDigests)
	r.checkMembership()
}

// injectFaults returns once the cluster and its clients have recovered from them.
func (r *round) injectFaults() {
	injecting, stop := context.WithCancel(r.t.Context())
	r.slowDisks(injecting)
	if r.compacts {
		r.snapshotOften(injecting)
	}
	var replacement sync.WaitGroup
	if r.replaces {
		replacement.Go(r.prepareReplacement())
	}
	for range faultsPerRound {
		time.Sleep(200*time.Millisecond + upTo(r.random, time.Second))
		r.inject(oneOf(r.random, faults...))
	}
	stop()
	r.repair()
	r.basis.Windows = append(r.basis.Windows,
		check.Window{Name: "repaired", From: r.recorder.Now(), Recovery: recoveryLimit})
	replacement.Wait()
	r.awaitReady()
	r.await("all nodes to reach one index", r.recordDigests)
	r.checkMembership()
	time.Sleep(3 * time.Second)
}

// snapshotOften makes each node take snapshots until ctx is done, as an operator could.
func (r *round) snapshotOften(ctx context.Context) {
	for i := range r.slots {
		go func() {
			for ; ctx.Err() == nil; workload.Sleep(ctx, rand.N(snapshotPause)) {
				if p := r.slots[i].Load().process.Load(); p != nil {
					_, _ = p.node.Service().Admin(r.clientLog).Snapshot(ctx, nil) // A fault may prevent it.
				}
			}
		}()
	}
}

// observe records the leaders, and the snapshots that nodes restore.
func (r *round) observe() {
	terms, restores := map[string]uint64{}, map[*process]uint64{}
	for range time.Tick(500 * time.Millisecond) {
		for _, m := range r.members() {
			p, s := m.process.Load(), m.status()
			if s.GetRole() == "leader" && terms[m.id] != s.GetTerm() {
				terms[m.id] = s.GetTerm()
				r.recorder.Event(history.Event{Type: history.Leader, Node: m.id, Term: s.GetTerm()})
			}
			for ; p != nil && restores[p] < p.node.Service().Stats().Restores; restores[p]++ {
				r.recorder.Event(history.Event{Type: history.Restored, Node: m.id})
			}
		}
	}
}

// recordDigests reports whether all nodes are at the same index.
func (r *round) recordDigests() bool {
	indexes := map[uint64]bool{}
	for _, m := range r.members() {
		s := m.status()
		indexes[s.GetAppliedIndex()] = true
		r.recorder.Event(history.Event{Type: history.Digest, Node: m.id, Index: s.GetAppliedIndex(), Digest: s.GetDigest()})
	}
	return len(indexes) == 1
}

// judge runs the checkers. An undecided verdict fails the test too.
func (r *round) judge() {
	ops, events := r.recorder.History()
	r.basis.ProcessFailures = r.violationsSoFar()
	verdicts := check.All(ops, events, r.basis)
	for _, v := range verdicts {
		if len(v.Violations) > 0 {
			r.t.Errorf("violation in seed %d: %s: %v", r.seed, v.Checker, v.Violations[0])
		} else if v.Result != history.Pass {
			r.t.Errorf("undecided: %s: %s", v.Checker, v.Text)
		}
	}
	seconds := time.Duration(r.recorder.Now()).Seconds()
	r.t.Logf("%d operations in %.0f virtual seconds", len(ops), seconds)
	writeActivity(r.world, ops, events)
	if !r.t.Failed() && os.Getenv(keepVariable) == "" {
		return
	}
	run := &report.Run{Name: r.t.Name(), Scenario: "simulation", About: fmt.Sprintf("%+v", r.mix), Seed: r.seed,
		Started: r.recorder.Time(0), Seconds: seconds, Command: rerunCommand(r.seed),
		Verdicts: verdicts, Basis: r.basis, Operations: ops, Events: events}
	for i := range r.created {
		run.Nodes = append(run.Nodes, peer(i+1).ID)
	}
	require.NoError(r.t, report.Write(filepath.Join(r.dir, resultsDir), run))
}
