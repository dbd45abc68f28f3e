// Package kvservicebus connects [consume.Run] to an Azure Service Bus queue or subscription.
//
// The package is experimental. It is tested with Microsoft's SDK and a test server, but has not met
// the real service.
//
// The source renews a message's lock until the message is applied or moved to the entity's own
// dead-letter queue, which [consume.Replay] can read. Retries happen in the worker, so they do not
// count towards MaxDeliveryCount. Entities that require sessions are not supported.
package kvservicebus

import (
	"context"
	"errors"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

// idleWait is how long the source waits for a message before it checks its link.
const idleWait = time.Minute

// Config configures a [Source]. It needs Client, Key, and either Queue or Topic and Subscription.
type Config struct {
	// Client needs the Listen right. Keep its retries enabled, because it reconnects during them.
	Client *azservicebus.Client
	// Queue is the queue to consume.
	Queue string
	// Topic and Subscription name the subscription to consume.
	Topic, Subscription string
	// Key returns a message's business key. An error or an empty key dead-letters the message. Use
	// MessageID only if the producer keeps it when it resends the message.
	Key func(*azservicebus.ReceivedMessage) (string, error)
	// Prepare sets other fields of the message, such as Entity. An error dead-letters the message.
	// Key and Prepare can return [consume.RetryLater] to be called again instead.
	// For a message with an AMQP value or sequence body, it must set Body or Fingerprint.
	Prepare func(*azservicebus.ReceivedMessage, *consume.Message) error
	// OrderKey returns a key, such as an account, whose messages one worker handles one at a time,
	// in the order in which it received them. An empty key imposes no order. A message that loses its lock
	// can be overtaken.
	OrderKey func(*azservicebus.ReceivedMessage) string
}

func (c Config) validate() error {
	switch {
	case c.Client == nil:
		return errors.New("Config.Client is required")
	case c.Key == nil:
		return errors.New("Config.Key is required")
	case (c.Queue == "") == (c.Topic == ""), (c.Topic == "") != (c.Subscription == ""):
		return errors.New("set either Config.Queue, or Config.Topic and Config.Subscription")
	}
	return nil
}

// Source is a [consume.Source] for one queue or subscription. It serves one Run call at a time.
type Source struct {
	config   Config
	idleWait time.Duration
	receiver *receiver // nil until the source is open
}

var _ consume.DeadLetterSource = (*Source)(nil)

// NewSource returns a source to pass to [consume.Run] or [consume.Replay], which validate config.
func NewSource(config Config) *Source { return &Source{config: config, idleWait: idleWait} }

// Open checks that the entity exists, that the client may read it, and that it has no sessions.
func (s *Source) Open(ctx context.Context, run consume.SourceConfig) (err error) {
	s.receiver, err = openReceiver(ctx, s.config, run, 0, (*receiver).probe)
	return adapter.OpenError("kvservicebus", err)
}

// Receive returns up to 100 messages. It retries network failures, throttling and server errors, and
// fails if the entity is deleted or access to it is denied. It waits while settlements or renewals
// are falling behind.
func (s *Source) Receive(ctx context.Context, limit int) ([]consume.Envelope, error) {
	r := s.receiver
	messages, err := adapter.Receive(ctx, r.logger, "Service Bus", isPermanent, func() ([]*message, error) {
		messages, err := r.receive(ctx, limit, s.idleWait)
		return messages, r.confirm(ctx, err)
	})
	envelopes := make([]consume.Envelope, len(messages))
	for i, m := range messages {
		envelopes[i] = newSettler(r, m).attach(adapter.Repeatable(m, s.config.envelope))
	}
	return envelopes, r.wrap("receive from", err)
}

// Close closes the source's links, but not the client.
func (s *Source) Close(ctx context.Context) error {
	if s.receiver != nil {
		s.receiver.close(ctx)
	}
	return nil
}
