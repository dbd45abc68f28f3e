package kvnats

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const waitTimeout = time.Minute

// fixture is the stream "orders" on its own server.
type fixture struct {
	*queue
	t      *testing.T
	server *brokerserver.NATS
}

func defaults(*setup) {}

func newFixture(t *testing.T, change func(*setup)) fixture {
	slow.Test(t)
	server := brokerserver.StartNATS(t)
	return fixture{queue: newQueue(t, server.Connect(t), "orders", change), t: t, server: server}
}

func (f fixture) open() *Source {
	source := NewSource(f.Config)
	require.NoError(f.t, source.Open(f.t.Context(), client.SourceConfig{Consumer: "debits"}))
	return source
}

func (f fixture) publish(body string, header nats.Header) {
	_, err := f.JetStream.PublishMsg(f.t.Context(), &nats.Msg{Subject: f.Stream, Data: []byte(body), Header: header})
	require.NoError(f.t, err)
}

// poll calls Receive until it returns messages or an error.
func (f fixture) poll(source client.Source, limit int) (envelopes []client.Envelope, err error) {
	ctx, cancel := context.WithTimeout(f.t.Context(), waitTimeout)
	defer cancel()
	for len(envelopes) == 0 && err == nil {
		envelopes, err = source.Receive(ctx, limit)
	}
	return envelopes, err
}

func (f fixture) receiveOne(source client.Source, limit int) client.Envelope {
	envelopes, err := f.poll(source, limit)
	require.NoError(f.t, err)
	require.Len(f.t, envelopes, 1)
	return envelopes[0]
}

func TestReceiveDoesNotPrefetch(t *testing.T) {
	f := newFixture(t, defaults)
	f.publish("first", nil)
	f.publish("second", nil)
	require.Equal(t, "first", string(f.receiveOne(f.open(), 1).Message.Body))
	require.Equal(t, "second", string(f.receiveOne(f.open(), 1).Message.Body))
}

func TestReceiveRespectsTheConsumersRequestLimits(t *testing.T) {
	f := newFixture(t, func(s *setup) {
		s.consumer.MaxRequestBatch, s.consumer.MaxRequestExpires = 2, 4*time.Second
	})
	f.publish("body", nil)
	require.Equal(t, "body", string(f.receiveOne(f.open(), 64).Message.Body))
}

func TestPrepareCompletesTheMessage(t *testing.T) {
	f := newFixture(t, defaults)
	f.Prepare = func(_ jetstream.Msg, m *client.Message) error {
		m.Entity, m.Headers["tags"][0] = m.Topic, "changed"
		return nil
	}
	f.publish("body", nats.Header{"tags": {"a", "b"}})
	e := f.receiveOne(f.open(), 1)
	require.Equal(t, client.Message{
		Body: []byte("body"), Entity: "orders", Topic: "orders", Headers: client.Headers{"tags": {"changed", "b"}},
	}, e.Message)
	require.NoError(t, e.Settler.DeadLetter(t.Context(), errRejected))
	require.Equal(t, []string{"a", "b"}, f.deadLetter(1).Header["tags"])
}

func TestShutdownReleasesOrderedMessagesOldestFirst(t *testing.T) {
	f := newFixture(t, func(s *setup) { s.config.OrderKey = jetstream.Msg.Subject })
	source := f.open()
	f.publish("older", nil)
	older := f.receiveOne(source, 10)
	require.Equal(t, "orders", older.OrderKey)
	require.False(t, older.Redelivered)
	f.publishAndBuffer(source, "newer")
	require.NoError(t, older.Settler.Release(t.Context()))
	require.NoError(t, source.Close(t.Context()))

	successor := f.open()
	first := f.receiveOne(successor, 1)
	require.Equal(t, "older", string(first.Message.Body))
	require.True(t, first.Redelivered)
	require.Equal(t, "newer", string(f.receiveOne(successor, 1).Message.Body))
}

// publishAndBuffer publishes a message that the source's open pull request receives.
func (f fixture) publishAndBuffer(source *Source, body string) {
	f.publish(body, nil)
	// On a slow machine, the pull request can expire before the message is buffered.
	expired := time.Now().Add(maxPullWait)
	require.Eventually(f.t, func() bool {
		return len(source.pull.messages) == 1 || time.Now().After(expired)
	}, waitTimeout, time.Millisecond)
}

// AckWait is one hour, so only a negative acknowledgement can cause a redelivery.
func TestShutdownHandsMessagesToAnotherWorker(t *testing.T) {
	f := newFixture(t, defaults)
	source := f.open()
	f.publish("received", nil)
	envelope := f.receiveOne(source, 10)
	f.publishAndBuffer(source, "buffered")
	require.NoError(t, envelope.Settler.Release(t.Context()))

	successor := f.open()
	first, second := f.receiveOne(successor, 1).Message, f.receiveOne(successor, 1).Message
	require.ElementsMatch(t, []string{"received", "buffered"}, []string{string(first.Body), string(second.Body)})
}

func TestSourceSurvivesAServerRestart(t *testing.T) {
	f := newFixture(t, defaults)
	source := f.open()
	f.publish("before", nil)
	before := f.receiveOne(source, 10)
	f.server.Restart()
	require.Eventually(t, func() bool {
		conn := f.JetStream.Conn()
		return conn.Stats().Reconnects > 0 && conn.IsConnected()
	}, waitTimeout, 10*time.Millisecond)

	require.NoError(t, before.Settler.Ack(t.Context()))
	f.publish("after", nil)
	require.NoError(t, f.receiveOne(source, 1).Settler.Ack(t.Context()))
	require.Eventually(t, func() bool {
		backlog, err := f.Backlog(t.Context())
		return err == nil && backlog == 0
	}, waitTimeout, 10*time.Millisecond)
}

func TestReceiveReportsPermanentFailures(t *testing.T) {
	f := newFixture(t, func(s *setup) { s.consumer.MaxRequestExpires = 500 * time.Millisecond })
	source := f.open()
	require.NoError(t, f.JetStream.DeleteConsumer(t.Context(), f.Stream, f.Consumer))
	_, err := f.poll(source, 1)
	require.ErrorIs(t, err, jetstream.ErrConsumerNotFound)

	f.JetStream.Conn().Close()
	_, err = f.poll(source, 1)
	require.ErrorIs(t, err, nats.ErrConnectionClosed)
}

func TestEmptyMessageWithAStatusHeaderIsDelivered(t *testing.T) {
	f := newFixture(t, defaults)
	statuses := []string{"paid", "100", "404", "408", "409", "503"}
	for _, status := range statuses {
		f.publish("", nats.Header{"Status": {status}})
	}
	f.publish("neighbor", nil)
	source := f.open()
	for _, status := range statuses {
		e := f.receiveOne(source, 1)
		require.Equal(t, status, e.Message.Headers.Get("Status"))
		require.NoError(t, e.Settler.DeadLetter(t.Context(), errRejected))
		require.NoError(t, e.Settler.Ack(t.Context()))
	}
	require.Equal(t, "neighbor", string(f.receiveOne(source, 1).Message.Body))

	replay := source.DeadLetters()
	require.NoError(t, replay.Open(t.Context(), source.run))
	for _, status := range statuses {
		require.Equal(t, status, f.receiveOne(replay, 1).Message.Headers.Get("Status"))
	}
}

func TestPullRequestsUseTheClientsDomainOrPrefix(t *testing.T) {
	subject := func(js jetstream.JetStream, err error) string {
		require.NoError(t, err)
		return Config{JetStream: js, Stream: "S", Consumer: "c"}.pullSubject()
	}
	require.Equal(t, "$JS.hub.API.CONSUMER.MSG.NEXT.S.c", subject(jetstream.NewWithDomain(&nats.Conn{}, "hub")))
	for _, prefix := range []string{"other", "other."} {
		require.Equal(t, "other.CONSUMER.MSG.NEXT.S.c", subject(jetstream.NewWithAPIPrefix(&nats.Conn{}, prefix)))
	}
}
