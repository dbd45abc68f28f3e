package kvrabbitmq

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"golang.org/x/sync/semaphore"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

var errReturned = errors.New("the broker returned the message")

// PublisherOptions configures [NewPublisherWithOptions].
type PublisherOptions struct {
	// AllowUnroutable reports whether an event needs no listener. If no queue is bound for such an
	// event, the broker discards it, and it counts as published. Any other unroutable event fails, and
	// blocks its order key. The function is called concurrently.
	AllowUnroutable func(sqloutbox.Event) bool
}

// Publisher publishes an outbox's events to an exchange. It is safe for concurrent use.
type Publisher struct {
	dial     func() (*amqp.Connection, error)
	exchange string
	options  PublisherOptions

	dialFailure atomic.Pointer[error] // the latest one
	watchdog    watchdog

	turn    *semaphore.Weighted // guards the fields below
	session *session
	idle    chan *confirmChannel // of the session
	closed  bool
}

// confirmChannel carries one event at a time. A returned message then needs no matching, and an event
// that makes the broker close its channel affects no other event.
type confirmChannel struct {
	*amqp.Channel
	returns  <-chan amqp.Return
	failures <-chan *amqp.Error
}

// NewPublisher returns a publisher whose Publish method is a [sqloutbox.Publisher]. An event's topic
// is the routing key, which for the exchange "" is the name of a queue. dial is like Config.Dial. The
// publisher connects when it needs to, and opens one channel for each concurrent event.
func NewPublisher(dial func() (*amqp.Connection, error), exchange string) *Publisher {
	return NewPublisherWithOptions(dial, exchange, PublisherOptions{})
}

// NewPublisherWithOptions is like [NewPublisher], but takes options.
func NewPublisherWithOptions(dial func() (*amqp.Connection, error), exchange string, options PublisherOptions) *Publisher {
	return &Publisher{dial: dial, exchange: exchange, options: options, turn: semaphore.NewWeighted(1)}
}

// Publish sends a persistent message, and waits for its confirmation. It fails if no queue receives
// the message, unless the options allow that. The key is also the message ID, and a Content-Type
// header also sets that property.
func (p *Publisher) Publish(ctx context.Context, e sqloutbox.Event) (err error) {
	if err = CheckEvent(e); err == nil {
		err = p.publish(ctx, e)
	}
	return adapter.PublishError(err, "kvrabbitmq: publish to exchange %q with routing key %q", p.exchange, e.Topic)
}

func (p *Publisher) publish(ctx context.Context, e sqloutbox.Event) error {
	optional := p.options.AllowUnroutable != nil && p.options.AllowUnroutable(e)
	s, idle, err := p.connect(ctx)
	if err != nil {
		return adapter.ExplainTimeout(err, "no connection to the broker; check its address and the network")
	}
	if err := s.awaitUnblocked(ctx); err != nil {
		return err
	}
	started := time.Now()
	switch err = p.send(ctx, s, idle, e); {
	case err == nil:
		p.watchdog.confirmed(e.Topic)
	case errors.Is(err, errReturned) && optional:
		return nil
	case errors.Is(err, errRejected) || errors.Is(err, amqp.ErrChannelMax) || ctx.Err() != nil:
		p.watchdog.failed(s, e.Topic, started)
	}
	return err
}

func (p *Publisher) send(ctx context.Context, s *session, idle chan *confirmChannel, e sqloutbox.Event) error {
	c, err := takeChannel(ctx, s, idle)
	if err != nil {
		return err
	}
	err = await(ctx, func() error { return c.publish(p.exchange, e) })
	if err != nil && ctx.Err() != nil { // A late return would be attributed to the channel's next event.
		go func() { _ = c.Close() }() // An alarm or a silent queue delays this too, so it has no timeout.
		return fmt.Errorf("no confirmation; check the queue and the broker's alarms: %w", err)
	}
	idle <- c
	return err
}

// connect dials once for all the events that are waiting, even if that fails.
func (p *Publisher) connect(ctx context.Context) (*session, chan *confirmChannel, error) {
	earlier := p.dialFailure.Load()
	if err := p.turn.Acquire(ctx, 1); err != nil {
		return nil, nil, fmt.Errorf("connect: %w", err)
	}
	defer p.turn.Release(1)
	if p.closed {
		return nil, nil, errors.New("the publisher is closed")
	}
	if p.session == nil || p.session.alive.Err() != nil {
		if failure := p.dialFailure.Load(); failure != earlier {
			return nil, nil, *failure
		}
		s, err := openSession(ctx, p.dial, func(*amqp.Channel) error { return nil })
		if err != nil {
			if ctx.Err() == nil {
				p.dialFailure.Store(&err)
			}
			return nil, nil, err
		}
		p.session, p.idle = s, make(chan *confirmChannel, 1<<16) // A connection cannot have more channels.
	}
	return p.session, p.idle, nil
}

// takeChannel returns an idle channel, or opens one.
func takeChannel(ctx context.Context, s *session, idle chan *confirmChannel) (*confirmChannel, error) {
	for {
		select {
		case c := <-idle:
			if !c.IsClosed() {
				return c, nil
			}
		default:
			// A channel that opens too late serves another event.
			if err := await(ctx, func() error { return addChannel(s, idle) }); err != nil {
				return nil, fmt.Errorf("open a channel; check the broker's alarms and limits: %w", err)
			}
		}
	}
}

func addChannel(s *session, idle chan<- *confirmChannel) error {
	c, err := s.conn.Channel()
	if errors.Is(err, amqp.ErrChannelMax) {
		return fmt.Errorf("lower sqloutbox.WithConcurrency below the broker's channel_max: %w", err)
	}
	if err == nil {
		err = c.Confirm(false)
	}
	if err != nil {
		s.abort(err)
		return err
	}
	idle <- &confirmChannel{c, c.NotifyReturn(make(chan amqp.Return, 1)), c.NotifyClose(make(chan *amqp.Error, 1))}
	return nil
}

func (c *confirmChannel) publish(exchange string, e sqloutbox.Event) error {
	// Even a cut-off node confirms an unroutable message, which must not count as progress.
	const mandatory = true
	message := amqp.Publishing{MessageId: e.Key, Body: e.Body, DeliveryMode: amqp.Persistent, Headers: amqp.Table{}}
	for name, value := range e.AllHeaders() {
		if message.Headers[name] = value; strings.EqualFold(name, "Content-Type") && len(value) <= 255 {
			message.ContentType = value
		}
	}
	confirmation, err := c.PublishWithDeferredConfirm(exchange, e.Topic, mandatory, false, message)
	if err != nil {
		return err
	}
	switch confirmed := confirmation.Wait(); {
	case len(c.returns) > 0: // The broker also confirms an unroutable message, but only after returning it.
		return fmt.Errorf("%w (%s); declare and bind a queue, or select the event "+
			"with PublisherOptions.AllowUnroutable if it needs no listener", errReturned, (<-c.returns).ReplyText)
	case confirmed:
		return nil
	case len(c.failures) > 0:
		return <-c.failures
	case c.IsClosed():
		return amqp.ErrClosed
	}
	return errRejected
}

// Close closes the connection. Call it after the relay has returned.
func (p *Publisher) Close() {
	_ = p.turn.Acquire(context.Background(), 1) // It fails only if the context is done.
	defer p.turn.Release(1)
	if p.closed = true; p.session != nil {
		p.session.close(context.Background())
	}
}

// CheckEvent rejects an event that RabbitMQ can never accept. Pass it to [sqloutbox.WithCheck].
func CheckEvent(e sqloutbox.Event) error {
	if e.Headers["CC"] != "" || e.Headers["BCC"] != "" {
		return errors.New("the headers CC and BCC are reserved for RabbitMQ's routing")
	}
	return nil
}

// EventKey is the Config.Key function for messages that an outbox has published.
func EventKey(m amqp.Delivery) (string, error) {
	return adapter.EventKey(textHeaders(m.Headers).Get(sqloutbox.KeyHeader))
}

// EventOrderKey is the Config.OrderKey function for messages that an outbox has published.
func EventOrderKey(m amqp.Delivery) string {
	return textHeaders(m.Headers).Get(sqloutbox.OrderKeyHeader)
}
