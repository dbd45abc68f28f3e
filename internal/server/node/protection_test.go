package node

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const rootToken = "of-root"

func enableAuth() *kvoncev1.Request {
	changes := append(kvoncev1.NewAdministrator("root", []byte(access.HashOf(rootToken))), &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})
	r := memcluster.Put("", "")
	r.GetUnregistered().Kind = &kvoncev1.Command_ChangeAccess{ChangeAccess: &kvoncev1.ChangeAccess{Changes: changes}}
	return r
}

// mustCallAsAdmin sends a request to the first node with the identity of that node's local
// operator. It retries until the request succeeds, because the feature level may have to rise
// first.
func (c *netCluster) mustCallAsAdmin(r *kvoncev1.Request) {
	c.t.Helper()
	require.Eventually(c.t, func() bool {
		c.elect()
		return c.nodes[0].node.Service().Call(transport.WithCredentials(c.t.Context(), access.Credentials{Local: true}), r).GetCode() == kvoncev1.Code_OK
	}, testTimeout, poll)
}

// loseSnapshots deletes a node's snapshots. For a new node this simulates a crash, because a node
// that crashes takes no snapshot at shutdown.
func (m *netNode) loseSnapshots(t *testing.T) {
	require.NoError(t, os.RemoveAll(filepath.Join(m.config.DataDir, raftDir, "snapshots")))
}

// A node that starts without a quorum cannot apply its log, but still enforces the access policy in
// that log.
func TestAuthIsEnforcedBeforeLogIsApplied(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	m := c.nodes[0]
	c.mustCallAsAdmin(enableAuth())
	require.False(t, m.node.Service().MetricsClosed())
	c.mustCallAsAdmin(setting("open_metrics", 0))
	require.Eventually(t, m.node.Service().MetricsClosed, testTimeout, poll)
	for _, m := range c.nodes {
		require.NoError(t, c.halt(m))
	}
	requireEnforced := func() {
		t.Helper()
		s := m.node.Service()
		require.True(t, s.MetricsClosed())
		require.Equal(t, kvoncev1.Code_UNAUTHENTICATED, s.CheckPermission(t.Context(), access.Operate, "/metrics").GetCode())
		require.Nil(t, s.CheckPermission(transport.WithCredentials(t.Context(), access.CredentialsOf("Bearer "+rootToken, "")), access.Operate, "/metrics"))
	}
	m.loseSnapshots(t)
	c.start(m)
	requireEnforced()
	require.Eventually(t, func() bool { return m.node.Service().Stats().Started }, testTimeout, poll)
	require.False(t, m.node.replica.Load().View().Access().Enabled, "the log has not been applied")
	requireEnforced()
	require.NoError(t, c.halt(m))

	file := filepath.Join(m.config.DataDir, raftDir, "protection")
	require.NoError(t, os.Truncate(file, 40))
	c.start(m)
	require.ErrorContains(t, c.halt(m), "corrupt; delete it")
	require.NoError(t, os.Remove(file))
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Eventually(t, m.node.Service().MetricsClosed, testTimeout, poll)
	require.FileExists(t, file)
}
