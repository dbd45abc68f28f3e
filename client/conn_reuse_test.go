package client

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// busyPorts accepts connections at once, as the kernel does, and delays the node's first response.
type busyPorts struct {
	dial func(context.Context, string) (net.Conn, error)
	// delay returns the delay for the nth connection, counted from 1. It may be nil.
	delay       func(n int64) time.Duration
	dials, open atomic.Int64
}

func (p *busyPorts) dialer() grpc.DialOption {
	return grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		n, ready := p.dials.Add(1), time.Now()
		conn, err := p.dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		if p.delay != nil {
			ready = ready.Add(p.delay(n))
		}
		p.open.Add(1)
		closed := make(chan struct{})
		return &queuedConn{conn, ready, closed, sync.OnceFunc(func() { p.open.Add(-1); close(closed) })}, nil
	})
}

type queuedConn struct {
	net.Conn
	ready      time.Time
	closed     chan struct{}
	markClosed func()
}

func (c *queuedConn) Read(b []byte) (int, error) {
	select {
	case <-time.After(time.Until(c.ready)):
	case <-c.closed:
	}
	return c.Conn.Read(b)
}

func (c *queuedConn) Close() error {
	c.markClosed()
	return c.Conn.Close()
}

func slowHandshake(int64) time.Duration { return 5 * time.Second }

func TestAttemptsKeepAnUnfinishedHandshake(t *testing.T) {
	for name, nodes := range map[string]int{"three endpoints": 3, "one endpoint": 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, nodes)
				ports := &busyPorts{dial: f.dial, delay: slowHandshake}
				require.NoError(t, put(within(t, time.Minute), f.open(WithDialOptions(ports.dialer())), "k"))
				require.LessOrEqual(t, ports.dials.Load(), int64(3))
				time.Sleep(20 * time.Second)
				require.EqualValues(t, 1, ports.open.Load(), "only the session's connection stays open")
			})
		})
	}
}

func TestQueriesAndWatchesKeepAnUnfinishedHandshake(t *testing.T) {
	for name, call := range map[string]func(context.Context, *Client) error{
		"query": func(ctx context.Context, c *Client) error { _, err := c.Settings(ctx); return err },
		"watch": listConsistently,
	} {
		t.Run(name, func(t *testing.T) {
			withLocks(t, func(t *testing.T, f *inboxFixture) {
				ports := &busyPorts{delay: slowHandshake,
					dial: func(ctx context.Context, _ string) (net.Conn, error) { return f.listener.Load().DialContext(ctx) }}
				c, err := Open(t.Context(), WithPinnedEndpoints("127.0.0.1:1"), WithDialOptions(ports.dialer()))
				require.NoError(t, err)
				defer func() { require.NoError(t, c.Close(t.Context())) }()
				require.NoError(t, call(within(t, time.Minute), c))
				require.LessOrEqual(t, ports.dials.Load(), int64(3))
			})
		})
	}
}

func TestRegistrationRedirectsAndElectionsReuseConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		ports := &busyPorts{dial: f.dial}
		c := f.open(WithDialOptions(ports.dialer()))
		require.NoError(t, put(testCtx(t), c, "k"))
		require.EqualValues(t, 1, ports.dials.Load())

		f.setLeader("nobody")
		require.Error(t, put(within(t, 5*time.Second), c, "k"))
		for _, leader := range []string{"n2", "n3", "n1"} {
			f.setLeader(leader)
			require.NoError(t, put(testCtx(t), c, "k"))
		}
		require.EqualValues(t, 3, ports.dials.Load())
	})
}

func TestConnectionsToALeaderlessLoadBalancerAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.setScript(func(*fakeNode, *kvoncev1.Request) action { return refuse(kvoncev1.Code_NOT_READY) })
		ports := &busyPorts{}
		ports.dial = func(ctx context.Context, _ string) (net.Conn, error) {
			return f.dial(ctx, f.nodes[ports.dials.Load()%3].addr)
		}
		c := f.open(WithDialOptions(ports.dialer()), WithPinnedEndpoints(tunnel))
		for range 60 {
			require.Error(t, put(within(t, time.Second), c, "k"))
			synctest.Wait()
			require.LessOrEqual(t, ports.open.Load(), int64(4))
		}
		require.Less(t, ports.dials.Load(), int64(25))
	})
}

func TestClientEscapesFrozenNodesBehindLoadBalancers(t *testing.T) {
	for name, endpoints := range map[string]int{"three endpoints": 3, "one endpoint": 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, endpoints)
				ports := &busyPorts{dial: f.dial, delay: func(n int64) time.Duration {
					if n <= 6 {
						return time.Hour
					}
					return 0
				}}
				require.NoError(t, put(within(t, time.Minute), f.open(WithDialOptions(ports.dialer())), "k"))
			})
		})
	}
}

func TestClientKeepsDialingWhileLoadBalancersChooseAnIsolatedNode(t *testing.T) {
	for _, balancers := range [][]string{{tunnel}, {tunnel, "127.0.0.1:9001", "127.0.0.1:9002"}} {
		withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
			followers := cluster.Others(cluster.Leader())
			choose := func(node *memcluster.Node) {
				for _, addr := range balancers {
					n.route(addr, node)
				}
			}
			choose(followers[0])
			c := n.open(WithPinnedEndpoints(balancers...))
			require.NoError(t, put(testCtx(t), c, "k"))
			cluster.Isolate(followers[0])
			require.Eventually(t, func() bool { return followers[0].Replica.Leader() == nil }, time.Minute, time.Millisecond)
			require.Error(t, put(within(t, 4*time.Second), c, "k"))
			choose(followers[1])
			require.NoError(t, put(within(t, 2*time.Second), c, "k"))
		})
	}
}

func TestIdleClientReconnectsOnlyForACallOrKeepalive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		ports := &busyPorts{dial: f.dial}
		c := f.open(WithDialOptions(ports.dialer()), WithTTL(5*time.Minute))
		for range 2 {
			require.NoError(t, put(testCtx(t), c, "k"))
			ports.dials.Store(0)
			f.stop()
			time.Sleep(8 * time.Second)
			require.Zero(t, ports.dials.Load())
			f.nodes[0].start()
		}
		time.Sleep(2 * time.Minute)
		require.Len(t, f.requests(func(r *kvoncev1.Request) bool { return r.GetTouch() != nil }), 1)
	})
}

func TestOwnerOfAnEphemeralKeyReconnectsAtOnce(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c, link := f.overFaultyLink(WithTTL(time.Hour))
		_, err := c.Put(testCtx(t), "k", nil, Ephemeral())
		require.NoError(t, err)
		link.cut()
		time.Sleep(time.Second)
		require.Empty(t, connectedNode(c))
		link.heal()
		require.Eventually(t, func() bool { return connectedNode(c) != "" }, time.Second, 10*time.Millisecond)
	})
}

// Without a token, a certificate may identify the client, and only a new connection reads it again.
func TestRejectedCredentialsNeedANewConnectionOnlyWithoutAToken(t *testing.T) {
	for wantDials, options := range map[int64][]Option{1: {WithToken("token")}, 2: nil} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			ports := &busyPorts{dial: f.dial}
			c := f.open(append(options, WithDialOptions(ports.dialer()))...)
			require.NoError(t, put(testCtx(t), c, "k"))
			var rejected atomic.Bool
			f.setScript(func(*fakeNode, *kvoncev1.Request) action {
				if rejected.Swap(true) {
					return serve
				}
				return refuse(kvoncev1.Code_UNAUTHENTICATED)
			})
			require.NoError(t, put(testCtx(t), c, "k"))
			require.Equal(t, wantDials, ports.dials.Load())
		})
	}
}
