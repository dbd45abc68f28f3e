package node

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These constants describe the on-disk format that released versions use.
const (
	identityFile = "node.json"
	raftDir      = "raft"
	boltFile     = "raft.db"
	walDir       = "wal"
	walFormat    = 3
)

// A node that is restored from a slightly outdated copy of its data directory has lost votes and
// entries that other nodes rely on. Its peers detect the outdated copy, even if the only running
// peer is a follower.
func TestG2OutdatedDataDirectoryIsRejected(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	m := c.nodes[2]
	data, copied := filepath.Join(m.config.DataDir, raftDir), t.TempDir()
	require.NoError(t, c.halt(m))
	require.NoError(t, os.CopyFS(copied, os.DirFS(data)))
	c.start(m)
	c.ready(m)
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code)
	wrote := c.leaderNode().node.replica.Load().View().Index()
	for _, other := range c.nodes[:2] {
		require.Eventually(t, func() bool {
			_, known := other.node.replica.Load().Clock()
			return slices.ContainsFunc(known, func(p *kvoncev1.PeerConfirmed) bool { return p.NodeId == "n3" && p.Index >= wrote })
		}, testTimeout, 20*time.Millisecond)
	}
	require.NoError(t, c.halt(m))
	require.NoError(t, os.RemoveAll(data))
	require.NoError(t, os.CopyFS(data, os.DirFS(copied)))
	require.NoError(t, c.halt(c.leaderNode()), "stop the leader, so that only a follower can detect it")
	c.start(m)
	err := <-m.ended
	m.stop = nil
	require.Equal(t, ExitDoNotRestart, ExitCode(err), "%v", err)
	require.ErrorContains(t, err, "older copy")
}

func TestG2NodeWithoutRaftDirectoryDoesNotStart(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	m := c.nodes[0]
	require.NoError(t, c.halt(m))
	require.NoError(t, os.RemoveAll(filepath.Join(m.config.DataDir, raftDir)))
	c.start(m)
	err := <-m.ended
	m.stop = nil
	require.Equal(t, ExitDoNotRestart, ExitCode(err), "%v", err)
}

func TestSecondProcessCannotOpenDataDirectory(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	other := c.nodes[0].config
	other.ListenClient, other.ListenRaft, other.AdvertiseRaft = c.address(), c.address(), ""
	other.InitialCluster = []Peer{{ID: "n1", RaftAddress: other.ListenRaft}}
	n, err := New(other)
	require.NoError(t, err)
	require.ErrorContains(t, n.Run(context.Background()), fmt.Sprintf("in use by another process (pid %d)", os.Getpid()))
}

// Entries that were compacted out of the log exist only in the newest snapshot. If either file of
// that snapshot is corrupt, the node cannot fall back to an older snapshot.
func TestNodeWithCorruptSnapshotDoesNotStart(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for _, name := range []string{"state.bin", "meta.json"} {
		t.Run(name, func(t *testing.T) {
			c := newNetCluster(t, 1)
			m := c.nodes[0]
			m.config.Tuning.TrailingEntries = 0
			c.start(m)
			c.ready(m)
			for _, value := range []string{"v", "w"} {
				require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", value)).Code)
				require.NoError(t, m.node.replica.Load().Snapshot(testContext(t)))
			}
			require.NoError(t, c.halt(m))
			list := m.snapshots(t)
			require.Len(t, list, 2)
			file := filepath.Join(list[1], name)
			b, err := os.ReadFile(file)
			require.NoError(t, err)
			b[len(b)/2] ^= 1
			require.NoError(t, os.WriteFile(file, b, 0o600))
			c.start(m)
			err = <-m.ended
			m.stop = nil
			require.Equal(t, ExitDoNotRestart, ExitCode(err), "%v", err)
			require.ErrorContains(t, err, "under a new id")
		})
	}
}

// If the log is compacted and the snapshots are lost, no data remains. Raft would start from
// scratch, and a single-node cluster has no peer that could detect the loss.
func TestNodeWithLostSnapshotsDoesNotStart(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	m.config.Tuning.TrailingEntries = 0
	c.start(m)
	c.ready(m)
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code)
	require.NoError(t, m.node.replica.Load().Snapshot(testContext(t)))
	require.NoError(t, c.halt(m))
	for _, dir := range m.snapshots(t) {
		require.NoError(t, os.RemoveAll(dir))
	}
	c.start(m)
	err := <-m.ended
	m.stop = nil
	require.Equal(t, ExitDoNotRestart, ExitCode(err), "%v", err)
	require.ErrorContains(t, err, "under a new id", "whether or not an entry came after the snapshot")
}

func TestNodeWithCorruptLogDoesNotStart(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	for store, file := range map[string]string{datadir.LogInBolt: boltFile, datadir.LogInWAL: "wal/00000000000000000001-0000000000000000.wal"} {
		t.Run(store, func(t *testing.T) { testCorruptLog(t, store, file) })
	}
}

func testCorruptLog(t *testing.T, store, file string) {
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	m.config.LogStore = store
	c.start(m)
	c.ready(m)
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "a value to be found on disk")).Code)
	require.NoError(t, c.halt(m))
	path := filepath.Join(m.config.DataDir, raftDir, file)
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	at := bytes.LastIndex(b, []byte("a value to be found"))
	require.Positive(t, at)
	flipped := slices.Clone(b)
	for i := 0; i < len(b); i++ { // corrupt every copy, including those in free pages
		if bytes.HasPrefix(b[i:], []byte("a value to be found")) {
			flipped[i] ^= 4
		}
	}
	for name, content := range map[string][]byte{"a flipped bit": flipped, "truncated": b[:at], "empty": {}} {
		require.NoError(t, os.WriteFile(path, content, 0o600))
		c.start(m)
		err = <-m.ended
		m.stop = nil
		require.Equal(t, ExitDoNotRestart, ExitCode(err), "%s: %v", name, err)
		require.ErrorContains(t, err, "is corrupt", name)
		require.ErrorContains(t, err, "under a new id", name)
	}
	require.NoError(t, os.WriteFile(path, b, 0o600))
	c.start(m)
	c.ready(m)
	require.Equal(t, "a value to be found on disk", string(c.call(memcluster.Get("k")).GetRead().Kvs[0].Value), "restoring the file fixes the node")
}
