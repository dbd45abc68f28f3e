//go:build linux

package fault_test

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
)

// Each network fault cuts exactly the intended links. No nodes are running, so a reachable address
// refuses the connection, and an unreachable one times out.
func TestNetworkFaultsCutOnlyIntendedLinks(t *testing.T) {
	slow.Test(t)
	if missing := cluster.NetnsMissing(); missing != "" {
		t.Skip(missing)
	}
	clustertest.Exclusive(t)
	c, err := cluster.New(cluster.Config{Nodes: 5, Dir: t.TempDir(), Binary: "none", Backend: cluster.Netns})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	require.NoError(t, c.Prepare(ctx))
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	reachable := func(from, to string) bool {
		_, err := c.Node(from).Dial(ctx, c.Node(to).RaftAddress())
		var netErr net.Error
		return !errors.As(err, &netErr) || !netErr.Timeout()
	}
	e, nodes := &fault.Env{Cluster: c}, c.Nodes()
	for name, test := range map[string]struct {
		f         fault.Fault
		hit       []*cluster.Node
		open, cut [][2]string
	}{
		"halves": {fault.Halves(), nodes[:2], [][2]string{{"n1", "n2"}, {"n3", "n5"}}, [][2]string{{"n1", "n3"}, {"n5", "n2"}}},
		// Replies to n1 are dropped too.
		"deaf":        {fault.Deaf(nil), nodes[:1], [][2]string{{"n2", "n3"}}, [][2]string{{"n2", "n1"}, {"n1", "n2"}}},
		"ring":        {fault.Ring(), nodes, [][2]string{{"n1", "n5"}, {"n1", "n2"}}, [][2]string{{"n1", "n3"}, {"n1", "n4"}}},
		"cut-clients": {fault.CutClients(nil), nodes[:1], [][2]string{{"n1", "n2"}, {"n2", "n1"}}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, test.f.Inject(ctx, e, test.hit))
			require.NoError(t, test.f.Confirm(ctx, e, test.hit))
			for _, l := range test.open {
				require.True(t, reachable(l[0], l[1]), "from %s to %s", l[0], l[1])
			}
			for _, l := range test.cut {
				require.False(t, reachable(l[0], l[1]), "from %s to %s", l[0], l[1])
			}
			require.NoError(t, test.f.Heal(ctx, e, test.hit))
			require.True(t, reachable("n1", "n3"))
		})
	}
}
