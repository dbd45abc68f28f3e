package kvnats

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestMain(m *testing.M) { conformance.Main(m, connect) }

func TestConformance(t *testing.T) { conformance.Run(t, startDriver(t)) }

func TestMixedRun(t *testing.T) {
	conformance.RunMixed(t, startDriver(t), conformance.Subject{External: true})
}

func startDriver(t *testing.T) conformance.Driver {
	const ackWait = 4 * time.Second
	slow.Test(t)
	t.Parallel()
	server := brokerserver.StartNATS(t)
	return conformance.Driver{
		Addr: server.Addr, RedeliveryTimeout: ackWait,
		NewQueue: func(t *testing.T, name string) conformance.Queue {
			return newQueue(t, server.Connect(t), name, func(s *setup) { s.consumer.AckWait = ackWait })
		},
	}
}

func connect(_ context.Context, endpoint conformance.Endpoint) (client.Source, func(), error) {
	js, err := brokerserver.DialNATS(endpoint.Addr)
	if err != nil {
		return nil, nil, err
	}
	config := configFor(js, endpoint.Queue)
	config.OrderKey = func(m jetstream.Msg) string { return m.Headers().Get(conformance.OrderHeader) }
	return NewSource(config), js.Conn().Close, nil
}

func configFor(js jetstream.JetStream, name string) Config {
	return Config{
		JetStream: js, Stream: name, Consumer: "workers", DeadLetterSubject: name + "-dead",
		Key: func(m jetstream.Msg) (string, error) { return m.Headers().Get(conformance.KeyHeader), nil },
	}
}

// setup holds the settings that a test may change. Each stream's subject is its name.
type setup struct {
	config       Config
	stream, dead jetstream.StreamConfig
	consumer     jetstream.ConsumerConfig
}

// queue implements conformance.Queue.
type queue struct {
	Config
	consumer jetstream.Consumer
	dead     jetstream.Stream
	taken    uint64 // the sequence number of the last dead letter returned
}

func newQueue(t *testing.T, js jetstream.JetStream, name string, change func(*setup)) *queue {
	config := configFor(js, name)
	s := setup{
		config:   config,
		stream:   jetstream.StreamConfig{Name: name, Subjects: []string{name}},
		dead:     jetstream.StreamConfig{Name: config.DeadLetterSubject, Subjects: []string{config.DeadLetterSubject}},
		consumer: jetstream.ConsumerConfig{Durable: config.Consumer, AckWait: time.Hour, MaxAckPending: -1},
	}
	change(&s)
	dead, err := js.CreateStream(t.Context(), s.dead)
	require.NoError(t, err)
	stream, err := js.CreateStream(t.Context(), s.stream)
	require.NoError(t, err)
	consumer, err := stream.CreateConsumer(t.Context(), s.consumer)
	require.NoError(t, err)
	return &queue{Config: s.config, consumer: consumer, dead: dead}
}

func (q *queue) Publish(ctx context.Context, messages []conformance.Message) error {
	return q.publishTo(ctx, q.Stream, messages)
}

func (q *queue) PublishDeadLetters(ctx context.Context, messages []conformance.Message) error {
	return q.publishTo(ctx, q.DeadLetterSubject, messages)
}

func (q *queue) publishTo(ctx context.Context, subject string, messages []conformance.Message) error {
	for _, m := range messages {
		msg := &nats.Msg{Subject: subject, Data: m.Body, Header: nats.Header{}}
		for name, value := range m.Headers {
			msg.Header.Set(name, value)
		}
		if _, err := q.JetStream.PublishMsg(ctx, msg); err != nil {
			return err
		}
	}
	return nil
}

func (q *queue) Backlog(ctx context.Context) (int, error) {
	info, err := q.consumer.Info(ctx)
	if err != nil {
		return 0, err
	}
	return int(info.NumPending) + info.NumAckPending, nil
}

func (q *queue) TakeDeadLetters(ctx context.Context) (letters []conformance.Message, _ error) {
	info, err := q.dead.Info(ctx)
	if err != nil {
		return nil, err
	}
	for ; q.taken < info.State.LastSeq; q.taken++ {
		msg, err := q.dead.GetMsg(ctx, q.taken+1)
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			continue // a replay has deleted it
		}
		if err != nil {
			return nil, err
		}
		letter := conformance.Message{Body: msg.Data, Headers: map[string]string{}}
		for name := range msg.Header {
			letter.Headers[name] = msg.Header.Get(name)
		}
		letters = append(letters, letter)
	}
	return letters, nil
}
