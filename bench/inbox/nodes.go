package inbox

import (
	"context"
	"fmt"
	"log"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

// memoryShare is the part of the machine's memory that the nodes divide as their Go memory limits.
const memoryShare = 0.9

// clusterConfig returns the configuration of an empty cluster with one client.
func (b *benchmark) clusterConfig() cluster.Config {
	config := b.ClusterOf(cluster.Kvonce)
	config.Size = b.nodes
	config.ClientCount = 1
	config.Env = []string{fmt.Sprintf("AUTOMEMLIMIT=%.3f", memoryShare/float64(b.nodes))}
	return config
}

// stopNodes signals all nodes at once, and waits until they have exited.
func stopNodes(c *cluster.Cluster, signal syscall.Signal) error {
	var group errgroup.Group
	for _, node := range c.Nodes {
		group.Go(func() error { return node.Stop(signal) })
	}
	return group.Wait()
}

// restartWith restarts all nodes with additional flags.
func restartWith(ctx context.Context, c *cluster.Cluster, flags ...string) error {
	if err := stopNodes(c, syscall.SIGTERM); err != nil {
		return err
	}
	c.Flags = flags
	if err := c.StartNodes(); err != nil {
		return err
	}
	return c.AwaitReady(ctx)
}

// awaitIdle waits until background work such as compaction has finished, so that it does not slow
// down the next measurement.
func awaitIdle(ctx context.Context, c *cluster.Cluster) error {
	const (
		idleCores = 0.2 // per node; a scrub uses 0.1 and can take minutes
		limit     = time.Minute
	)
	for start := time.Now(); time.Since(start) < limit; {
		cores, err := coresOfBusiestNode(ctx, c)
		if err != nil || cores < idleCores {
			return err
		}
	}
	log.Printf("warning: the cluster is still busy after %v without load", limit)
	return nil
}

func coresOfBusiestNode(ctx context.Context, c *cluster.Cluster) (cores float64, err error) {
	const window = 500 * time.Millisecond
	before, err := perNode(c, cpuSeconds)
	if err != nil {
		return 0, err
	}
	if err := harness.Sleep(ctx, window); err != nil {
		return 0, err
	}
	after, err := perNode(c, cpuSeconds)
	for node := range after {
		cores = max(cores, (after[node]-before[node])/window.Seconds())
	}
	return cores, err
}
