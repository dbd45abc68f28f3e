// Package sourcetest provides an in-memory broker for tests of the consumer loop and its stores.
package sourcetest

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kvonce/kvonce/client/consume"
)

// Broker is an in-memory broker that fails the test if Run breaks the Source contract.
type Broker struct {
	t *testing.T
	// Fault, if set, delays or fails a call: open, receive, close, heartbeat, dead, ack or release.
	Fault   func(ctx context.Context, call, key string) error
	arrived chan struct{}

	mu        sync.Mutex
	config    consume.SourceConfig
	open      bool
	queue     []*record
	unsettled int
	calls     map[string][]string // for each kind of call, the message keys of the calls that succeeded
	ownership context.Context
	disown    context.CancelFunc
}

type record struct {
	envelope         consume.Envelope
	delivered, acked bool
}

// New returns an empty broker.
func New(t *testing.T) *Broker {
	s := &Broker{t: t, arrived: make(chan struct{}, 1), calls: map[string][]string{}}
	s.ownership, s.disown = context.WithCancel(context.Background())
	return s
}

// Publish adds n copies of template, with the message keys prefix0, prefix1 and so on.
func (s *Broker) Publish(prefix string, n int, template consume.Envelope) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range n {
		template.Message.Key = fmt.Sprint(prefix, i)
		s.queue = append(s.queue, &record{envelope: template})
	}
	s.wake()
}

// Rebalance takes back all unacknowledged messages and redelivers them in their original order.
func (s *Broker) Rebalance() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.disown()
	s.ownership, s.disown = context.WithCancel(context.Background())
	for _, r := range s.queue {
		r.delivered = r.acked
	}
	s.wake()
}

func (s *Broker) wake() {
	select {
	case s.arrived <- struct{}{}:
	default:
	}
}

// Locked calls f with the lock held.
func (s *Broker) Locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// Keys returns the message keys of the successful calls of one kind.
func (s *Broker) Keys(call string) (keys []string) {
	s.Locked(func() { keys = slices.Clone(s.calls[call]) })
	return keys
}

// Held returns the number of unsettled messages.
func (s *Broker) Held() (n int) {
	s.Locked(func() { n = s.unsettled })
	return n
}

// Empty reports whether every message has been acknowledged.
func (s *Broker) Empty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(s.queue, func(r *record) bool { return !r.acked })
}

// Note adds an entry for [Broker.Keys].
func (s *Broker) Note(call, key string) {
	s.Locked(func() { s.calls[call] = append(s.calls[call], key) })
}

// IsOpen reports whether the broker has been opened and not closed.
func (s *Broker) IsOpen() (open bool) {
	s.Locked(func() { open = s.open })
	return open
}

func (s *Broker) call(ctx context.Context, call, key string) error {
	err := ctx.Err()
	if err == nil && s.Fault != nil {
		err = s.Fault(ctx, call, key)
	}
	if err == nil {
		s.Note(call, key)
	}
	return err
}

func (s *Broker) Open(ctx context.Context, config consume.SourceConfig) error {
	err := s.call(ctx, "open", "")
	s.Locked(func() { s.config, s.open = config, err == nil })
	return err
}

func (s *Broker) Receive(ctx context.Context, limit int) ([]consume.Envelope, error) {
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

func (s *Broker) take(limit int) (batch []consume.Envelope) {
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
			e.Ownership, e.Settler = cmp.Or(e.Ownership, s.ownership), &settler{source: s, record: r, key: e.Message.Key}
			batch = append(batch, e)
		}
	}
	s.unsettled += len(batch)
	return batch
}

func (s *Broker) Close(ctx context.Context) error {
	s.Locked(func() {
		assert.True(s.t, s.open, "Close on a closed source")
		assert.Zero(s.t, s.unsettled, "Close with unsettled messages")
		s.open = false
	})
	s.Rebalance()
	return s.call(ctx, "close", "")
}

type settler struct {
	source   *Broker
	record   *record
	key      string
	finished bool
}

func (d *settler) Heartbeat(ctx context.Context) error { return d.keepOpen(ctx, "heartbeat") }
func (d *settler) Release(ctx context.Context) error   { return d.finish(ctx, "release") }

func (d *settler) DeadLetter(ctx context.Context, reason error) error {
	assert.Error(d.source.t, reason)
	return d.keepOpen(ctx, "dead")
}

func (d *settler) Ack(ctx context.Context) error {
	err := d.finish(ctx, "ack")
	if err == nil {
		d.source.Locked(func() { d.record.acked = true })
	}
	return err
}

func (d *settler) keepOpen(ctx context.Context, call string) error {
	defer d.source.Locked(func() { assert.False(d.source.t, d.finished, "%s outlasted the delivery of %s", call, d.key) })
	return d.source.call(ctx, call, d.key)
}

func (d *settler) finish(ctx context.Context, call string) error {
	d.source.Locked(func() {
		assert.False(d.source.t, d.finished, "%s was settled twice", d.key)
		d.finished = true
	})
	defer d.source.Locked(func() { d.source.unsettled-- })
	return d.source.call(ctx, call, d.key)
}

// Target ends after it has delivered each message once.
type Target struct {
	*Broker
	// End is the error of Receive after the last message.
	End error
}

// NewTarget returns an empty dead-letter target.
func NewTarget(t *testing.T) *Target {
	return &Target{New(t), io.EOF}
}

func (s *Target) DeadLetters() consume.Source { return s }

func (s *Target) Receive(_ context.Context, limit int) ([]consume.Envelope, error) {
	if batch := s.take(limit); len(batch) > 0 {
		return batch, nil
	}
	return nil, s.End
}

// Work takes d, unless ctx is done first.
func Work(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// DownFor returns a function that fails with err for the next d, whatever the key.
func DownFor(d time.Duration, err error) func(string) error {
	end := time.Now().Add(d)
	return func(string) error {
		if time.Now().Before(end) {
			return err
		}
		return nil
	}
}
