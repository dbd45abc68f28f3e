package node

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// Reading a directory fails with an error from the operating system, as on a failing disk.
func TestNodeStartsAgainOnceItsDiskWorks(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := archivingCluster(t, 1)
	m := c.nodes[0]
	c.start(m)
	c.ready(m)
	k := c.open()
	c.finish(k, 0, 3, m)
	require.NoError(t, k.Close(t.Context()))
	c.snapshot(m)
	c.awaitCatalog(m)
	require.NoError(t, c.halt(m))
	snapshots := m.snapshots(t)
	for _, file := range []string{filepath.Join(datadir.RaftPath(m.config.DataDir), "archive.catalog"),
		filepath.Join(datadir.RaftPath(m.config.DataDir), "members.json"), filepath.Join(snapshots[len(snapshots)-1], "state.bin")} {
		require.NoError(t, os.Rename(file, file+".intact"))
		require.NoError(t, os.Mkdir(file, 0o700))
		c.start(m)
		err := <-m.ended
		m.stop = nil
		if filepath.Base(file) == "archive.catalog" {
			require.Equal(t, ExitRestart, ExitCode(err), "%v", err)
		}
		require.NotEqual(t, ExitDoNotRestart, ExitCode(err), "%v", err)
		require.NoError(t, os.Remove(file))
		require.NoError(t, os.Rename(file+".intact", file))
	}
	c.start(m)
	c.ready(m)
	c.requireFinished(c.open(), 3)
}

// A crash can interrupt Raft between completing a snapshot and removing the oldest one.
func TestExcessSnapshotIsRemovedAtStartup(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	c := archivingCluster(t, 1)
	m := c.nodes[0]
	c.start(m)
	c.ready(m)
	c.snapshot(m)
	oldest, saved := m.snapshots(t)[0], filepath.Join(t.TempDir(), "snapshot")
	require.NoError(t, os.CopyFS(saved, os.DirFS(oldest)))
	k := c.open()
	for i := range 2 {
		c.finish(k, i, i+1)
		c.snapshot(m)
	}
	require.NoError(t, k.Close(t.Context()))
	require.NoError(t, c.halt(m))
	require.NoError(t, os.CopyFS(oldest, os.DirFS(saved)))
	c.start(m)
	c.ready(m)
	require.NoDirExists(t, oldest)
}
