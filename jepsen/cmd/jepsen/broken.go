//go:build linux

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/planted"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

const (
	// maxAttempts limits how many times a scenario is run to catch a planted fault.
	maxAttempts = 3
	// testTimeout is the timeout for the "go test" command. It is longer than every timeout within
	// the tests.
	testTimeout = 5 * time.Minute

	simulationTest, simulationPackage = "TestSeeds", "jepsen/sim"
)

// simulationViolation matches a checker's finding. A stalled or undecided seed has caught nothing.
var simulationViolation = regexp.MustCompile(`violation in (seed .*)`)

// broken checks that the tests catch the named planted faults, or all planted faults if no names
// are given. A fault that is not caught indicates a gap in the tests, and makes the result a
// failure.
func broken(ctx context.Context, o *options, names []string) (history.Result, error) {
	faults, err := planted.Faults(names...)
	if err != nil {
		return "", err
	}
	if o.compile {
		faults = slices.DeleteFunc(faults, (*planted.Fault).InSDK)
		if err := planted.Compile(ctx, faults...); err != nil {
			return "", err
		}
		fmt.Printf("%d planted faults compile\n", len(faults))
		return history.Pass, nil
	}
	work, err := os.MkdirTemp("", "jepsen-planted-")
	if err != nil {
		return "", err
	}
	defer func() { _ = os.RemoveAll(work) }() // leftover files do not affect later runs
	worst := history.Pass
	const row = "%-26s %s\n"
	fmt.Printf(row, "PLANTED FAULT", "CAUGHT BY")
	for _, f := range faults {
		by, err := caughtBy(ctx, o, f, work)
		if err != nil {
			return "", err
		}
		if by == "" {
			worst = history.Fail
			by = "NOT CAUGHT"
		}
		fmt.Printf(row, f.Name, by)
	}
	return worst, nil
}

// caughtBy runs the test or scenario for a planted fault and describes what caught the fault. It
// returns "" if the fault was not caught.
func caughtBy(ctx context.Context, o *options, f *planted.Fault, work string) (string, error) {
	if f.InSDK() {
		test, failure, err := f.SDKTest(ctx, work)
		if err != nil {
			return "", fmt.Errorf("planted fault %s: %w", f.Name, err)
		}
		return caughtByCommand(f, test, failure)
	}
	overlay, err := f.Overlay(work)
	if err != nil {
		return "", err
	}
	if o.simulation {
		f.Test, f.Package = simulationTest, simulationPackage
	}
	if f.Test != "" {
		return caughtByTest(ctx, f, overlay)
	}
	binary, err := build(ctx, filepath.Join(work, f.Name, "kvnode"), overlay)
	if err != nil {
		return "", err
	}
	return caughtByScenario(ctx, o, f, binary)
}

func caughtByScenario(ctx context.Context, o *options, f *planted.Fault, binary string) (string, error) {
	s := scenario.Named(f.Scenario)
	if s == nil {
		return "", fmt.Errorf("planted fault %s: unknown scenario %q; see jepsen list", f.Name, f.Scenario)
	}
	dir, err := o.resultsDir()
	if err != nil {
		return "", err
	}
	for i := range uint64(maxAttempts) {
		result, err := s.Start(ctx, scenario.Options{Binary: binary, Dir: filepath.Join(dir, fmt.Sprintf("%s-%d", f.Name, i)), Seed: o.seed + i})
		if err != nil {
			return "", err
		}
		if by := failedCheckers(result.Verdicts); len(by) > 0 {
			return s.Name + "\n    " + strings.Join(by, "\n    "), nil
		}
	}
	return "", nil
}

// failedCheckers lists the checkers that failed, each with the start of its first violation. That
// shows whether the planted fault failed the run, or something else did, such as a busy machine.
func failedCheckers(verdicts []history.CheckerReport) (by []string) {
	for _, v := range verdicts {
		if v.Result == history.Fail {
			first := v.Violations[0]
			text := strings.ReplaceAll(first.Text, "\n", "; ")
			by = append(by, fmt.Sprintf("%s (%s): %.300s", first.Kind, v.Checker, text))
		}
	}
	return by
}

func caughtByTest(ctx context.Context, f *planted.Fault, overlay string) (string, error) {
	dir, err := f.TestDir()
	if err != nil {
		return "", err
	}
	test := exec.CommandContext(ctx, "go", "test", "-count=1", "-vet=off", "-timeout", testTimeout.String(),
		"-failfast", "-run", "^"+f.Test+"$", overlay)
	test.Dir = dir
	if f.Test == simulationTest && f.Package == simulationPackage {
		return caughtByCommand(f, test, simulationViolation)
	}
	return caughtByCommand(f, test, regexp.MustCompile(regexp.QuoteMeta("--- FAIL: "+f.Test+" (")))
}

// caughtByCommand runs the test that must fail when the fault is planted. A compile error or a
// timeout does not count as catching the fault.
func caughtByCommand(f *planted.Fault, test *exec.Cmd, failure *regexp.Regexp) (string, error) {
	// The test must catch the fault at the size at which it runs on each commit.
	test.Env = append(test.Environ(), slow.Variable+"=1", slow.FullVariable+"=", "KVONCE_SDK_DIR=")
	out, err := test.CombinedOutput()
	switch {
	case simulationViolation.Match(out):
		return fmt.Sprintf("%s: %s\n    %.300s", f.Package, f.Test, simulationViolation.FindSubmatch(out)[1]), nil
	case failure.Match(out):
		return f.Package + ": " + f.Test, nil
	case err != nil:
		return "", fmt.Errorf("planted fault %s: %s did not finish: %w: %s", f.Name, f.Test, err, out)
	}
	return "", nil
}
