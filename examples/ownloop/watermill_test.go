package ownloop

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWatermill(t *testing.T) {
	server := startPostgres(t)
	testLoop(t, server, startRouter)

	t.Run("the UUID is the key of a message without the header", func(t *testing.T) {
		s := newService(t, server)
		handler := deduplicate(s.inbox)(func(msg *message.Message) ([]*message.Message, error) {
			return nil, s.debit(msg.Context(), msg.Payload)
		})
		first, second := message.NewMessage("a", []byte("one")), message.NewMessage("b", []byte("two"))
		for _, msg := range []*message.Message{first, second, first.Copy()} {
			_, err := handler(msg)
			require.NoError(t, err)
		}
		s.requireDebits("one two")
	})

	t.Run("returned messages fail the attempt", func(t *testing.T) {
		s := newService(t, server)
		handler := deduplicate(s.inbox)(func(msg *message.Message) ([]*message.Message, error) {
			return []*message.Message{newMessage("receipt-1", "paid")}, s.debit(msg.Context(), msg.Payload)
		})
		msg := newMessage("payment-1", "one")
		msg.SetContext(t.Context())
		produced, err := handler(msg)
		require.ErrorContains(t, err, "add them to the outbox")
		require.Empty(t, produced)
		require.Same(t, t.Context(), msg.Context())
		s.requireDebits("")
	})
}

// newMessage has a new UUID each time, as after a producer's retry. Without a key, it has no UUID either.
func newMessage(key, body string) *message.Message {
	if key == "" {
		return message.NewMessage("", []byte(body))
	}
	msg := message.NewMessage(watermill.NewUUID(), []byte(body))
	msg.Metadata.Set(keyHeader, key)
	return msg
}

// routerLoop runs Watermill's router on its in-memory broker, which redelivers after a Nack.
type routerLoop struct {
	t        *testing.T
	broker   *gochannel.GoChannel
	acks     atomic.Int64
	dead     payments
	shutDown func()
}

func startRouter(s *service) loop {
	l := &routerLoop{t: s.t, broker: gochannel.NewGoChannel(gochannel.Config{}, nil)}
	router, err := message.NewRouter(message.RouterConfig{CloseTimeout: patience}, nil)
	require.NoError(s.t, err)
	handler := router.AddConsumerHandler("debits", "payments", l.broker, func(msg *message.Message) error {
		return s.debit(msg.Context(), msg.Payload)
	})
	handler.AddMiddleware(l.countAcks)
	retry := middleware.Retry{MaxRetries: 2, InitialInterval: retryDelay, MaxInterval: retryDelay, Multiplier: 1}
	require.NoError(s.t, addInbox(handler, s.inbox, retry, deadLetterPublisher{&l.dead}, "payments-dead"))

	var running sync.WaitGroup
	running.Go(func() { assert.NoError(s.t, router.Run(context.Background())) })
	<-router.Running()
	l.shutDown = sync.OnceFunc(func() {
		assert.NoError(s.t, router.Close())
		running.Wait()
	})
	s.t.Cleanup(l.shutDown)
	return l
}

// countAcks is the outermost middleware. The router acknowledges a message if that returns no error.
func (l *routerLoop) countAcks(next message.HandlerFunc) message.HandlerFunc {
	return func(msg *message.Message) ([]*message.Message, error) {
		produced, err := next(msg)
		if err == nil {
			l.acks.Add(1)
		}
		return produced, err
	}
}

func (l *routerLoop) send(key, body string) {
	require.NoError(l.t, l.broker.Publish("payments", newMessage(key, body)))
}

func (l *routerLoop) acknowledged() int { return int(l.acks.Load()) }

func (l *routerLoop) deadLetters() []payment { return l.dead.all() }

func (l *routerLoop) stop() { l.shutDown() }

type deadLetterPublisher struct{ letters *payments }

func (p deadLetterPublisher) Publish(_ string, messages ...*message.Message) error {
	for _, msg := range messages {
		if err := msg.Context().Err(); err != nil {
			return err // as a publisher that uses the network does
		}
		p.letters.add(msg.Metadata.Get(keyHeader), msg.Payload)
	}
	return nil
}

func (deadLetterPublisher) Close() error { return nil }
