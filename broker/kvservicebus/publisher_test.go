package kvservicebus_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/servicebusdriver"
	"github.com/kvonce/kvonce/broker/kvservicebus"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

func TestPublisher(t *testing.T) {
	f := newFixture(t, servicebusdriver.Entity{DuplicateDetection: true})
	publish := kvservicebus.NewPublisher(f.config.Client)
	conformance.CheckPublisher(t, publish, f.source(), queue, sqloutbox.DefaultMaxEventBytes)

	f.Create("orders/Subscriptions/debits", servicebusdriver.Entity{})
	f.Create("orders/Subscriptions/audit", servicebusdriver.Entity{})
	f.config.Queue, f.config.Topic, f.config.Subscription = "", "orders", "debits"
	conformance.CheckPublisher(t, publish, f.source(), "orders", sqloutbox.DefaultMaxEventBytes)
	f.config.Subscription = "audit"
	require.NoError(t, f.next(f.open(f.source())).Settler.DeadLetter(f.ctx, consume.ErrInvalid))
	require.Equal(t, "orders", f.next(f.open(f.source().DeadLetters())).Message.Topic)
}

func TestPublisherRecovers(t *testing.T) {
	f := newFixture(t, servicebusdriver.Entity{DuplicateDetection: true})
	publish, event := kvservicebus.NewPublisher(f.config.Client), sqloutbox.Event{Key: "k", Topic: queue}
	f.Inject(servicebusdriver.Send, servicebusdriver.Throttle, servicebusdriver.LoseResponse)
	require.NoError(t, publish(f.ctx, event))
	f.requireCounts(1, 0)

	f.Delete(queue)
	require.ErrorContains(t, publish(f.ctx, event), "could not be found")
	f.Create(queue, servicebusdriver.Entity{})
	require.NoError(t, publish(f.ctx, event))
	event.Body = make([]byte, 256<<10)
	require.ErrorIs(t, publish(f.ctx, event), azservicebus.ErrMessageTooLarge)
	f.requireCounts(1, 0)
}

func TestFailedSendDoesNotFailConcurrentSends(t *testing.T) {
	f := newFixture(t, servicebusdriver.Entity{})
	publish, event := kvservicebus.NewPublisher(f.config.Client), sqloutbox.Event{Key: "k", Topic: queue}
	cancelled, cancel := context.WithCancel(f.ctx)
	cancel()
	for range 10 {
		require.NoError(t, publish(f.ctx, event))
		var sends sync.WaitGroup
		for i := range 20 {
			sends.Go(func() { assert.NoError(t, publish(f.ctx, event)) })
			if i == 10 {
				sends.Go(func() { _ = publish(cancelled, event) }) // It may still succeed.
			}
		}
		sends.Wait()
	}
	require.NoError(t, publish(f.ctx, event))
	require.Eventually(t, func() bool { return f.Senders(queue) == 1 }, time.Minute, time.Millisecond,
		"the retired senders must be closed")
}

func TestPublisherReconnectsOnce(t *testing.T) {
	detach := func(f *fixture) { f.Detach(queue, "amqp:link:detach-forced"); f.AwaitClients() }
	disconnect := func(f *fixture) { f.CloseConnections("amqp:connection:forced"); f.AwaitClients() }
	subtests(t, map[string]func(*fixture){
		"link": detach, "connection": disconnect, "socket": (*fixture).DropConnections,
		"link, then connection": func(f *fixture) { detach(f); disconnect(f) },
	}, func(t *testing.T, whileIdle func(*fixture)) {
		f, now := newFixture(t, servicebusdriver.Entity{}), time.Now()
		publish := kvservicebus.NewPublisherWithClock(f.config.Client, func() time.Time { return now })
		event := sqloutbox.Event{Key: "k", Topic: queue}
		require.NoError(t, publish(f.ctx, event))
		whileIdle(f)
		now = now.Add(15 * time.Minute)
		var sends sync.WaitGroup
		for range 100 {
			sends.Go(func() { assert.NoError(t, publish(f.ctx, event)) })
		}
		sends.Wait()
		require.LessOrEqual(t, f.Opened().Connections, 2)
		require.Equal(t, 2, f.Opened().Senders)
		f.requireCounts(101, 0)
	})
}

func TestPublisherSetsSessionIDs(t *testing.T) {
	f := newFixture(t, servicebusdriver.Entity{RequiresSession: true})
	err := kvservicebus.NewPublisher(f.config.Client)(f.ctx, sqloutbox.Event{Key: "k", Topic: queue})
	assert.ErrorContains(t, err, "PublisherOptions.Sessions")
	assert.NotContains(t, err.Error(), "not supported")

	publish := kvservicebus.NewPublisherWithOptions(f.config.Client, kvservicebus.PublisherOptions{Sessions: true})
	longest, long, wide := strings.Repeat("é", 128), strings.Repeat("x", 129), strings.Repeat("😀", 65)
	for _, orderKey := range []string{"order", "", longest, long, wide} {
		require.NoError(t, publish(f.ctx, sqloutbox.Event{Key: "k", OrderKey: orderKey, Topic: queue}))
	}
	hash := func(key string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(key))) }
	require.Equal(t, []string{"order", "k", longest, hash(long), hash(wide)}, f.Sessions(queue))
}

func TestAdminKeepsEventsThatATopicWouldLose(t *testing.T) {
	const subscription = "orders/Subscriptions/debits"
	f, event := newFixture(t, servicebusdriver.Entity{}), sqloutbox.Event{Key: "k", Topic: "orders"}
	options := kvservicebus.PublisherOptions{Admin: f.AdminClient()}
	unchecked := kvservicebus.NewPublisher(f.config.Client)
	checked := kvservicebus.NewPublisherWithOptions(f.config.Client, options)
	require.NoError(t, checked(f.ctx, sqloutbox.Event{Key: "k", Topic: queue}))

	f.CreateTopic("orders")
	require.NoError(t, unchecked(f.ctx, event))
	require.ErrorContains(t, checked(f.ctx, event), "no subscription")

	f.Create(subscription, servicebusdriver.Entity{RequiresSession: true})
	require.NoError(t, unchecked(f.ctx, event))
	require.ErrorContains(t, kvservicebus.NewPublisherWithOptions(f.config.Client, options)(f.ctx, event),
		"PublisherOptions.Sessions")
	options.Sessions = true
	require.NoError(t, kvservicebus.NewPublisherWithOptions(f.config.Client, options)(f.ctx, event))
	active, dead := f.Counts(subscription)
	require.Equal(t, []int{1, 1}, []int{active, dead}, "only the unchecked event is dead-lettered")
}

func TestCheckEvent(t *testing.T) {
	for topic, valid := range map[string]bool{"q": true, "eu/orders.v1": true, "": false, "a b": false, "q/$management": false} {
		require.Equal(t, valid, kvservicebus.CheckEvent(sqloutbox.Event{Topic: topic}) == nil, topic)
	}
}
