package kvnats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

// PublisherOptions configures [NewPublisherWithOptions].
type PublisherOptions struct {
	// RequireConsumer fails an event, so that the relay retries it, while its stream has interest
	// retention and no consumer for its subject. Such a stream confirms and discards the event. The
	// option needs permission to publish to $JS.API.STREAM.NAMES, $JS.API.STREAM.INFO.* and
	// $JS.API.CONSUMER.LIST.*. Without it, the publisher only logs a warning.
	RequireConsumer bool
	// Logger receives the warnings. The default is [slog.Default].
	Logger *slog.Logger
}

// NewPublisher returns a publisher for an outbox relay, which waits until a stream has confirmed an
// event. The event's topic is the subject. Connect with nats.MaxReconnects(-1), or the connection
// closes permanently during a long outage.
//
// It sets no Nats-Msg-Id, because a stream would then drop an event with the same key on another
// subject, and hide a conflict from the receiver.
func NewPublisher(js jetstream.JetStream) sqloutbox.Publisher {
	return NewPublisherWithOptions(js, PublisherOptions{})
}

// NewPublisherWithOptions is like [NewPublisher], but takes options.
func NewPublisherWithOptions(js jetstream.JetStream, options PublisherOptions) sqloutbox.Publisher {
	p := &publisher{js: js}
	lookups := Config{JetStream: js}
	if monitor := newDiscardMonitor(lookups, cmp.Or(options.Logger, slog.Default())); options.RequireConsumer {
		p.guard = newInterestGuard(lookups, monitor)
	} else {
		p.monitor = monitor
	}
	return func(ctx context.Context, e sqloutbox.Event) error {
		return adapter.PublishError(p.publish(ctx, e), "kvnats: publish to subject %q", e.Topic)
	}
}

// publisher has either a guard or a monitor.
type publisher struct {
	js      jetstream.JetStream
	guard   *interestGuard
	monitor *discardMonitor
}

func (p *publisher) publish(ctx context.Context, e sqloutbox.Event) error {
	if err := CheckEvent(e); err != nil {
		return err
	}
	if p.guard != nil {
		if err := p.guard.check(ctx, e.Topic); err != nil {
			return err
		}
	}
	message := &nats.Msg{Subject: e.Topic, Data: e.Body, Header: nats.Header{}}
	for name, value := range e.AllHeaders() {
		message.Header.Set(name, value)
	}
	ack, err := p.js.PublishMsg(ctx, message)
	if err == nil && p.monitor != nil && ack != nil {
		p.monitor.note(ack.Stream, e.Topic)
	}
	return explainPublish(err)
}

func explainPublish(err error) error {
	switch {
	case errors.Is(err, nats.ErrConnectionClosed):
		return fmt.Errorf("restart the relay, and connect with nats.MaxReconnects(-1): %w", err)
	case errors.Is(err, jetstream.ErrInvalidJSAck):
		return fmt.Errorf("a subscriber responded instead of a stream; use a subject without responders: %w", err)
	}
	return adapter.ExplainTimeout(err, "no confirmation; the subject may have a subscriber but no stream, the stream "+
		"may have NoAck or no quorum, the user may lack permission to publish, or the server may be unreachable")
}

// CheckEvent rejects an event that JetStream can never accept, or might confirm without storing it.
// Pass it to [sqloutbox.WithCheck].
func CheckEvent(e sqloutbox.Event) error {
	for token := range strings.SplitSeq(e.Topic, ".") {
		if token == "" || token == "*" || token == ">" || strings.ContainsAny(token, " \t\r\n") {
			return fmt.Errorf("the NATS subject %q has a space, a wildcard or an empty token", e.Topic)
		}
	}
	if len(e.Body) == 0 && e.Headers["Status"] != "" {
		return errors.New("a NATS client takes an empty body with a Status header for a message of the server")
	}
	for name := range e.Headers {
		if strings.HasPrefix(name, serverPrefix) {
			return fmt.Errorf("the header %s is reserved for the NATS server", name)
		}
	}
	return nil
}

// EventKey is the Config.Key function for messages that an outbox has published.
func EventKey(m jetstream.Msg) (string, error) {
	return adapter.EventKey(m.Headers().Get(sqloutbox.KeyHeader))
}

// EventOrderKey is the Config.OrderKey function for messages that an outbox has published.
func EventOrderKey(m jetstream.Msg) string { return m.Headers().Get(sqloutbox.OrderKeyHeader) }
