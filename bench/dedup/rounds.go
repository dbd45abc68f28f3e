package dedup

import (
	"context"
	"errors"
	"fmt"
	"log"
	"path/filepath"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/command"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// onNewServers calls use while a system runs on fresh data.
func (b *benchmark) onNewServers(
	ctx context.Context, d deployment, system deduplicator, use func(*messages, *servers) error,
) error {
	d.Workspace = &b.Workspace
	s := &servers{dir: filepath.Join(b.Dir, system.name)}
	p, err := system.start(ctx, s, d)
	if err == nil {
		err = use(&messages{Processor: p}, s)
	}
	if err := errors.Join(err, s.stop()); err != nil {
		return fmt.Errorf("%s: %w", system.name, err)
	}
	return nil
}

// roundFunc adds one round of measurements to a system's result.
type roundFunc func(*result, *messages, *servers) error

// alternate measures every system in every round, one at a time and on fresh data.
func (b *benchmark) alternate(ctx context.Context, d deployment, results []*result, measure roundFunc) error {
	for round := range b.rounds {
		for _, i := range command.Turns(round, len(results)) {
			r := results[i]
			log.Printf("round %d of %d: %s", round+1, b.rounds, r.name)
			err := b.onNewServers(ctx, d, r.system, func(m *messages, s *servers) error { return measure(r, m, s) })
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// storeStep takes measurements on a new cluster of kvonce or etcd, and reports them by name.
type storeStep func(ctx context.Context, c *cluster.Cluster, report func(name string, value float64)) error

// compareStores runs each step on each store in every round, and prints a table. Only one cluster
// runs at a time, because two with large data would need too much memory.
func (b *benchmark) compareStores(ctx context.Context, caption string, rounds int, steps ...storeStep) error {
	stores := b.stores()
	results := &table.Comparison{Baseline: cluster.Etcd.Name}
	for _, store := range stores {
		results.Systems = append(results.Systems, store.Name)
	}
	for round := range rounds {
		for _, i := range command.Turns(round, len(stores)) {
			log.Printf("round %d of %d: %s", round+1, rounds, stores[i].Name)
			if err := b.runSteps(ctx, stores[i], steps, results); err != nil {
				return fmt.Errorf("%s: %w", stores[i].Name, err)
			}
		}
	}
	results.Table().Print(caption)
	return nil
}

func (b *benchmark) runSteps(
	ctx context.Context, store cluster.System, steps []storeStep, results *table.Comparison,
) error {
	report := func(name string, value float64) { results.Add(store.Name, name, value) }
	for _, step := range steps {
		err := cluster.With(ctx, b.ClusterOf(store), func(c *cluster.Cluster) error { return step(ctx, c, report) })
		if err != nil {
			return err
		}
	}
	return nil
}
