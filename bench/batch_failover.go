package main

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/bench/internal/workload"
)

// killAfter is how long the client of a failover has been running when the leader is killed.
const killAfter = 400 * time.Millisecond

// killLeaders kills the leader several times. For each kill, it returns the latency of the slowest
// write in milliseconds.
func (t trial) killLeaders(ctx context.Context, c *cluster, kills int) (slowest []float64, err error) {
	t.Job = workload.Job{Call: workload.Failover, Duration: killAfter + gapMargin}
	for range kills {
		if err := c.awaitLevel(ctx, t.level); err != nil {
			return nil, err
		}
		leader, err := c.leader(ctx)
		if err != nil {
			return nil, err
		}
		killed := make(chan error, 1)
		time.AfterFunc(killAfter, func() { killed <- leader.kill() })
		report, _, err := t.drive(ctx, c)
		if err := errors.Join(err, <-killed); err != nil {
			return nil, err
		}
		slowest = append(slowest, milliseconds(report.Slowest))
		if _, err := c.startAgain(ctx, slices.Index(c.nodes, leader)); err != nil {
			return nil, err
		}
	}
	return slowest, nil
}
