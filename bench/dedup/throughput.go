package dedup

import (
	"context"
	"fmt"
	"log"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

func (b *benchmark) compareMessages(ctx context.Context) error {
	results := b.newResults()
	for _, r := range results {
		if err := b.tune(ctx, r); err != nil {
			return err
		}
	}
	err := b.alternate(ctx, deployment{}, results, func(r *result, m *messages, _ *servers) error {
		return b.deliver(ctx, r, m, 0)
	})
	if err == nil && b.stored > 0 {
		large := &result{name: fmt.Sprintf("kvonce with %d records", b.stored)}
		log.Printf("last round: %s", large.name)
		err = b.onNewServers(ctx, deployment{}, b.systems[0], func(m *messages, _ *servers) error {
			return b.deliver(ctx, large, m, b.stored)
		})
		results = append(results, large)
	}
	if err != nil {
		return err
	}
	messageTable(results).Print("Deduplicated messages:")
	batchTable(results).Print("In batches:")
	return nil
}

// tune chooses the system's batch sizes, on servers that no round uses.
func (b *benchmark) tune(ctx context.Context, r *result) error {
	if b.batches == 0 {
		return nil
	}
	log.Printf("choosing batch sizes: %s", r.name)
	return b.onNewServers(ctx, deployment{}, r.system, func(m *messages, _ *servers) error {
		_, err := m.run(ctx, harness.Load{InFlight: 256, Duration: b.batches / 8}) // warms up connections and caches
		if err == nil {
			r.batches, err = m.fastestBatchings(ctx, b.batches)
		}
		return err
	})
}

// deliver measures one round of single messages and batches, after storing the given number.
func (b *benchmark) deliver(ctx context.Context, r *result, m *messages, stored int64) error {
	if err := m.fill(ctx, stored); err != nil {
		return err
	}
	if err := r.measure(ctx, b.duration, m.run); err != nil {
		return err
	}
	for _, division := range r.batches {
		if err := division.measure(ctx, m, b.batches); err != nil {
			return err
		}
	}
	return m.redeliverOld(ctx, lateRedeliveries)
}
