package client

import (
	"context"
	"log/slog"

	"github.com/kvonce/kvonce/client/internal/store"
)

// Run consumes messages from source until ctx is cancelled. It acknowledges a message only when the
// inbox has recorded it, or when the broker has confirmed a copy in the dead-letter target.
//
// As with [Consumer.Handle], h also runs for duplicates by default, and must have no side effects
// unless the consumer uses [WithExternal]. It must not modify the message's body. Handlers run
// concurrently, but messages with the same [Envelope.OrderKey] or [Message.Entity] run one at a
// time, in the order in which this call received them.
//
// Run retries a failed message in process, with backoff, and sends heartbeats so that the broker
// does not redeliver it. A message is dead-lettered if it is invalid, conflicting, permanently
// rejected or uncertain, or if it reaches the limit of [WithMaxAttempts] or [WithMaxCrashes]. To
// keep an outage from using up the attempts, see [RetryLater] and [WithBreaker].
//
// When ctx is cancelled, Run stops receiving and returns the waiting messages to the broker. It
// cancels handlers that outlast [WithDrainTimeout], waits for them to return, closes source and
// returns nil. A configuration or permission error, or a permanent failure of source, causes the
// same shutdown and is returned. Outages of the cluster or the broker do not stop Run.
func (c *Consumer) Run(ctx context.Context, source Source, h Handler, options ...RunOption) error {
	if err := checkRunArguments(source, h, options); err != nil {
		return err
	}
	consumer, err := c.forRun(ctx)
	if err != nil {
		return unlessCancelled(ctx, err)
	}
	defer consumer.calls.warnOfOutages(consumer.logger())()
	return RunStore(ctx, consumer.store(h), source, options...)
}

// checkRunArguments finds the errors that need no request to the cluster.
func checkRunArguments(source Source, h Handler, options []RunOption) error {
	if source == nil || h == nil {
		return invalidOption("run", "the source and the handler must not be nil")
	}
	_, err := newRunConfig(options)
	return err
}

// store connects the consumer loop to the cluster's inbox.
func (c *Consumer) store(h Handler) store.Store[Message] {
	return store.Store[Message]{
		Consumer: c.name, Logger: c.client.config.log, ExplicitAttemptLimit: c.maxAttemptsSet, TracksAll: c.exclusive,
		NewTask: func(m Message, s store.Supervisor) store.Task {
			t := c.newTask(m)
			t.supervisor, t.interrupts = s, s.Interrupts()
			return func(ctx context.Context) store.Result { return t.attempt(ctx, h).result() }
		},
	}
}

func (c *Consumer) logger() *slog.Logger { return c.client.config.log.With("consumer", c.name) }
