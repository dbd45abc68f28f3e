package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/store"
)

var errInjected = errors.New("injected failure")

// fakeSource is an in-memory broker that fails the test if Run breaks the Source contract.
type fakeSource struct {
	t *testing.T
	// fault, if set, delays or fails a call: open, receive, close, heartbeat, dead, ack or release.
	fault   func(ctx context.Context, call, key string) error
	arrived chan struct{}

	mu        sync.Mutex
	config    SourceConfig
	open      bool
	queue     []*fakeRecord
	unsettled int
	calls     map[string][]string // for each kind of call, the message keys of the calls that succeeded
	ownership context.Context
	disown    context.CancelFunc
}

type fakeRecord struct {
	envelope         Envelope
	delivered, acked bool
}

func newFakeSource(t *testing.T) *fakeSource {
	s := &fakeSource{t: t, arrived: make(chan struct{}, 1), calls: map[string][]string{}}
	s.ownership, s.disown = context.WithCancel(context.Background())
	return s
}

// publish adds n copies of template, with the message keys prefix0, prefix1 and so on.
func (s *fakeSource) publish(prefix string, n int, template Envelope) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range n {
		template.Message.Key = fmt.Sprint(prefix, i)
		s.queue = append(s.queue, &fakeRecord{envelope: template})
	}
	s.wake()
}

// rebalance takes back all unacknowledged messages and redelivers them in their original order.
func (s *fakeSource) rebalance() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.disown()
	s.ownership, s.disown = context.WithCancel(context.Background())
	for _, r := range s.queue {
		r.delivered = r.acked
	}
	s.wake()
}

func (s *fakeSource) wake() {
	select {
	case s.arrived <- struct{}{}:
	default:
	}
}

func (s *fakeSource) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *fakeSource) keys(call string) (keys []string) {
	s.locked(func() { keys = slices.Clone(s.calls[call]) })
	return keys
}

func (s *fakeSource) held() (n int) {
	s.locked(func() { n = s.unsettled })
	return n
}

func (s *fakeSource) empty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(s.queue, func(r *fakeRecord) bool { return !r.acked })
}

func (s *fakeSource) call(ctx context.Context, call, key string) error {
	err := ctx.Err()
	if err == nil && s.fault != nil {
		err = s.fault(ctx, call, key)
	}
	if err == nil {
		s.locked(func() { s.calls[call] = append(s.calls[call], key) })
	}
	return err
}

func (s *fakeSource) Open(ctx context.Context, config SourceConfig) error {
	err := s.call(ctx, "open", "")
	s.locked(func() { s.config, s.open = config, err == nil })
	return err
}

func (s *fakeSource) Receive(ctx context.Context, limit int) ([]Envelope, error) {
	if err := s.call(ctx, "receive", ""); err != nil {
		return nil, err
	}
	if batch := s.take(limit); len(batch) > 0 {
		return batch, nil
	}
	select {
	case <-s.arrived:
	case <-ctx.Done():
	}
	return nil, ctx.Err()
}

func (s *fakeSource) take(limit int) (batch []Envelope) {
	s.mu.Lock()
	defer s.mu.Unlock()
	assert.True(s.t, s.open, "Receive on a closed source")
	assert.Positive(s.t, limit)
	assert.LessOrEqual(s.t, limit, min(s.config.Concurrency, s.config.MaxPending-s.unsettled))
	for _, r := range s.queue {
		if !r.delivered && len(batch) < limit {
			r.delivered = true
			e := r.envelope
			r.envelope.Redelivered = true
			e.Ownership, e.Settler = cmp.Or(e.Ownership, s.ownership), &fakeSettler{source: s, record: r, key: e.Message.Key}
			batch = append(batch, e)
		}
	}
	s.unsettled += len(batch)
	return batch
}

func (s *fakeSource) Close(ctx context.Context) error {
	s.locked(func() {
		assert.True(s.t, s.open, "Close on a closed source")
		assert.Zero(s.t, s.unsettled, "Close with unsettled messages")
		s.open = false
	})
	s.rebalance()
	return s.call(ctx, "close", "")
}

type fakeSettler struct {
	source   *fakeSource
	record   *fakeRecord
	key      string
	finished bool
}

func (d *fakeSettler) Heartbeat(ctx context.Context) error { return d.keepOpen(ctx, "heartbeat") }
func (d *fakeSettler) Release(ctx context.Context) error   { return d.finish(ctx, "release") }

func (d *fakeSettler) DeadLetter(ctx context.Context, reason error) error {
	assert.Error(d.source.t, reason)
	return d.keepOpen(ctx, "dead")
}

func (d *fakeSettler) Ack(ctx context.Context) error {
	err := d.finish(ctx, "ack")
	if err == nil {
		d.source.locked(func() { d.record.acked = true })
	}
	return err
}

func (d *fakeSettler) keepOpen(ctx context.Context, call string) error {
	defer d.source.locked(func() { assert.False(d.source.t, d.finished, "%s outlasted the delivery of %s", call, d.key) })
	return d.source.call(ctx, call, d.key)
}

func (d *fakeSettler) finish(ctx context.Context, call string) error {
	d.source.locked(func() {
		assert.False(d.source.t, d.finished, "%s was settled twice", d.key)
		d.finished = true
	})
	defer d.source.locked(func() { d.source.unsettled-- })
	return d.source.call(ctx, call, d.key)
}

// runFixture runs the scheduler in virtual time, with scripted attempts instead of a cluster.
type runFixture struct {
	*fakeSource
	logger *slog.Logger
	cancel context.CancelFunc
	done   chan struct{}
	err    error
}

// attemptScript returns the result of attempt n. Attempts are numbered from 1 for each delivery.
type attemptScript func(ctx context.Context, key string, n int) disposition

func newRunFixture(t *testing.T) *runFixture {
	return &runFixture{fakeSource: newFakeSource(t), logger: slog.New(slog.DiscardHandler)}
}

func withRunFixture(t *testing.T, test func(*testing.T, *runFixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := newRunFixture(t)
		defer func() { _ = f.stop() }()
		test(t, f)
	})
}

func (f *runFixture) start(script attemptScript, options ...RunOption) {
	f.startWith(func(m Message, _ store.Supervisor) store.Task {
		n := 0
		return func(ctx context.Context) store.Result {
			n++
			f.locked(func() { f.calls["attempt"] = append(f.calls["attempt"], m.Key) })
			return script(ctx, m.Key, n).result()
		}
	}, options...)
}

func (f *runFixture) startWith(newTask func(Message, store.Supervisor) store.Task, options ...RunOption) {
	config, err := newRunConfig(append([]RunOption{withSuspectTurn(make(semaphore, 1))}, options...))
	require.NoError(f.t, err)
	r := newRunner(store.Store[Message]{Consumer: "payments", Logger: f.logger, NewTask: newTask}, config)
	ctx, cancel := context.WithCancel(context.Background())
	f.cancel, f.done = cancel, make(chan struct{})
	go func() {
		defer close(f.done)
		f.err = r.run(ctx, f.fakeSource)
		f.locked(func() { assert.False(f.t, f.open, "the source was left open") })
		assert.Empty(f.t, r.pending.queues)
		assert.Zero(f.t, [...]int{r.pending.count, r.pending.bytes, r.pending.runnable})
	}()
	synctest.Wait()
}

func (f *runFixture) advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (f *runFixture) stop() error {
	f.cancel()
	<-f.done
	return f.err
}

// delayCalls adds a delay of d to the given kinds of broker call.
func (f *runFixture) delayCalls(d time.Duration, calls ...string) {
	f.fault = func(ctx context.Context, call, _ string) error {
		if slices.Contains(calls, call) {
			return simulateWork(ctx, d)
		}
		return nil
	}
}

func simulateWork(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

var (
	attemptSucceeded = disposition{action: actionAck}
	attemptFailed    = disposition{action: actionRetry, delay: time.Second, err: errInjected}
)

func attemptsTake(d time.Duration, result disposition) attemptScript {
	return func(ctx context.Context, _ string, _ int) disposition {
		if err := simulateWork(ctx, d); err != nil {
			return disposition{action: actionWait, err: err}
		}
		return result
	}
}
