package kvservicebus

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"sync"
	"time"
	"unicode/utf16"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus/admin"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

var validEntityName = regexp.MustCompile(`^[[:alnum:]]([\w./-]{0,258}[[:alnum:]])?$`)

const (
	// maxSenderIdle is far below the 10 minutes after which the service detaches an idle link.
	maxSenderIdle = time.Minute
	// maxSessionID counts UTF-16 code units, as the service does.
	maxSessionID = 128
)

// PublisherOptions configures [NewPublisherWithOptions].
type PublisherOptions struct {
	// Sessions sets each message's session ID to the event's order key, or else to its key. A value of
	// more than 128 characters is replaced by its SHA-256 hash in hexadecimal. Without an ID, a queue
	// that requires sessions refuses an event, and such a subscription dead-letters it.
	Sessions bool
	// Admin is optional, and needs the Manage right. With it, an event fails, so that the relay retries
	// it, while its topic has no subscription, or has one that requires sessions and Sessions is not
	// set. A topic confirms the event in both cases, and the Send right cannot reveal them.
	Admin *admin.Client
}

// NewPublisher returns a publisher for an outbox relay. An event's topic is the name of a queue or a
// topic. Service Bus confirms and discards an event that matches none of a topic's subscriptions; see
// [PublisherOptions]. The client needs the Send right, and closing it closes the publisher's links.
func NewPublisher(client *azservicebus.Client) sqloutbox.Publisher {
	return NewPublisherWithOptions(client, PublisherOptions{})
}

// NewPublisherWithOptions is like [NewPublisher], but takes options.
func NewPublisherWithOptions(client *azservicebus.Client, options PublisherOptions) sqloutbox.Publisher {
	return newPublisher(client, options, time.Now).publish
}

type publisher struct {
	client   *azservicebus.Client
	sessions bool
	topics   *topicGuard // nil without PublisherOptions.Admin
	now      func() time.Time

	mu      sync.Mutex
	senders map[string]*sharedSender // by entity name
}

type sharedSender struct {
	get func() (*azservicebus.Sender, error)

	// publisher.mu guards these.
	users    int
	lastUsed time.Time
}

func newPublisher(client *azservicebus.Client, options PublisherOptions, now func() time.Time) *publisher {
	p := &publisher{client: client, sessions: options.Sessions, now: now, senders: map[string]*sharedSender{}}
	if options.Admin != nil {
		p.topics = newTopicGuard(options)
	}
	return p
}

func (p *publisher) publish(ctx context.Context, e sqloutbox.Event) error {
	err := CheckEvent(e)
	if err == nil && p.topics != nil {
		err = p.topics.check(ctx, e.Topic)
	}
	if err == nil {
		err = call(ctx, requestTimeout, func(ctx context.Context) error { return p.send(ctx, e) })
	}
	if concernsSessions(err) && !p.sessions {
		err = fmt.Errorf("the queue requires sessions; set PublisherOptions.Sessions: %w", err)
	}
	return adapter.PublishError(err, "kvservicebus: send to %q", e.Topic)
}

func (p *publisher) send(ctx context.Context, e sqloutbox.Event) error {
	message := eventMessage(e)
	if p.sessions {
		message.SessionID = new(sessionID(e))
	}
	shared := p.acquire(ctx, e.Topic)
	sender, err := shared.get()
	if err == nil {
		err = sender.SendMessage(ctx, message, nil)
	}
	// The SDK keeps a dead link if it considers the error fatal, or has no time left for a retry.
	retire := err != nil && !errors.Is(err, azservicebus.ErrMessageTooLarge)
	if p.release(e.Topic, shared, retire) && sender != nil {
		go closeSender(sender) // A close that hangs must not make a confirmed send time out.
	}
	return err
}

// acquire replaces an idle sender. If the service has ended both its link and its connection, the SDK
// would attach a new link for each concurrent event.
func (p *publisher) acquire(ctx context.Context, entity string) *sharedSender {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.senders[entity]
	if s != nil && s.users == 0 && p.now().Sub(s.lastUsed) > maxSenderIdle {
		if idle, err := s.get(); err == nil {
			go closeSender(idle)
		}
		s = nil
	}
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
	s.lastUsed = p.now()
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
	id := digest(append([]byte(e.Key+"\n"), e.Body...))
	m := &azservicebus.Message{MessageID: &id, Body: e.Body, ApplicationProperties: map[string]any{}}
	for name, value := range e.AllHeaders() {
		m.ApplicationProperties[name] = value
	}
	return m
}

func sessionID(e sqloutbox.Event) string {
	id := cmp.Or(e.OrderKey, e.Key)
	if len(utf16.Encode([]rune(id))) > maxSessionID {
		return digest([]byte(id))
	}
	return id
}

func digest(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }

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
