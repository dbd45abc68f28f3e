package node

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const poll = 20 * time.Millisecond

// survivors starts a cluster, writes one key and stops all nodes.
func survivors(t *testing.T, nodes int, store string) *netCluster {
	c := newNetCluster(t, nodes)
	for _, m := range c.nodes {
		m.config.LogStore = store
	}
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code)
	for _, m := range c.nodes { // wait for all nodes, since any may be the survivor
		require.Eventually(t, func() bool { return m.node.replica.Load().View().Keys() == 1 }, testTimeout, poll)
	}
	for _, m := range c.nodes {
		require.NoError(t, c.halt(m))
	}
	return c
}

// One of three nodes survives and is recovered as a single-node cluster with all its data. The
// other nodes can rejoin with empty data directories. If they start with their old directories,
// they exit with an explanatory error.
func TestRecoverFromOneOfThreeNodes(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for _, store := range []string{datadir.LogInWAL, datadir.LogInBolt} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			c := survivors(t, 3, store)
			m, old := c.nodes[0], c.nodes[1]
			seen, err := datadir.Recover(m.config.DataDir, "n1", false)
			require.NoError(t, err)
			before := seen.State.ClusterID()
			again, err := datadir.Recover(m.config.DataDir, "", true)
			require.NoError(t, err)
			require.Equal(t, []any{seen.Index, seen.Term, seen.Members}, []any{again.Index, again.Term, again.Members}, "a dry run changes nothing")
			require.Equal(t, before, again.State.ClusterID())

			c.start(m)
			c.ready(m)
			now := m.node.replica.Load().View()
			require.Equal(t, again.Successor, now.ClusterID())
			_, follows := now.Replaces(before)
			require.True(t, follows)
			require.Equal(t, "v", string(c.call(memcluster.Get("k")).GetRead().Kvs[0].Value))
			c.start(old)
			err = <-old.ended
			old.stop = nil
			require.ErrorContains(t, err, "start with --join and a new data directory")
			require.Equal(t, ExitDoNotRestart, ExitCode(err))

			require.NoError(t, os.RemoveAll(old.config.DataDir))
			other := c.replacement("n2")
			c.start(other)
			k := c.open()
			require.Eventually(t, func() bool { return k.AddMember(testContext(t), "n2", other.config.ListenRaft) == nil }, testTimeout, poll)
			c.ready(other)
			promote(t, k, "n2") // Old IDs can be reused.
		})
	}
}

func TestRecoveryRejectsUnusableDirectories(t *testing.T) {
	t.Parallel()
	c := survivors(t, 1, "")
	m := c.nodes[0]
	_, err := datadir.Recover(t.TempDir(), "", true)
	require.ErrorContains(t, err, "no node data")
	waiting := t.TempDir()
	f, err := datadir.Open(waiting, "n1", "test")
	require.NoError(t, err)
	require.NoError(t, f.Close())
	_, err = datadir.Recover(waiting, "", true)
	require.ErrorContains(t, err, "no cluster state")
	require.NoDirExists(t, filepath.Join(waiting, raftDir))
	_, err = datadir.Recover(m.config.DataDir, "n2", true)
	require.ErrorContains(t, err, "belongs to node n1")
	s, err := datadir.Recover(m.config.DataDir, "n1", true)
	require.NoError(t, err)
	require.True(t, s.Alone)
	c.start(m)
	c.ready(m)
	_, err = datadir.Recover(m.config.DataDir, "n1", true)
	require.ErrorContains(t, err, "in use by another process")
	require.NoError(t, c.halt(m))

	files, err := filepath.Glob(filepath.Join(m.config.DataDir, raftDir, "snapshots", "*", "state.bin"))
	require.NoError(t, err)
	if len(files) == 0 {
		files, err = filepath.Glob(filepath.Join(m.config.DataDir, raftDir, walDir, "*.wal"))
		require.NoError(t, err)
	}
	content, err := os.ReadFile(files[0])
	require.NoError(t, err)
	content[bytes.Index(content, []byte("test"))] ^= 1 // corrupt the cluster name
	require.NoError(t, os.WriteFile(files[0], content, 0o600))
	_, err = datadir.Recover(m.config.DataDir, "n1", true)
	require.Equal(t, ExitDoNotRestart, ExitCode(err), "%v", err)
}
