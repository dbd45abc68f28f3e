package kvnats

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/jepsen/proxy"
)

// newOrderedFixture publishes count messages with the same order key. Their bodies count from 0.
func newOrderedFixture(t *testing.T, count int) fixture {
	f := newFixture(t, func(s *setup) { s.config.OrderKey = jetstream.Msg.Subject })
	for i := range count {
		f.publish(strconv.Itoa(i), nil)
	}
	return f
}

// openThroughProxy opens a source that has a connection of its own.
func (f fixture) openThroughProxy() (*Source, *proxy.Proxy) {
	p, err := proxy.New("127.0.0.1:0", f.server.Addr)
	require.NoError(f.t, err)
	stopped := make(chan error, 1)
	go func() { stopped <- p.Run(f.t.Context()) }()
	f.t.Cleanup(func() { require.NoError(f.t, <-stopped) })
	config := f.Config
	config.JetStream, err = brokerserver.DialNATS(p.Addr())
	require.NoError(f.t, err)
	f.t.Cleanup(config.JetStream.Conn().Close)
	source := NewSource(config)
	require.NoError(f.t, source.Open(f.t.Context(), client.SourceConfig{Consumer: "debits"}))
	return source, p
}

// receiveAndStop receives the first count messages, which must be in order, and returns them.
func (f fixture) receiveAndStop(count int) {
	source := f.open()
	held := make([]client.Envelope, count)
	for i := range held {
		held[i] = f.receiveOne(source, 1)
		require.Equal(f.t, strconv.Itoa(i), string(held[i].Message.Body))
	}
	for _, e := range held {
		require.NoError(f.t, e.Settler.Release(f.t.Context()))
	}
	require.NoError(f.t, source.Close(f.t.Context()))
}

func TestStopReturnsMessagesThatAreStillInTransit(t *testing.T) {
	f := newOrderedFixture(t, 3)
	source, network := f.openThroughProxy()
	source.pullWait = waitTimeout
	require.NoError(t, network.Set(proxy.ToClient, proxy.Flow{Stall: true}))
	stopped, stop := context.WithCancel(t.Context())
	stop()
	_, err := source.Receive(stopped, 2)
	require.ErrorIs(t, err, context.Canceled)
	require.Eventually(t, func() bool {
		info, err := f.consumer.Info(t.Context())
		return err == nil && info.NumAckPending == 2
	}, waitTimeout, time.Millisecond)
	time.AfterFunc(100*time.Millisecond, network.Heal)
	require.NoError(t, source.Close(t.Context()))
	f.receiveAndStop(3)
}

// The second worker stops before it has received everything that the first one returned.
func TestRepeatedStopsKeepOrder(t *testing.T) {
	f := newOrderedFixture(t, 8)
	for _, count := range []int{6, 2, 8} {
		f.receiveAndStop(count)
	}
}

// JetStream keeps a pull request that it may not serve, even one that asked not to wait.
func TestStopAtMaxAckPendingKeepsOrder(t *testing.T) {
	f := newFixture(t, func(s *setup) { s.config.OrderKey, s.consumer.MaxAckPending = jetstream.Msg.Subject, 5 })
	for i := range 8 {
		f.publish(strconv.Itoa(i), nil)
	}
	for range 3 {
		f.receiveAndStop(5)
	}
}

// A consumer without a leader drops acknowledgements, although the connection works.
func TestCloseReportsUnconfirmedAcknowledgements(t *testing.T) {
	f := newOrderedFixture(t, 1)
	source := f.open()
	e := f.receiveOne(source, 1)
	require.NoError(t, f.JetStream.DeleteConsumer(t.Context(), f.Stream, f.Consumer))
	require.NoError(t, e.Settler.Ack(t.Context()))
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	require.ErrorContains(t, source.Close(ctx), "flush acknowledgements")
}
