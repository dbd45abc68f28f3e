//go:build linux

package cluster_test

import (
	"errors"
	"net"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/cluster"
)

// prepare sets up a cluster's network without starting any node.
func prepare(t *testing.T, config cluster.Config) *cluster.Cluster {
	t.Helper()
	c, err := cluster.New(config)
	require.NoError(t, err)
	require.NoError(t, c.Prepare(within(t, waitTimeout)))
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c
}

func ip(t *testing.T, args ...string) {
	t.Helper()
	out, err := exec.Command("ip", args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// Cluster.Confirm detects both a cut link that passes traffic and a healthy link that passes no
// traffic.
func TestLinkProbesDetectMisconfiguredLinks(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	c := prepare(t, config(t, cluster.Netns))
	name := "kvj" + c.RunID() + "n1"
	host := func(n *cluster.Node) string { host, _, _ := net.SplitHostPort(n.RaftAddress()); return host }
	require.NoError(t, c.Confirm(within(t, waitTimeout)))
	setLinks(t, c, cluster.Link{Cut: true}, only("n1", "n2"))
	require.NoError(t, c.Confirm(within(t, waitTimeout)), "n2 still reaches n1")
	ip(t, "-n", name, "neigh", "del", host(c.Node("n2")), "dev", "e0")
	require.ErrorContains(t, c.Confirm(within(t, waitTimeout)), "from n1 to n2: the link is not blocked")
	require.NoError(t, c.Heal(within(t, waitTimeout)), "Heal succeeds even if the cut was already removed")
	require.NoError(t, c.Confirm(within(t, waitTimeout)))

	ip(t, "-n", name, "neigh", "replace", host(c.Node("n3")), "lladdr", "02:00:00:00:00:99", "dev", "e0", "nud", "permanent")
	require.ErrorContains(t, c.Confirm(within(t, waitTimeout)), "from n1 to n3: the link is blocked")
}

// Packet loss, resets and bandwidth limits take effect, and Cluster.Confirm can distinguish a link
// with these faults from a healthy link.
func TestNetnsInjectsLossResetsAndBandwidthLimits(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	c := prepare(t, config(t, cluster.Netns))
	ctx := within(t, waitTimeout)
	slow := func(string, string, cluster.Link) cluster.Link { return cluster.Link{Delay: time.Second} }
	require.ErrorIs(t, c.Change(ctx, slow), errors.ErrUnsupported)
	impossible := func(string, string, cluster.Link) cluster.Link { return cluster.Link{Loss: 2} }
	require.ErrorContains(t, c.Change(ctx, impossible), "invalid link")
	setLinks(t, c, cluster.Link{Loss: 0.2}, only("n1", "n2"))
	setLinks(t, c, cluster.Link{Loss: 0.3}, only(cluster.Clients, "n1"))
	setLinks(t, c, cluster.Link{Loss: 0.3}, only("n3", cluster.Clients))
	setLinks(t, c, cluster.Link{Reset: true}, only("n2", "n3"))
	require.NoError(t, c.Confirm(ctx))
	require.NoError(t, c.Heal(ctx))
	require.NoError(t, c.Limit(ctx, "n1", 100_000))
	require.NoError(t, c.Limit(ctx, "n1", 50_000))
	require.Error(t, c.Limit(ctx, "n4", 1))
	require.NoError(t, c.Confirm(ctx))
	require.NoError(t, exec.Command("tc", "qdisc", "del", "dev", "kvj"+c.RunID()+"n1", "root").Run())
	require.ErrorContains(t, c.Confirm(ctx), "expected it to take at least", "the node's inbound limit was removed")
	require.NoError(t, c.Limit(ctx, "n1", 50_000))
	require.NoError(t, c.Heal(ctx))
	require.NoError(t, c.Confirm(ctx))
}
