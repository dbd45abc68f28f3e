package kvrabbitmq

import (
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
)

// restartUntilDeadLettered publishes count messages and repeatedly restarts a source that
// prefetches them. It never calls Receive, which simulates a worker whose handlers are all blocked.
// Every message must reach the dead-letter queue.
func (f *fixture) restartUntilDeadLettered(count int) {
	batch, missing := make([]amqp.Publishing, count), map[string]bool{}
	for i := range batch {
		batch[i] = keyed(strconv.Itoa(i))
		missing[string(batch[i].Body)] = true
	}
	f.publish(batch...)
	f.config.Prefetch = count
	for restarts := 1; len(missing) > 0; restarts++ {
		require.Less(f.t, restarts, 100)
		source := f.open()
		f.awaitReady(f.config.Queue, 0)
		require.NoError(f.t, source.Close(f.context()))
		require.EventuallyWithT(f.t, func(t *assert.CollectT) {
			letters, err := f.TakeDeadLetters(f.t.Context())
			require.NoError(t, err)
			for _, letter := range letters {
				delete(missing, string(letter.Body))
			}
			ready, err := f.ready(f.config.Queue)
			require.NoError(t, err)
			require.Equal(t, len(missing), ready, "messages left after %d restarts", restarts)
		}, waitTimeout, 10*time.Millisecond)
	}
}

func testRestartsKeepPrefetched(_ *testing.T, f *fixture) { f.restartUntilDeadLettered(100) }

// With the documented settings, neither queue loses or moves a message that is redelivered more
// often than the default delivery limit allows.
func testDocumentedPolicy(t *testing.T, broker *brokerserver.RabbitMQ) {
	broker.Control("set_policy", "payments", "^payments(-dead)?$", "--apply-to", "quorum_queues", `{"delivery-limit": -1}`)
	f := newFixture(t, broker.Addr, "payments")
	f.config.MaxRedeliveries = -1
	f.publish(keyed("a"), keyed("b"))
	f.addLetters(keyed("dead"))
	for range defaultDeliveryLimit + 2 {
		source := f.open()
		f.receive(source)
		source.subscription.session.close(f.context()) // as if the worker were killed
		require.NoError(t, source.Close(f.context()))
		f.awaitReady(f.config.Queue, 2)
		f.peekAtLetter()
	}
	f.awaitReady(f.config.DeadLetterQueue, 1)
}

// Each restart causes one redelivery. A message over the limit is dead-lettered without a call to
// Receive or Close.
func testMaxRedeliveries(t *testing.T, f *fixture) {
	redriven := keyed("a")
	redriven.Headers[deliveryCountHeader] = int64(99)
	f.publish(redriven)
	restart := func() {
		source := f.open()
		require.NoError(t, f.receive(source).Settler.Release(f.context()))
		require.NoError(t, source.Close(f.context()))
	}
	for range defaultMaxRedeliveries + 1 {
		restart()
	}
	f.config.MaxRedeliveries = -1
	restart()

	// While the dead-letter queue is full, the message is kept and does not block others.
	target := f.config.DeadLetterQueue
	f.recreate(target, amqp.Table{"x-queue-type": "classic", "x-max-length": 1, "x-overflow": "reject-publish"})
	require.NoError(t, f.channel.Publish("", target, false, false, keyed("filler")))
	f.awaitReady(target, 1)
	f.config.MaxRedeliveries = 0
	source := f.open()
	f.publish(keyed("b"))
	require.Equal(t, "b", f.receive(source).Message.Key)
	f.take(target)

	f.awaitReady(target, 1)
	letter := f.take(target)
	require.Equal(t, "body of a", string(letter.Body))
	require.Contains(t, letter.Headers[adapter.ReasonHeader], "redelivered 17 times")
}
