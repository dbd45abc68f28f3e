package sim

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/pprof"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/node"
)

const (
	// childVariable marks the process that runs a simulation, and names its directory.
	childVariable = "KVONCE_SIM_CHILD"
	// keepVariable, if set, saves the results of passing tests too, with a CPU profile.
	keepVariable = "KVONCE_SIM_KEEP"
	// resultsDir is the part of a simulation's directory that is saved after a failure.
	resultsDir = "results"
	// passedLine shows that the child process reached the end of its test.
	passedLine = "the simulation passed"

	// virtualLimit ends a test that waits for something that never happens.
	virtualLimit = 15 * time.Minute
	// stallLimit is how much real time may pass while virtual time stands still.
	stallLimit, stallPoll = 2 * time.Minute, 10 * time.Millisecond
)

// simulate runs a test against three ready nodes. The test must report through w.t.
//
// It runs in a child process, because Raft leaks goroutines and synctest would wait for them. The
// child executes the calling test from its beginning, so call simulate once per test or subtest.
// simulate returns the directory of the results, which lasts until that test ends.
func simulate(t *testing.T, test func(*world), configure ...func(*node.Config)) string {
	t.Helper()
	return simulateVoters(t, usualVoters, test, configure...)
}

// simulateVoters is like simulate, for a cluster of any size.
func simulateVoters(t *testing.T, voters int, test func(*world), configure ...func(*node.Config)) string {
	t.Helper()
	if dir := os.Getenv(childVariable); dir != "" {
		runAndExit(t, dir, func(t *testing.T) { test(newWorld(t, dir, voters, configure)) })
	}
	dir, err := os.MkdirTemp(tmpfs(), "kvonce-sim-")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	results := filepath.Join(dir, resultsDir)
	require.NoError(t, os.Mkdir(results, 0o700))
	output, err := child(t, dir).CombinedOutput()
	t.Logf("%s", regexp.MustCompile(`(?m)^=== .*\n`).ReplaceAll(output, nil))
	if err != nil || !strings.Contains(string(output), passedLine) {
		t.Errorf("the simulation failed: %v", err)
	}
	if t.Failed() || os.Getenv(keepVariable) != "" {
		save(t, results)
	}
	return results
}

// child returns the command that runs only the given test.
func child(t *testing.T, dir string) *exec.Cmd {
	binary, err := os.Executable()
	require.NoError(t, err)
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	cmd := exec.CommandContext(t.Context(), binary, "-test.v", "-test.run", pattern)
	// Few goroutines can run at one virtual instant, so more threads would mostly spin.
	cmd.Env = append([]string{"GOMAXPROCS=1", "GOGC=400", childVariable + "=" + dir}, os.Environ()...)
	return cmd
}

func save(t *testing.T, results string) {
	saved, err := os.MkdirTemp("", "kvonce-sim-results-")
	require.NoError(t, err)
	require.NoError(t, os.CopyFS(saved, os.DirFS(results)))
	t.Log("the logs, and any history, are saved in", saved)
}

// runAndExit runs a test on virtual time, and ends the process with its result.
func runAndExit(t *testing.T, dir string, test func(*testing.T)) {
	var ticks atomic.Int64
	go watchForStall(&ticks, createResult(t, dir, "stalled-goroutines.txt"))
	if os.Getenv(keepVariable) != "" {
		require.NoError(t, pprof.StartCPUProfile(createResult(t, dir, "cpu.pprof")))
	}
	passed := make(chan bool)
	go func() { exit(<-passed) }() // The profiler cannot be stopped from inside the bubble.
	synctest.Test(t, func(t *testing.T) {
		defer func() {
			if v := recover(); v != nil {
				panic(v)
			}
			passed <- !t.Failed() && !t.Skipped()
			<-passed // Waiting on a channel from outside the bubble stops virtual time.
		}()
		go countTicks(&ticks)
		test(t)
	})
}

func exit(passed bool) {
	pprof.StopCPUProfile()
	if !passed {
		os.Exit(1)
	}
	fmt.Println(passedLine)
	os.Exit(0)
}

func createResult(t *testing.T, dir, name string) *os.File {
	f, err := os.OpenFile(filepath.Join(dir, resultsDir, name), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	require.NoError(t, err)
	return f
}

// countTicks shows the progress of virtual time to watchForStall.
func countTicks(ticks *atomic.Int64) {
	for began := time.Now(); time.Since(began) < virtualLimit; time.Sleep(10 * time.Millisecond) {
		ticks.Add(1)
	}
	fmt.Println("the test did not end within", virtualLimit, "of virtual time")
	os.Exit(1)
}

// watchForStall ends the process if virtual time stops. It counts its own wake-ups instead of
// reading the clock, so that a process that was suspended or starved is not taken for a stalled one.
func watchForStall(ticks *atomic.Int64, stacks *os.File) {
	for idle := time.Duration(0); idle < stallLimit; idle += stallPoll {
		if time.Sleep(stallPoll); ticks.Swap(0) > 0 {
			idle = 0
		}
	}
	fmt.Println("virtual time has stopped: a goroutine spins, or waits for a mutex whose holder sleeps")
	_ = pprof.Lookup("goroutine").WriteTo(stacks, 2) // The test fails in any case.
	os.Exit(1)
}
