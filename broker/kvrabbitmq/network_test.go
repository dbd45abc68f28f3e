package kvrabbitmq

import (
	"bytes"
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/jepsen/proxy"
)

// useProxy makes the source connect through a proxy.
func (f *fixture) useProxy() *proxy.Proxy {
	p, err := proxy.New("127.0.0.1:0", f.addr)
	require.NoError(f.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	stopped := make(chan error, 1)
	go func() { stopped <- p.Run(ctx) }()
	f.t.Cleanup(func() {
		cancel()
		require.NoError(f.t, <-stopped)
	})
	f.config.Dial = dialAs(p.Addr(), "worker")
	return p
}

// watchedConn calls seen before each write that contains text.
type watchedConn struct {
	net.Conn
	text string
	seen func()
}

func (c watchedConn) Write(data []byte) (int, error) {
	if bytes.Contains(data, []byte(c.text)) {
		c.seen()
	}
	return c.Conn.Write(data)
}

// beforeWriting makes the source's connections call seen before they send text.
func (f *fixture) beforeWriting(text string, seen func()) {
	config := amqp.Config{Dial: func(network, addr string) (net.Conn, error) {
		conn, err := net.Dial(network, addr)
		return watchedConn{conn, text, seen}, err
	}}
	f.config.Dial = func() (*amqp.Connection, error) {
		return amqp.DialConfig(brokerserver.RabbitMQURL(f.addr, "worker"), config)
	}
}

func TestOpenGivesUpOnASilentBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config := testConfig("", "payments")
		config.Dial = func() (*amqp.Connection, error) {
			<-t.Context().Done()
			return nil, amqp.ErrClosed
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		for _, source := range []client.Source{NewSource(config), NewSource(config).DeadLetters()} {
			conformance.RequireOpenError(t, source.Open(ctx, client.SourceConfig{}), client.CodeUnavailable, "no response")
		}
	})
}

// During a resource alarm, the broker stops reading, so the write itself can block.
func testBlockedPublishTimesOut(t *testing.T, f *fixture) {
	ctx := f.context()
	unblocked := make(chan struct{})
	defer close(unblocked)
	f.beforeWriting("kvonce-reason", func() { <-unblocked })
	f.publish(keyed("a"))
	source := f.open()
	source.deadLetters.confirmTimeout = time.Millisecond
	require.ErrorContains(t, f.receive(source).Settler.DeadLetter(ctx, errPoison), "no confirmation")
}

func testUnansweredReplayFails(t *testing.T, f *fixture) {
	f.addLetters(keyed("a"), keyed("b"))
	network := f.useProxy()
	source := NewSource(f.config).DeadLetters().(*replaySource)
	require.NoError(t, source.Open(f.context(), client.SourceConfig{}))
	f.receive(source)
	require.NoError(t, network.Set(proxy.ToTarget, proxy.Flow{Hold: f.config.DeadLetterQueue}))
	source.timeout = time.Millisecond
	_, err := source.Receive(f.context(), 1)
	require.ErrorContains(t, err, "no response")
	network.Heal()
	_ = source.Close(f.context()) // The connection is closing already.
	f.awaitReady(f.config.DeadLetterQueue, 2)
}
