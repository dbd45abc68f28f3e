package main

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

const portsPerMember = 3

// cluster is three nodes that keep their directories and addresses, whichever version they run.
type cluster struct {
	t       *testing.T
	members [3]member
	nodes   [3]*node // nil while a member is stopped
}

// startCluster starts a new cluster, and waits until it has reached a feature level.
func startCluster(t *testing.T, programs released.Programs, level uint32, flags ...string) *cluster {
	c, port := &cluster{t: t}, freeport.Block(t)
	var founders []string
	for i := range c.members {
		c.members[i] = member{id: fmt.Sprint("n", i+1), dir: clustertest.TempDir(t), port: port + i*portsPerMember}
		founders = append(founders, c.members[i].founder())
	}
	for i := range c.members {
		c.members[i].initialCluster = strings.Join(founders, ",")
		c.launch(i, programs, flags...)
	}
	c.awaitServing(level)
	return c
}

func (c *cluster) launch(i int, programs released.Programs, flags ...string) *node {
	n, err := c.members[i].launch(within(c.t), programs, flags)
	require.NoError(c.t, err)
	c.t.Cleanup(func() {
		require.NoError(c.t, n.stop())
		if c.t.Failed() {
			c.t.Logf("%s, running %s:\n%s", c.members[i].id, programs.Node, &n.log)
		}
	})
	c.nodes[i] = n
	return n
}

func (c *cluster) stop(members ...int) {
	for _, i := range members {
		require.NoError(c.t, c.nodes[i].stop())
		c.nodes[i] = nil
	}
}

// awaitServing waits until every running node is ready and has reached a feature level.
func (c *cluster) awaitServing(level uint32) {
	for _, n := range c.nodes {
		if n == nil {
			continue
		}
		require.NoError(c.t, n.await(within(c.t), "GET /readyz", hasCode(http.StatusOK)))
		if level > 1 { // 0.1.0 does not report its level.
			require.NoError(c.t, n.await(within(c.t), "GET /metrics", atLeastLevel(level)))
		}
	}
}

// awaitEqualStates waits until two nodes have applied the same entries, and compares their digests.
func (c *cluster) awaitEqualStates(a, b *node) {
	ctx := within(c.t)
	for {
		first, err := a.state(ctx)
		require.NoError(c.t, err)
		second, err := b.state(ctx)
		require.NoError(c.t, err)
		if first.Applied == second.Applied {
			require.Equal(c.t, first, second)
			return
		}
	}
}
