//go:build linux

package cluster_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/cluster"
)

// waitTimeout is the timeout for every wait in these tests.
const waitTimeout = time.Minute

func within(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

// eachBackend runs a test with each network backend that the machine supports.
func eachBackend(t *testing.T, test func(*testing.T, cluster.Config)) {
	slow.Test(t)
	clustertest.Exclusive(t)
	for _, b := range []cluster.Backend{cluster.Netns, cluster.Loopback} {
		t.Run(string(b), func(t *testing.T) { test(t, config(t, b)) })
	}
}

// config returns a configuration for backend b. It skips the test if the machine does not support
// b.
func config(t *testing.T, b cluster.Backend) cluster.Config {
	t.Helper()
	c := cluster.Config{Dir: clustertest.TempDir(t), Backend: b}
	if b == cluster.Loopback {
		c.Binary = clustertest.Build(t, "-tags", "faults")
		return c
	}
	if missing := cluster.NetnsMissing(); missing != "" {
		t.Skip(missing)
	}
	c.Binary = clustertest.Build(t)
	return c
}

// start starts a cluster, waits until it is ready and closes it at the end of the test.
func start(t *testing.T, config cluster.Config) (c *cluster.Cluster, leader *cluster.Node) {
	t.Helper()
	c, err := cluster.New(config)
	require.NoError(t, err)
	require.NoError(t, c.Start(within(t, waitTimeout)))
	t.Cleanup(func() {
		require.NoError(t, c.Close())
		if t.Failed() {
			logs(t, c)
		}
	})
	leader, err = c.WaitReady(within(t, waitTimeout))
	require.NoError(t, err)
	return c, leader
}

// setLinks applies the faults in l to every selected link.
func setLinks(t *testing.T, c *cluster.Cluster, l cluster.Link, selected func(from, to string) bool) {
	t.Helper()
	require.NoError(t, c.Change(within(t, waitTimeout), func(from, to string, now cluster.Link) cluster.Link {
		if selected(from, to) {
			return l
		}
		return now
	}))
}

// only returns a selector that matches only the link from endpoint a to endpoint b.
func only(a, b string) func(from, to string) bool {
	return func(from, to string) bool { return from == a && to == b }
}

func from(id string) func(from, to string) bool {
	return func(from, to string) bool { return from == id && to != cluster.Clients }
}

// waitLeader waits until a node other than the given one is the leader, and returns that leader.
func waitLeader(t *testing.T, c *cluster.Cluster, except *cluster.Node) (leader *cluster.Node) {
	t.Helper()
	require.Eventually(t, func() bool {
		leader = c.Leader(t.Context())
		return leader != nil && leader != except
	}, waitTimeout, 20*time.Millisecond)
	return leader
}

func logs(t *testing.T, c *cluster.Cluster) {
	for _, n := range c.Nodes() {
		t.Logf("end of the log of %s:\n%s", n.ID(), n.LogTail())
	}
}

func open(t *testing.T, options ...client.Option) *client.Client {
	t.Helper()
	k, err := client.Open(within(t, waitTimeout), options...)
	require.NoError(t, err)
	// Ignore the error, because the cluster may already be closed.
	t.Cleanup(func() { _ = k.Close(within(t, time.Second)) })
	return k
}

func put(t *testing.T, k *client.Client, key, value string) {
	t.Helper()
	_, err := k.Put(within(t, waitTimeout), key, []byte(value))
	require.NoError(t, err)
}

func get(t *testing.T, k *client.Client, key string) string {
	t.Helper()
	kv, err := k.Get(within(t, waitTimeout), key)
	require.NoError(t, err)
	return string(kv.Value)
}

// When the leader is isolated, another node takes over and accepts writes. The old leader catches
// up after the network heals.
func TestIsolatedLeaderIsReplaced(t *testing.T) {
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		c, leader := start(t, config)
		k := open(t, c.ClientOptions()...)
		put(t, k, "a", "1")
		require.NoError(t, c.Confirm(within(t, waitTimeout)))

		setLinks(t, c, cluster.Link{Cut: true}, func(from, to string) bool {
			return from != cluster.Clients && to != cluster.Clients && (from == leader.ID() || to == leader.ID())
		})
		require.NoError(t, c.Confirm(within(t, waitTimeout)))
		waitLeader(t, c, leader)
		put(t, k, "a", "2")
		require.Equal(t, "2", get(t, k, "a"))

		require.NoError(t, c.Heal(within(t, waitTimeout)))
		require.NoError(t, c.Confirm(within(t, waitTimeout)))
		_, err := c.WaitReady(within(t, waitTimeout))
		require.NoError(t, err)
		oldLeader := open(t, append(c.ClientOptions(), client.WithPinnedEndpoints(leader.ClientAddress()))...)
		put(t, k, "a", "3")
		require.Equal(t, "3", get(t, oldLeader, "a"))
	})
}
