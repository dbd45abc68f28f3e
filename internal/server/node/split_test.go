package node

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/cluster"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// part returns a netCluster that contains only the given nodes.
func (c *netCluster) part(nodes ...*netNode) *netCluster { return &netCluster{t: c.t, nodes: nodes} }

func (m *netNode) identityHas(field string) bool {
	text, _ := os.ReadFile(filepath.Join(m.config.DataDir, identityFile))
	return bytes.Contains(text, []byte(field))
}

func TestRestoringOneMemberLeavesTheClusterRunning(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startedCluster(t, 3)
	restarted, restored := c.nodes[1], c.nodes[2]
	healthy := c.part(c.others(restored)...)
	k := c.open()
	file := restarted.backup(t)
	_, err := k.Increment(testContext(t), "n", 1)
	require.NoError(t, err)
	require.NoError(t, c.halt(restored))
	require.NoError(t, os.RemoveAll(restored.config.DataDir))
	s, err := Restore(bytes.NewReader(file), restored.config, datadir.RestoreOptions{})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return len(s.OldNodes(t.Context())) == 2 }, testTimeout, poll)

	c.start(restored)
	require.Eventually(t, func() bool { _, err := restored.status(testContext(t)); return err == nil }, testTimeout, poll)
	require.NoError(t, c.halt(restarted))
	c.start(restarted)
	healthy.ready(healthy.nodes...)
	n, err := k.Increment(testContext(t), "n", 1)
	require.NoError(t, err)
	require.EqualValues(t, 2, n.Value, "the client stays with the cluster that has its write")

	require.NoError(t, k.Close(testContext(t)))
	c.haltAll(healthy.nodes...)
	require.Empty(t, s.OldNodes(t.Context()), "a restored node is no reason to warn")
}

// meetOffline updates the restored data directories to simulate nodes that exchanged directory ids
// and then stopped before an election.
func (c *netCluster) meetOffline() {
	founders, dirs := datadir.Members{}, []*datadir.Dir{}
	for _, m := range c.nodes {
		f, err := datadir.Open(m.config.DataDir, "", "")
		require.NoError(c.t, err)
		founders[m.config.ID], dirs = f.Identity().Directory, append(dirs, f)
	}
	for _, f := range dirs {
		require.NoError(c.t, f.SetFounders(founders))
		require.NoError(c.t, f.Close())
	}
}

func TestClientsSwitchToRestoredClusterOnlyAfterItsFirstCommit(t *testing.T) {
	t.Parallel()
	old := startedCluster(t, 1).nodes[0]
	c := newNetCluster(t, 2)
	c.restore(old.backup(t), "")
	c.meetOffline()
	m := c.nodes[0]
	c.start(m)
	require.Eventually(t, func() bool { return m.node.Service().Stats().Started }, testTimeout, poll)
	predecessor := old.node.replica.Load().View().ClusterID()
	hello := &kvoncev1.Hello{Incarnation: predecessor[:]}
	require.Nil(t, m.node.Service().Welcome(hello).GetSuccession())
	require.Equal(t, kvoncev1.Code_NOT_READY, m.node.Service().Welcome(hello).GetCode())
	stored := func() bool { return m.identityHas("supersedes") }
	require.False(t, stored())

	c.start(c.nodes[1])
	c.ready(c.nodes...)
	require.NotNil(t, m.node.Service().Welcome(hello).GetSuccession())
	require.Eventually(t, stored, testTimeout, poll)
	c.haltAll(c.nodes...)
}

// recovered stops a three-node cluster and recovers its first node as a new cluster.
func recovered(t *testing.T) (successor, old *netCluster) {
	c := survivors(t, 3, "")
	_, err := datadir.Recover(c.nodes[0].config.DataDir, "", true)
	require.NoError(t, err)
	return c.part(c.nodes[0]), c.part(c.nodes[1:]...)
}

func TestSupersededNodesStayDownUntilMarkerFileIsDeleted(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	successor, old := recovered(t)
	successor.start(successor.nodes...)
	successor.mustPut("k", "new")
	require.Eventually(t, func() bool { return successor.nodes[0].identityHas("supersedes") }, testTimeout, poll)
	for _, m := range old.nodes {
		old.start(m)
		old.requireExit(m, "restored")
	}
	successor.haltAll(successor.nodes...)

	old.start(old.nodes...)
	for _, m := range old.nodes {
		old.requireExit(m, "Keep "+m.config.DataDir)
		require.NoError(t, os.Remove(filepath.Join(m.config.DataDir, "superseded")))
	}
	old.start(old.nodes...)
	old.requireValue("k", "v")
}

func TestRecoveryFindsOldNodesThatAreStillRunning(t *testing.T) {
	t.Parallel()
	c := survivors(t, 2, "")
	s, err := datadir.Recover(c.nodes[0].config.DataDir, "", false)
	require.NoError(t, err)
	oldNodes := func() []string { return cluster.FindOldNodes(t.Context(), s.OtherAddresses(), "test", s.Successor) }
	require.Empty(t, oldNodes())
	c.start(c.nodes[1])
	require.Eventually(t, func() bool { return len(oldNodes()) == 1 }, testTimeout, poll)
}

func TestSupersededNodeCanBeRecovered(t *testing.T) {
	t.Parallel()
	dir := survivors(t, 2, "").nodes[0].config.DataDir
	f, err := datadir.Open(dir, "", "")
	require.NoError(t, err)
	require.Error(t, f.Supersede(datadir.ID{1}, "n2"))
	require.NoError(t, f.Close())
	s, err := datadir.Recover(dir, "", true)
	require.NoError(t, err)
	require.True(t, s.Superseded)
	s, err = datadir.Recover(dir, "", false)
	require.NoError(t, err)
	require.False(t, s.Superseded, "the mark applied to the previous cluster")
}

// Both clusters may have acknowledged writes, so neither cluster shuts itself down, even when its
// nodes restart.
func TestTwoLiveClustersRaiseAnAlarm(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	successor, old := recovered(t)
	old.start(old.nodes...)
	old.mustPut("k", "old")
	successor.start(successor.nodes...)
	successor.mustPut("k", "new")
	alarm := func(want bool, nodes ...*netNode) {
		t.Helper()
		for _, m := range nodes {
			require.Eventually(t, func() bool { return (m.node.conflictingCluster() != "") == want }, testTimeout, poll, m.config.ID)
		}
	}
	alarm(true, successor.nodes...)
	alarm(true, old.nodes...)

	for _, m := range old.nodes {
		require.Eventually(t, func() bool { return m.identityHas("contested") }, testTimeout, poll)
	}
	old.haltAll(old.nodes...)
	old.start(old.nodes...)
	old.requireValue("k", "old")
	alarm(true, old.nodes...)

	successor.haltAll(successor.nodes...)
	alarm(false, old.nodes...)
}
