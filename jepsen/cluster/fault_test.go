//go:build linux

package cluster_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/proxy"
)

// A link can be cut in a single direction. Writes still succeed when a follower cannot respond to
// the leader, and a leader that cannot send is replaced.
func TestClusterSurvivesOneWayPartition(t *testing.T) {
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		c, leader := start(t, config)
		k := open(t, c.ClientOptions()...)
		var follower *cluster.Node
		for _, n := range c.Nodes() {
			if n != leader {
				follower = n
			}
		}
		setLinks(t, c, cluster.Link{Cut: true}, only(follower.ID(), leader.ID()))
		require.NoError(t, c.Confirm(within(t, waitTimeout)))
		put(t, k, "a", "1")
		require.NoError(t, c.Heal(within(t, waitTimeout)))
		leader, err := c.WaitReady(within(t, waitTimeout))
		require.NoError(t, err)

		setLinks(t, c, cluster.Link{Cut: true}, from(leader.ID()))
		require.NoError(t, c.Confirm(within(t, waitTimeout)))
		waitLeader(t, c, leader)
		put(t, k, "a", "2")
		require.NoError(t, c.Heal(within(t, waitTimeout)))
		_, err = c.WaitReady(within(t, waitTimeout))
		require.NoError(t, err)
		require.Equal(t, "2", get(t, k, "a"))
	})
}

// A leader that is cut off only from clients keeps its leadership, but client requests to it fail.
func TestLeaderCutOffFromClientsStaysLeader(t *testing.T) {
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		config.Flags = clustertest.Steady() // Avoid elections that are unrelated to the cut link.
		c, leader := start(t, config)
		k := open(t, client.WithPinnedEndpoints(leader.ProxyAddress()))
		put(t, k, "a", "1")
		term := func() uint64 {
			s, err := leader.Status(within(t, waitTimeout))
			require.NoError(t, err)
			require.Equal(t, "leader", s.GetRole())
			return s.GetTerm()
		}
		before := term()
		setLinks(t, c, cluster.Link{Cut: true}, only(cluster.Clients, leader.ID()))
		setLinks(t, c, cluster.Link{Cut: true}, only(leader.ID(), cluster.Clients))
		require.NoError(t, c.Confirm(within(t, waitTimeout)))
		_, err := k.Put(within(t, time.Second), "a", []byte("2"))
		require.Error(t, err)
		require.Equal(t, before, term())
		require.NoError(t, c.Heal(within(t, waitTimeout)))
		require.NoError(t, c.Confirm(within(t, waitTimeout)))
		put(t, k, "a", "3")
		require.Equal(t, "3", get(t, k, "a"))
	})
}

// Requests whose responses are lost take effect exactly once (G1).
func TestRequestsWithDroppedResponsesApplyOnce(t *testing.T) {
	const requests = 20
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		c, _ := start(t, config)
		k := open(t, c.ClientOptions()...)
		put(t, k, "before", "1")
		drop := proxy.Flow{Drop: 0.2}
		for _, n := range c.Nodes() {
			require.NoError(t, n.ClientProxy().Set(proxy.ToClient, drop))
		}
		dropped := func() (sum int64) {
			for _, n := range c.Nodes() {
				sum += n.ClientProxy().Stats().Dropped
			}
			return sum
		}
		sent := 0
		// Continue until a response has been dropped. In about 1% of runs, none of the first 20
		// responses is dropped.
		for ; sent < requests || dropped() == 0; sent++ {
			_, err := k.Increment(within(t, waitTimeout), "n", 1)
			require.NoError(t, err)
		}
		require.NoError(t, c.Heal(within(t, waitTimeout)))
		r, err := k.Increment(within(t, waitTimeout), "n", 1)
		require.NoError(t, err)
		require.EqualValues(t, sent+1, r.Value)
	})
}

// putOverHTTP retries an HTTP write until the node knows the leader and the write succeeds.
func putOverHTTP(t *testing.T, n *cluster.Node, key, value string) {
	t.Helper()
	require.Eventually(t, func() bool {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodPut, "http://"+n.HTTPAddress()+"/v1/kv/"+key, strings.NewReader(value))
		require.NoError(t, err)
		r, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		require.NoError(t, r.Body.Close())
		return r.StatusCode < 300
	}, waitTimeout, 20*time.Millisecond)
}

// The Loopback backend routes traffic between nodes through its proxies. It can delay and reset
// connections, but cannot drop packets.
func TestLoopbackSupportsDelayAndResetButNotLoss(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	c, leader := start(t, config(t, cluster.Loopback))
	k := open(t, c.ClientOptions()...)
	put(t, k, "a", "1")
	for _, n := range c.Nodes() {
		if n != leader {
			require.Equal(t, "1", get(t, open(t, client.WithPinnedEndpoints(n.ProxyAddress())), "a"))
			value := strings.Repeat("1", 1<<16)
			putOverHTTP(t, n, "b", value)
			require.Greater(t, c.PassedTo(n, leader), int64(len(value)), "the write is forwarded through the proxy")
		}
	}
	lossy := func(string, string, cluster.Link) cluster.Link { return cluster.Link{Loss: 0.1} }
	require.ErrorIs(t, c.Change(within(t, waitTimeout), lossy), errors.ErrUnsupported)
	setLinks(t, c, cluster.Link{Delay: 60 * time.Millisecond}, from(leader.ID()))
	begin := time.Now()
	put(t, k, "a", "2")
	require.GreaterOrEqual(t, time.Since(begin), 60*time.Millisecond, "every quorum includes a delayed link")
	for _, n := range c.Nodes() {
		require.NoError(t, c.Limit(within(t, waitTimeout), n.ID(), 1<<20))
	}
	setLinks(t, c, cluster.Link{Reset: true}, from(leader.ID()))
	waitLeader(t, c, leader)
	require.NoError(t, c.Heal(within(t, waitTimeout)))
	require.NoError(t, c.Confirm(within(t, waitTimeout)))
	put(t, k, "a", "3")
}
