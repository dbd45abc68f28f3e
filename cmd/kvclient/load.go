package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client"
)

// load makes requests from many goroutines, each as soon as the one before is answered, or at a rate.
type load struct {
	workers int
	// ops and duration bound the load; 0 is no bound.
	ops      uint64
	duration time.Duration
	// rate is how many requests are due in a second; 0 for as many as are answered.
	rate uint64
	// request makes one from a worker, and says of which kind it was.
	request func(ctx context.Context, worker int) (kind int, err error)
	// answered is called after each request.
	answered func()

	begin time.Time
	taken atomic.Uint64

	mu      sync.Mutex
	tallies [2]tally // one for each kind
	failed  error    // the first error
	took    time.Duration
	// missed counts the requests that were due and not made, because all workers waited for answers.
	missed uint64
}

// tally is what became of the requests of one kind.
type tally struct {
	answered latencies
	errors   map[client.Code]uint64
	// unknown counts those among the errors whose outcome isn't known.
	unknown uint64
}

// run returns when all that was begun has ended. The end of until lets nothing more begin, that of ctx gives up what has begun too.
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
	answered, failed := l.counts()
	l.missed = due - min(due, answered+failed)
}

func (l *load) work(ctx, until context.Context, worker int) {
	for {
		due, ok := l.next(until)
		if !ok || ctx.Err() != nil { // until ends a moment later than ctx
			return
		}
		kind, err := l.request(ctx, worker)
		l.count(kind, time.Since(due), err)
		l.answered()
	}
}

// next waits until another request is due, and returns since when it is. That is in the past when all workers were busy, and
// its latency counts from there: what a stall holds up is as late as it is for users.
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
	return due, !time.Now().Before(due) // who waited for it makes it, however late he was woken
}

// due returns how many requests the rate has asked for before a time.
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
		t.answered.add(latency)
		return
	}
	if l.failed == nil {
		l.failed = err
	}
	if t.errors == nil {
		t.errors = map[client.Code]uint64{}
	}
	t.errors[codeOf(err)]++
	if client.OutcomeOf(err) == client.Unknown {
		t.unknown++
	}
}

func codeOf(err error) client.Code {
	if failed, ok := errors.AsType[*client.Error](err); ok {
		return failed.Code
	}
	return "ERROR"
}

// counts returns how many requests were answered, and how many failed, until now.
func (l *load) counts() (answered, failed uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.tallies {
		answered += l.tallies[i].answered.count
		failed += l.tallies[i].failures()
	}
	return answered, failed
}

// outcome is what is known of all requests together.
func (l *load) outcome() client.Outcome {
	if l.tallies[0].unknown+l.tallies[1].unknown > 0 {
		return client.Unknown
	}
	return client.NotApplied
}

func (t *tally) failures() (n uint64) {
	for _, count := range t.errors {
		n += count
	}
	return n
}
