package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
)

const (
	// stallTimeout bounds every wait for a node or a response.
	stallTimeout = 3 * time.Minute
	pollInterval = 50 * time.Millisecond
)

// poll calls check until check succeeds. All nodes must be running, because poll fails as soon as a
// node exits.
func (c *cluster) poll(ctx context.Context, check func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	for {
		err := check(ctx)
		if err == nil {
			return nil
		}
		if fatal := errors.Join(c.requireRunning(), harness.Sleep(ctx, pollInterval)); fatal != nil {
			return errors.Join(fatal, err)
		}
	}
}

func (c *cluster) requireRunning() error {
	for _, n := range c.Nodes() {
		if state := n.State(); state.PID == 0 && state.Last.Text != "" {
			return fmt.Errorf("node %s exited: %s", n.ID(), state.Last.Text)
		}
	}
	return nil
}

// startAndCatchUp starts a stopped node and returns the time until it has caught up.
func (c *cluster) startAndCatchUp(ctx context.Context, n *localcluster.Node) (time.Duration, error) {
	start := time.Now()
	if err := n.Start(ctx); err != nil {
		return 0, err
	}
	err := c.awaitCaughtUp(ctx, n)
	return time.Since(start), err
}

// awaitCaughtUp waits until a node is ready and has reached the index that the leader had applied
// at the previous poll. It uses that older index because, under load, even a healthy follower is
// always slightly behind the leader.
func (c *cluster) awaitCaughtUp(ctx context.Context, n *localcluster.Node) error {
	var target uint64
	return c.poll(ctx, func(ctx context.Context) error {
		all := c.Survey(ctx)
		status := all[n.ID()]
		if target > 0 && status.GetReady() && status.GetAppliedIndex() >= target {
			return nil
		}
		for _, s := range all {
			if s.GetRole() == "leader" && s.GetReady() {
				target = s.GetAppliedIndex()
			}
		}
		return fmt.Errorf("node %s is at entry %d of %d", n.ID(), status.GetAppliedIndex(), target)
	})
}

// awaitIdle waits until background work such as compaction has finished, so that it does not slow
// down the next measurement.
func (c *cluster) awaitIdle(ctx context.Context) error {
	const (
		window  = 500 * time.Millisecond
		idleCPU = 0.2 // fraction of one core per node; a scrub uses 0.1 and can take minutes
		limit   = time.Minute
	)
	before, err := c.perNode(cpuSeconds)
	for start := time.Now(); err == nil && time.Since(start) < limit; {
		if err := harness.Sleep(ctx, window); err != nil {
			return err
		}
		var after series
		if after, err = c.perNode(cpuSeconds); err == nil && after.maxIncrease(before) < idleCPU*window.Seconds() {
			return nil
		}
		before = after
	}
	if err == nil {
		log.Printf("warning: the cluster is still busy after %v without load", limit)
	}
	return err
}
