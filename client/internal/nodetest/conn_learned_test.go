package nodetest

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
)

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
