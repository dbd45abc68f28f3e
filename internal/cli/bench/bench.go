// Package bench generates the load for the "kvclient bench" command, and measures throughput and
// latency.
package bench

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/clientpool"
	"github.com/kvonce/kvonce/internal/cli/watchdog"
)

const (
	// minFillers is the minimum number of workers that populate the keys for a read benchmark.
	minFillers = 64
	// interruptGrace is how long to wait for in-flight requests after an interrupt.
	interruptGrace = 2 * time.Second
	// codeInterrupted is the error code of a benchmark that was interrupted by a signal.
	codeInterrupted client.Code = "INTERRUPTED"
)

// Bench is one benchmark run.
type Bench struct {
	Options
	open    clientpool.Opener
	clients clientpool.Pool
	value   []byte
	// runID is the prefix of this run's numbered message keys. It distinguishes them from the keys
	// of other runs.
	runID    string
	messages atomic.Uint64
}

// Result is what a benchmark measured.
type Result struct {
	// Tallies has one element for each of [Options.Requests].
	Tallies []Tally
	Took    time.Duration
	// Missed counts scheduled requests that were never sent because all workers were busy.
	Missed uint64
}

// Reporter receives the output of [Bench.Measure].
type Reporter interface {
	// Progress is called when the measurement starts, and the function that it returns is called
	// when the measurement ends. In between, the counts function returns the numbers of requests so
	// far.
	Progress(counts func() (succeeded, failed uint64)) (stop func())
	// Result is called after the measurement, even if the measurement ended early.
	Result(*Result) error
}

// PrefixInUseError reports an existing key under [Options.Under].
type PrefixInUseError struct{ Key string }

func (e *PrefixInUseError) Error() string { return fmt.Sprintf("key %q already exists", e.Key) }

// Open connects to the cluster and checks that the benchmark's prefix is unused. If it succeeds,
// the caller must call [Bench.Close].
func Open(ctx context.Context, open clientpool.Opener, o Options) (*Bench, error) {
	clients, err := clientpool.Open(ctx, open, o.Workers)
	if err != nil {
		return nil, err
	}
	b := &Bench{Options: o, open: open, clients: clients, runID: rand.Text(), value: make([]byte, o.ValueSize)}
	_, _ = rand.Read(b.value) // never fails
	if err := b.checkPrefixUnused(ctx); err != nil {
		err = cmp.Or(interruption(ctx), err)
		clients.Close(0)
		return nil, err
	}
	return b, nil
}

// interruption returns the error to report if the benchmark's context is done, and nil otherwise.
func interruption(ctx context.Context) error {
	if ctx.Err() == nil {
		return nil
	}
	return &client.Error{Op: "bench", Code: codeInterrupted, Outcome: client.Applied, Message: "interrupted by a signal"}
}

// checkPrefixUnused returns an error if any key exists under the benchmark's prefix, because the
// benchmark deletes that whole prefix when it finishes.
func (b *Bench) checkPrefixUnused(ctx context.Context) error {
	p := watchdog.New(ctx, b.Timeout)
	defer p.End()
	for kv, err := range b.clients[0].List(p, b.Under, client.KeysOnly(), client.Limit(1)) {
		if err != nil {
			return err
		}
		return &PrefixInUseError{kv.Key}
	}
	return nil
}

// Measure runs the benchmark and reports the result. Cancelling ctx ends it early, with an error.
func (b *Bench) Measure(ctx context.Context, report Reporter) error {
	err := b.measure(ctx, report)
	return cmp.Or(interruption(ctx), err)
}

func (b *Bench) measure(ctx context.Context, report Reporter) error {
	if err := b.prepare(ctx); err != nil {
		return err
	}
	if b.WarmUp > 0 {
		if err := b.runLoad(ctx, &load{duration: b.WarmUp}); err != nil {
			return err
		}
	}
	l := &load{duration: b.Duration, ops: b.Ops}
	stop := report.Progress(l.counts)
	err := b.runLoad(ctx, l)
	stop()
	return cmp.Or(report.Result(&Result{Tallies: l.tallies[:len(b.Requests)], Took: l.took, Missed: l.missed}), err)
}

// prepare populates the keys to be read. It then sends one trial request, to detect errors that
// would affect every request.
func (b *Bench) prepare(ctx context.Context) error {
	if b.Sends("get") {
		if err := b.fill(ctx); err != nil {
			return err
		}
	}
	p := watchdog.New(ctx, b.Timeout)
	defer p.End()
	if b.Sends("inbox") {
		if _, err := b.clients[0].Inbox().DeclareConsumer(p, Consumer, client.Spans{Retention: Retention}); err != nil {
			return err
		}
	}
	_, err := b.request(p, 0)
	return err
}

// fill writes every key once.
func (b *Bench) fill(ctx context.Context) error {
	var written atomic.Uint64
	l := &load{workers: max(b.Workers, minFillers), ops: b.Keys, request: func(ctx context.Context, worker int) (int, error) {
		_, err := b.clients.For(worker).Put(ctx, b.key(written.Add(1)-1), b.value)
		return 0, err
	}}
	if err := b.runLoad(ctx, l); err != nil {
		return err
	}
	return l.failed
}

// runLoad runs l until it completes, ctx is cancelled, or the cluster stops responding.
func (b *Bench) runLoad(ctx context.Context, l *load) error {
	p := watchdog.New(context.WithoutCancel(ctx), b.IdleTimeout)
	defer p.End()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(interruptGrace, p.End) })()
	if l.request == nil {
		l.workers, l.rate, l.request = b.Workers, b.Rate, b.request
	}
	l.afterRequest = p.Renew
	l.run(p, ctx)
	if p.Expired() {
		return &client.Error{Op: "bench", Code: client.CodeUnavailable, Outcome: l.outcome(),
			Message: fmt.Sprintf("no response from the cluster for %v", b.IdleTimeout)}
	}
	return nil
}

// Close closes the clients, so that no request can still write, and then deletes the benchmark's
// keys. If the benchmark failed, Close waits for at most [Options.Timeout], because the cluster may
// be down.
func (b *Bench) Close(succeeded bool) error {
	limit := b.Timeout
	if succeeded {
		limit = b.IdleTimeout
	}
	b.clients.Close(limit)
	if b.Keep {
		return nil
	}
	return b.deleteKeys(limit)
}

func (b *Bench) deleteKeys(limit time.Duration) error {
	p := watchdog.New(context.Background(), limit)
	defer p.End()
	last, err := clientpool.Open(p, b.open, 1)
	if err != nil {
		return err
	}
	defer last.Close(limit)
	_, err = last[0].DeletePrefix(p, b.Under)
	return err
}
