//go:build linux

package jepsen_test

import (
	"errors"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/payment"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

func TestMain(m *testing.M) {
	payment.Main()
	os.Exit(clustertest.Main(m, cluster.CloseAll))
}

// maxAttempts limits how many times a scenario is run while its result is undecided. An undecided
// run does not count as a pass.
const maxAttempts = 3

// TestScenarios runs the selected scenarios. They spend most of their time waiting, so they run in
// parallel, one per CPU. If this machine cannot run a scenario, the test skips it and logs the
// reason. The seeds are fixed, so the faults are the same each time; soak runs use other seeds.
func TestScenarios(t *testing.T) {
	slow.Test(t)
	binaries := map[string]string{}
	for _, s := range selection() {
		binaries[s.Name] = compile(t, s)
	}
	clustertest.Exclusive(t)
	// A run is usually undecided because a busy machine completed too few operations, so no other
	// scenario runs during a retry.
	var machine sync.RWMutex
	for _, s := range selection() {
		binary := binaries[s.Name]
		t.Run(s.Name, func(t *testing.T) {
			if !s.Race && !isExtended(s) { // Those need the whole machine, and would starve the others.
				t.Parallel()
			}
			verdicts := run(t, s, binary, 1, machine.RLocker())
			for seed := uint64(2); seed <= maxAttempts && history.Worst(verdicts) == history.Undecided; seed++ {
				verdicts = run(t, s, binary, seed, &machine)
			}
			if history.Worst(verdicts) != history.Pass {
				t.Fatalf("%+v", slices.DeleteFunc(verdicts, func(v history.CheckerReport) bool { return v.Result == history.Pass }))
			}
		})
	}
}

// compile returns the binary for a scenario, and fills the build cache for its release. Otherwise
// the compilers would starve the scenarios that run at the same time.
func compile(t *testing.T, s *scenario.Scenario) string {
	if s.Release != "" {
		_, err := released.Build(t.Context(), s.Release, t.TempDir(), "-tags", "faults")
		if !errors.Is(err, released.ErrNoHistory) { // the scenario reports this as a skip
			require.NoError(t, err)
		}
	}
	if s.Race { // The flags are those of CI's race step, so the two share their compiled packages.
		return clustertest.Build(t, "-race", "-tags", "faults,pebblegozstd")
	}
	return clustertest.Build(t, "-tags", "faults")
}

// run runs a scenario once while it holds the lock, and logs the verdicts of the checkers.
func run(t *testing.T, s *scenario.Scenario, binary string, seed uint64, lock sync.Locker) []history.CheckerReport {
	t.Helper()
	lock.Lock()
	defer lock.Unlock()
	r, err := s.Start(t.Context(), scenario.Options{Binary: binary, Dir: clustertest.TempDir(t), Seed: seed})
	if errors.Is(err, scenario.ErrMissing) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Logf("%.1f s; again: go run ./jepsen/cmd/jepsen run %s --seed %d", r.Seconds, s.Name, seed)
	for _, v := range r.Verdicts {
		t.Logf("%s: %s: %s", v.Checker, v.Result, v.Text)
		for _, x := range v.Violations[:min(len(v.Violations), 5)] {
			t.Logf("%s: %v", v.Checker, x)
		}
	}
	return r.Verdicts
}
