package inbox

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// maxRestartLoad limits the load before a restart. It is long enough to leave a typical number of
// log entries to replay.
const maxRestartLoad = 5 * time.Second

func (b *benchmark) measureRestart(ctx context.Context, c *loadedCluster) error {
	var cpu, elapsed table.Series
	for round := range b.rounds {
		log.Printf("restart: round %d of %d", round+1, b.rounds)
		if _, err := c.processNew(ctx, harness.Load{Duration: min(b.duration, maxRestartLoad)}); err != nil {
			return err
		}
		used, took, err := c.killAndRestart(ctx)
		if err != nil {
			return err
		}
		cpu, elapsed = append(cpu, used), append(elapsed, took.Seconds())
	}
	b.report.add("Restart after SIGKILL, until caught up (CPU-seconds)", cpu)
	b.report.add("Restart after SIGKILL, until caught up (s)", elapsed)
	return nil
}

// killAndRestart returns the CPU-seconds and the time that a killed node needs to catch up.
func (c *loadedCluster) killAndRestart(ctx context.Context) (cpu float64, elapsed time.Duration, err error) {
	node, err := c.Follower(ctx)
	if err != nil {
		return 0, 0, err
	}
	if err := c.Nodes[node].Kill(); err != nil {
		return 0, 0, err
	}
	start := time.Now()
	if err := c.StartNode(node); err != nil {
		return 0, 0, err
	}
	if err := c.awaitCaughtUp(ctx, node); err != nil {
		return 0, 0, err
	}
	elapsed = time.Since(start)
	if cpu, err = cpuSeconds(c.Cluster, node); err != nil {
		return 0, 0, err
	}
	return cpu, elapsed, c.verify(ctx, node)
}

// awaitCaughtUp waits until a node is ready, and has applied what the leader had applied.
func (c *loadedCluster) awaitCaughtUp(ctx context.Context, node int) error {
	_, leader, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	return c.Poll(ctx, func(ctx context.Context) error {
		status, err := c.Status(ctx, node)
		if err != nil {
			return err
		}
		if !status.Ready || status.AppliedIndex < leader.AppliedIndex {
			return fmt.Errorf("node %s is at entry %d of %d", cluster.NodeID(node), status.AppliedIndex, leader.AppliedIndex)
		}
		return nil
	})
}
