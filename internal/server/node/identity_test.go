package node

import (
	"bytes"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func startedCluster(t *testing.T, size int) *netCluster {
	c := newNetCluster(t, size)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	return c
}

func (c *netCluster) haltAll(nodes ...*netNode) {
	c.t.Helper()
	for _, m := range nodes {
		m.node.KeepLeadership()
		require.NoError(c.t, c.halt(m))
	}
}

func (c *netCluster) mustPut(key, value string) {
	c.t.Helper()
	require.Eventually(c.t, func() bool { return c.call(memcluster.Put(key, value)).Code == kvoncev1.Code_OK }, testTimeout, poll)
}

func (c *netCluster) requireValue(key, value string) {
	c.t.Helper()
	kvs := c.call(memcluster.Get(key)).GetRead().GetKvs()
	require.Len(c.t, kvs, 1, "an acknowledged write is lost")
	require.Equal(c.t, value, string(kvs[0].Value))
}

// addVoter starts a new node, adds it and promotes it.
func (c *netCluster) addVoter(t *testing.T, id string) *netNode {
	m := c.replacement(id)
	c.start(m)
	require.Eventually(t, func() bool {
		leader := c.leaderNode().node.replica.Load()
		return leader.AddMember(testContext(t), id, m.config.ListenRaft) == nil && leader.PromoteMember(testContext(t), id) == nil
	}, testTimeout, poll)
	return m
}

// replicated waits until the given nodes have applied all entries committed so far.
func (c *netCluster) replicated(nodes ...*netNode) {
	c.mustPut("barrier", "")
	index := c.leaderNode().node.replica.Load().View().Index()
	for _, m := range nodes {
		require.Eventually(c.t, func() bool { return m.node.replica.Load().View().Index() >= index }, testTimeout, poll)
	}
}

func (m *netNode) hasLeader() bool {
	k := m.node.replica.Load()
	return k != nil && k.Leader() != nil
}

// requireExit waits until a node exits with ExitDoNotRestart. It fails the test if the node finds a
// leader instead.
func (c *netCluster) requireExit(m *netNode, message string) {
	c.t.Helper()
	require.Eventually(c.t, func() bool { return len(m.ended) > 0 || m.hasLeader() }, testTimeout, poll)
	require.False(c.t, m.hasLeader(), "%s takes part in a cluster", m.config.ID)
	err := c.halt(m)
	require.Equal(c.t, ExitDoNotRestart, ExitCode(err), "%v", err)
	require.ErrorContains(c.t, err, message)
}

// When a node has fallen behind, its own log is its only source for the directory id of a member
// that joined after bootstrap.
func TestWipedMemberCannotElectAStaleNode(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for name, snapshot := range map[string]bool{"record in the log": false, "record in a snapshot": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startedCluster(t, 2)
			current, stale, wiped := c.nodes[0], c.nodes[1], c.addVoter(t, "n4")
			c.replicated(stale)
			if snapshot {
				require.NoError(t, stale.node.replica.Load().Snapshot(testContext(t)))
			}
			require.NoError(t, c.halt(stale))
			c.mustPut("x", "acknowledged")
			c.haltAll(current, wiped)
			require.NoError(t, os.RemoveAll(wiped.config.DataDir))

			c.start(stale, wiped)
			c.requireExit(wiped, "under a new id")
			c.start(current)
			c.requireValue("x", "acknowledged")
		})
	}
}

func TestMemberRestoredTwiceFromBackupCannotElectAStaleNode(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	file := startedCluster(t, 1).nodes[0].backup(t)
	for name, order := range map[string][3]int{"lowest id": {2, 1, 0}, "highest id": {0, 1, 2}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newNetCluster(t, 3)
			current, stale, wiped := c.nodes[order[0]], c.nodes[order[1]], c.nodes[order[2]]
			c.restore(file, "")
			c.start(c.nodes...)
			for _, m := range c.nodes {
				require.Eventually(t, func() bool { return m.node.replica.Load() != nil }, testTimeout, poll)
			}
			c.haltAll(stale) // The node normally stops before the first election, so its log is empty.
			c.mustPut("x", "acknowledged")
			c.haltAll(current, wiped)
			require.NoError(t, os.RemoveAll(wiped.config.DataDir))
			_, err := Restore(bytes.NewReader(file), wiped.config, datadir.RestoreOptions{})
			require.NoError(t, err)

			c.start(stale, wiped)
			c.requireExit(wiped, "under a new id")
			c.start(current)
			c.requireValue("x", "acknowledged")
		})
	}
}

// A member that joins after bootstrap can learn the directory ids of the founding members only from
// the log.
func TestPromotionRecordsDirectoryIDOfOfflineFoundingMember(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	absent := c.nodes[2]
	require.Eventually(t, func() bool { return absent.node.replica.Load() != nil }, testTimeout, poll)
	c.haltAll(absent)
	c.ready(c.others(absent)...)
	later := c.addVoter(t, "n4")
	c.replicated(later)

	dir, err := datadir.Open(absent.config.DataDir, "", "")
	require.NoError(t, err)
	require.NoError(t, dir.Close())
	record, ok := later.node.replica.Load().View().Node("n3")
	require.True(t, ok)
	require.EqualValues(t, dir.Identity().Directory, record.DirectoryID)
}
