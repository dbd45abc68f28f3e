package node

import (
	"context"
	"crypto/tls"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// closedConnCounter counts a client's closed connections.
type closedConnCounter struct{ atomic.Int64 }

func (*closedConnCounter) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context {
	return ctx
}
func (*closedConnCounter) HandleRPC(context.Context, stats.RPCStats) {}
func (*closedConnCounter) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context {
	return ctx
}
func (e *closedConnCounter) HandleConn(_ context.Context, s stats.ConnStats) {
	if _, ended := s.(*stats.ConnEnd); ended {
		e.Add(1)
	}
}

// writeLoad is a set of goroutines that write as fast as they can. Any failed write fails the test.
type writeLoad struct {
	t       *testing.T
	client  *client.Client
	written atomic.Int64
	stopped atomic.Bool
	writers sync.WaitGroup
}

func startWriteLoad(t *testing.T, k *client.Client) *writeLoad {
	l := &writeLoad{t: t, client: k}
	for range 4 {
		l.writers.Go(func() {
			for !l.stopped.Load() {
				if _, err := k.Increment(context.Background(), "n", 1); err != nil {
					t.Error(err)
					return
				}
				l.written.Add(1)
			}
		})
	}
	t.Cleanup(func() { l.stopped.Store(true) })
	return l
}

// requireProgress waits until 100 more writes have succeeded.
func (l *writeLoad) requireProgress() {
	l.t.Helper()
	enough := l.written.Load() + 100
	require.Eventually(l.t, func() bool { return l.written.Load() > enough }, testTimeout, 5*time.Millisecond)
}

// stopAndVerify stops the writers, checks that each write took effect exactly once, and closes the
// client.
func (l *writeLoad) stopAndVerify() {
	l.t.Helper()
	l.stopped.Store(true)
	l.writers.Wait()
	got, err := l.client.Get(testContext(l.t), "n")
	require.NoError(l.t, err)
	require.Equal(l.t, fmt.Sprint(l.written.Load()), string(got.Value))
	require.NoError(l.t, l.client.Close(testContext(l.t)))
}

// serial returns the serial number of the certificate that a node presents to new connections.
func (m *netNode) serial(t *testing.T, config *tls.Config) string {
	t.Helper()
	c, err := tls.Dial("tcp", m.config.ListenClient, config)
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	return c.ConnectionState().PeerCertificates[0].SerialNumber.String()
}

// Renewing the nodes' certificates under load closes no connections and causes no election. A
// rolling restart with the new certificates causes no failed writes.
func TestCertificatesAreRenewedUnderLoad(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	dir := newAuthority(t)
	c := newNetCluster(t, 3)
	for _, m := range c.nodes {
		m.certify(t, dir)
	}
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Eventually(t, func() bool { return c.call(requireTLS()).Code == kvoncev1.Code_OK }, testTimeout, 20*time.Millisecond)
	config := c.trustCA(t, dir)

	var ended closedConnCounter
	l := startWriteLoad(t, c.open(client.WithTLS(config), client.WithDialOptions(grpc.WithStatsHandler(&ended))))
	l.requireProgress()
	leader, err := c.leaderNode().status(testContext(t))
	require.NoError(t, err)
	before := ended.Load()
	for _, m := range c.nodes {
		old := m.serial(t, config)
		require.NoError(t, certs.Renew(dir, m.config.ID, certs.Node, []string{"127.0.0.1"}))
		require.Eventually(t, func() bool { return m.serial(t, config) != old }, testTimeout, 50*time.Millisecond)
	}
	l.requireProgress()
	require.Equal(t, before, ended.Load(), "existing connections stay open")
	still, err := c.leaderNode().status(testContext(t))
	require.NoError(t, err)
	require.Equal(t, leader.Term, still.Term)

	for _, m := range c.nodes {
		require.NoError(t, c.halt(m))
		c.start(m)
		c.ready(m)
		l.requireProgress()
	}
	l.stopAndVerify()
	require.Greater(t, ended.Load(), before, "a restart closes connections")
}
