package kvnats

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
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

func eventOn(subject string) sqloutbox.Event { return sqloutbox.Event{Key: "k", Topic: subject} }

func TestPublisherHoldsEventsThatAStreamDiscards(t *testing.T) {
	t.Parallel()
	js := brokerserver.StartNATS(t).Connect(t)
	newQueue(t, js, "limits", defaults)
	unread, filtered := newInterestStream(t, js, "unread"), newInterestStream(t, js, "orders", "orders.*.paid")
	publish := NewPublisher(js)
	for range 20 {
		require.ErrorContains(t, publish(t.Context(), eventOn("unread.a")), "AllowUnroutable")
		require.ErrorContains(t, publish(t.Context(), eventOn("orders.1.created")), "no consumer")
		require.NoError(t, publish(t.Context(), eventOn("orders.1.paid")))
		require.NoError(t, publish(t.Context(), eventOn("limits")))
	}
	requireStored(t, filtered, 20)
	info, err := unread.Info(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 1, info.State.LastSeq, "once the stream is known, the check precedes the event")

	addConsumer(t, unread, "")
	require.Eventually(t, func() bool { return publish(t.Context(), eventOn("unread.a")) == nil },
		waitTimeout, 10*time.Millisecond)
	requireStored(t, unread, 1)
}

func TestPublisherChecksTheStreamThatTookOverASubject(t *testing.T) {
	t.Parallel()
	js := brokerserver.StartNATS(t).Connect(t)
	_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "old", Subjects: []string{"orders.>"}})
	require.NoError(t, err)
	publish := NewPublisher(js)
	require.NoError(t, publish(t.Context(), eventOn("orders.paid")))
	require.NoError(t, js.DeleteStream(t.Context(), "old"))
	newInterestStream(t, js, "orders")
	require.ErrorContains(t, publish(t.Context(), eventOn("orders.paid")), "no consumer")
}

func TestAllowUnroutableLetsAStreamDiscardEvents(t *testing.T) {
	t.Parallel()
	js := brokerserver.StartNATS(t).Connect(t)
	newInterestStream(t, js, "orders")
	isNotice := func(e sqloutbox.Event) bool { return e.Topic == "orders.viewed" }
	for _, required := range []bool{false, true} {
		publish := NewPublisherWithOptions(js, PublisherOptions{AllowUnroutable: isNotice, RequireConsumer: required})
		require.NoError(t, publish(t.Context(), eventOn("orders.viewed")))
		require.ErrorContains(t, publish(t.Context(), eventOn("orders.paid")), "no consumer")
	}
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

// failsOnce fails its first lookup of a stream.
type failsOnce struct {
	jetstream.JetStream
	err    error
	failed atomic.Bool
}

func (f *failsOnce) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	if !f.failed.Swap(true) {
		return nil, f.err
	}
	return f.JetStream.Stream(ctx, name)
}

func TestPublisherRepeatsAFailedCheck(t *testing.T) {
	t.Parallel()
	js := brokerserver.StartNATS(t).Connect(t)
	newInterestStream(t, js, "orders", "")
	publish := NewPublisher(&failsOnce{JetStream: js, err: context.DeadlineExceeded})
	require.ErrorContains(t, publish(t.Context(), eventOn("orders.paid")), "no response to the lookup")
	require.Eventually(t, func() bool { return publish(t.Context(), eventOn("orders.paid")) == nil },
		waitTimeout, 10*time.Millisecond)
}

// A stream in another account or domain confirms events, but the publisher's lookups do not reach it.
func TestPublisherAcceptsAStreamThatItCannotFind(t *testing.T) {
	t.Parallel()
	js, log := brokerserver.StartNATS(t).Connect(t), new(conformance.LogBuffer)
	newInterestStream(t, js, "orders", "")
	failures := []error{jetstream.ErrStreamNotFound, jetstream.ErrJetStreamNotEnabledForAccount, nats.ErrNoResponders}
	for _, failure := range failures {
		publish := NewPublisherWithOptions(&failsOnce{JetStream: js, err: failure}, PublisherOptions{Logger: log.Logger()})
		require.NoError(t, publish(t.Context(), eventOn("orders.paid")))
	}
	require.Equal(t, len(failures), strings.Count(log.String(), "cannot verify"))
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

// connectWithPermissions returns an administrator, and a relay that may publish only to the subjects.
func connectWithPermissions(t *testing.T, subjects ...string) (admin, relay jetstream.JetStream) {
	config := filepath.Join(t.TempDir(), "nats.conf")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, `
		no_auth_user: relay
		authorization { users: [
			{user: admin, password: admin}, {user: relay, password: relay, permissions: {publish: ["%s"]}}
		] }`, strings.Join(subjects, `", "`)), 0o600))
	server := brokerserver.StartNATS(t, "-c", config)
	admin, err := brokerserver.DialNATS("nats://admin:admin@" + server.Addr)
	require.NoError(t, err)
	t.Cleanup(admin.Conn().Close)
	return admin, server.Connect(t)
}

func TestOnlyRequireConsumerNeedsTheJetStreamAPI(t *testing.T) {
	t.Parallel()
	for _, permitted := range [][]string{{"orders.>"}, {"orders.>", "$JS.API.STREAM.INFO.*"}} {
		admin, js := connectWithPermissions(t, permitted...)
		stream, log := newInterestStream(t, admin, "orders", ""), new(conformance.LogBuffer)
		publish := NewPublisherWithOptions(js, PublisherOptions{Logger: log.Logger()})
		for range 2 {
			require.NoError(t, publish(t.Context(), eventOn("orders.paid")))
		}
		require.Equal(t, 1, strings.Count(log.String(), lookupPermissions), log.String())

		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		err := NewPublisherWithOptions(js, PublisherOptions{RequireConsumer: true})(ctx, eventOn("orders.paid"))
		cancel()
		require.ErrorContains(t, err, "$JS.API.STREAM.NAMES")
		requireStored(t, stream, 2)
	}
}

func TestPublisherHoldsEventsWithoutPermissionToListStreams(t *testing.T) {
	t.Parallel()
	admin, js := connectWithPermissions(t, "orders.>", "$JS.API.STREAM.INFO.*", "$JS.API.CONSUMER.LIST.*")
	newInterestStream(t, admin, "orders")
	require.ErrorContains(t, NewPublisher(js)(t.Context(), eventOn("orders.paid")), "no consumer")
	require.NoError(t, js.Conn().LastError())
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
