// Package harness generates load, and waits for servers. The drivers import it too, so it depends on
// no measured system.
package harness

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// Load describes a stream of requests that runs for at most the given duration.
type Load struct {
	InFlight int // the number of workers, each of which sends one request at a time
	Duration time.Duration
	Limit    int64           // maximum number of requests; 0 means no limit
	Rate     int             // requests per second; 0 means as fast as possible
	Stop     <-chan struct{} // ends the load early when closed; may be nil
}

// Request sends request number i.
type Request = func(ctx context.Context, i int64) error

// ForAll gives every worker of a load the same request.
func ForAll(request Request) func(worker int) Request {
	return func(int) Request { return request }
}

// Outcome is the number of requests that succeeded, and the duration of their load.
type Outcome struct {
	Requests  int64
	Elapsed   time.Duration
	Latencies Latencies // set only by [Load.RunTimed]
}

// Rate returns the requests per second.
func (o Outcome) Rate() float64 { return float64(o.Requests) / o.Elapsed.Seconds() }

// Run sends requests, numbered from 0, and fails at the first error. It cancels requests that are
// still in flight when the load has overrun its duration by the given time.
func (l Load) Run(ctx context.Context, overrun time.Duration, requestOf func(worker int) Request) (Outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, l.Duration+overrun)
	defer cancel()
	group, ctx := errgroup.WithContext(ctx)
	var next, completed atomic.Int64
	start := time.Now()
	for worker := range l.InFlight {
		request := requestOf(worker)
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
	return Outcome{Requests: completed.Load(), Elapsed: time.Since(start)}, err
}

// RunRetrying sends one kind of request, repeats each until it succeeds, and records the latencies.
// It fails if a request hangs.
func (l Load) RunRetrying(ctx context.Context, request Request) (Outcome, error) {
	return l.RunTimed(ctx, ForAll(Retrying(request)))
}

// RunTimed is like [Load.Run], but also records the latencies of the successful requests.
func (l Load) RunTimed(ctx context.Context, requestOf func(worker int) Request) (Outcome, error) {
	took := make([][]time.Duration, l.InFlight)
	done, err := l.Run(ctx, StallTimeout, func(worker int) Request {
		request := requestOf(worker)
		return func(ctx context.Context, i int64) error {
			sent := time.Now()
			err := request(ctx, i)
			if err == nil {
				took[worker] = append(took[worker], time.Since(sent))
			}
			return err
		}
	})
	done.Latencies = slices.Concat(took...)
	slices.Sort(done.Latencies)
	return done, err
}

// admit waits until request i is due, and reports whether it is still part of the load.
func (l Load) admit(ctx context.Context, start time.Time, i int64) bool {
	if l.Rate > 0 {
		due := min(time.Duration(i)*time.Second/time.Duration(l.Rate), l.Duration)
		select {
		case <-time.After(due - time.Since(start)):
		case <-l.Stop:
		case <-ctx.Done(): // the request that follows reports the context's error
		}
	}
	select {
	case <-l.Stop:
		return false
	default:
		return time.Since(start) < l.Duration && (l.Limit == 0 || i < l.Limit)
	}
}
