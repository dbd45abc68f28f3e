package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// breadthRun is a run of the breadth command, which times many operations through every interface.
type breadthRun struct {
	rounds     int
	duration   time.Duration
	interfaces []clientInterface
	rows       []string // the names of the selected rows
	bin        string
	reuse      bool
	dirFlag

	workspace string
	port      int
	cells     breadthCells
}

func parseBreadth(args []string) (*breadthRun, error) {
	var interfaceNames, rowNames []string
	for _, i := range clientInterfaces {
		interfaceNames = append(interfaceNames, i.name)
	}
	for _, o := range append(slices.Concat(operationGroups...), idleCluster) {
		rowNames = append(rowNames, o.name)
	}
	r := &breadthRun{}
	fs := flag.NewFlagSet("bench breadth", flag.ExitOnError)
	fs.IntVar(&r.rounds, "rounds", 5, "number of rounds")
	fs.DurationVar(&r.duration, "duration", 150*time.Millisecond, "duration of each system's turn in a round")
	interfaces := fs.String("interfaces", "*", "comma-separated names or patterns: "+strings.Join(interfaceNames, ", "))
	rows := fs.String("rows", "*", "comma-separated names or patterns: "+strings.Join(rowNames, ", "))
	fs.StringVar(&r.bin, "bin", "", "keep the programs and packages in this directory, and rebuild only what changed")
	fs.BoolVar(&r.reuse, "reuse", false, "build nothing, and use what an earlier run left in -bin")
	r.defineDir(fs)
	_ = fs.Parse(args) // exits on an error

	selected, err := matchNames("-interfaces", *interfaces, interfaceNames)
	if err != nil {
		return nil, err
	}
	for _, i := range clientInterfaces {
		if slices.Contains(selected, i.name) {
			r.interfaces = append(r.interfaces, i)
		}
	}
	if r.rows, err = matchNames("-rows", *rows, rowNames); err != nil {
		return nil, err
	}
	if r.reuse && r.bin == "" {
		return nil, errors.New("-reuse needs -bin")
	}
	return r, validateCommon(fs.Args(), r.rounds, r.duration)
}

// matchNames returns the names that match one of the comma-separated patterns.
func matchNames(flagName, patterns string, names []string) (matched []string, err error) {
	for pattern := range strings.SplitSeq(patterns, ",") {
		before := len(matched)
		for _, name := range names {
			if ok, _ := path.Match(pattern, name); ok { // A malformed pattern matches nothing.
				matched = append(matched, name)
			}
		}
		if len(matched) == before {
			return nil, fmt.Errorf("%s has %q, which matches none of %s", flagName, pattern, strings.Join(names, ", "))
		}
	}
	return matched, nil
}

func (r *breadthRun) run(ctx context.Context, dir string, port int) (err error) {
	r.workspace, r.port = dir, port
	if r.bin, err = filepath.Abs(cmp.Or(r.bin, filepath.Join(dir, "bin"))); err != nil {
		return err
	}
	if !r.reuse {
		if err := r.build(ctx); err != nil {
			return err
		}
	}
	begin := time.Now()
	failures := measureEach(ctx, r.interfaces, func(i clientInterface) error {
		return measureEach(ctx, operationGroups, func(group []operation) error { return r.measureGroup(ctx, i, group) })
	})
	if ctx.Err() == nil && slices.Contains(r.rows, idleCluster.name) {
		failures = errors.Join(failures, r.measureIdle(ctx))
	}
	logf("measured for %v", time.Since(begin).Round(time.Second))
	_, err = os.Stdout.WriteString(r.cells.details() + "\n" + r.cells.summary())
	return errors.Join(failures, err)
}

// measureGroup measures the selected rows of a group through one interface.
func (r *breadthRun) measureGroup(ctx context.Context, i clientInterface, group []operation) error {
	rows := slices.DeleteFunc(slices.Clone(group), func(o operation) bool {
		return !o.runsThrough(i) || !slices.Contains(r.rows, o.name)
	})
	if len(rows) == 0 {
		return nil
	}
	return r.withClusters(ctx, func(clusters [2]*cluster) (err error) {
		var sides [2]*side
		for s, c := range clusters {
			sides[s] = &side{cluster: c, through: i, bin: r.bin}
			defer sides[s].stopDriver()
		}
		return measureEach(ctx, rows, func(o operation) error {
			if err := r.measureRow(ctx, o, i, sides); err != nil {
				return fmt.Errorf("%s through %s: %w", o.name, i.name, err)
			}
			return nil
		})
	})
}

func (r *breadthRun) measureRow(ctx context.Context, o operation, i clientInterface, sides [2]*side) error {
	for _, s := range sides {
		if err := s.prepare(ctx, o); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		if _, err := s.measure(ctx, o, max(r.duration, i.warmUp)); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	return r.alternate(o, i.title, func(system int) (sample, error) { return sides[system].measure(ctx, o, r.duration) })
}

func (r *breadthRun) measureIdle(ctx context.Context) error {
	return r.withClusters(ctx, func(clusters [2]*cluster) error {
		return r.alternate(idleCluster, noInterface, func(system int) (sample, error) {
			return clusters[system].idleSecond(ctx)
		})
	})
}

// alternate measures both systems in each round, and changes which of them goes first.
func (r *breadthRun) alternate(o operation, through string, measure func(system int) (sample, error)) error {
	cell := breadthCell{operation: o, through: through}
	for round := range r.rounds {
		for turn := range systems {
			system := (round + turn) % len(systems)
			s, err := measure(system)
			if err != nil {
				return fmt.Errorf("%s: %w", systems[system].name, err)
			}
			cell.add(system, s)
		}
	}
	logf("%s", cell.line())
	r.cells = append(r.cells, cell)
	return nil
}

// withClusters calls f with a new cluster of each system.
func (r *breadthRun) withClusters(ctx context.Context, f func([2]*cluster) error) error {
	return withBothClusters(ctx, nil, r.bin, r.workspace, r.port, f)
}
