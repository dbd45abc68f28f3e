package consumers

import (
	"context"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// queue is an in-memory client.Source.
type queue chan client.Envelope

func (queue) Open(context.Context, client.SourceConfig) error { return nil }
func (queue) Close(context.Context) error                     { return nil }

func (q queue) Receive(ctx context.Context, _ int) ([]client.Envelope, error) {
	select {
	case envelope := <-q:
		return []client.Envelope{envelope}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// settlement is a client.Settler that sends the decision about its message (ack, release or
// dead-letter) on a channel.
type settlement chan string

func (settlement) Heartbeat(context.Context) error           { return nil }
func (s settlement) Ack(context.Context) error               { return s.report("ack") }
func (s settlement) Release(context.Context) error           { return s.report("release") }
func (s settlement) DeadLetter(context.Context, error) error { return s.report("dead-letter") }

func (s settlement) report(action string) error {
	s <- action
	return nil
}

// run runs a consumer until the test ends. The returned function publishes a message.
func (f *fixture) run(h client.Handler, options ...client.ConsumerOption) (publish func(key string) settlement) {
	options = append(options, client.WithBackoff(10*time.Millisecond, 100*time.Millisecond))
	q := make(queue, 100)
	var running sync.WaitGroup
	running.Go(func() {
		if err := f.Consumer(f.name, options...).Run(f.t.Context(), q, h); err != nil {
			f.t.Error(err)
		}
	})
	f.t.Cleanup(running.Wait)
	return func(key string) settlement {
		s := make(settlement, 2)
		q <- client.Envelope{Message: message(key), Settler: s}
		return s
	}
}

func (f *fixture) requireSettled(want string, s settlement) {
	f.t.Helper()
	select {
	case got := <-s:
		require.Equal(f.t, want, got)
	case <-f.ctx.Done():
		f.t.Fatal("the message was not settled; expected ", want)
	}
}

// delivery is a client.Delivery that records the decision about its message.
type delivery struct{ action string }

func (d *delivery) Ack() error                { d.action = "ack"; return nil }
func (d *delivery) Retry(time.Duration) error { d.action = "retry"; return nil }
func (d *delivery) DeadLetter(error) error    { d.action = "dead-letter"; return nil }

// deliver passes a message to Consumer.Handle, and returns the action that Handle reports to the
// broker.
func deliver(ctx context.Context, c *client.Consumer, key string, h client.Handler) string {
	m, d := message(key), &delivery{}
	m.Delivery = d
	_, _ = c.Handle(ctx, m, h)
	return d.action
}
