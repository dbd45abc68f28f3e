package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client"
)

const (
	// benchFillers is the minimum number of workers that populate the keys for a read benchmark.
	benchFillers = 64
	// interruptGrace is how long to wait for in-flight requests after an interrupt.
	interruptGrace = 2 * time.Second
	// codeInterrupted is the error code of a benchmark that was interrupted by a signal.
	codeInterrupted client.Code = "INTERRUPTED"
)

// bench is one benchmark run.
type bench struct {
	benchOptions
	clients []*client.Client
	value   []byte
	// runID prefixes this run's numbered message keys, to distinguish them from those of other
	// runs.
	runID    string
	messages atomic.Uint64
}

func (a *app) bench(ctx context.Context, o benchOptions) (err error) {
	b := &bench{benchOptions: o, runID: rand.Text(), value: make([]byte, o.valueSize)}
	_, _ = rand.Read(b.value) // never fails
	if b.clients, err = a.openClients(ctx, "bench", b.workers); err != nil {
		return err
	}
	err = b.checkPrefixUnused(ctx, a.timeout)
	prefixUnused := err == nil
	if prefixUnused {
		err = b.measure(ctx, a)
	}
	if ctx.Err() != nil {
		err = failure("bench", codeInterrupted, client.Applied, "interrupted by a signal")
	}
	if !prefixUnused {
		closeAll(b.clients, 0)
		return err
	}
	return errors.Join(err, b.clean(a, err == nil))
}

// checkPrefixUnused returns an error if any key exists under the benchmark's prefix, because the
// benchmark deletes that whole prefix when it finishes.
func (b *bench) checkPrefixUnused(ctx context.Context, timeout time.Duration) error {
	p := newWatchdog(ctx, timeout)
	defer p.end()
	for kv, err := range b.clients[0].List(p, b.under, client.KeysOnly(), client.Limit(1)) {
		if err != nil {
			return err
		}
		return usagef("--under: key %s already exists; choose an unused prefix, because bench deletes its keys", quoted(kv.Key))
	}
	return nil
}

// measure runs the benchmark and prints the results.
func (b *bench) measure(ctx context.Context, a *app) error {
	a.hint("%s", b.plan())
	if err := b.prepare(ctx, a.timeout); err != nil {
		return err
	}
	if b.warmUp > 0 {
		if err := b.runLoad(ctx, &load{duration: b.warmUp}); err != nil {
			return err
		}
	}
	l := &load{duration: b.duration, ops: b.ops}
	stop := func() {}
	if b.verbose || isTerminal(a.stderr) {
		stop = progress(a.stderr, l.progress)
	}
	err := b.runLoad(ctx, l)
	stop()
	return cmp.Or(b.show(a, l), err)
}

// plan describes the data that the benchmark writes and whether it is deleted afterwards.
func (b *bench) plan() string {
	end := "will be deleted afterwards"
	if b.keep {
		end = "will be kept"
	}
	text := fmt.Sprintf("writing keys under %s, which %s", quoted(b.under), end)
	if b.sends("inbox") {
		text += fmt.Sprintf("; messages of consumer %s expire after %v", quoted(benchConsumer), benchRetention)
	}
	return text
}

// prepare populates the keys to be read. It then sends one trial request, to detect errors that
// would affect every request.
func (b *bench) prepare(ctx context.Context, timeout time.Duration) error {
	if b.sends("get") {
		if err := b.fill(ctx); err != nil {
			return err
		}
	}
	p := newWatchdog(ctx, timeout)
	defer p.end()
	if b.sends("inbox") {
		if _, err := b.clients[0].Inbox().DeclareConsumer(p, benchConsumer, client.Spans{Retention: benchRetention}); err != nil {
			return err
		}
	}
	_, err := b.request(p, 0)
	return err
}

// fill writes every key once.
func (b *bench) fill(ctx context.Context) error {
	var written atomic.Uint64
	l := &load{workers: max(b.workers, benchFillers), ops: b.keys, request: func(ctx context.Context, worker int) (int, error) {
		_, err := b.client(worker).Put(ctx, b.key(written.Add(1)-1), b.value)
		return 0, err
	}}
	if err := b.runLoad(ctx, l); err != nil {
		return err
	}
	return l.failed
}

// runLoad runs l until it completes, ctx is cancelled, or the cluster stops responding.
func (b *bench) runLoad(ctx context.Context, l *load) error {
	p := newWatchdog(context.WithoutCancel(ctx), b.idleTimeout)
	defer p.end()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(interruptGrace, p.end) })()
	if l.request == nil {
		l.workers, l.rate, l.request = b.workers, b.rate, b.request
	}
	l.afterRequest = p.renew
	l.run(p, ctx)
	if p.expired() {
		return failure("bench", client.CodeUnavailable, l.outcome(), "no response from the cluster for %v", b.idleTimeout)
	}
	return nil
}

// clean closes the clients, so that no request can still write, and then deletes the benchmark's
// keys. After a failure it uses --timeout instead of the idle timeout.
func (b *bench) clean(a *app, succeeded bool) error {
	limit := a.timeout
	if succeeded {
		limit = b.idleTimeout
	}
	closeAll(b.clients, limit)
	if b.keep {
		return nil
	}
	if err := b.remove(a, limit); err != nil {
		return fmt.Errorf("cleanup failed (run 'kvclient delete --prefix %s'): %w", quoted(b.under), err)
	}
	return nil
}

func (b *bench) remove(a *app, limit time.Duration) error {
	p := newWatchdog(context.Background(), limit)
	defer p.end()
	last, err := a.openClients(p, "bench", 1)
	if err != nil {
		return err
	}
	_, err = last[0].DeletePrefix(p, b.under)
	closeAll(last, limit)
	return err
}
