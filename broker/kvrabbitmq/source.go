// Package kvrabbitmq connects [consume.Run] to a RabbitMQ quorum or classic queue.
//
// A message stays unacknowledged until it is applied or the broker has confirmed its copy in the
// dead-letter queue. Retries happen in the worker, so they do not count towards the queue's
// delivery limit. Messages are handled concurrently, in no particular order unless
// [Config.OrderKey] is set.
package kvrabbitmq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

const (
	defaultPrefetch        = 2000
	defaultMaxRedeliveries = 15
	maxQueueNameBytes      = 255
	// maxOpenAttempts gets past the largest minority of five nodes.
	maxOpenAttempts = 3
)

// Config configures a [Source]. Dial, Queue, DeadLetterQueue and Key are required.
//
// A quorum queue drops a message at its delivery limit, which the source cannot check. Remove that
// limit from both queues, and set MaxRedeliveries to -1. For the queues "payments" and
// "payments-dead", run:
//
//	rabbitmqctl set_policy payments '^payments(-dead)?$' --apply-to quorum_queues \
//	  '{"delivery-limit": -1}'
type Config struct {
	// Dial opens a new connection, which the source owns and closes. The source uses one connection
	// to consume and one for dead letters, and dials again if either fails. Dial may be called
	// concurrently. For a cluster, use [Dialer]. Do not set [amqp.Config.Recovery].
	Dial func() (*amqp.Connection, error)
	// Queue is the existing quorum or classic queue to consume. A stream is rejected.
	Queue string
	// DeadLetterQueue is the existing durable queue for messages that cannot be applied.
	DeadLetterQueue string
	// Key returns a message's business key. An error or an empty key dead-letters the message.
	Key func(amqp.Delivery) (string, error)
	// Prepare sets other fields of the message, such as Entity. An error dead-letters the message.
	// Key and Prepare can return [consume.RetryLater] to be called again instead.
	Prepare func(amqp.Delivery, *consume.Message) error
	// OrderKey returns a key, such as an account ID. Within one worker, messages with the same
	// non-empty order key are handled one at a time, in the order of delivery. Those that wait for
	// an earlier message count towards Prefetch.
	OrderKey func(amqp.Delivery) string
	// Prefetch is the maximum number of unacknowledged messages, all of which are in memory. The
	// default is 2,000, or Run's limit on pending messages if that is lower.
	Prefetch int
	// MaxRedeliveries is how often a quorum queue may redeliver a message. Beyond this limit, the
	// source dead-letters the message before the queue's delivery limit (20 by default) drops it.
	// Worker restarts, disconnects and consumer timeouts cause redeliveries, also of healthy
	// messages. So does a long pause of the consumer, which leads to repeated consumer timeouts.
	// The default is 15; a negative value disables the check.
	MaxRedeliveries int
}

func (c Config) validate() error {
	switch {
	case c.Dial == nil:
		return errors.New("Config.Dial is required")
	case c.Key == nil:
		return errors.New("Config.Key is required")
	case c.Queue == "":
		return errors.New("Config.Queue is required")
	case c.DeadLetterQueue == "":
		return errors.New("Config.DeadLetterQueue is required")
	case c.DeadLetterQueue == c.Queue:
		return fmt.Errorf("the dead-letter queue %q is the source queue; use a separate queue", c.Queue)
	case max(len(c.Queue), len(c.DeadLetterQueue)) > maxQueueNameBytes:
		return fmt.Errorf("a queue name exceeds the limit of %d bytes", maxQueueNameBytes)
	case c.Prefetch < 0 || c.Prefetch > math.MaxUint16:
		return fmt.Errorf("Config.Prefetch is %d; it must be between 0 and %d", c.Prefetch, math.MaxUint16)
	}
	return nil
}

// Source is a [consume.Source] for one queue. It serves one Run call at a time.
type Source struct {
	config       Config
	prefetch     int
	logger       *slog.Logger
	subscription *subscription
	deadLetters  *deadLetterQueue
	backoff      adapter.Backoff
	checkFirst   bool // The cluster may have no majority.

	atChannelLimit atomic.Bool // The last connection's check exceeded a limit such as max-channels.
}

var _ consume.DeadLetterSource = (*Source)(nil)

// NewSource returns a source to pass to [consume.Run], which validates config and connects.
func NewSource(config Config) *Source { return &Source{config: config} }

// Open checks that both queues exist, and subscribes. If ctx is cancelled when the subscription has
// already been requested, Open still succeeds, so that Close can deal with the delivered messages.
func (s *Source) Open(ctx context.Context, run consume.SourceConfig) error {
	return adapter.OpenError("kvrabbitmq", s.open(ctx, run))
}

func (s *Source) open(ctx context.Context, run consume.SourceConfig) (err error) {
	if err := s.config.validate(); err != nil {
		return err
	}
	s.logger = cmp.Or(run.Logger, slog.Default()).With("queue", s.config.Queue)
	s.prefetch = cmp.Or(s.config.Prefetch, min(run.MaxPending, defaultPrefetch), defaultPrefetch)
	if s.deadLetters, err = openDeadLetterQueue(ctx, s.config, run.Consumer); err != nil {
		return fmt.Errorf("open dead-letter queue %q: %w", s.config.DeadLetterQueue, err)
	}
	for range maxOpenAttempts {
		if s.subscription, err = s.subscribe(ctx); !errors.Is(err, errNoSubscription) || ctx.Err() != nil {
			break
		}
	}
	if err != nil {
		s.deadLetters.close(ctx)
	}
	return err
}

// Receive returns the next message. It reconnects as needed, and fails only if ctx is cancelled,
// the queue is deleted or the broker denies access to it.
func (s *Source) Receive(ctx context.Context, _ int) ([]consume.Envelope, error) {
	for ctx.Err() == nil {
		if s.subscription.alive.Err() != nil {
			if err := s.resubscribe(ctx); err != nil {
				return nil, err
			}
		}
		if message, ok := s.subscription.next(ctx); ok {
			s.backoff.Reset()
			return []consume.Envelope{s.envelope(message)}, nil
		}
	}
	return nil, ctx.Err()
}

func (s *Source) resubscribe(ctx context.Context) error {
	cause := context.Cause(s.subscription.alive)
	if s.checkFirst = errors.Is(s.subscription.checkErr, errNodeCheck); s.checkFirst {
		cause = s.subscription.checkErr
	}
	for ctx.Err() == nil {
		s.logger.Warn("lost the RabbitMQ subscription; reconnecting", "error", cause)
		if err := s.backoff.Wait(ctx); err != nil {
			return err
		}
		next, err := s.subscribe(ctx)
		if err == nil {
			s.subscription = next
			s.logger.Info("reconnected to RabbitMQ")
			return nil
		}
		if isPermanent(err) {
			return fmt.Errorf("kvrabbitmq: %w", err)
		}
		cause = err
	}
	return ctx.Err()
}

func (s *Source) envelope(message amqp.Delivery) consume.Envelope {
	envelope := adapter.Repeatable(message, s.config.envelope)
	envelope.Redelivered = message.Redelivered
	envelope.Ownership = s.subscription.alive
	envelope.Settler = s.subscription.settler(message)
	return envelope
}

// Close dead-letters the received messages that exceed MaxRedeliveries, for as long as ctx allows,
// and closes both connections. The broker then requeues every unacknowledged message, in order.
func (s *Source) Close(ctx context.Context) error {
	if s.subscription == nil {
		return nil
	}
	s.subscription.close(ctx)
	s.deadLetters.close(ctx)
	return ctx.Err()
}
