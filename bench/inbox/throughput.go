package inbox

import (
	"context"
	"fmt"
	"log"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// measureThroughput compares the loaded cluster with empty ones. They take turns, so that changes in
// the machine's speed affect both.
func (b *benchmark) measureThroughput(ctx context.Context, c *loadedCluster) error {
	var loadedRates, emptyRates, expiredPerMessage table.Series
	for round := range b.rounds {
		log.Printf("throughput: round %d of %d", round+1, b.rounds)
		loaded, expired, err := b.runLoaded(ctx, c)
		if err != nil {
			return err
		}
		empty, err := b.runEmpty(ctx)
		if err != nil {
			return fmt.Errorf("empty cluster: %w", err)
		}
		log.Printf("  %.0f messages/s, and %.0f with an empty inbox", loaded.Rate(), empty.Rate())
		loadedRates = append(loadedRates, loaded.Rate())
		emptyRates = append(emptyRates, empty.Rate())
		expiredPerMessage = append(expiredPerMessage, float64(expired)/float64(loaded.Requests))
	}
	b.report.add("Process with expiry (messages/s)", loadedRates)
	b.report.add("Process with an empty inbox (messages/s)", emptyRates)
	b.report.addText("With expiry / with an empty inbox", table.RatioOfMedians(loadedRates, emptyRates))
	b.report.add("Records expired per new message", expiredPerMessage)
	return nil
}

// runLoaded also returns the number of records that expired during the load.
func (b *benchmark) runLoaded(ctx context.Context, c *loadedCluster) (done harness.Outcome, expired int64, err error) {
	if _, err := c.processNew(ctx, b.warmUp()); err != nil {
		return done, 0, err
	}
	before, err := c.stored(ctx)
	if err != nil {
		return done, 0, err
	}
	if done, err = c.processNew(ctx, harness.Load{Duration: b.duration}); err != nil {
		return done, 0, err
	}
	if err := awaitIdle(ctx, c.Cluster); err != nil {
		return done, 0, err
	}
	after, err := c.stored(ctx)
	return done, before + done.Requests - after, err
}

// runEmpty runs one round on a new cluster, because a cluster that has already served a round is no
// longer empty.
func (b *benchmark) runEmpty(ctx context.Context) (done harness.Outcome, err error) {
	err = cluster.With(ctx, b.clusterConfig().InSlot(1), func(c *cluster.Cluster) (err error) {
		request := newMessages(c)
		if _, err := send(ctx, b.warmUp(), request); err != nil {
			return err
		}
		done, err = send(ctx, harness.Load{Duration: b.duration}, request)
		return err
	})
	return done, err
}
