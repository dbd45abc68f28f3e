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
	// AllowUnroutable reports whether an event needs no listener. If its stream has interest retention
	// and no consumer for its subject, the stream discards such an event, and it counts as published.
	// Any other such event fails, and blocks its order key. The function is called concurrently.
	AllowUnroutable func(sqloutbox.Event) bool
	// RequireConsumer also fails an event if the publisher cannot read its stream's settings. That
	// needs permission to publish to $JS.API.STREAM.INFO.* and $JS.API.CONSUMER.LIST.*. The option
	// also needs $JS.API.STREAM.NAMES, with which it checks even a stream's first event in advance.
	//
	// The check misses a loss for 1 s after a consumer is deleted or the retention changes. Without
	// this option, it misses one for a minute after the retention changes, and if a consumer is
	// created between the publisher's first event and its first lookup. It also skips a stream in
	// another account or domain. If a stream transforms subjects, any consumer satisfies the check.
	RequireConsumer bool
	// Logger receives the warnings. The default is [slog.Default].
	Logger *slog.Logger
}

// NewPublisher returns a publisher for an outbox relay, which waits until a stream has confirmed an
// event. The event's topic is the subject. Connect with nats.MaxReconnects(-1), or the connection
// closes permanently during a long outage.
//
// A stream with interest retention confirms and discards an event that matches none of its consumers.
// The publisher fails such an event, so that the relay retries it, if it may read the stream's settings.
//
// It sets no Nats-Msg-Id, because a stream would then drop an event with the same key on another
// subject, and hide a conflict from the receiver.
func NewPublisher(js jetstream.JetStream) sqloutbox.Publisher {
	return NewPublisherWithOptions(js, PublisherOptions{})
}

// NewPublisherWithOptions is like [NewPublisher], but takes options.
func NewPublisherWithOptions(js jetstream.JetStream, options PublisherOptions) sqloutbox.Publisher {
	guard := newInterestGuard(js, options.RequireConsumer, cmp.Or(options.Logger, slog.Default()))
	p := &publisher{js: js, guard: guard, allowUnroutable: options.AllowUnroutable}
	return func(ctx context.Context, e sqloutbox.Event) error {
		return adapter.PublishError(p.publish(ctx, e), "kvnats: publish to subject %q", e.Topic)
	}
}

type publisher struct {
	js              jetstream.JetStream
	guard           *interestGuard
	allowUnroutable func(sqloutbox.Event) bool
}

func (p *publisher) publish(ctx context.Context, e sqloutbox.Event) error {
	if err := CheckEvent(e); err != nil {
		return err
	}
	if p.allowUnroutable != nil && p.allowUnroutable(e) {
		_, err := p.send(ctx, e)
		return err
	}
	checked, err := p.guard.checkSubject(ctx, e.Topic)
	if err != nil {
		return err
	}
	ack, err := p.send(ctx, e)
	if err != nil || ack == nil || ack.Stream == checked {
		return err
	}
	// Only the confirmation has revealed the stream. If the check fails, the outbox keeps the event.
	return p.guard.checkStream(ctx, ack.Stream, e.Topic)
}

func (p *publisher) send(ctx context.Context, e sqloutbox.Event) (*jetstream.PubAck, error) {
	message := &nats.Msg{Subject: e.Topic, Data: e.Body, Header: nats.Header{}}
	for name, value := range e.AllHeaders() {
		message.Header.Set(name, value)
	}
	ack, err := p.js.PublishMsg(ctx, message)
	return ack, explainPublish(err)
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
