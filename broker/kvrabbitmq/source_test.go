package kvrabbitmq

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
)

var errPoison = errors.New("bad\npayment")

func TestOpenRejectsInvalidConfig(t *testing.T) {
	for want, change := range map[string]func(*Config){
		"Config.Dial is required":            func(c *Config) { c.Dial = nil },
		"Config.Key is required":             func(c *Config) { c.Key = nil },
		"Config.Queue is required":           func(c *Config) { c.Queue = "" },
		"Config.DeadLetterQueue is required": func(c *Config) { c.DeadLetterQueue = "" },
		"is the source queue":                func(c *Config) { c.DeadLetterQueue = c.Queue },
		"255 bytes":                          func(c *Config) { c.Queue = strings.Repeat("q", 256) },
		"Config.Prefetch is 65536":           func(c *Config) { c.Prefetch = 65536 },
		"returned no connection":             func(*Config) {},
	} {
		config := testConfig("", "payments")
		config.Dial = func() (*amqp.Connection, error) { return nil, nil }
		change(&config)
		err := NewSource(config).Open(t.Context(), client.SourceConfig{})
		conformance.RequireOpenError(t, err, client.CodeInvalidOption, want)
	}
}

func TestCancellationInterruptsDial(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	config := testConfig("", "payments")
	config.Dial = func() (*amqp.Connection, error) {
		cancel()
		<-t.Context().Done()
		return nil, amqp.ErrClosed
	}
	require.ErrorIs(t, NewSource(config).Open(ctx, client.SourceConfig{}), context.Canceled)
}

func TestOpenReportsAnOutage(t *testing.T) {
	config := testConfig("", "payments")
	config.Dial = func() (*amqp.Connection, error) { return nil, amqp.ErrClosed }
	err := NewSource(config).Open(t.Context(), client.SourceConfig{})
	conformance.RequireOpenError(t, err, client.CodeUnavailable, "connect")
	require.ErrorIs(t, err, amqp.ErrClosed)
}

func TestOutagesAreNotClassifiedAsPermanentErrors(t *testing.T) {
	require.False(t, isPermanent(amqp.ErrCredentials))
	require.False(t, isPermanent(&amqp.Error{Server: true, Code: amqp.ConnectionForced}))
	require.False(t, isPermanent(&amqp.Error{Server: true, Code: amqp.NotFound, Reason: "home node is down"}))
	require.True(t, isPermanent(&amqp.Error{Server: true, Code: amqp.AccessRefused}))
}

func TestSourceWithRealBroker(t *testing.T) {
	broker := brokerserver.StartRabbitMQ(t)
	for name, test := range map[string]func(*testing.T, *fixture){
		"FailedOpenConsumesNothing":       testFailedOpenConsumesNothing,
		"Prefetch":                        testPrefetch,
		"MaxRedeliveries":                 testMaxRedeliveries,
		"RestartsKeepPrefetched":          testRestartsKeepPrefetched,
		"StopDeadLettersAWholePrefetch":   testStopDeadLettersAWholePrefetch,
		"OverLimitWaitsForTheQueue":       testOverLimitWaitsForTheDeadLetterQueue,
		"OpenCancelledWhileSubscribing":   testOpenCancelledWhileSubscribing,
		"BlockedPublishTimesOut":          testBlockedPublishTimesOut,
		"UnansweredReplayFails":           testUnansweredReplayFails,
		"ConsumerTimeout":                 testConsumerTimeout,
		"CleanStopKeepsOrder":             testCleanStopKeepsOrder,
		"ConsumerCancellation":            testConsumerCancellation,
		"DeadLetterIsIntact":              testDeadLetterIsIntact,
		"DeadLetterWithLargestHeaders":    testDeadLetterWithLargestHeaders,
		"UnstoredDeadLetterFails":         testUnstoredDeadLetterFails,
		"UnconfirmedDeadLetterFails":      testUnconfirmedDeadLetterFails,
		"IdleCheck":                       testIdleCheck,
		"DeniedDeadLetterFails":           testDeniedDeadLetterFails,
		"StreamIsRejected":                testStreamIsRejected,
		"OrderKey":                        testOrderKey,
		"ReplayRestoresMessages":          testReplayRestoresMessages,
		"ReplayOfLettersMovedByTheBroker": testReplayOfLettersMovedByTheBroker,
		"ReplayEndsAtTheInitialEnd":       testReplayEndsAtTheInitialEnd,
		"ReplayWithPriorities":            testReplayWithPriorities,
		"ReplaysOutlastTheDeliveryLimit":  testReplaysOutlastTheDeliveryLimit,
		"ReplayLosesItsConnection":        testReplayLosesItsConnection,
		"ReplayChecksPermissions":         testReplayChecksPermissions,
	} {
		t.Run(name, func(t *testing.T) { test(t, newFixture(t, broker.Addr, name)) })
	}
	t.Run("DocumentedPolicy", func(t *testing.T) { testDocumentedPolicy(t, broker) })
	t.Run("BrokerRestart", func(t *testing.T) {
		f := newFixture(t, broker.Addr, "restart")
		f.publish(keyed("a"))
		source := f.open()
		held := f.receive(source)
		require.NoError(t, held.Settler.DeadLetter(f.context(), errPoison))
		broker.Restart()
		require.Error(t, f.awaitLoss(held))
		again := f.receive(source)
		require.Equal(t, held.Message.Body, again.Message.Body)
		<-source.deadLetters.session.alive.Done()
		require.NoError(t, again.Settler.DeadLetter(f.context(), errPoison))
		f.connect()
		f.awaitReady(f.config.DeadLetterQueue, 2)
	})
}

func testFailedOpenConsumesNothing(t *testing.T, f *fixture) {
	f.publish(keyed("a"))
	recovering := func() (*amqp.Connection, error) {
		return amqp.DialConfig(brokerserver.RabbitMQURL(f.addr, "worker"), amqp.Config{Recovery: &amqp.Recovery{}})
	}
	for want, change := range map[string]func(*Config){
		`dead-letter queue "missing"`: func(c *Config) { c.DeadLetterQueue = "missing" },
		`consume queue "missing"`:     func(c *Config) { c.Queue = "missing" },
		"remove amqp.Config.Recovery": func(c *Config) { c.Dial = recovering },
	} {
		config := f.config
		change(&config)
		err := NewSource(config).Open(f.context(), client.SourceConfig{})
		conformance.RequireOpenError(t, err, client.CodeInvalidOption, want)
	}
	require.False(t, f.take(f.config.Queue).Redelivered)
}

func testStreamIsRejected(t *testing.T, f *fixture) {
	f.recreate(f.config.Queue, amqp.Table{"x-queue-type": "stream"})
	err := NewSource(f.config).Open(f.context(), client.SourceConfig{})
	conformance.RequireOpenError(t, err, client.CodeInvalidOption, "it is a stream")
	f.recreate(f.config.Queue, nil)
	f.open()
}

func testOrderKey(t *testing.T, f *fixture) {
	f.config.OrderKey = func(m amqp.Delivery) string { return m.RoutingKey }
	f.publish(keyed("a"), keyed("b"), keyed("c"))
	for _, redelivered := range []bool{false, true} {
		source := f.open()
		for _, key := range []string{"a", "b", "c"} {
			e := f.receive(source)
			require.Equal(t, key, e.Message.Key)
			require.Equal(t, f.config.Queue, e.OrderKey)
			require.Equal(t, redelivered, e.Redelivered)
			require.NoError(t, e.Settler.Release(f.context()))
		}
		require.NoError(t, source.Close(f.context()))
	}
}

func TestPrepareSeesTheTopicAndHeaders(t *testing.T) {
	config := testConfig("", "payments")
	config.Prepare = func(_ amqp.Delivery, m *client.Message) error {
		m.Headers.Set("topic", m.Topic)
		return nil
	}
	e := config.envelope(amqp.Delivery{RoutingKey: "orders.paid", Headers: amqp.Table{
		"text": "a", "bytes": []byte("b"), "list": []any{int32(1), true, nil}, "time": time.Unix(60, 0),
		"decimal": amqp.Decimal{Value: 125, Scale: 2}, "table": amqp.Table{"a": "b"}, "null": nil,
	}})
	require.Equal(t, client.Headers{
		"text": {"a"}, "bytes": {"b"}, "list": {"1", "true"}, "time": {"1970-01-01T00:01:00Z"},
		"decimal": {"125e-2"}, "topic": {"orders.paid"},
	}, e.Message.Headers)
	require.Equal(t, client.Headers{"topic": {""}}, config.envelope(amqp.Delivery{}).Message.Headers)
}

func testPrefetch(t *testing.T, f *fixture) {
	f.config.Prefetch = 2
	f.publish(keyed("a"), keyed("b"), keyed("c"), keyed("d"))
	source := f.open()
	f.awaitReady(f.config.Queue, 2)
	f.receive(source)
	require.NoError(t, f.receive(source).Settler.Ack(f.context()))
	f.awaitReady(f.config.Queue, 1)
	require.NoError(t, source.Close(f.context()))
	f.awaitReady(f.config.Queue, 3)
	require.Equal(t, "body of a", string(f.take(f.config.Queue).Body))
}

func testConsumerTimeout(t *testing.T, f *fixture) {
	f.recreate(f.config.Queue, amqp.Table{"x-consumer-timeout": 1000})
	f.publish(keyed("a"))
	source := f.open()
	held := f.receive(source)
	require.ErrorContains(t, f.awaitLoss(held), "timed out")
	require.Equal(t, held.Message.Body, f.receive(source).Message.Body)
}

func testIdleCheck(t *testing.T, f *fixture) {
	source := f.open()
	subscription := source.subscription
	require.NoError(t, subscription.checkNode(f.context(), f.config.Queue, subscription.logger))
	require.False(t, subscription.refusesChecks.Load())
	subscription.checkQueue(f.context())
	require.NoError(t, subscription.channel.Qos(1, 0, false), "a successful check leaves the channel usable")

	// Changing the queue name simulates a queue that was deleted without the broker cancelling the
	// consumer.
	subscription.config.Queue, source.config.Queue = "missing", "missing"
	subscription.idleInterval = 10 * time.Millisecond
	_, err := source.Receive(f.context(), 1)
	require.ErrorContains(t, err, "no queue")
}

func testConsumerCancellation(t *testing.T, f *fixture) {
	f.publish(keyed("a"))
	source := f.open()
	old := f.receive(source)
	f.delete(f.config.Queue)
	require.ErrorIs(t, f.awaitLoss(old), errConsumerCancelled)
	f.recreate(f.config.Queue, amqp.Table{"x-queue-type": "classic"})
	f.publish(keyed("b"))
	require.Equal(t, "b", f.receive(source).Message.Key)

	// Both messages have delivery tag 1. The late acknowledgement may fail, but it must not remove
	// message b.
	_ = old.Settler.Ack(f.context())
	require.NoError(t, source.Close(f.context()))
	source = f.open()
	require.Equal(t, "b", f.receive(source).Message.Key)

	f.delete(f.config.Queue)
	_, err := source.Receive(f.context(), 1)
	require.ErrorContains(t, err, "no queue")
}
