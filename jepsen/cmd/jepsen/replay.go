//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/report"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

// loadSavedRun loads the run saved in the directory args[0]. It returns the run's scenario, and a
// runner that uses the same options and injects the same faults.
func (o *options) loadSavedRun(ctx context.Context, args []string) (*scenario.Scenario, *runner, error) {
	if len(args) != 1 {
		return nil, nil, errors.New("expected one argument: the results directory of a run")
	}
	saved, err := report.Read(args[0])
	if err != nil {
		return nil, nil, err
	}
	s := scenario.Named(saved.Scenario)
	if saved.Scenario == scenario.SequencesName {
		s = scenario.Sequences(o.round, o.nodes, cluster.Auto, saved.Seed)
	}
	if s == nil {
		return nil, nil, fmt.Errorf("unknown scenario %q; see jepsen list", saved.Scenario)
	}
	s.Nodes, s.Backend = len(saved.Nodes), cluster.Backend(saved.Backend)
	steps, err := readSchedule(args[0])
	if err != nil {
		return nil, nil, err
	}
	o.seed, o.planted, o.payments = saved.Seed, saved.Planted, saved.Payments
	r, err := o.runner(ctx)
	if err == nil {
		r.schedule = steps
	}
	return s, r, err
}

// readSchedule reads the fault schedule of a saved run. On success the slice is never nil, even if
// it is empty.
func readSchedule(dir string) ([]fault.Step, error) {
	f, err := os.Open(filepath.Join(dir, "schedule.jsonl"))
	if err != nil {
		return nil, err
	}
	steps, err := history.Read[fault.Step](f)
	return append([]fault.Step{}, steps...), errors.Join(err, f.Close())
}

// replay repeats a saved run.
func replay(ctx context.Context, o *options, args []string) (history.Result, error) {
	s, r, err := o.loadSavedRun(ctx, args)
	if err != nil {
		return "", err
	}
	for i := 0; i < o.times && err == nil; i++ {
		_, err = r.runOne(ctx, s, o.seed)
	}
	return r.worst(), errors.Join(err, r.finish())
}

// shrink removes faults from a saved run one at a time, as long as the run still fails within
// o.times attempts, and prints the remaining faults. The scenario's other steps are kept. If the
// run does not fail even with all faults, there is nothing to shrink and the result is undecided.
func shrink(ctx context.Context, o *options, args []string) (history.Result, error) {
	s, r, err := o.loadSavedRun(ctx, args)
	if err != nil {
		return "", err
	}
	all := r.schedule
	failed, err := r.fails(ctx, s, all)
	if err == nil && !failed {
		fmt.Printf("no violation in %d runs with all %d faults; nothing to shrink\n", o.times, len(all))
		return history.Undecided, r.finish()
	}
	steps := all
	for i := len(steps) - 1; i >= 0 && err == nil; i-- {
		fewer := slices.Delete(slices.Clone(steps), i, i+1)
		if failed, err = r.fails(ctx, s, fewer); failed {
			steps = fewer
		}
	}
	fmt.Printf("%d of %d faults remain:\n", len(steps), len(all))
	for _, step := range steps {
		err = errors.Join(err, json.NewEncoder(os.Stdout).Encode(step))
	}
	return history.Pass, errors.Join(err, r.finish())
}

// fails runs the scenario up to r.o.times times with exactly the given faults, and reports whether
// any run finds a violation.
func (r *runner) fails(ctx context.Context, s *scenario.Scenario, steps []fault.Step) (bool, error) {
	r.schedule = steps
	for range r.o.times {
		result, err := r.runOne(ctx, s, r.o.seed)
		if err != nil || result == history.Fail {
			return err == nil, err
		}
	}
	return false, nil
}
