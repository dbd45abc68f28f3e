package node

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/durable"
	"github.com/kvonce/kvonce/jepsen/lossfs"
)

// lossyDataDir creates a data directory on a file system that loses unsynced changes.
func lossyDataDir(t *testing.T) (*lossfs.FS, *folder) {
	t.Helper()
	root := t.TempDir()
	disk, err := lossfs.Mount(t.TempDir(), root)
	if errors.Is(err, lossfs.ErrNoFUSE) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, disk.Unmount()) })
	f, err := openFolder(filepath.Join(root, "kvonce", "n1"), "n1", "test")
	require.NoError(t, err)
	require.NoError(t, f.Close())
	return disk, f
}

func TestRenamesAreDurableAfterReopening(t *testing.T) {
	for _, name := range []string{"flags.yaml", "raft/protection", "raft/snapshots/2-9-1/meta.sum"} {
		t.Run(name, func(t *testing.T) {
			disk, f := lossyDataDir(t)
			path := filepath.Join(f.dir, name)
			require.NoError(t, durable.MkdirAll(filepath.Dir(path)))
			require.NoError(t, durable.WriteFile(path+".new", nil))
			require.NoError(t, os.Rename(path+".new", path)) // the process exits before the sync

			f, err := openFolder(f.dir, "n1", "test")
			require.NoError(t, err)
			require.NoError(t, f.Close())
			require.NoError(t, disk.PowerCut(nil))
			require.FileExists(t, path)
		})
	}
}

func TestRecoveryKeepsTheNewIdentityAfterAFailedSync(t *testing.T) {
	disk, f := lossyDataDir(t)
	next := &folder{dir: filepath.Join(f.dir, recoveredFolder), id: f.id}
	next.id.Cluster = hexID{1}
	require.NoError(t, durable.MkdirAll(next.dir))
	require.NoError(t, next.save())
	disk.FailSync(syscall.EIO)
	require.ErrorIs(t, f.finishRecovery(), syscall.EIO)

	f, err := openFolder(f.dir, "n1", "test")
	require.NoError(t, err)
	require.NoError(t, f.Close())
	require.Equal(t, next.id.Cluster, f.id.Cluster)
}
