package client

import (
	"context"
	"crypto/tls"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

// asIfEncrypted gives a new client the standby addresses that it would have with TLS.
func asIfEncrypted(c *Client) *Client {
	c.sessionConns.standby = standbyAddrs(&config{tls: &tls.Config{}}, c.engine.endpoints)
	return c
}

func TestLeaderChangeNeedsNoHandshake(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		var addrs []string
		for _, m := range cluster.Nodes {
			n.route(advertised(m), m)
			addrs = append(addrs, advertised(m))
		}
		ports := &busyPorts{dial: n.dial}
		c := asIfEncrypted(n.open(WithEndpoints(addrs...)))
		ports.option()(&c.config)
		require.NoError(t, c.put(testCtx(t), "k"))
		time.Sleep(17 * time.Minute)
		require.EqualValues(t, 3, ports.open.Load())
		for range 3 {
			require.NoError(t, cluster.Leader().TransferTo(testCtx(t), ""))
			require.NoError(t, c.put(testCtx(t), "k"))
			time.Sleep(20 * time.Second)
		}
		require.EqualValues(t, 3, ports.dials.Load())
	})
}

func TestStandbyConnectionReturnsWithItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.nodes[2].stop()
		ports := &busyPorts{dial: f.dial}
		c := asIfEncrypted(f.open(ports.option()))
		require.NoError(t, c.put(testCtx(t), "k"))
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 1, ports.dials.Load(), "a short-lived client needs one connection")
		time.Sleep(5 * time.Minute)
		require.Less(t, ports.dials.Load(), int64(16))
		f.nodes[2].start()
		require.Eventually(t, func() bool { return ports.open.Load() == 3 }, 2*time.Minute, time.Second)
		ports.dials.Store(0)
		time.Sleep(time.Hour)
		require.Zero(t, ports.dials.Load(), "gRPC must not close a standby connection for being idle")
	})
}

func TestClientReplacesConnectionsThatAFirewallHasForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, link := newFakeCluster(t, 3), &faultyLink{}
		ports := &busyPorts{dial: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := f.dial(ctx, addr)
			link.mu.Lock()
			defer link.mu.Unlock()
			link.conns = append(link.conns, conn)
			return faultyConn{conn, link}, err
		}}
		c := asIfEncrypted(f.open(ports.option()))
		require.NoError(t, c.put(testCtx(t), "k"))
		time.Sleep(time.Minute)
		require.EqualValues(t, 3, ports.open.Load())
		require.NoError(t, c.put(testCtx(t), "k")) // Otherwise a ping could detect the fault first.
		link.freeze()
		require.NoError(t, c.put(within(t, 3500*time.Millisecond), "k"))
		require.Greater(t, ports.dials.Load(), int64(3))
	})
}
