package dedup

import (
	"context"
	"fmt"
	"sync"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

const (
	writesBeforeMemory = 30_000
	idleWatchers       = 10_000
)

func (b *benchmark) compareMemory(ctx context.Context) error {
	return b.compareStores(ctx, "Resident memory:", b.rounds, memoryAfterWrites, memoryPerWatcher)
}

// residentBytes returns the resident memory of all nodes together.
func residentBytes(c *cluster.Cluster) (total float64) {
	for _, node := range c.Nodes {
		total += node.Resident()
	}
	return total
}

func mebibytesPerNode(c *cluster.Cluster) float64 {
	return residentBytes(c) / float64(c.Size) / cluster.Mebibyte
}

// memoryAfterWrites sends a fixed number of writes, so that a faster system does not receive more.
func memoryAfterWrites(ctx context.Context, c *cluster.Cluster, report func(string, float64)) error {
	if err := c.ConnectToLeader(ctx); err != nil {
		return err
	}
	if err := sendWrites(ctx, c, writesBeforeMemory); err != nil {
		return err
	}
	report(fmt.Sprintf("Per node, after %d writes (MiB)", writesBeforeMemory), mebibytesPerNode(c))
	return nil
}

// memoryPerWatcher needs an idle cluster, whose heap has little free space to reuse.
func memoryPerWatcher(ctx context.Context, c *cluster.Cluster, report func(string, float64)) error {
	if err := c.ConnectToLeader(ctx); err != nil {
		return err
	}
	before := residentBytes(c)
	return withIdleWatchers(ctx, c, func() {
		report("Per idle watcher (KiB)", (residentBytes(c)-before)/idleWatchers/1024)
	})
}

// withIdleWatchers calls measure while the shared clients watch prefixes that never change.
func withIdleWatchers(ctx context.Context, c *cluster.Cluster, measure func()) error {
	ctx, cancel := context.WithTimeout(ctx, 5*harness.StallTimeout)
	defer cancel()
	ctx, fail := context.WithCancelCause(ctx)
	var watchers sync.WaitGroup
	defer watchers.Wait()
	defer fail(nil)
	established := make(chan struct{}, idleWatchers)
	for i := range int64(idleWatchers) {
		watchers.Go(func() {
			err := c.ClientFor(i).Watch(ctx, fmt.Sprintf("idle/%06d/", i), func() { established <- struct{}{} })
			fail(fmt.Errorf("a watch ended: %w", err))
		})
	}
	for range idleWatchers {
		select {
		case <-established:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	measure()
	return context.Cause(ctx)
}
