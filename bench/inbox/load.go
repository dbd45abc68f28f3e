package main

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// inFlight is the number of concurrent requests, as in the project's other benchmarks.
const inFlight = 256

// load describes a stream of requests that runs for at most the given duration.
type load struct {
	duration time.Duration
	limit    int64           // maximum number of requests; 0 means no limit
	rate     int             // requests per second; 0 means as fast as possible
	stop     <-chan struct{} // ends the load early when closed; may be nil
}

type outcome struct {
	requests int64
	elapsed  time.Duration
}

func (o outcome) rate() float64 { return float64(o.requests) / o.elapsed.Seconds() }

func (o outcome) plus(other outcome) outcome {
	return outcome{o.requests + other.requests, o.elapsed + other.elapsed}
}

// run sends requests, numbered from 0, and fails at the first error.
func (l load) run(ctx context.Context, request func(ctx context.Context, i int64) error) (outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, l.duration+stallTimeout)
	defer cancel()
	group, ctx := errgroup.WithContext(ctx)
	var next, completed atomic.Int64
	start := time.Now()
	for range inFlight {
		group.Go(func() error {
			for i := next.Add(1) - 1; l.admit(ctx, start, i); i = next.Add(1) - 1 {
				if err := request(ctx, i); err != nil {
					return err
				}
				completed.Add(1)
			}
			return nil
		})
	}
	err := group.Wait()
	return outcome{completed.Load(), time.Since(start)}, err
}

// admit waits until request i is due, and reports whether it is still part of the load.
func (l load) admit(ctx context.Context, start time.Time, i int64) bool {
	if l.rate > 0 {
		due := min(time.Duration(i)*time.Second/time.Duration(l.rate), l.duration)
		select {
		case <-time.After(due - time.Since(start)):
		case <-l.stop:
		case <-ctx.Done(): // the request that follows reports the context's error
		}
	}
	select {
	case <-l.stop:
		return false
	default:
		return time.Since(start) < l.duration && (l.limit == 0 || i < l.limit)
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}
