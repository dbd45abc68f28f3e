package kvrabbitmq

import (
	"bytes"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
)

func testDeadLetterIsIntact(t *testing.T, f *fixture) {
	f.recreate("audit", nil)
	f.recreate(f.config.DeadLetterQueue, amqp.Table{"x-queue-type": "classic"})
	body, sent := bytes.Repeat([]byte{0, 0xff}, 1<<19), time.Unix(1700000000, 0)
	nested := amqp.Table{"list": []any{int32(1), []byte{0xff}, nil}}
	f.publish(amqp.Publishing{
		Headers: amqp.Table{"nested": nested, "CC": []any{"audit"}}, Expiration: "3600000", UserId: "admin",
		Body: body, ContentType: "image/png", ContentEncoding: "gzip", Priority: 3, CorrelationId: "trace",
		ReplyTo: "replies", MessageId: "id", Timestamp: sent, Type: "payment", AppId: "shop",
	})
	e := f.receive(f.open())
	require.ErrorContains(t, e.Invalid, "no key")
	require.Equal(t, "trace", e.Message.CorrelationID)
	require.NoError(t, e.Settler.DeadLetter(f.context(), errPoison))

	got := f.take(f.config.DeadLetterQueue)
	require.True(t, bytes.Equal(body, got.Body))
	got.Acknowledger, got.Body = nil, nil
	delete(got.Headers, timestampHeader)
	require.Equal(t, amqp.Delivery{
		Headers: amqp.Table{
			"nested": nested, "kvonce-reason": "bad payment", "kvonce-consumer": "debits", "kvonce-cc": []any{"audit"},
			"kvonce-expiration": "3600000", "kvonce-user-id": "admin", "kvonce-routing-key": f.config.Queue,
			"kvonce-queue": f.config.Queue,
		},
		DeliveryMode: amqp.Persistent, DeliveryTag: 1, RoutingKey: f.config.DeadLetterQueue,
		ContentType: "image/png", ContentEncoding: "gzip", Priority: 3, CorrelationId: "trace",
		ReplyTo: "replies", MessageId: "id", Timestamp: sent, Type: "payment", AppId: "shop",
	}, got)
	f.awaitReady("audit", 1)
}

func testDeadLetterWithLargestHeaders(t *testing.T, f *fixture) {
	source := f.open()
	large := strings.Repeat("x", source.subscription.frameSize-80)
	f.publish(amqp.Publishing{Headers: amqp.Table{"large": large}})
	require.NoError(t, f.receive(source).Settler.DeadLetter(f.context(), errPoison))
	require.Equal(t, large, f.take(f.config.DeadLetterQueue).Headers["large"])
}

func testUnstoredDeadLetterFails(t *testing.T, f *fixture) {
	f.publish(keyed("a"))
	e := f.receive(f.open())
	target := f.config.DeadLetterQueue

	f.delete(target)
	require.ErrorContains(t, e.Settler.DeadLetter(f.context(), errPoison), "NO_ROUTE")

	f.recreate(target, amqp.Table{"x-queue-type": "classic", "x-max-length": 1, "x-overflow": "reject-publish"})
	require.NoError(t, e.Settler.DeadLetter(f.context(), errPoison))
	require.ErrorContains(t, e.Settler.DeadLetter(f.context(), errPoison), "length limit")
	require.Equal(t, "body of a", string(f.take(target).Body))
}

// lossyConn discards the first write that contains a dead letter.
type lossyConn struct {
	net.Conn
	dropped *atomic.Bool
}

func (c lossyConn) Write(data []byte) (int, error) {
	if bytes.Contains(data, []byte("kvonce-reason")) && !c.dropped.Swap(true) {
		return len(data), nil
	}
	return c.Conn.Write(data)
}

func testUnconfirmedDeadLetterFails(t *testing.T, f *fixture) {
	var dropped atomic.Bool
	lossy := amqp.Config{Dial: func(network, addr string) (net.Conn, error) {
		conn, err := net.Dial(network, addr)
		return lossyConn{conn, &dropped}, err
	}}
	f.config.Dial = func() (*amqp.Connection, error) {
		return amqp.DialConfig(brokerserver.RabbitMQURL(f.addr, "worker"), lossy)
	}
	f.publish(keyed("a"))
	source := f.open()
	e := f.receive(source)
	source.deadLetters.confirmTimeout = time.Second
	require.ErrorContains(t, e.Settler.DeadLetter(f.context(), errPoison), "no confirmation")
	source.deadLetters.confirmTimeout = waitTimeout
	require.NoError(t, e.Settler.DeadLetter(f.context(), errPoison))
	f.awaitReady(f.config.DeadLetterQueue, 1)
}

func testDeniedDeadLetterFails(t *testing.T, f *fixture) {
	f.config.Dial = dialAs(f.addr, "reader")
	f.publish(keyed("a"))
	e := f.receive(f.open())
	for range 2 {
		require.ErrorContains(t, e.Settler.DeadLetter(f.context(), errPoison), "ACCESS_REFUSED")
	}
	require.NoError(t, e.Ownership.Err(), "a failed publish must not cost a redelivery")
}

// Operators' tools read these headers, so their names are part of the released interface.
func TestDeadLetterHeaderNames(t *testing.T) {
	m := amqp.Delivery{Exchange: "shop", RoutingKey: "orders", Expiration: "1000", UserId: "anna", Headers: amqp.Table{"CC": "audit"}}
	annotations := (&deadLetterQueue{source: "payments", consumer: "debits"}).annotations(m, errPoison)
	require.NotEmpty(t, annotations["kvonce-timestamp"])
	delete(annotations, "kvonce-timestamp")
	require.Equal(t, amqp.Table{
		"kvonce-reason": "bad payment", "kvonce-consumer": "debits", "kvonce-exchange": "shop", "kvonce-routing-key": "orders",
		"kvonce-expiration": "1000", "kvonce-user-id": "anna", "kvonce-cc": "audit", "kvonce-queue": "payments",
	}, annotations)
}

func TestAnnotationsReplaceThoseOfARepublishedLetter(t *testing.T) {
	headers := amqp.Table{"own": "kept", exchangeHeader: "shop", routingKeyHeader: "orders"}
	annotate(headers, amqp.Table{routingKeyHeader: "payments"}, 0)
	require.Equal(t, amqp.Table{"own": "kept", routingKeyHeader: "payments"}, headers)
}

func TestCodeNeverDisplacesOtherAnnotations(t *testing.T) {
	headers, want := amqp.Table{}, amqp.Table{"kvonce-reason": "process: CONFLICT"}
	annotations := amqp.Table{"kvonce-reason": "process: CONFLICT", "kvonce-code": "CONFLICT"}
	annotate(headers, annotations, maxEncodedSize(want)+propertiesReserve)
	require.Equal(t, want, headers)
}
