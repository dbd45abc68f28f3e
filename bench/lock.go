package main

import (
	"context"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

const lockContenders = 8

// locker acquires the benchmark's lock and releases it immediately.
type locker = func(ctx context.Context) error

// lockHandoffs returns a step in which separate clients compete for one lock.
func lockHandoffs(duration time.Duration) step {
	return func(ctx context.Context, c *cluster, add func(string, string, float64)) error {
		var requests []harness.Request
		for range lockContenders {
			s, err := c.open(c.endpoints, nil)
			if err != nil {
				return err
			}
			defer s.close()
			if err := c.directToLeader(ctx, s); err != nil {
				return err
			}
			cycle, err := s.locker()
			if err != nil {
				return err
			}
			requests = append(requests, func(ctx context.Context, _ int64) error { return cycle(ctx) })
		}
		l, requestOf := load{inFlight: lockContenders, duration: duration}, func(worker int) harness.Request { return requests[worker] }
		if _, err := l.runPerWorker(ctx, requestOf); err != nil { // connect and register
			return err
		}
		done, err := l.runPerWorker(ctx, requestOf)
		add(fmt.Sprintf("lock handoffs, %d clients", lockContenders), "ops/s", done.Rate())
		return err
	}
}
