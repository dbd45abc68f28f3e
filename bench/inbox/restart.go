package main

import (
	"context"
	"log"
	"time"
)

// maxRestartLoad limits the load before a restart. It is long enough to leave a typical number of
// log entries to replay.
const maxRestartLoad = 5 * time.Second

func (b *benchmark) measureRestart(ctx context.Context, c *loadedCluster) error {
	var cpu, elapsed series
	for round := range b.rounds {
		log.Printf("restart: round %d of %d", round+1, b.rounds)
		if _, err := c.processNew(ctx, load{duration: min(b.duration, maxRestartLoad)}); err != nil {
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
	n, err := c.follower(ctx)
	if err != nil {
		return 0, 0, err
	}
	if _, err := n.Kill(ctx); err != nil {
		return 0, 0, err
	}
	if elapsed, err = c.startAndCatchUp(ctx, n); err != nil {
		return 0, 0, err
	}
	if cpu, err = cpuSeconds(n); err != nil {
		return 0, 0, err
	}
	return cpu, elapsed, c.verify(ctx, n)
}
