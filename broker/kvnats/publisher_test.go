package kvnats

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestPublisher(t *testing.T) {
	t.Parallel()
	js := brokerserver.StartNATS(t).Connect(t)
	config := newQueue(t, js, "orders", func(*setup) {}).Config
	config.Key, config.OrderKey = EventKey, EventOrderKey
	orderKey := conformance.CheckPublisher(t, NewPublisher(js), NewSource(config), "orders", sqloutbox.DefaultMaxEventBytes)
	require.Equal(t, "conta é 7", orderKey)
}

func TestPublisherExplainsAMissingConfirmation(t *testing.T) {
	t.Parallel()
	js := brokerserver.StartNATS(t).Connect(t)
	_, err := js.Conn().Subscribe("orders", func(*nats.Msg) {})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	err = NewPublisher(js)(ctx, sqloutbox.Event{Key: "k", Topic: "orders"})
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.ErrorContains(t, err, "a subscriber but no stream")
}

// newInterestStream creates the stream NAME for the subjects NAME.>, with a consumer for each filter.
func newInterestStream(t *testing.T, js jetstream.JetStream, name string, filters ...string) jetstream.Stream {
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{
		Name: name, Subjects: []string{name + ".>"}, Retention: jetstream.InterestPolicy,
	})
	require.NoError(t, err)
	for _, filter := range filters {
		addConsumer(t, stream, filter)
	}
	return stream
}

func addConsumer(t *testing.T, stream jetstream.Stream, filter string) {
	config := jetstream.ConsumerConfig{Durable: "c" + rand.Text(), FilterSubject: filter}
	_, err := stream.CreateConsumer(t.Context(), config)
	require.NoError(t, err)
}

func requireStored(t *testing.T, stream jetstream.Stream, want int) {
	t.Helper()
	info, err := stream.Info(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, want, info.State.Msgs)
}

func TestPublisherWarnsIfAStreamDiscardsEvents(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	js, log := brokerserver.StartNATS(t).Connect(t), new(conformance.LogBuffer)
	newQueue(t, js, "limits", defaults)
	unread, filtered := newInterestStream(t, js, "unread"), newInterestStream(t, js, "orders", "orders.*.paid")
	publish := NewPublisherWithOptions(js, PublisherOptions{Logger: log.Logger()})
	for _, subject := range []string{"limits", "orders.1.paid", "orders.1.created", "unread.a"} {
		for range 20 {
			require.NoError(t, publish(t.Context(), sqloutbox.Event{Key: "k", Topic: subject}))
		}
	}
	requireStored(t, unread, 0)
	requireStored(t, filtered, 20)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		assert.Contains(t, log.String(), "stream=unread subject=unread.a")
		assert.Contains(t, log.String(), "stream=orders subject=orders.1.created")
	}, waitTimeout, 10*time.Millisecond)
	require.Equal(t, 2, strings.Count(log.String(), "RequireConsumer"), log.String())
}

func TestPublisherWarnsIfAStreamReplacesEvents(t *testing.T) {
	t.Parallel()
	js, log := brokerserver.StartNATS(t).Connect(t), new(conformance.LogBuffer)
	for name, options := range map[string]PublisherOptions{"default": {}, "guarded": {RequireConsumer: true}} {
		_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, MaxMsgsPerSubject: 1})
		require.NoError(t, err)
		options.Logger = log.Logger()
		publish := NewPublisherWithOptions(js, options)
		for range 20 {
			require.NoError(t, publish(t.Context(), sqloutbox.Event{Key: "k", Topic: name}))
		}
	}
	require.Eventually(t, func() bool { return strings.Count(log.String(), "set DiscardNew and") == 2 },
		waitTimeout, 10*time.Millisecond)
}

// failsOnce lets its first lookup of a stream time out.
type failsOnce struct {
	jetstream.JetStream
	failed atomic.Bool
}

func (f *failsOnce) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	if !f.failed.Swap(true) {
		return nil, context.DeadlineExceeded
	}
	return f.JetStream.Stream(ctx, name)
}

func TestPublisherRepeatsAFailedCheck(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	js, log := brokerserver.StartNATS(t).Connect(t), new(conformance.LogBuffer)
	newInterestStream(t, js, "unread")
	publish := NewPublisherWithOptions(&failsOnce{JetStream: js}, PublisherOptions{Logger: log.Logger()})
	require.NoError(t, publish(t.Context(), sqloutbox.Event{Key: "k", Topic: "unread.a"}))
	require.Eventually(t, func() bool { return strings.Contains(log.String(), "cannot verify") },
		waitTimeout, 10*time.Millisecond)
	require.NotContains(t, log.String(), "permission")
	require.Eventually(t, func() bool { return strings.Contains(log.String(), "subject=unread.a") },
		waitTimeout, 10*time.Millisecond)
}

func TestRequireConsumerKeepsEvents(t *testing.T) {
	t.Parallel()
	js := brokerserver.StartNATS(t).Connect(t)
	stream := newInterestStream(t, js, "orders", "orders.paid")
	_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "limits"})
	require.NoError(t, err)
	publish := NewPublisherWithOptions(js, PublisherOptions{RequireConsumer: true})
	send := func(subject string) error { return publish(t.Context(), sqloutbox.Event{Key: "k", Topic: subject}) }

	require.ErrorContains(t, send("orders.created"), "no consumer")
	require.ErrorContains(t, send("orders.created"), "its server is down")
	require.ErrorIs(t, send("missing"), jetstream.ErrStreamNotFound)
	require.NoError(t, send("limits"))
	require.NoError(t, send("orders.paid"))
	addConsumer(t, stream, "orders.created")
	require.Eventually(t, func() bool { return send("orders.created") == nil }, waitTimeout, 10*time.Millisecond)
	requireStored(t, stream, 2)
}

func TestOnlyRequireConsumerNeedsTheJetStreamAPI(t *testing.T) {
	t.Parallel()
	config := filepath.Join(t.TempDir(), "nats.conf")
	require.NoError(t, os.WriteFile(config, []byte(`
		no_auth_user: relay
		authorization { users: [
			{user: admin, password: admin}, {user: relay, password: relay, permissions: {publish: "orders.>"}}
		] }`), 0o600))
	server := brokerserver.StartNATS(t, "-c", config)
	admin, err := brokerserver.DialNATS("nats://admin:admin@" + server.Addr)
	require.NoError(t, err)
	defer admin.Conn().Close()
	stream, js := newInterestStream(t, admin, "orders", ""), server.Connect(t)
	publish := NewPublisherWithOptions(js, PublisherOptions{Logger: slog.New(slog.DiscardHandler)})
	event := sqloutbox.Event{Key: "k", Topic: "orders.paid"}
	require.NoError(t, publish(t.Context(), event))
	require.Eventually(t, func() bool { return errors.Is(js.Conn().LastError(), nats.ErrPermissionViolation) },
		waitTimeout, time.Millisecond)
	require.True(t, newDiscardMonitor(Config{JetStream: js}, nil).lookupDenied())
	require.NoError(t, publish(t.Context(), event))

	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	err = NewPublisherWithOptions(js, PublisherOptions{RequireConsumer: true})(ctx, event)
	require.ErrorContains(t, err, "$JS.API.STREAM.NAMES")
	requireStored(t, stream, 2)
}

func TestInterestMatchesFilters(t *testing.T) {
	stream := jetstream.StreamConfig{Retention: jetstream.InterestPolicy, Subjects: []string{"a.>"}}
	for filter, keeps := range map[string]bool{
		">": true, "a.>": true, "a.*": true, "a.b": true, "*": false, "a.c": false, "a.b.>": false, "a.b.*": false,
	} {
		require.Equal(t, !keeps, interest{stream, []string{filter}}.discards("a.b"), filter)
	}
	stream.SubjectTransform = &jetstream.SubjectTransformConfig{Source: "a.>", Destination: "x.>"}
	require.False(t, interest{stream, []string{"x.b"}}.discards("a.b"))
	require.True(t, interest{stream, nil}.discards("a.b"))
}

func TestCheckEvent(t *testing.T) {
	for _, subject := range []string{"a b", "a.*", "a.>", "a..b", "a."} {
		require.ErrorContains(t, CheckEvent(sqloutbox.Event{Topic: subject}), subject)
	}
	require.ErrorContains(t, CheckEvent(sqloutbox.Event{Topic: "a", Headers: map[string]string{"Status": "paid"}}), "Status")
	copied := sqloutbox.Event{Topic: "a.b", Headers: map[string]string{"Nats-Msg-Id": "of the incoming message"}}
	require.ErrorContains(t, CheckEvent(copied), "reserved")
}
