package nodetest

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func TestOneFollowerServesAClient(t *testing.T) {
	for name, endpoints := range map[string]Option{"pinned": WithPinnedEndpoints(tunnel), "unpinned": WithEndpoints(tunnel)} {
		t.Run(name, func(t *testing.T) {
			withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
				leader := cluster.Leader()
				follower := cluster.Others(leader)[0]
				n.route(tunnel, follower)
				n.route(advertised(leader), nil)
				c, began := n.open(endpoints), time.Now()
				put, err := c.Put(testCtx(t), "k", []byte("v"))
				require.NoError(t, err)
				require.Equal(t, leader.ID, put.Node)
				require.Less(t, time.Since(began), time.Second, "the client waited for the silent address")
				require.Equal(t, "v", memcluster.Value(t, leader, "k"))

				lock, err := c.Lock(testCtx(t), "lock")
				require.NoError(t, err)
				time.Sleep(2 * time.Minute)
				require.NoError(t, lock.Unlock(testCtx(t)), "forwarded keepalives must keep the lock")

				third := cluster.Others(leader)[1]
				next, err := c.TransferLeader(within(t, time.Second), third.ID)
				require.NoError(t, err)
				require.Equal(t, third.ID, next.GetNodeId())
				require.NoError(t, c.RemoveMember(testCtx(t), leader.ID))
				require.Len(t, third.Members().Servers, 2)
				_, err = c.Put(testCtx(t), "k", nil)
				require.NoError(t, err)
				require.Equal(t, follower.ID, connectedNode(c))
			})
		})
	}
}

func TestForwardedWritesApplyOnceAcrossFailovers(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		follower := cluster.Others(cluster.Leader())[0]
		n.route(tunnel, follower)
		c := n.open(WithPinnedEndpoints(tunnel))
		var writers sync.WaitGroup
		for range 10 {
			writers.Go(func() {
				for range 30 {
					_, err := c.Increment(within(t, time.Minute), "n", 1)
					assert.NoError(t, err)
					time.Sleep(100 * time.Millisecond)
				}
			})
		}
		for range 3 {
			time.Sleep(500 * time.Millisecond)
			if leader := cluster.Leader(); leader != follower {
				cluster.Restart(leader)
			} else {
				require.NoError(t, leader.TransferTo(testCtx(t), ""))
			}
		}
		writers.Wait()
		require.NotZero(t, follower.Service.Stats().Forwarded)
		require.Equal(t, "300", memcluster.Value(t, cluster.Leader(), "n"))
	})
}

func TestForwardedClientMovesToTheLeaderOnceItIsReachable(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		leader := cluster.Leader()
		n.route(tunnel, cluster.Others(leader)[0])
		c := n.open(WithEndpoints(tunnel))
		_, err := c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		time.Sleep(10 * time.Minute)
		n.route(advertised(leader), leader)
		require.Eventually(t, func() bool { return connectedNode(c) == leader.ID }, time.Minute, time.Second)
		_, err = c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
	})
}

func TestPinnedClientPrefersTheEndpointThatReachesTheLeader(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		leader := cluster.Leader()
		n.route(tunnel, cluster.Others(leader)[0])
		n.route("127.0.0.1:9001", leader)
		c := n.open(WithPinnedEndpoints(tunnel, "127.0.0.1:9001"))
		_, err := c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		require.Eventually(t, func() bool { return connectedNode(c) == leader.ID }, 2*time.Second, 10*time.Millisecond)
	})
}

func TestClientThatReachesTheLeaderIsNeverForwarded(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		n.route(tunnel, cluster.Others(cluster.Leader())[0])
		for _, m := range cluster.Nodes {
			n.route(advertised(m), m)
		}
		c := n.open(WithEndpoints(tunnel))
		for range 3 {
			_, err := c.Put(testCtx(t), "k", nil)
			require.NoError(t, err)
			require.Equal(t, cluster.Leader().ID, connectedNode(c))
			_, err = c.TransferLeader(testCtx(t), "")
			require.NoError(t, err)
			cluster.Leader()
			time.Sleep(time.Second)
		}
		for _, m := range cluster.Nodes {
			require.Zero(t, m.Service.Stats().Forwarded, m.ID)
		}
	})
}

func TestMemberStatusThroughAnotherNode(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		leader := cluster.Leader()
		n.route(tunnel, cluster.Others(leader)[0])
		c := n.open(WithEndpoints(tunnel))
		s, err := c.MemberStatus(testCtx(t), tunnel, leader.ID)
		require.NoError(t, err)
		require.Equal(t, []string{leader.ID, "leader"}, []string{s.GetNodeId(), s.GetRole()})

		_, err = c.MemberStatus(testCtx(t), tunnel, "n9")
		require.ErrorContains(t, err, "not a member")
		down := cluster.Others(leader)[1]
		cluster.Crash(down)
		_, err = c.MemberStatus(testCtx(t), tunnel, down.ID)
		require.ErrorIs(t, err, ErrUnavailable)
	})
}

func TestLocalReadsDoNotKeepAClientOnAnIsolatedFollower(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		followers := cluster.Others(cluster.Leader())
		n.route(tunnel, followers[0])
		c := n.open(WithPinnedEndpoints(tunnel))
		_, err := c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		n.route(tunnel, followers[1])
		cluster.Isolate(followers[0])
		require.Eventually(t, func() bool { return followers[0].Replica.Leader() == nil }, time.Minute, time.Millisecond)

		var reader sync.WaitGroup
		defer reader.Wait()
		reading, stop := context.WithCancel(t.Context())
		defer stop()
		reader.Go(func() {
			for ; reading.Err() == nil; time.Sleep(20 * time.Millisecond) {
				_, _ = c.Get(reading, "k", Serializable()) // only the write matters
			}
		})
		_, err = c.Put(within(t, 5*time.Second), "k", nil)
		require.NoError(t, err)
	})
}

func TestSilentLearnedAddressesDoNotDelayTheConfiguredOne(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		for _, m := range cluster.Nodes {
			n.route(advertised(m), nil)
		}
		c := n.open(WithEndpoints(tunnel))
		for i := range 9 {
			leader, next := cluster.Leader(), cluster.Nodes[i%3]
			if leader != next {
				require.NoError(t, leader.TransferTo(testCtx(t), next.ID))
			}
			time.Sleep(2 * time.Second)
			// The load balancer drops the connection, and passes the next one to a follower.
			n.route(tunnel, cluster.Others(cluster.Leader())[0])
			n.dropConnections()
			_, err := c.Put(within(t, time.Second), "k", nil)
			require.NoError(t, err, "round %d", i)
		}
	})
}

func listConsistently(ctx context.Context, c *Client) error {
	for _, err := range c.List(ctx, "", Consistent()) {
		if err != nil {
			return err
		}
	}
	return nil
}

func TestWatchesWaitOnlyOnceForASilentLeaderAddress(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		n.route(tunnel, cluster.Others(cluster.Leader())[0])
		n.route(advertised(cluster.Leader()), nil)
		c := n.open(WithEndpoints(tunnel))
		require.NoError(t, listConsistently(within(t, time.Second), c))
		time.Sleep(30 * time.Second)
		require.NoError(t, listConsistently(within(t, 100*time.Millisecond), c))
	})
}

func TestWatchLeavesAnIsolatedNodeBehindALoadBalancer(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		followers := cluster.Others(cluster.Leader())
		n.route(tunnel, followers[0])
		c := n.open(WithPinnedEndpoints(tunnel))
		require.NoError(t, listConsistently(testCtx(t), c))
		n.route(tunnel, followers[1])
		cluster.Isolate(followers[0])
		time.Sleep(5 * time.Second)
		require.NoError(t, listConsistently(testCtx(t), c))
	})
}

func TestFailedConnectionIsRetriedWithoutWaitingForSilentAddresses(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		follower := cluster.Others(cluster.Leader())[0]
		n.route(tunnel, follower)
		n.route(advertised(cluster.Leader()), nil)
		c := n.open(WithEndpoints(tunnel))
		_, err := c.Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		time.Sleep(5 * time.Second)

		n.mu.Lock()
		delete(n.routes, tunnel)
		n.mu.Unlock()
		n.dropConnections()
		time.Sleep(400 * time.Millisecond)
		n.route(tunnel, follower)
		_, err = c.Put(within(t, time.Second), "k", nil)
		require.NoError(t, err)
	})
}

func TestLockHolderDoesNotReturnToAFollowerThatFailed(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		const second = "127.0.0.1:9001"
		followers := cluster.Others(cluster.Leader())
		n.route(tunnel, followers[0])
		n.route(second, followers[1])
		n.route(advertised(cluster.Leader()), nil)
		n.distant = second // It loses if both followers are tried at once.
		lock, err := n.open(WithEndpoints(tunnel, second)).Lock(testCtx(t), "lock")
		require.NoError(t, err)
		time.Sleep(3 * time.Second) // The lock's watch starts, and learns the leader's address.
		first, _ := testclient.DriverOf(lock).Connection()
		require.Equal(t, tunnel, first)

		cluster.Isolate(followers[0])
		var next string
		require.Eventually(t, func() bool {
			next, _ = testclient.DriverOf(lock).Connection()
			return next != "" && next != first
		}, time.Minute, 10*time.Millisecond)
		require.Equal(t, second, next)
		time.Sleep(2 * DefaultLockTTL)
		require.NoError(t, lock.Unlock(testCtx(t)))
	})
}
