// Package breadth is the command that times many operations through every interface, and compares
// each with etcd.
package breadth

import (
	"context"
	"errors"
	"fmt"
	"log"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/command"
)

// Run runs the command with the given arguments.
func Run(ctx context.Context, args []string) error {
	b, err := parse(args)
	if err != nil {
		return err
	}
	return b.Use(ctx, b.run)
}

// systems lists the compared systems. Ratios divide the first by the second.
var systems = [2]cluster.System{cluster.Kvonce, cluster.Etcd}

// benchmark is one run of the command.
type benchmark struct {
	command.Workspace
	rounds     int
	duration   time.Duration
	interfaces []clientInterface
	rows       []string // the names of the selected rows
	reuse      bool

	cells cells
}

func parse(args []string) (*benchmark, error) {
	var interfaceNames, rowNames []string
	for _, i := range clientInterfaces {
		interfaceNames = append(interfaceNames, i.name)
	}
	for _, o := range allOperations() {
		rowNames = append(rowNames, o.name)
	}
	b := &benchmark{}
	flags := b.NewFlags("breadth")
	flags.IntVar(&b.rounds, "rounds", 5, "number of rounds")
	flags.DurationVar(&b.duration, "duration", 150*time.Millisecond, "duration of each system's turn in a round")
	interfaces := flags.String("interfaces", "*", "comma-separated names or patterns: "+strings.Join(interfaceNames, ", "))
	rows := flags.String("rows", "*", "comma-separated names or patterns: "+strings.Join(rowNames, ", "))
	flags.BoolVar(&b.reuse, "reuse", false, "build nothing, and use what an earlier run left in -bin")
	_ = flags.Parse(args) // exits on an error

	selected, err := matchNames("-interfaces", *interfaces, interfaceNames)
	if err != nil {
		return nil, err
	}
	for _, i := range clientInterfaces {
		if slices.Contains(selected, i.name) {
			b.interfaces = append(b.interfaces, i)
		}
	}
	if b.rows, err = matchNames("-rows", *rows, rowNames); err != nil {
		return nil, err
	}
	if b.reuse && b.Bin == "" {
		return nil, errors.New("-reuse needs -bin")
	}
	return b, command.Validate(flags.Args(), b.rounds, b.duration)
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

func (b *benchmark) run(ctx context.Context) error {
	if !b.reuse {
		if err := b.build(ctx); err != nil {
			return err
		}
	}
	begin := time.Now()
	failures := command.MeasureEach(ctx, b.interfaces, func(i clientInterface) error {
		return command.MeasureEach(ctx, operationGroups, func(group []operation) error {
			return b.measureGroup(ctx, i, group)
		})
	})
	if ctx.Err() == nil && slices.Contains(b.rows, idleCluster.name) {
		failures = errors.Join(failures, b.measureIdle(ctx))
	}
	log.Printf("measured for %v", time.Since(begin).Round(time.Second))
	b.cells.print()
	return failures
}

// measureGroup measures the selected rows of a group through one interface.
func (b *benchmark) measureGroup(ctx context.Context, i clientInterface, group []operation) error {
	rows := slices.DeleteFunc(slices.Clone(group), func(o operation) bool {
		return !o.runsThrough(i) || !slices.Contains(b.rows, o.name)
	})
	if len(rows) == 0 {
		return nil
	}
	return b.withClusters(ctx, func(clusters [2]*cluster.Cluster) error {
		var sides [2]*side
		for s, c := range clusters {
			sides[s] = &side{Cluster: c, through: i, bin: b.Bin}
			defer sides[s].stopDriver()
		}
		return command.MeasureEach(ctx, rows, func(o operation) error {
			if err := b.measureRow(ctx, o, i, sides); err != nil {
				return fmt.Errorf("%s through %s: %w", o.name, i.name, err)
			}
			return nil
		})
	})
}

func (b *benchmark) measureRow(ctx context.Context, o operation, i clientInterface, sides [2]*side) error {
	for _, s := range sides {
		if err := s.prepare(ctx, o); err != nil {
			return fmt.Errorf("%s: %w", s.Name, err)
		}
		if _, err := s.measure(ctx, o, max(b.duration, i.warmUp)); err != nil {
			return fmt.Errorf("%s: %w", s.Name, err)
		}
	}
	return b.alternate(o, i.title, func(system int) (sample, error) { return sides[system].measure(ctx, o, b.duration) })
}

func (b *benchmark) measureIdle(ctx context.Context) error {
	return b.withClusters(ctx, func(clusters [2]*cluster.Cluster) error {
		return b.alternate(idleCluster, noInterface, func(system int) (sample, error) {
			return idleSecond(ctx, clusters[system])
		})
	})
}

// alternate measures both systems in each round, and changes which of them goes first.
func (b *benchmark) alternate(o operation, through string, measure func(system int) (sample, error)) error {
	c := cell{operation: o, through: through}
	for round := range b.rounds {
		for turn := range systems {
			system := (round + turn) % len(systems)
			s, err := measure(system)
			if err != nil {
				return fmt.Errorf("%s: %w", systems[system].Name, err)
			}
			c.add(system, s)
		}
	}
	log.Print(strings.Join(c.details(), " | "))
	b.cells = append(b.cells, c)
	return nil
}

// withClusters calls use with a new cluster of each system.
func (b *benchmark) withClusters(ctx context.Context, use func([2]*cluster.Cluster) error) error {
	return b.withCluster(ctx, 0, func(ours *cluster.Cluster) error {
		return b.withCluster(ctx, 1, func(theirs *cluster.Cluster) error {
			return use([2]*cluster.Cluster{ours, theirs})
		})
	})
}

func (b *benchmark) withCluster(ctx context.Context, system int, use func(*cluster.Cluster) error) error {
	return cluster.With(ctx, b.ClusterOf(systems[system]).InSlot(system), func(c *cluster.Cluster) error {
		if err := c.Connect(ctx); err != nil {
			return fmt.Errorf("%s: %w", c.Name, err)
		}
		return use(c)
	})
}
