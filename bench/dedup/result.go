package dedup

import (
	"context"
	"log"
	"slices"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// result holds one system's figures, by round.
type result struct {
	name               string
	system             deduplicator
	single, busy, tail table.Series // messages/s with 1 and 256 in flight; p99 of the latter in ms
	separate           table.Series // writes/s from separate clients, in the row writes
	batches            []*batching  // in the order of batchedInFlight
}

func (b *benchmark) newResults() (results []*result) {
	for _, system := range b.systems {
		results = append(results, &result{name: system.name, system: system})
	}
	return results
}

// loadFunc runs a load of one kind of request.
type loadFunc func(context.Context, harness.Load) (harness.Outcome, error)

// measure adds one round with 1 and with 256 requests in flight.
func (r *result) measure(ctx context.Context, d time.Duration, run loadFunc) error {
	warmUp := harness.Load{InFlight: 256, Duration: min(d/6, time.Second)}
	if _, err := run(ctx, warmUp); err != nil {
		return err
	}
	single, err := run(ctx, harness.Load{InFlight: 1, Duration: min(d, 10*time.Second)})
	if err != nil {
		return err
	}
	busy, err := run(ctx, harness.Load{InFlight: 256, Duration: d})
	if err != nil {
		return err
	}
	tail := harness.Milliseconds(busy.Latencies.Percentile(0.99))
	r.single = append(r.single, single.Rate())
	r.busy = append(r.busy, busy.Rate())
	r.tail = append(r.tail, tail)
	log.Printf("  %.0f per second with 1 in flight; %.0f with 256, p99 %.1f ms", single.Rate(), busy.Rate(), tail)
	return nil
}

const (
	ratioTitle     = "kvonce / system"
	tailTitle      = "p99 latency (ms)"
	tailRatioTitle = "kvonce / system, lower is better"
)

func messageTable(results []*result) *table.Table {
	t := table.New("System", "1 in flight (messages/s)", ratioTitle, "256 in flight (messages/s)", ratioTitle,
		tailTitle, tailRatioTitle)
	ours := results[0]
	for _, r := range results {
		t.Add(slices.Concat([]string{r.name},
			compare(ours.single, r.single), compare(ours.busy, r.busy), compare(ours.tail, r.tail))...)
	}
	return t
}

// compare returns two cells: the median of theirs, and our median relative to it.
func compare(ours, theirs table.Series) []string {
	return []string{table.Number(theirs.Median()), table.RatioOfMedians(ours, theirs)}
}
