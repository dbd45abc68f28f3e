package bench

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client"
)

// load sends requests from many goroutines, either back to back or at a fixed rate.
type load struct {
	workers int
	// ops and duration limit the load. Zero means no limit.
	ops      uint64
	duration time.Duration
	// rate is the number of requests scheduled per second, or 0 to send as fast as the cluster
	// responds.
	rate uint64
	// request sends one request for a worker and returns the request's type, as an index into the
	// tallies array.
	request func(ctx context.Context, worker int) (kind int, err error)
	// afterRequest is called after each request returns.
	afterRequest func()

	begin time.Time
	taken atomic.Uint64

	mu      sync.Mutex
	tallies [2]Tally // one per request type
	failed  error    // the first error
	took    time.Duration
	// missed counts scheduled requests that were never sent because all workers were busy.
	missed uint64
}

// Tally holds the results for one request type.
type Tally struct {
	Succeeded Latencies
	Errors    map[client.Code]uint64
	// Unknown counts the errors whose outcome is unknown.
	Unknown uint64
}

// run generates the load and returns once all in-flight requests have finished. Cancelling the
// "until" context stops new requests. Cancelling ctx also aborts the requests in flight.
func (l *load) run(ctx, until context.Context) {
	until, stop := context.WithCancel(until)
	defer stop()
	defer context.AfterFunc(ctx, stop)()
	if l.duration > 0 {
		var cancel context.CancelFunc
		until, cancel = context.WithTimeout(until, l.duration)
		defer cancel()
	}
	l.begin = time.Now()
	var workers sync.WaitGroup
	for w := range l.workers {
		workers.Go(func() { l.work(ctx, until, w) })
	}
	ended := make(chan struct{})
	go func() { workers.Wait(); close(ended) }()
	select {
	case <-until.Done():
	case <-ended:
	}
	due := l.due(time.Now())
	<-ended
	l.took = time.Since(l.begin)
	succeeded, failed := l.counts()
	l.missed = due - min(due, succeeded+failed)
}

func (l *load) work(ctx, until context.Context, worker int) {
	for {
		due, ok := l.next(until)
		if !ok || ctx.Err() != nil { // the "until" context is cancelled slightly later than ctx
			return
		}
		kind, err := l.request(ctx, worker)
		l.count(kind, time.Since(due), err)
		l.afterRequest()
	}
}

// next waits until the next request is due and returns its scheduled time. That time is in the past
// if all workers were busy. Latency is measured from the scheduled time, so requests that a stall
// delayed show the latency that users would see.
func (l *load) next(until context.Context) (due time.Time, ok bool) {
	n := l.taken.Add(1) - 1
	if l.ops > 0 && n >= l.ops {
		return due, false
	}
	if l.rate == 0 {
		return time.Now(), until.Err() == nil
	}
	due = l.begin.Add(time.Duration(float64(n) / float64(l.rate) * float64(time.Second)))
	wait := time.Until(due)
	if wait <= 0 {
		return due, until.Err() == nil
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-until.Done():
	}
	return due, !time.Now().Before(due) // send a request that is due, even if the worker woke up late
}

// due returns the number of requests scheduled before t.
func (l *load) due(t time.Time) uint64 {
	n := uint64(t.Sub(l.begin).Seconds() * float64(l.rate))
	if l.ops > 0 {
		return min(n, l.ops)
	}
	return n
}

func (l *load) count(kind int, latency time.Duration, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := &l.tallies[kind]
	if err == nil {
		t.Succeeded.Add(latency)
		return
	}
	if l.failed == nil {
		l.failed = err
	}
	if t.Errors == nil {
		t.Errors = map[client.Code]uint64{}
	}
	t.Errors[codeOf(err)]++
	if client.OutcomeOf(err) == client.Unknown {
		t.Unknown++
	}
}

func codeOf(err error) client.Code {
	if failed, ok := errors.AsType[*client.Error](err); ok {
		return failed.Code
	}
	return "ERROR"
}

// counts returns the numbers of successful and failed requests so far.
func (l *load) counts() (succeeded, failed uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.tallies {
		succeeded += l.tallies[i].Succeeded.Count
		failed += l.tallies[i].failures()
	}
	return succeeded, failed
}

// outcome returns Unknown if the outcome of any request is unknown, and NotApplied otherwise.
func (l *load) outcome() client.Outcome {
	if l.tallies[0].Unknown+l.tallies[1].Unknown > 0 {
		return client.Unknown
	}
	return client.NotApplied
}

func (t *Tally) failures() (n uint64) {
	for _, count := range t.Errors {
		n += count
	}
	return n
}
