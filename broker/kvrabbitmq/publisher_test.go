package kvrabbitmq

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
)

func TestPublisher(t *testing.T) {
	t.Parallel()
	broker := brokerserver.StartRabbitMQ(t)
	f := newFixture(t, broker.Addr, "orders")
	p := NewPublisher(f.config.Dial, "")
	defer p.Close()
	f.config.Key, f.config.OrderKey = EventKey, EventOrderKey
	orderKey := conformance.CheckPublisher(t, p.Publish, NewSource(f.config), "orders", sqloutbox.DefaultMaxEventBytes)
	require.Equal(t, "conta é 7", orderKey)
	ctx := f.context()
	good := sqloutbox.Event{Key: "k", Topic: "orders", Headers: map[string]string{"content-type": "application/json"}}

	t.Run("a failure affects only its event", func(t *testing.T) {
		f.recreate("full", amqp.Table{"x-queue-type": "classic", "x-max-length": 0, "x-overflow": "reject-publish"})
		var sending sync.WaitGroup
		for range 10 {
			sending.Go(func() { assert.NoError(t, p.Publish(ctx, good)) })
			for want, e := range map[string]sqloutbox.Event{
				"NO_ROUTE": {Topic: "missing"}, "length limit": {Topic: "full"},
				"PRECONDITION_FAILED": {Topic: "orders", Headers: map[string]string{"CC": "closes the channel"}},
			} {
				sending.Go(func() { assert.ErrorContains(t, p.publish(ctx, e), want) })
			}
		}
		sending.Wait()
		f.awaitReady("orders", 10)
		m := f.take("orders")
		require.Equal(t, []any{"k", "application/json", amqp.Persistent}, []any{m.MessageId, m.ContentType, m.DeliveryMode})
	})
	t.Run("an event that needs no listener", func(t *testing.T) {
		created, paid := sqloutbox.Event{Key: "c", Topic: "order.created"}, sqloutbox.Event{Key: "p", Topic: "order.paid"}
		assert.ErrorContains(t, p.Publish(ctx, created), "AllowUnroutable")
		lenient := NewPublisherWithOptions(f.config.Dial, "", PublisherOptions{
			AllowUnroutable: func(e sqloutbox.Event) bool { return e.Topic == created.Topic },
		})
		defer lenient.Close()
		require.NoError(t, lenient.Publish(ctx, created))
		require.ErrorContains(t, lenient.Publish(ctx, paid), "NO_ROUTE")
		f.recreate(created.Topic, nil)
		require.NoError(t, lenient.Publish(ctx, created))
		f.awaitReady(created.Topic, 1)
		f.recreate(created.Topic, amqp.Table{"x-queue-type": "classic", "x-max-length": 0, "x-overflow": "reject-publish"})
		require.ErrorIs(t, lenient.Publish(ctx, created), errRejected)
	})
	t.Run("it reconnects once", func(t *testing.T) {
		var dials atomic.Int64
		p := NewPublisher(func() (*amqp.Connection, error) { dials.Add(1); return f.config.Dial() }, "")
		defer p.Close()
		require.NoError(t, p.Publish(ctx, good))
		require.NoError(t, p.session.conn.Close())
		<-p.session.closed
		var sending sync.WaitGroup
		for range 100 {
			sending.Go(func() { assert.NoError(t, p.Publish(ctx, good)) })
		}
		sending.Wait()
		require.EqualValues(t, 2, dials.Load())
	})
	t.Run("an alarm", func(t *testing.T) {
		publishBriefly := func() error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			return p.Publish(ctx, good)
		}
		broker.Control("set_vm_memory_high_watermark", "0")
		require.EventuallyWithT(t, func(t *assert.CollectT) { assert.ErrorContains(t, publishBriefly(), "alarms") },
			waitTimeout, 10*time.Millisecond)
		broker.Control("set_vm_memory_high_watermark", "0.6")
		require.NoError(t, p.Publish(f.context(), good))
	})
}

func TestWaitingEventsShareAFailedDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dials atomic.Int64
		p := NewPublisher(func() (*amqp.Connection, error) {
			dials.Add(1)
			time.Sleep(time.Second)
			return nil, io.EOF
		}, "")
		var sending sync.WaitGroup
		for range 100 {
			sending.Go(func() { assert.ErrorIs(t, p.Publish(t.Context(), sqloutbox.Event{}), io.EOF) })
		}
		sending.Wait()
		require.EqualValues(t, 1, dials.Load())

		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		require.ErrorContains(t, p.Publish(ctx, sqloutbox.Event{}), "check its address")
		require.ErrorIs(t, p.Publish(t.Context(), sqloutbox.Event{}), io.EOF)
		require.EqualValues(t, 3, dials.Load())
	})
}

func TestPublisherNeverParks(t *testing.T) {
	p := NewPublisher(func() (*amqp.Connection, error) { return nil, consume.GiveUp(io.EOF) }, "")
	err := p.Publish(t.Context(), sqloutbox.Event{})
	require.ErrorContains(t, err, "EOF")
	require.False(t, consume.IsGiveUp(err))
}
