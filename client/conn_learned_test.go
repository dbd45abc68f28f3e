package client

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
)

const tunnel = "127.0.0.1:9000"

// withTunnel runs a test in which a tunnel reaches a follower of one cluster, while every address
// that the cluster advertises belongs to the leader of another cluster.
func withTunnel(t *testing.T, test func(t *testing.T, c *Client, own, other *memcluster.Cluster, n *clientNetwork)) {
	withNetwork(t, func(t *testing.T, own *memcluster.Cluster, n *clientNetwork) {
		other := memcluster.New(t, 3, nil)
		defer other.Close()
		defer n.close()
		other.Leader()
		other.WaitRecords()
		own.Settled(transport.Caller{}, memcluster.Put("app/k", "own value"))
		other.Settled(transport.Caller{}, memcluster.Put("app/k", "other value"))
		n.route(tunnel, own.Others(own.Leader())[0])
		for _, m := range own.Nodes {
			n.route(advertised(m), other.Leader())
		}
		test(t, n.open(WithEndpoints(tunnel)), own, other, n)
	})
}

func TestRedirectNeverWritesToAnotherCluster(t *testing.T) {
	withTunnel(t, func(t *testing.T, c *Client, own, other *memcluster.Cluster, n *clientNetwork) {
		_, err := c.DeletePrefix(testCtx(t), "app/")
		require.Equal(t, "other value", memcluster.Value(t, other.Leader(), "app/k"))
		require.NoError(t, err)
		require.Empty(t, memcluster.Value(t, own.Leader(), "app/k"))
		require.Contains(t, n.log.String(), "belongs to another cluster")
	})
}

func TestRedirectToAConfiguredEndpointOfAnotherCluster(t *testing.T) {
	f := newFakeCluster(t, 2)
	f.setLeader("n2")
	f.nodes[1].wrong = true
	c := f.open()
	_, err := c.Put(within(t, 100*time.Millisecond), "k", nil)
	require.Error(t, err)
	require.Empty(t, f.requests(isWrite))
}

func TestRedirectNeverChangesAnotherClustersMembers(t *testing.T) {
	withTunnel(t, func(t *testing.T, c *Client, own, other *memcluster.Cluster, _ *clientNetwork) {
		before, otherBefore := own.Leader(), other.Leader()
		_, err := c.TransferLeader(testCtx(t), "")
		require.Same(t, otherBefore, other.Leader())
		require.NoError(t, err)
		require.NotSame(t, before, own.Leader())
	})
}

// A watch is the only call that learns addresses without binding the client to a cluster.
func TestAddressesLearnedByAWatchMustProveTheirCluster(t *testing.T) {
	withTunnel(t, func(t *testing.T, c *Client, _, other *memcluster.Cluster, n *clientNetwork) {
		var values []string
		for kv, err := range c.List(testCtx(t), "app/", Consistent()) {
			require.NoError(t, err)
			values = append(values, string(kv.Value))
		}
		require.Equal(t, []string{"own value"}, values)

		n.route(tunnel, nil)
		_, err := c.Settings(within(t, 5*time.Second))
		require.Error(t, err)
		backup, err := c.Snapshot(within(t, 5*time.Second))
		if err == nil {
			_, _ = io.Copy(io.Discard, backup)
			_ = backup.Close()
		}
		require.Error(t, err)
		_, err = c.Lock(within(t, 5*time.Second), "lock")
		require.Error(t, err)
		_, err = c.Put(within(t, 5*time.Second), "app/k", nil)
		require.Error(t, err)
		require.Equal(t, "other value", memcluster.Value(t, other.Leader(), "app/k"))
	})
}

func TestRestoredClusterIsFollowedOnlyAtAConfiguredEndpoint(t *testing.T) {
	synctest.Test(t, testRestoredClusterIsFollowedOnlyAtAConfiguredEndpoint)
}

func testRestoredClusterIsFollowedOnlyAtAConfiguredEndpoint(t *testing.T) {
	f := newFakeCluster(t, 2)
	f.setLeader("n2")
	c := f.open(WithEndpoints(f.nodes[0].addr))
	_, err := c.Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	cluster := func() string { return string(driverOf(c).ClusterID()) }
	original := cluster()

	f.nodes[1].stop()
	f.nodes[1].copied.Store(true)
	f.nodes[1].start()
	_, err = c.Put(within(t, 2*HintCooldown), "k", nil)
	require.Error(t, err)
	require.Equal(t, original, cluster())

	f.nodes[0].stop()                            // as if a load balancer were restarted
	go func() { _ = put(t.Context(), c, "k") }() // An idle client would not reconnect.
	require.Never(t, func() bool { return cluster() != original }, time.Second, time.Millisecond)

	f.nodes[0].copied.Store(true)
	f.nodes[0].start()
	require.Eventually(t, func() bool { return cluster() != original }, testTimeout, time.Millisecond)
}
