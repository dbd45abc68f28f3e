package engine_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

// asIfEncrypted gives a new client the standby addresses that it would have with TLS.
func asIfEncrypted(c *Client) *Client {
	testclient.DriverOf(c).UseStandbys()
	return c
}

func TestStandbyConnectionReturnsWithItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.Nodes[2].Stop()
		ports := &fake.BusyPorts{Dial: f.Dial}
		c := asIfEncrypted(f.open(WithDialOptions(ports.Dialer())))
		require.NoError(t, put(testCtx(t), c, "k"))
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 1, ports.Dials.Load(), "a short-lived client needs one connection")
		time.Sleep(5 * time.Minute)
		require.Less(t, ports.Dials.Load(), int64(16))
		f.Nodes[2].Start()
		require.Eventually(t, func() bool { return ports.Open.Load() == 3 }, 2*time.Minute, time.Second)
		ports.Dials.Store(0)
		time.Sleep(time.Hour)
		require.Zero(t, ports.Dials.Load(), "gRPC must not close a standby connection for being idle")
	})
}

// throughLink returns ports whose connections the link can freeze.
func throughLink(f *fakeCluster, link func(addr string) *fake.FaultyLink) *fake.BusyPorts {
	return &fake.BusyPorts{Dial: func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := f.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return link(addr).Carry(conn)
	}}
}

func TestSilentStandbyIsReplacedBeforeItIsNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, leader, followers := newFakeCluster(t, 3), &fake.FaultyLink{}, &fake.FaultyLink{}
		ports := throughLink(f, func(addr string) *fake.FaultyLink {
			time.Sleep(time.Millisecond) // The old connection then closes while its replacement connects.
			if addr == f.Nodes[0].Addr {
				return leader
			}
			return followers
		})
		c := asIfEncrypted(f.open(WithDialOptions(ports.Dialer())))
		require.NoError(t, put(testCtx(t), c, "k"))
		time.Sleep(time.Minute)
		followers.Freeze()
		time.Sleep(35 * time.Second)
		require.EqualValues(t, 5, ports.Dials.Load())
		require.EqualValues(t, 3, ports.Open.Load())
		f.SetLeader("n2")
		require.NoError(t, put(within(t, 100*time.Millisecond), c, "k"))
		require.EqualValues(t, 5, ports.Dials.Load())
	})
}

func TestClosingADeadStandbyKeepsItsReplacement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, link := newFakeCluster(t, 3), &fake.FaultyLink{}
		ports := throughLink(f, func(string) *fake.FaultyLink {
			time.Sleep(time.Millisecond)
			return link
		})
		c := asIfEncrypted(f.open(WithDialOptions(ports.Dialer())))
		require.NoError(t, put(testCtx(t), c, "k"))
		time.Sleep(time.Minute)

		closeStandby := testclient.DriverOf(c).RetireStandbys(f.Nodes[1].Addr)
		require.Len(t, closeStandby, 1)
		require.True(t, testclient.DriverOf(c).DialMissingStandbys())
		time.Sleep(time.Millisecond / 2)
		closeStandby[0]()

		time.Sleep(time.Second)
		require.False(t, testclient.DriverOf(c).DialMissingStandbys())
		require.EqualValues(t, 3, ports.Open.Load())
	})
}

func TestProxyThatForbidsPingsOnStandbysCausesNoReconnectLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, ca := newFakeCluster(t, 3), fake.NewCA(t)
		for _, n := range f.Nodes {
			n.Stop()
			n.Options = []grpc.ServerOption{grpc.Creds(ca.NodeKeys(t).Credentials()),
				grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second})}
			n.Start()
		}
		ports := &fake.BusyPorts{Dial: f.Dial}
		require.NoError(t, put(testCtx(t), f.open(WithDialOptions(ports.Dialer()), WithTLS(ca.ClientConfig(t))), "k"))
		time.Sleep(30 * time.Minute)
		require.EqualValues(t, 3, ports.Open.Load())
		require.EqualValues(t, 5, ports.Dials.Load(), "each standby is replaced once")
	})
}

func TestClientReplacesConnectionsThatAFirewallHasForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, link := newFakeCluster(t, 3), &fake.FaultyLink{}
		ports := throughLink(f, func(string) *fake.FaultyLink { return link })
		c := asIfEncrypted(f.open(WithDialOptions(ports.Dialer())))
		require.NoError(t, put(testCtx(t), c, "k"))
		time.Sleep(time.Minute)
		require.EqualValues(t, 3, ports.Open.Load())
		require.NoError(t, put(testCtx(t), c, "k")) // Otherwise a ping could detect the fault first.
		link.Freeze()
		require.NoError(t, put(within(t, 3500*time.Millisecond), c, "k"))
		require.Greater(t, ports.Dials.Load(), int64(3))
	})
}
