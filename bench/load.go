package main

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

// retryDelay is the delay before a request is retried.
const retryDelay = 5 * time.Millisecond

// load keeps a fixed number of requests in flight, until duration has passed or the given number of
// requests has been sent.
type load struct {
	inFlight int
	duration time.Duration
	requests int64 // 0 means no limit
}

// outcome adds the sorted request latencies to the outcome of a load.
type outcome struct {
	harness.Outcome
	latencies []time.Duration
}

// run sends the requests, numbered from 1. It fails if any request hangs.
func (l load) run(ctx context.Context, request harness.Request) (outcome, error) {
	return l.runPerWorker(ctx, func(int) harness.Request { return request })
}

// runPerWorker is like run, but gives each worker its own request function.
func (l load) runPerWorker(ctx context.Context, requestOf func(worker int) harness.Request) (outcome, error) {
	took := make([][]time.Duration, l.inFlight)
	timed := func(worker int) harness.Request {
		request := requestOf(worker)
		return func(ctx context.Context, i int64) error {
			sent := time.Now()
			err := retry(ctx, i+1, request)
			if err == nil {
				took[worker] = append(took[worker], time.Since(sent))
			}
			return err
		}
	}
	done, err := harness.Load{InFlight: l.inFlight, Duration: l.duration, Limit: l.requests}.Run(ctx, stallTimeout, timed)
	latencies := slices.Concat(took...)
	slices.Sort(latencies)
	return outcome{done, latencies}, err
}

// retry sends a request until it succeeds, as the kvonce client does automatically. Latency is
// therefore measured from the first attempt.
func retry(ctx context.Context, i int64, request func(ctx context.Context, i int64) error) error {
	for {
		if err := request(ctx, i); err == nil || harness.Sleep(ctx, retryDelay) != nil {
			return err
		}
	}
}

// percentile returns the nearest-rank percentile, such as 0.99, of the latencies.
func (o outcome) percentile(part float64) time.Duration {
	if len(o.latencies) == 0 {
		return 0
	}
	return o.latencies[int(math.Ceil(part*float64(len(o.latencies))))-1]
}

// waitForSuccess starts a new request every retryDelay until one succeeds. It does not wait for
// earlier requests, so a client's retry backoff does not make its cluster look slower.
func waitForSuccess(ctx context.Context, request func(ctx context.Context, i int64) error) error {
	ctx, cancel := context.WithTimeoutCause(ctx, stallTimeout, errors.New("no write succeeded before the timeout"))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	tick := time.NewTicker(retryDelay)
	defer tick.Stop()
	succeeded := make(chan struct{}, 1)
	for i := int64(0); ; i++ {
		wg.Go(func() {
			if request(ctx, i) == nil {
				select {
				case succeeded <- struct{}{}:
				default:
				}
			}
		})
		select {
		case <-succeeded:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
	}
}
