package kvservicebus

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"sync"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

var validEntityName = regexp.MustCompile(`^[[:alnum:]]([\w./-]{0,258}[[:alnum:]])?$`)

// NewPublisher returns a publisher for an outbox relay. An event's topic is the name of a queue or a
// topic. Service Bus confirms and discards an event that matches none of a topic's subscriptions.
// The client needs the Send right, and closing it closes the publisher's links.
func NewPublisher(client *azservicebus.Client) sqloutbox.Publisher {
	p := &publisher{client: client, senders: map[string]*sharedSender{}}
	return func(ctx context.Context, e sqloutbox.Event) error {
		err := CheckEvent(e)
		if err == nil {
			err = call(ctx, requestTimeout, func(ctx context.Context) error { return p.send(ctx, e) })
		}
		if err != nil {
			return fmt.Errorf("kvservicebus: send to %q: %w", e.Topic, err)
		}
		return nil
	}
}

type publisher struct {
	client *azservicebus.Client

	mu      sync.Mutex
	senders map[string]*sharedSender // by entity name
}

type sharedSender struct {
	get   func() (*azservicebus.Sender, error)
	users int // guarded by publisher.mu
}

func (p *publisher) send(ctx context.Context, e sqloutbox.Event) error {
	shared := p.acquire(ctx, e.Topic)
	sender, err := shared.get()
	if err == nil {
		err = sender.SendMessage(ctx, eventMessage(e), nil)
	}
	// The SDK keeps a dead link if it considers the error fatal, or has no time left for a retry.
	retire := err != nil && !errors.Is(err, azservicebus.ErrMessageTooLarge)
	if p.release(e.Topic, shared, retire) && sender != nil {
		go closeSender(sender) // A close that hangs must not make a confirmed send time out.
	}
	return err
}

func (p *publisher) acquire(ctx context.Context, entity string) *sharedSender {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.senders[entity]
	if s == nil {
		s = &sharedSender{get: sync.OnceValues(func() (*azservicebus.Sender, error) { return p.connect(ctx, entity) })}
		p.senders[entity] = s
	}
	s.users++
	return s
}

// release reports whether the caller was the last user of a retired sender, and must close it.
// Closing it earlier would fail the other sends in flight.
func (p *publisher) release(entity string, s *sharedSender, retire bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if retire && p.senders[entity] == s {
		delete(p.senders, entity)
	}
	s.users--
	return s.users == 0 && p.senders[entity] != s
}

// connect attaches the link before the sender is shared. Concurrent first calls would each attach
// one, and the SDK would leak all but the last.
func (p *publisher) connect(ctx context.Context, entity string) (*azservicebus.Sender, error) {
	sender, err := p.client.NewSender(entity, nil)
	if err != nil {
		return nil, err
	}
	if _, err := sender.NewMessageBatch(ctx, nil); err != nil {
		closeSender(sender)
		return nil, err
	}
	return sender, nil
}

func closeSender(sender *azservicebus.Sender) {
	_ = call(context.Background(), closeTimeout, sender.Close)
}

func eventMessage(e sqloutbox.Event) *azservicebus.Message {
	// The ID includes the body, so that duplicate detection does not hide a conflict from the receiver.
	id := fmt.Sprintf("%x", sha256.Sum256(append([]byte(e.Key+"\n"), e.Body...)))
	m := &azservicebus.Message{MessageID: &id, Body: e.Body, ApplicationProperties: map[string]any{}}
	for name, value := range e.AllHeaders() {
		m.ApplicationProperties[name] = value
	}
	return m
}

// CheckEvent rejects an event that Service Bus can never accept. Pass it to [sqloutbox.WithCheck].
func CheckEvent(e sqloutbox.Event) error {
	if !validEntityName.MatchString(e.Topic) {
		return fmt.Errorf("the topic %q is not the name of a Service Bus queue or topic", e.Topic)
	}
	return nil
}

// EventKey is the Config.Key function for messages that an outbox has published.
func EventKey(m *azservicebus.ReceivedMessage) (string, error) {
	return adapter.EventKey(property(m, sqloutbox.KeyHeader))
}
