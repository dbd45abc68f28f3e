package main

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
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

// outcome holds the sorted request latencies and the total duration of a load.
type outcome struct {
	latencies []time.Duration
	elapsed   time.Duration
}

// requestFunc sends request number i.
type requestFunc = func(ctx context.Context, i int64) error

// run sends the requests. It fails if any request hangs.
func (l load) run(ctx context.Context, request requestFunc) (outcome, error) {
	return l.runPerWorker(ctx, func(int) requestFunc { return request })
}

// runPerWorker is like run, but gives each worker its own request function.
func (l load) runPerWorker(ctx context.Context, requestOf func(worker int) requestFunc) (outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, l.duration+stallTimeout)
	defer cancel()
	limit := cmp.Or(l.requests, math.MaxInt64)
	var next atomic.Int64
	took := make([][]time.Duration, l.inFlight)
	group, ctx := errgroup.WithContext(ctx)
	begin := time.Now()
	for worker := range took {
		request := requestOf(worker)
		group.Go(func() error {
			for i := next.Add(1); i <= limit && time.Since(begin) < l.duration; i = next.Add(1) {
				sent := time.Now()
				if err := retry(ctx, i, request); err != nil {
					return err
				}
				took[worker] = append(took[worker], time.Since(sent))
			}
			return nil
		})
	}
	err := group.Wait()
	done := outcome{latencies: slices.Concat(took...), elapsed: time.Since(begin)}
	slices.Sort(done.latencies)
	return done, err
}

// retry sends a request until it succeeds, as the kvonce client does automatically. Latency is
// therefore measured from the first attempt.
func retry(ctx context.Context, i int64, request func(ctx context.Context, i int64) error) error {
	for {
		err := request(ctx, i)
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(retryDelay):
		}
	}
}

func (o outcome) rate() float64 { return float64(len(o.latencies)) / o.elapsed.Seconds() }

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
