package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// watchedPrefix is the prefix of all keys that the loads write.
	watchedPrefix = "key-"
	// watchWriters is the number of writes in flight while watchers are measured.
	watchWriters = 64
	idleWatchers = 10_000
)

// withWatchers runs f while n watchers are active. The watchers are spread over the clients and
// report their events to the received callback.
func (c *cluster) withWatchers(ctx context.Context, n int, prefix func(int) string, received func(events int), f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, 5*stallTimeout)
	defer cancel()
	group, ctx := errgroup.WithContext(ctx)
	started := make(chan struct{}, n)
	for i := range n {
		group.Go(func() error {
			err := c.clients[i%clients].watch(ctx, prefix(i), func() { started <- struct{}{} }, received)
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil
			}
			return fmt.Errorf("a watch ended: %w", err)
		})
	}
	group.Go(func() error {
		for range n {
			select {
			case <-started:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		if err := f(ctx); err != nil {
			return err
		}
		cancel()
		return nil
	})
	return group.Wait()
}

func allKeys(int) string { return watchedPrefix }

// watchThroughput measures the events delivered per second, up to the moment when every watcher has
// received every write.
func watchThroughput(watchers int, duration time.Duration) step {
	return func(ctx context.Context, c *cluster, add func(string, string, float64)) error {
		var events atomic.Int64
		return c.withWatchers(ctx, watchers, allKeys, func(n int) { events.Add(int64(n)) }, func(ctx context.Context) error {
			begin := time.Now()
			done, err := load{inFlight: watchWriters, duration: duration}.run(ctx, c.put)
			want := int64(watchers * len(done.latencies))
			for err == nil && events.Load() < want {
				time.Sleep(time.Millisecond)
				err = ctx.Err()
			}
			add(fmt.Sprintf("watch events, %d watching", watchers), "events/s", float64(want)/time.Since(begin).Seconds())
			return err
		})
	}
}

// watchLatency measures the time from sending a write to receiving its event, one write at a time.
func watchLatency(duration time.Duration) step {
	return func(ctx context.Context, c *cluster, add func(string, string, float64)) error {
		arrived := make(chan time.Time, keys)
		return c.withWatchers(ctx, 1, allKeys, func(int) { arrived <- time.Now() }, func(ctx context.Context) error {
			var done outcome
			for begin := time.Now(); time.Since(begin) < duration; {
				sent := time.Now()
				if err := c.put(ctx, int64(len(done.latencies))); err != nil {
					return err
				}
				select {
				case at := <-arrived:
					done.latencies = append(done.latencies, at.Sub(sent))
				case <-ctx.Done():
					return ctx.Err()
				}
			}
			slices.Sort(done.latencies)
			add("write to event, p99 latency", "ms", milliseconds(done.percentile(0.99)))
			return nil
		})
	}
}

// idleWatches measures how much writes are slowed down by watchers whose keys never change. The
// baseline without watchers is measured both before and after, which cancels out any drift.
// The load with watchers takes twice the duration, which should cover a round of their heartbeats.
func idleWatches(duration time.Duration) step {
	return func(ctx context.Context, c *cluster, add func(string, string, float64)) error {
		rate := func(ctx context.Context, d time.Duration) (float64, error) {
			done, err := load{inFlight: 256, duration: d}.run(ctx, c.put)
			return done.Rate(), err
		}
		before, err := rate(ctx, duration)
		if err != nil {
			return err
		}
		var with float64
		err = c.withWatchers(ctx, idleWatchers, idlePrefix, func(int) {}, func(ctx context.Context) (err error) {
			with, err = rate(ctx, 2*duration)
			return err
		})
		if err != nil {
			return err
		}
		time.Sleep(settleTime)
		after, err := rate(ctx, duration)
		add(fmt.Sprintf("writes with %d idle watchers, relative to none", idleWatchers), "ratio", 2*with/(before+after))
		return err
	}
}

func idlePrefix(i int) string { return fmt.Sprintf("idle/%06d/", i) }

// watcherMemory measures node memory per idle watcher. It must run on an idle cluster, whose heap
// has little free space to reuse.
func watcherMemory(ctx context.Context, c *cluster, add func(string, string, float64)) error {
	before, err := c.memory(ctx)
	if err != nil {
		return err
	}
	return c.withWatchers(ctx, idleWatchers, idlePrefix, func(int) {}, func(ctx context.Context) error {
		after, err := c.memory(ctx)
		add("node memory per idle watcher", "KiB", (after-before)*nodes/idleWatchers/1024)
		return err
	})
}
