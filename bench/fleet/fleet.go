// Package fleet is the command that measures faults and overload with many separate clients.
package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/command"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// Run runs the command with the given arguments.
func Run(ctx context.Context, args []string) error {
	b, err := parse(args)
	if err != nil {
		return err
	}
	return b.Use(ctx, b.run)
}

// benchmark is one run of the command.
type benchmark struct {
	command.Workspace
	cases                    []fleetCase
	rounds                   int
	patience, hold, duration time.Duration
	printTimeline            bool
	logs                     string

	tls *cluster.TLS
}

func parse(args []string) (b *benchmark, err error) {
	b = &benchmark{}
	var override fleetCase
	flags := b.NewFlags("fleet")
	cases := flags.String("cases", "kill,start,overload1,overload16,overload128,kill-large,locks,holders,freeze",
		"the cases; also transfer, rolling, restart, idle, crowd and burst")
	flags.StringVar(&override.systems, "systems", "", "replaces each case's systems: any of "+allSystems)
	flags.IntVar(&override.clients, "clients", 0, "replaces each case's number of clients")
	flags.IntVar(&override.locks, "locks", 0, "replaces the number of locks per client in the cases with locks")
	flags.Float64Var(&override.rate, "rate", 0, "replaces each case's writes/s; an overload derives the capacity from it")
	flags.Float64Var(&override.cpu, "cpu", -1, "unless negative, replaces each case's cores per node; 0 means no limit")
	flags.DurationVar(&override.deadline, "deadline", 0, "replaces a write's deadline of 5s, or 1s in an overload")
	flags.IntVar(&b.rounds, "rounds", 3, "number of rounds")
	flags.IntVar(&override.processes, "processes", 0, "replaces each case's number of client processes")
	flags.DurationVar(&b.patience, "patience", 30*time.Second,
		"how long to wait for a recovery, a start or all locks; a crowd lasts twice as long")
	flags.DurationVar(&b.hold, "hold", 4*time.Second, "how long the rate must hold to count as recovered")
	flags.DurationVar(&b.duration, "duration", 10*time.Second, "duration of an overload")
	flags.BoolVar(&b.printTimeline, "timeline", false, "print the events of every second")
	flags.StringVar(&b.logs, "logs", "", "keep the logs of the nodes, the clients and HAProxy in this directory")
	_ = flags.Parse(args) // exits on an error
	switch {
	case b.patience <= 0 || b.hold <= 0:
		return nil, errors.New("-patience and -hold must be positive")
	case override.processes < 0:
		return nil, errors.New("-processes must not be negative")
	case override.clients < 0 || override.locks < 0 || override.rate < 0 || override.deadline < 0:
		return nil, errors.New("-clients, -locks, -rate and -deadline must not be negative")
	}
	b.cases, err = selectCases(*cases, override)
	return b, cmp.Or(err, command.Validate(flags.Args(), b.rounds, b.duration))
}

func selectCases(names string, override fleetCase) (cases []fleetCase, err error) {
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(allCases, func(c fleetCase) bool { return c.name == name })
		if i < 0 {
			return nil, fmt.Errorf("-cases: unknown case %q; see -help", name)
		}
		c := allCases[i].with(override)
		for _, name := range c.systemNames() {
			if err := checkSystem(name); err != nil {
				return nil, err
			}
			if c.messages && systems[name].isEtcd() {
				return nil, fmt.Errorf("-systems: etcd has no handler for the case %s", c.name)
			}
		}
		cases = append(cases, c)
	}
	return cases, nil
}

// prepare issues the certificates, and builds the programs that the selected cases need.
func (b *benchmark) prepare(ctx context.Context) (err error) {
	if runtime.GOOS != "linux" {
		return errors.New("the fleet benchmark needs Linux to read the CPU time and memory of the nodes")
	}
	b.logs = cmp.Or(b.logs, filepath.Join(b.Dir, "logs"))
	if b.tls, err = cluster.NewTLS(filepath.Join(b.Dir, "certs")); err != nil {
		return err
	}
	return b.Build(ctx, programsOf(b.cases)...)
}

func (b *benchmark) run(ctx context.Context) error {
	if err := b.prepare(ctx); err != nil {
		return err
	}
	return command.MeasureEach(ctx, b.cases, func(c fleetCase) (failures error) {
		results := &table.Comparison{Systems: c.systemNames(), Baseline: "etcd"}
		for round := 0; round < b.rounds && ctx.Err() == nil; round++ {
			failures = errors.Join(failures, b.round(ctx, c, round, results))
		}
		results.Table().Print(c.String())
		return failures
	})
}

// round measures each system once, on a new cluster.
func (b *benchmark) round(ctx context.Context, c fleetCase, round int, results *table.Comparison) error {
	return command.MeasureEach(ctx, command.Turns(round, len(results.Systems)), func(i int) error {
		c, name := c, results.Systems[i]
		if c.needsCapacity() {
			capacity, err := b.capacity(ctx, c, name, round)
			if err != nil {
				return err
			}
			c.rate = c.overloadFactor * capacity
		}
		measured, err := b.trial(ctx, c, name, round)
		for _, f := range measured {
			results.Add(name, f.name, f.value)
		}
		return err
	})
}

// capacity returns the writes per second that a system sustains with the case's clients and nodes.
func (b *benchmark) capacity(ctx context.Context, c fleetCase, system string, round int) (rate float64, err error) {
	c.name, c.deadline = c.name+"-capacity", harness.StallTimeout
	c.measure = func(t *trial, ctx context.Context) (err error) {
		rate, err = t.saturate(ctx)
		return err
	}
	_, err = b.trial(ctx, c, system, round)
	return rate, err
}
