//go:build linux

package main

import (
	"context"
	"debug/buildinfo"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/planted"
	"github.com/kvonce/kvonce/jepsen/report"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

// drawTimeout limits the linearizability search for a register visualization.
const drawTimeout = 10 * time.Second

// raceTags replaces the build tags when the race detector is on. The detector requires cgo, with
// which Pebble would otherwise use a C library that released binaries do not contain.
const raceTags = "faults,pebblegozstd"

// runner runs scenarios sequentially and collects their results.
type runner struct {
	o          *options
	dir        string
	flags      []string // go build flags
	binary     string
	raceBinary string       // built with the race detector on first use
	schedule   []fault.Step // the faults to replay; nil to generate new ones
	results    []history.Result
	runs       []report.Summary
	stats      soakStats
}

// soakStats holds the totals of a soak run.
type soakStats struct {
	rounds, operations, replayed int
	exits, leaderExits           int // process exits caused by any fault
	faults                       map[string]int
	longestGap                   time.Duration
}

func (o *options) runner(ctx context.Context) (*runner, error) {
	dir, err := o.resultsDir()
	if err != nil {
		return nil, err
	}
	r := &runner{o: o, dir: dir, stats: soakStats{faults: map[string]int{}}}
	if o.planted != "" {
		overlay, err := planted.Overlay(o.planted, dir)
		if err != nil {
			return nil, err
		}
		r.flags = []string{overlay}
		if err := o.plantInHarness(ctx, overlay); err != nil {
			return nil, err
		}
	}
	r.binary, err = build(ctx, filepath.Join(dir, "kvnode"), r.flags...)
	fmt.Printf("seed %d, results in %s\n", o.seed, dir)
	return r, err
}

// runOne runs a scenario once, saves its report and prints the result.
func (r *runner) runOne(ctx context.Context, s *scenario.Scenario, seed uint64) (history.Result, error) {
	name := r.unusedDirName(fmt.Sprintf("%s-seed%d", s.Name, seed))
	dir := filepath.Join(r.dir, name)
	binary, err := r.binaryFor(ctx, s)
	if err != nil {
		return "", err
	}
	result, err := s.Start(ctx, scenario.Options{Binary: binary, Dir: dir, Seed: seed, Payments: r.o.payments, Again: r.schedule})
	if errors.Is(err, scenario.ErrMissing) {
		fmt.Printf("%-18s skipped: %v\n", s.Name, err)
		r.results = append(r.results, history.Skipped)
		r.runs = append(r.runs, report.Summary{Name: name, Scenario: s.Name, Result: history.Skipped, Reason: err.Error()})
		return history.Skipped, nil
	} else if ctx.Err() != nil {
		return "", errors.Join(err, removeNodeData(dir))
	} else if err != nil {
		return "", fmt.Errorf("%s (seed %d, %s): %w", s.Name, seed, dir, err)
	}
	run := r.report(s, name, seed, result)
	worst := history.Worst(run.Verdicts)
	r.results, r.runs = append(r.results, worst), append(r.runs, run.Summary(name))
	r.stats.add(result)
	fmt.Printf("%-18s %-8s %5.1f s  %6d operations  seed %d\n", s.Name, worst, result.Seconds, len(result.Operations), seed)
	if worst != history.Pass {
		printVerdicts(result.Verdicts)
		fmt.Println("to reproduce:", run.Command)
	} else if s.Steady {
		printVerdicts(result.Verdicts) // Print the verdicts even after a pass, because they contain the measurements.
	} else if s.Summary {
		fmt.Print(summaryOfPass(check.Count(result.Operations, result.Events)))
	}
	err = errors.Join(visualizeFailure(dir, run), report.Write(dir, run))
	if worst == history.Pass {
		err = errors.Join(err, removeNodeData(dir))
	}
	return worst, err
}

// maxRoundAttempts limits how many times a soak round is run while its result is undecided.
const maxRoundAttempts = 3

// round runs one soak round, and retries it while its result is undecided. If a fault could not be
// confirmed on a busy machine, the attempt reveals nothing about the cluster and should not
// invalidate the other rounds. Only the last attempt counts, so a round passes only if an attempt
// passed. An attempt that finds a violation is never retried.
func (r *runner) round(try func() (history.Result, error)) (history.Result, error) {
	for n := 1; ; n++ {
		result, err := try()
		if result != history.Undecided {
			return result, err
		}
		last := &r.runs[len(r.runs)-1]
		fmt.Printf("%s: attempt %d of %d was inconclusive: %s\n", last.Name, n, maxRoundAttempts, last.Reason)
		if err != nil || n == maxRoundAttempts {
			return result, err
		}
		last.Repeated = true
		r.results = r.results[:len(r.results)-1]
	}
}

// unusedDirName returns the given name, with a numeric suffix if a directory of that name already
// exists.
func (r *runner) unusedDirName(name string) string {
	free := name
	for i := 2; ; i++ {
		if _, err := os.Stat(filepath.Join(r.dir, free)); os.IsNotExist(err) {
			return free
		}
		free = fmt.Sprintf("%s-%d", name, i)
	}
}

// binaryFor returns the kvnode binary for a scenario, with the race detector if the scenario
// requires it.
func (r *runner) binaryFor(ctx context.Context, s *scenario.Scenario) (string, error) {
	if !s.Race {
		return r.binary, nil
	}
	var err error
	if r.raceBinary == "" {
		r.raceBinary, err = build(ctx, r.binary+"-race", append(r.flags, "-race", "-tags", raceTags)...)
	}
	return r.raceBinary, err
}

// report builds the report of a run.
func (r *runner) report(s *scenario.Scenario, name string, seed uint64, result *scenario.Result) *report.Run {
	run := &report.Run{Name: name, Scenario: s.Name, About: s.About, Seed: seed, Backend: string(result.Backend), Started: result.Started, Seconds: result.Seconds,
		Planted: r.o.planted, Payments: r.o.payments, Command: "go run ./jepsen/cmd/jepsen replay " + filepath.Join(r.dir, name), Machine: machine(),
		Verdicts: result.Verdicts, Basis: result.Basis, Operations: result.Operations, Events: result.Events}
	for i := range max(s.Nodes, 3) {
		run.Nodes = append(run.Nodes, fmt.Sprint("n", i+1))
	}
	info, err := buildinfo.ReadFile(r.binary)
	if err != nil {
		return run // leave the commit empty
	}
	for _, setting := range info.Settings {
		if setting.Key == "vcs.revision" {
			run.Commit = setting.Value
		}
	}
	return run
}

// visualizeFailure writes a visualization of the first register that failed the check, if any.
func visualizeFailure(dir string, run *report.Run) error {
	for _, v := range run.Verdicts {
		if v.Checker != "register" || len(v.Violations) == 0 {
			continue
		}
		run.Picture = "register.html"
		f, err := os.Create(filepath.Join(dir, run.Picture))
		if err != nil {
			return err
		}
		return errors.Join(check.VisualizeRegister(run.Operations, v.Violations[0].Key, drawTimeout, f), f.Close())
	}
	return nil
}

func machine() string {
	return fmt.Sprintf("%s/%s, %d CPUs, %s", runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), runtime.Version())
}

// removeNodeData deletes the nodes' data and logs after a run that needs no investigation. It keeps
// the history.
func removeNodeData(dir string) error {
	data, err := filepath.Glob(filepath.Join(dir, "n[0-9]*"))
	for _, d := range append(data, filepath.Join(dir, "data")) {
		err = errors.Join(err, os.RemoveAll(d))
	}
	return err
}

// summaryOfPass describes a run that all checkers have passed, which is the evidence for its last line.
func summaryOfPass(a check.Activity) string {
	return fmt.Sprintf("  %d leader kills, %d acknowledged writes, %d replayed responses\n"+
		"  no acknowledged write was lost or repeated\n", a.LeaderExits, a.Acknowledged, a.Replayed)
}

// printVerdicts prints each verdict and up to 10 of its violations.
func printVerdicts(verdicts []history.CheckerReport) {
	for _, v := range verdicts {
		fmt.Printf("  %-14s %-8s %s\n", v.Checker, v.Result, v.Text)
		for i, x := range v.Violations {
			if i == 10 {
				fmt.Printf("    and %d more\n", len(v.Violations)-10)
				break
			}
			fmt.Println("   ", x, x.Operations)
		}
	}
}

func (r *runner) worst() history.Result { return history.WorstOf(r.results...) }

// finish writes the overview page and removes the binaries.
func (r *runner) finish() error {
	fmt.Println("report:", filepath.Join(r.dir, "index.html"))
	err := errors.Join(report.WriteIndex(r.dir, r.runs), os.Remove(r.binary))
	if r.raceBinary != "" {
		err = errors.Join(err, os.Remove(r.raceBinary))
	}
	if r.o.planted != "" {
		err = errors.Join(err, os.RemoveAll(filepath.Join(r.dir, r.o.planted)))
	}
	return err
}

// add adds one run to the totals. In these totals, the longest gap means the longest time without
// an acknowledged write.
func (c *soakStats) add(r *scenario.Result) {
	c.rounds++
	c.operations += len(r.Operations)
	activity := check.Count(r.Operations, r.Events)
	c.replayed += activity.Replayed
	c.exits += activity.Exits
	c.leaderExits += activity.LeaderExits
	var ends []int64
	for _, op := range r.Operations {
		if op.Kind.Writes() && op.Outcome == history.Applied {
			ends = append(ends, op.End)
		}
	}
	slices.Sort(ends)
	for i := 1; i < len(ends); i++ {
		c.longestGap = max(c.longestGap, time.Duration(ends[i]-ends[i-1]))
	}
	for _, e := range r.Events {
		if e.Type == history.FaultConfirmed {
			c.faults[e.Fault]++
		}
	}
}

func (r *runner) printTotals() {
	names := make([]string, 0, len(r.stats.faults))
	for name, n := range r.stats.faults {
		names = append(names, fmt.Sprintf("%s %d", name, n))
	}
	slices.Sort(names)
	fmt.Printf("%d rounds, %d operations, %d responses replayed, %d process exits (%d leaders), "+
		"longest gap between acknowledged writes %v\nfaults: %s\n",
		r.stats.rounds, r.stats.operations, r.stats.replayed, r.stats.exits, r.stats.leaderExits, r.stats.longestGap.Round(time.Millisecond), strings.Join(names, ", "))
}
