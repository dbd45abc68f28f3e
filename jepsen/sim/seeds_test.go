package sim

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// seedsVariable selects one seed, such as "7", or a range, such as "1-300".
	seedsVariable = "KVONCE_SIM_SEEDS"

	commitSeeds, fullSeeds = 20, 300

	activityFile = "activity.json"
)

// TestSeeds runs one process per seed, and one per CPU at a time. It does not use t.Parallel,
// because -failfast could then not stop it.
func TestSeeds(t *testing.T) {
	var total activity
	var running sync.WaitGroup
	cpus := make(chan struct{}, runtime.GOMAXPROCS(0))
	for seed, last := selectedSeeds(t); seed <= last; seed++ {
		cpus <- struct{}{}
		running.Go(func() {
			defer func() { <-cpus }()
			t.Run(fmt.Sprint(seed), func(t *testing.T) { testSeed(t, seed, &total) })
		})
	}
	running.Wait()
	if total.seeds >= commitSeeds {
		total.requireEnough(t)
	}
}

func selectedSeeds(t *testing.T) (first, last uint64) {
	selected := os.Getenv(seedsVariable)
	if selected == "" {
		if slow.Enabled(t) && !slow.Brief() {
			return 1, slow.Size[uint64](commitSeeds, fullSeeds)
		}
		return 1, 1
	}
	from, to, _ := strings.Cut(selected, "-")
	first, err := strconv.ParseUint(from, 10, 32)
	require.NoError(t, err, seedsVariable)
	last, err = strconv.ParseUint(cmp.Or(to, from), 10, 32)
	require.NoError(t, err, seedsVariable)
	require.LessOrEqual(t, first, last, seedsVariable)
	return first, last
}

func testSeed(t *testing.T, seed uint64, total *activity) {
	m := drawMix(seed)
	results := simulateVoters(t, m.voters, func(w *world) { newRound(w, m).run() }, m.tune)
	if t.Failed() {
		t.Fatalf("seed %d failed. Its runs differ, so repeat it:\n%s", seed, rerunCommand(seed))
	}
	total.add(t, results)
}

func rerunCommand(seed uint64) string {
	return fmt.Sprintf("%s=%d go test ./jepsen/sim -run TestSeeds -count 20 -failfast", seedsVariable, seed)
}

// activity is the part of one or more histories that shows whether the faults had an effect.
type activity struct {
	Replayed []history.Operation
	Events   []history.Event

	mu    sync.Mutex
	seeds int
}

func writeActivity(w *world, ops []history.Operation, events []history.Event) {
	a := &activity{Events: events}
	for _, op := range ops {
		if op.Replayed { // A copier's replays, which need no fault, are recorded only in its attempts.
			a.Replayed = append(a.Replayed, op)
		}
	}
	require.NoError(w.t, json.NewEncoder(createResult(w.t, w.dir, activityFile)).Encode(a))
}

func (a *activity) add(t *testing.T, results string) {
	text, err := os.ReadFile(filepath.Join(results, activityFile))
	require.NoError(t, err)
	var one activity
	require.NoError(t, json.Unmarshal(text, &one))
	a.mu.Lock()
	defer a.mu.Unlock()
	a.seeds++
	a.Replayed = append(a.Replayed, one.Replayed...)
	for _, e := range one.Events {
		e.Term += uint64(a.seeds) << 32 // Each cluster has its own terms.
		a.Events = append(a.Events, e)
	}
}

// requireEnough checks the activity that a single seed may lack by chance.
func (a *activity) requireEnough(t *testing.T) {
	// Each cluster's first election counts as one of its leader changes.
	expect := check.Expect{LeaderChanges: 2 * a.seeds, Replayed: a.seeds, Restores: a.seeds / 4, Kills: a.seeds / 2}
	expect.Faults = []string{failedTransfer}
	for _, e := range episodes {
		expect.Faults = append(expect.Faults, e.name)
	}
	verdict := check.Vacuous(a.Replayed, a.Events, expect)
	require.Equal(t, history.Pass, verdict.Result, verdict.Text)
	t.Logf("the activity of %d seeds: %s", a.seeds, verdict.Text)
}
