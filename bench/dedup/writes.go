package dedup

import (
	"context"
	"fmt"
	"log"
	"slices"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
)

const separateClients = 256

// compareWrites measures plain writes, which only kvonce deduplicates.
func (b *benchmark) compareWrites(ctx context.Context) error {
	results := slices.DeleteFunc(b.newResults(), func(r *result) bool { return r.system.store == nil })
	err := b.alternate(ctx, deployment{}, results, func(r *result, _ *messages, s *servers) error {
		return b.measureWrites(ctx, r, s.cluster)
	})
	if err != nil {
		return err
	}
	writeTable(results).Print("Writes, which only kvonce deduplicates, in its client registry:")
	return nil
}

// measureWrites adds one round with shared clients, and one with separate clients.
func (b *benchmark) measureWrites(ctx context.Context, r *result, c *cluster.Cluster) error {
	throughShared := func(ctx context.Context, l harness.Load) (harness.Outcome, error) {
		return l.RunRetrying(ctx, c.Put)
	}
	if err := r.measure(ctx, b.duration, throughShared); err != nil {
		return err
	}
	rate, err := rateOfSeparateClients(ctx, c, b.duration)
	if err != nil {
		return err
	}
	log.Printf("  %.0f writes/s from %d separate clients", rate, separateClients)
	r.separate = append(r.separate, rate)
	return nil
}

// rateOfSeparateClients gives every worker its own client, so that no client can batch requests.
func rateOfSeparateClients(ctx context.Context, c *cluster.Cluster, duration time.Duration) (float64, error) {
	var stores []cluster.Store
	for range separateClients {
		store, err := c.Open(c.Endpoints...)
		if err != nil {
			return 0, err
		}
		defer store.Close()
		if err := harness.WaitForSuccess(ctx, cluster.PutThrough(store)); err != nil {
			return 0, err
		}
		stores = append(stores, store)
	}
	if err := c.DirectToLeader(ctx, stores...); err != nil {
		return 0, err
	}
	load := harness.Load{InFlight: len(stores), Duration: duration}
	requestOf := func(worker int) harness.Request { return harness.Retrying(cluster.PutThrough(stores[worker])) }
	if _, err := load.RunTimed(ctx, requestOf); err != nil { // warms up every connection
		return 0, err
	}
	done, err := load.RunTimed(ctx, requestOf)
	return done.Rate(), err
}

// sendWrites sends a number of writes through the shared clients, cycling through the keys.
func sendWrites(ctx context.Context, c *cluster.Cluster, writes int64) error {
	load := harness.Load{InFlight: 256, Duration: harness.StallTimeout, Limit: writes}
	done, err := load.RunRetrying(ctx, c.Put)
	if err == nil && done.Requests < writes {
		return fmt.Errorf("only %d of %d writes in %v", done.Requests, writes, load.Duration)
	}
	return err
}

func writeTable(results []*result) *table.Table {
	t := table.New("System", "1 in flight (writes/s)", ratioTitle,
		fmt.Sprintf("256 in flight on %d clients (writes/s)", cluster.SharedClients), ratioTitle,
		fmt.Sprintf("%d separate clients (writes/s)", separateClients), ratioTitle)
	ours := results[0]
	for _, r := range results {
		t.Add(slices.Concat([]string{r.name},
			compare(ours.single, r.single), compare(ours.busy, r.busy), compare(ours.separate, r.separate))...)
	}
	return t
}
