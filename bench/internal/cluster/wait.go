package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

const (
	// pollTimeout allows for a node that opens hundreds of millions of records.
	pollTimeout = 3 * time.Minute
	// pollInterval and checkTimeout are long, so that waiting adds little load to a busy cluster.
	pollInterval = 50 * time.Millisecond
	checkTimeout = 10 * time.Second
)

// Poll repeats check until it succeeds. It fails as soon as a node has crashed.
func (c *Cluster) Poll(ctx context.Context, check func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	for {
		err := withTimeout(ctx, checkTimeout, check)
		if err == nil {
			return nil
		}
		if fatal := errors.Join(c.crashes(), harness.Sleep(ctx, pollInterval)); fatal != nil {
			return errors.Join(fatal, err)
		}
	}
}

func withTimeout(ctx context.Context, timeout time.Duration, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return f(ctx)
}

func (c *Cluster) crashes() (err error) {
	for node, process := range c.Nodes {
		if process.crashed() {
			err = errors.Join(err, fmt.Errorf("node %s exited unexpectedly", NodeID(node)))
		}
	}
	return err
}

// Status returns what a node reports about itself.
func (c *Cluster) Status(ctx context.Context, node int) (Status, error) {
	return c.Clients[0].Status(ctx, c.Endpoints[node])
}

// AwaitReady waits until every node is ready. That includes the system's feature level, because a
// new kvonce cluster rejects newer commands until it has raised its level.
func (c *Cluster) AwaitReady(ctx context.Context) error {
	return c.Poll(ctx, func(ctx context.Context) error {
		for node := range c.Nodes {
			if err := c.checkReady(ctx, node); err != nil {
				return err
			}
		}
		return nil
	})
}

func (c *Cluster) checkReady(ctx context.Context, node int) error {
	status, err := c.Status(ctx, node)
	if err != nil {
		return err
	}
	if !status.Ready || status.FeatureLevel != c.FeatureLevel {
		return fmt.Errorf("node %s is not ready at feature level %d", NodeID(node), c.FeatureLevel)
	}
	return nil
}

// AwaitNode waits until one node is ready. It checks often enough to time a restart.
func (c *Cluster) AwaitNode(ctx context.Context, node int) error {
	check := func(ctx context.Context) error { return c.checkReady(ctx, node) }
	return harness.Retry(ctx, func(ctx context.Context) error { return withTimeout(ctx, time.Second, check) })
}

// Restart starts a node that has exited, and returns the time until it is ready.
func (c *Cluster) Restart(ctx context.Context, node int) (time.Duration, error) {
	began := time.Now()
	if err := c.StartNode(node); err != nil {
		return 0, err
	}
	err := c.AwaitNode(ctx, node)
	return time.Since(began), err
}

// Leader waits until a node reports that it is the leader, and returns that node and its status.
func (c *Cluster) Leader(ctx context.Context) (leader int, status Status, err error) {
	err = c.Poll(ctx, func(ctx context.Context) error {
		failures := errors.New("there is no leader")
		for node, process := range c.Nodes {
			if process.Down() {
				continue
			}
			reported, err := c.Status(ctx, node)
			if err == nil && reported.Leads {
				leader, status = node, reported
				return nil
			}
			failures = errors.Join(failures, err)
		}
		return failures
	})
	return leader, status, err
}

// Follower returns a node that is not the leader. In a cluster of one node, it returns that node.
func (c *Cluster) Follower(ctx context.Context) (int, error) {
	leader, _, err := c.Leader(ctx)
	return (leader + 1) % c.Size, err
}
