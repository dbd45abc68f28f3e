package client

import (
	"context"
	"crypto/tls"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

// asIfEncrypted gives a new client the standby addresses that it would have with TLS.
func asIfEncrypted(c *Client) *Client {
	driverOf(c).UseStandbys()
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
		// Only a client with TLS keeps standbys, but these nodes use plain text.
		plainText := WithDialOptions(grpc.WithTransportCredentials(insecure.NewCredentials()))
		c := n.open(WithEndpoints(addrs...), WithTLS(&tls.Config{}), plainText, WithDialOptions(ports.dialer()))
		require.NoError(t, put(testCtx(t), c, "k"))
		time.Sleep(17 * time.Minute)
		require.EqualValues(t, 3, ports.open.Load())
		for range 3 {
			require.NoError(t, cluster.Leader().TransferTo(testCtx(t), ""))
			require.NoError(t, put(testCtx(t), c, "k"))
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
		c := asIfEncrypted(f.open(WithDialOptions(ports.dialer())))
		require.NoError(t, put(testCtx(t), c, "k"))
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

// throughLink returns ports whose connections the link can freeze.
func throughLink(f *fakeCluster, link func(addr string) *faultyLink) *busyPorts {
	return &busyPorts{dial: func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := f.dial(ctx, addr)
		l := link(addr)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.conns = append(l.conns, conn)
		return faultyConn{conn, l}, err
	}}
}

func TestSilentStandbyIsReplacedBeforeItIsNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, leader, followers := newFakeCluster(t, 3), &faultyLink{}, &faultyLink{}
		ports := throughLink(f, func(addr string) *faultyLink {
			time.Sleep(time.Millisecond) // The old connection then closes while its replacement connects.
			if addr == f.nodes[0].addr {
				return leader
			}
			return followers
		})
		c := asIfEncrypted(f.open(WithDialOptions(ports.dialer())))
		require.NoError(t, put(testCtx(t), c, "k"))
		time.Sleep(time.Minute)
		followers.freeze()
		time.Sleep(35 * time.Second)
		require.EqualValues(t, 5, ports.dials.Load())
		require.EqualValues(t, 3, ports.open.Load())
		f.setLeader("n2")
		require.NoError(t, put(within(t, 100*time.Millisecond), c, "k"))
		require.EqualValues(t, 5, ports.dials.Load())
	})
}

func TestClosingADeadStandbyKeepsItsReplacement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, link := newFakeCluster(t, 3), &faultyLink{}
		ports := throughLink(f, func(string) *faultyLink {
			time.Sleep(time.Millisecond)
			return link
		})
		c := asIfEncrypted(f.open(WithDialOptions(ports.dialer())))
		require.NoError(t, put(testCtx(t), c, "k"))
		time.Sleep(time.Minute)

		closeStandby := driverOf(c).RetireStandbys(f.nodes[1].addr)
		require.Len(t, closeStandby, 1)
		require.True(t, driverOf(c).DialMissingStandbys())
		time.Sleep(time.Millisecond / 2)
		closeStandby[0]()

		time.Sleep(time.Second)
		require.False(t, driverOf(c).DialMissingStandbys())
		require.EqualValues(t, 3, ports.open.Load())
	})
}

func TestProxyThatForbidsPingsOnStandbysCausesNoReconnectLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, ca := newFakeCluster(t, 3), newTestCA(t)
		for _, n := range f.nodes {
			n.stop()
			n.options = []grpc.ServerOption{grpc.Creds(ca.nodeKeys(t).Credentials()),
				grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second})}
			n.start()
		}
		ports := &busyPorts{dial: f.dial}
		require.NoError(t, put(testCtx(t), f.open(WithDialOptions(ports.dialer()), WithTLS(ca.clientConfig(t))), "k"))
		time.Sleep(30 * time.Minute)
		require.EqualValues(t, 3, ports.open.Load())
		require.EqualValues(t, 5, ports.dials.Load(), "each standby is replaced once")
	})
}

func TestClientReplacesConnectionsThatAFirewallHasForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, link := newFakeCluster(t, 3), &faultyLink{}
		ports := throughLink(f, func(string) *faultyLink { return link })
		c := asIfEncrypted(f.open(WithDialOptions(ports.dialer())))
		require.NoError(t, put(testCtx(t), c, "k"))
		time.Sleep(time.Minute)
		require.EqualValues(t, 3, ports.open.Load())
		require.NoError(t, put(testCtx(t), c, "k")) // Otherwise a ping could detect the fault first.
		link.freeze()
		require.NoError(t, put(within(t, 3500*time.Millisecond), c, "k"))
		require.Greater(t, ports.dials.Load(), int64(3))
	})
}
