package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestAnyNodeServesCalls(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 3)
	require.Equal(t, kvoncev1.Code_NOT_READY, unstartedNode(t).Service().Call(t.Context(), memcluster.Get("k")).Code)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	for _, m := range c.nodes {
		out := m.node.Service().Call(t.Context(), memcluster.Put(m.config.ID, "v"))
		require.Equal(t, []any{kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED}, []any{out.Code, out.Outcome}, out.Message)
		for _, o := range c.nodes {
			require.Equal(t, "v", string(o.node.Service().Call(t.Context(), memcluster.Get(m.config.ID)).GetRead().Kvs[0].Value))
		}
		// To prevent loops, the client port does not forward requests.
		if m.node.Service().Describe().Role != "leader" {
			out, err := kvoncev1.NewKVClient(m.conn).Call(t.Context(), &kvoncev1.CallRequest{Request: memcluster.Put("k", "v")})
			require.NoError(t, err)
			require.Equal(t, kvoncev1.Code_NOT_LEADER, out.Response.Code)
		}
	}
	require.EqualValues(t, 3<<19, c.nodes[0].node.Service().MaxRequestBytes())
	require.NoError(t, c.halt(c.nodes[0]))
	out := c.nodes[0].node.Service().Call(t.Context(), memcluster.Put("k", "v"))
	require.Equal(t, []any{kvoncev1.Code_SHUTTING_DOWN, kvoncev1.Outcome_REFUSED}, []any{out.Code, out.Outcome})
}

// unstartedNode returns a node that has not been started.
func unstartedNode(t *testing.T) *Node {
	n, err := New(newNetCluster(t, 1).nodes[0].config)
	require.NoError(t, err)
	return n
}
