// Package kvsmq connects [consume.Run] to a queue of Alibaba Cloud's Simple Message Queue (SMQ,
// formerly MNS). It is experimental: it has not been tested against the real service, and its API
// may change.
//
// The source extends a message's visibility timeout until the message is applied or copied to the
// dead-letter queue, and then deletes it. The same source lets [consume.Replay] read the dead-letter
// queue, and [NewPublisher] sends the events of an outbox.
package kvsmq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

const (
	// minVisibility leaves time for a heartbeat. A receive request cannot choose its own timeout.
	minVisibility  = 5 * time.Second
	defaultMaxHeld = 1000
	highestMaxHeld = 4000
)

// Config configures a [Source]. Envelope, MaxHeld, Prepare and OrderKey are optional.
type Config struct {
	// Client accesses both queues.
	Client Client
	// Queue is the name of the queue to consume.
	Queue string
	// DeadLetterQueue names an existing standard queue for messages that cannot be applied.
	DeadLetterQueue string
	// Encoding is that of the producer's body, inside any envelope.
	Encoding Encoding
	// Envelope is needed if the queue subscribes to a topic.
	Envelope Envelope
	// MaxHeld limits the messages that this source hides at once, because SMQ throttles consumers at
	// 5,000. The default is 1,000, and the maximum is 4,000.
	MaxHeld int
	// Key returns a message's business key. An error or an empty key dead-letters the message.
	Key func(Message) (string, error)
	// Prepare sets other fields of the message, such as Entity. An error dead-letters the message.
	// Key and Prepare can return [consume.RetryLater] to be called again instead.
	Prepare func(Message, *consume.Message) error
	// OrderKey returns a key, such as an account, whose messages one worker handles one at a time,
	// in the order in which it received them. A message's GroupID takes precedence.
	OrderKey func(Message) string
}

func (c Config) validate() error {
	switch {
	case !validQueueName.MatchString(c.Queue):
		return errors.New("Config.Queue must be the name of a queue")
	case !validQueueName.MatchString(c.DeadLetterQueue), c.DeadLetterQueue == c.Queue:
		return errors.New("Config.DeadLetterQueue must be the name of another queue")
	case c.Encoding != Raw && c.Encoding != Base64:
		return errors.New("Config.Encoding must be Raw or Base64, whichever the producers use")
	case c.Envelope < NoEnvelope || c.Envelope > Base64JSON:
		return errors.New("Config.Envelope is not a known format")
	case c.MaxHeld < 0 || c.MaxHeld > highestMaxHeld:
		return fmt.Errorf("Config.MaxHeld must be between 0 and %d", highestMaxHeld)
	case c.Key == nil:
		return errors.New("Config.Key is required")
	}
	return c.Client.validate()
}

// Source is a [consume.Source] for one queue. It serves one Run call at a time.
type Source struct {
	config             Config
	run                consume.SourceConfig
	queue, deadLetters queue
	receiver           *receiver // nil until the source is open
}

var _ consume.DeadLetterSource = (*Source)(nil)

// NewSource returns a source to pass to [consume.Run] or [consume.Replay], which validate config.
func NewSource(config Config) *Source { return &Source{config: config} }

// Open reads the attributes of both queues, and checks that they are suitable.
func (s *Source) Open(ctx context.Context, run consume.SourceConfig) error {
	if err := s.inspect(ctx, run); err != nil {
		return adapter.OpenError("kvsmq", err)
	}
	s.receiver = newReceiver(s.config, s.queue, s.run.Logger)
	return nil
}

func (s *Source) inspect(ctx context.Context, run consume.SourceConfig) (err error) {
	if err := s.config.validate(); err != nil {
		return err
	}
	s.run = run
	s.run.Logger = cmp.Or(run.Logger, slog.Default())
	if s.queue, err = s.inspectQueue(ctx, s.config.Queue, 0); err != nil {
		return fmt.Errorf("open queue %q: %w", s.config.Queue, err)
	}
	if s.deadLetters, err = s.inspectQueue(ctx, s.config.DeadLetterQueue, s.queue.MaximumMessageSize); err != nil {
		return fmt.Errorf("open dead-letter queue %q: %w", s.config.DeadLetterQueue, err)
	}
	return nil
}

func (s *Source) inspectQueue(ctx context.Context, name string, minBytes int) (queue, error) {
	q, err := s.config.Client.describe(ctx, name)
	switch retention := time.Duration(q.MessageRetentionPeriod) * time.Second; {
	case err != nil:
		return q, adapter.RequestError(err, func(err error) bool { return remedies[codeOf(err)] != "" })
	case q.visibility() < minVisibility:
		return q, fmt.Errorf("its VisibilityTimeout is %v; raise it to at least %v", q.visibility(), minVisibility)
	case q.MaximumMessageSize < minBytes:
		return q, fmt.Errorf("its MaximumMessageSize is %d; raise it to the source queue's %d", q.MaximumMessageSize, minBytes)
	case retention < maxRetention:
		s.run.Logger.Warn("SMQ deletes old messages even if they were not handled; raise the queue's MessageRetentionPeriod",
			"queue", name, "retention", retention, "maximum", maxRetention)
	}
	return q, nil
}

// Receive returns up to 16 messages. It retries network failures, throttling and server errors, and
// fails if the queue is deleted or access to it is denied. It returns no messages while it holds
// Config.MaxHeld of them, or while deletions or heartbeats are falling behind.
func (s *Source) Receive(ctx context.Context, limit int) ([]consume.Envelope, error) {
	messages, _, err := s.receiver.receive(ctx, limit)
	envelopes, groups := make([]consume.Envelope, len(messages)), map[string]adapter.Ownership{}
	for i, m := range messages {
		// A group shares its ownership, so that no message overtakes one whose timeout has expired.
		if _, ok := groups[m.GroupID]; !ok || m.GroupID == "" {
			groups[m.GroupID] = adapter.NewOwnership()
		}
		l := s.receiver.newLease(m, groups[m.GroupID])
		envelopes[i] = l.attach(adapter.Repeatable(m, s.config.describe), settler{l, s, m})
	}
	return envelopes, err
}

// Close cancels the requests that are still in flight. No message depends on them, because an
// acknowledgement returns only after SMQ has responded.
func (s *Source) Close(context.Context) error {
	if s.receiver != nil {
		s.receiver.close()
	}
	return nil
}
