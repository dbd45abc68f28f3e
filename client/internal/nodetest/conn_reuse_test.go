package nodetest

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func TestQueriesAndWatchesKeepAnUnfinishedHandshake(t *testing.T) {
	for name, call := range map[string]func(context.Context, *Client) error{
		"query": func(ctx context.Context, c *Client) error { _, err := c.Settings(ctx); return err },
		"watch": listConsistently,
	} {
		t.Run(name, func(t *testing.T) {
			withLocks(t, func(t *testing.T, f *inboxFixture) {
				ports := &fake.BusyPorts{Delay: fake.SlowHandshake,
					Dial: func(ctx context.Context, _ string) (net.Conn, error) { return f.listener.Load().DialContext(ctx) }}
				c, err := Open(t.Context(), WithPinnedEndpoints("127.0.0.1:1"), WithDialOptions(ports.Dialer()))
				require.NoError(t, err)
				defer func() { require.NoError(t, c.Close(t.Context())) }()
				require.NoError(t, call(within(t, time.Minute), c))
				require.LessOrEqual(t, ports.Dials.Load(), int64(3))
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

func TestOwnerOfAnEphemeralKeyReconnectsAtOnce(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c, link := f.overFaultyLink(WithTTL(time.Hour))
		_, err := c.Put(testCtx(t), "k", nil, Ephemeral())
		require.NoError(t, err)
		link.Cut()
		time.Sleep(time.Second)
		require.Empty(t, connectedNode(c))
		link.Heal()
		require.Eventually(t, func() bool { return connectedNode(c) != "" }, time.Second, 10*time.Millisecond)
	})
}
