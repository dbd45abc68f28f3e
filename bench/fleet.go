package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"
)

// fleetRun is one run of the fleet command, which measures faults under many separate clients.
type fleetRun struct {
	cases                    []fleetCase
	rounds                   int
	patience, hold, duration time.Duration
	timeline                 bool
	logs, bin                string
	dirFlag

	workspace  string
	port       int
	encryption *encryption
}

func parseFleet(args []string) (r fleetRun, err error) {
	var override fleetCase
	fs := flag.NewFlagSet("bench fleet", flag.ExitOnError)
	cases := fs.String("cases", "kill,start,overload1,overload16,overload128,kill-large,locks,holders,freeze",
		"the cases; also transfer, rolling, restart, idle and crowd")
	fs.StringVar(&override.systems, "systems", "", "replaces each case's systems: any of "+allFleetSystems)
	fs.IntVar(&override.clients, "clients", 0, "replaces each case's number of clients")
	fs.IntVar(&override.locks, "locks", 0, "replaces the number of locks per client in the cases with locks")
	fs.Float64Var(&override.rate, "rate", 0, "replaces each case's writes/s; an overload takes half as the capacity")
	fs.Float64Var(&override.cpu, "cpu", -1, "unless negative, replaces each case's cores per node; 0 means no limit")
	fs.DurationVar(&override.deadline, "deadline", 0, "replaces a write's deadline of 5s, or 1s in an overload")
	fs.IntVar(&r.rounds, "rounds", 3, "number of rounds")
	fs.IntVar(&override.processes, "processes", 0, "replaces each case's number of client processes")
	fs.DurationVar(&r.patience, "patience", 30*time.Second, "how long to wait for a recovery, a start or all locks; a crowd lasts twice as long")
	fs.DurationVar(&r.hold, "hold", 4*time.Second, "how long the rate must hold to count as recovered")
	fs.DurationVar(&r.duration, "duration", 10*time.Second, "duration of an overload")
	fs.BoolVar(&r.timeline, "timeline", false, "print the events of every second")
	fs.StringVar(&r.logs, "logs", "", "keep the logs of the nodes, the clients and HAProxy in this directory")
	fs.StringVar(&r.bin, "bin", "", "keep the programs in this directory, so that only changed ones are linked again")
	r.defineDir(fs)
	_ = fs.Parse(args) // exits on an error
	switch {
	case r.patience <= 0 || r.hold <= 0:
		return r, errors.New("-patience and -hold must be positive")
	case override.processes < 0:
		return r, errors.New("-processes must not be negative")
	case override.clients < 0 || override.locks < 0 || override.rate < 0 || override.deadline < 0:
		return r, errors.New("-clients, -locks, -rate and -deadline must not be negative")
	}
	r.cases, err = selectFleetCases(*cases, override)
	return r, cmp.Or(err, validateCommon(fs.Args(), r.rounds, r.duration))
}

func selectFleetCases(names string, override fleetCase) (cases []fleetCase, err error) {
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(fleetCases, func(c fleetCase) bool { return c.name == name })
		if i < 0 {
			return nil, fmt.Errorf("-cases: unknown case %q; see -help", name)
		}
		c := fleetCases[i].with(override)
		for _, name := range c.systemNames() {
			if err := checkFleetSystem(name); err != nil {
				return nil, err
			}
		}
		cases = append(cases, c)
	}
	return cases, nil
}

// prepare issues the certificates and builds the programs.
func (r *fleetRun) prepare(ctx context.Context, dir string, port int) (err error) {
	if runtime.GOOS != "linux" {
		return errors.New("the fleet benchmark needs Linux to read the CPU time and memory of the nodes")
	}
	r.workspace, r.port, r.logs = dir, port+1, cmp.Or(r.logs, filepath.Join(dir, "logs"))
	if r.bin, err = filepath.Abs(cmp.Or(r.bin, dir)); err != nil {
		return err
	}
	if r.encryption, err = newEncryption(filepath.Join(dir, "certs")); err != nil {
		return err
	}
	return r.build(ctx)
}

func (r fleetRun) run(ctx context.Context, dir string, port int) error {
	if err := r.prepare(ctx, dir, port); err != nil {
		return err
	}
	return measureEach(ctx, r.cases, func(c fleetCase) (failures error) {
		table := &fleetTable{systems: c.systemNames()}
		for round := 0; round < r.rounds && ctx.Err() == nil; round++ {
			failures = errors.Join(failures, r.round(ctx, c, round, table))
		}
		fmt.Printf("\n%s\n\n%s", c, table)
		return failures
	})
}

// round measures each system once, on a new cluster.
func (r fleetRun) round(ctx context.Context, c fleetCase, round int, table *fleetTable) error {
	capacities := map[string]float64{}
	return measureEach(ctx, turns(round, len(table.systems)), func(i int) (err error) {
		c, name := c, table.systems[i]
		if c.needsCapacity() {
			reference := fleetSystems[name].reference()
			if capacities[reference] == 0 {
				if capacities[reference], err = r.capacity(ctx, c, reference, round); err != nil {
					return err
				}
			}
			c.rate = overloadFactor * capacities[reference]
		}
		measured, err := r.trial(ctx, c, name, round)
		if err == nil {
			table.add(name, measured)
		}
		return err
	})
}

// capacity returns the writes per second that a system sustains with the case's clients and nodes.
func (r fleetRun) capacity(ctx context.Context, c fleetCase, system string, round int) (rate float64, err error) {
	c.name, c.deadline = c.name+"-capacity", stallTimeout
	c.measure = func(t *fleetTrial, ctx context.Context) (err error) {
		rate, err = t.saturate(ctx)
		return err
	}
	_, err = r.trial(ctx, c, system, round)
	return rate, err
}
