package kvservicebus_test

import (
	"context"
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

func TestCheckEvent(t *testing.T) {
	for topic, valid := range map[string]bool{"q": true, "eu/orders.v1": true, "": false, "a b": false, "q/$management": false} {
		require.Equal(t, valid, kvservicebus.CheckEvent(sqloutbox.Event{Topic: topic}) == nil, topic)
	}
}
