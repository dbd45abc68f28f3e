package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/sys/durable"
	"github.com/kvonce/kvonce/jepsen/lossfs"
)

// lossyDataDir creates a data directory on a file system that loses unsynced changes.
func lossyDataDir(t *testing.T) (*lossfs.FS, *Dir) {
	t.Helper()
	root := t.TempDir()
	disk, err := lossfs.Mount(t.TempDir(), root)
	if errors.Is(err, lossfs.ErrNoFUSE) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, disk.Unmount()) })
	d, err := Open(filepath.Join(root, "kvonce", "n1"), "n1", "test")
	require.NoError(t, err)
	require.NoError(t, d.Close())
	return disk, d
}

func TestRenamesAreDurableAfterReopening(t *testing.T) {
	for _, name := range []string{"flags.yaml", "raft/protection", "raft/snapshots/2-9-1/meta.sum"} {
		t.Run(name, func(t *testing.T) {
			disk, d := lossyDataDir(t)
			path := filepath.Join(d.path, name)
			require.NoError(t, durable.MkdirAll(filepath.Dir(path)))
			require.NoError(t, durable.WriteFile(path+".new", nil))
			require.NoError(t, os.Rename(path+".new", path)) // the process exits before the sync

			d, err := Open(d.path, "n1", "test")
			require.NoError(t, err)
			require.NoError(t, d.Close())
			require.NoError(t, disk.PowerCut(nil))
			require.FileExists(t, path)
		})
	}
}

func TestRecoveryKeepsTheNewIdentityAfterAFailedSync(t *testing.T) {
	disk, d := lossyDataDir(t)
	next := &Dir{path: filepath.Join(d.path, recoveredDir), id: d.id}
	next.id.Cluster = ID{1}
	require.NoError(t, durable.MkdirAll(next.path))
	require.NoError(t, next.save())
	disk.FailSync(syscall.EIO)
	require.ErrorIs(t, d.finishRecovery(), syscall.EIO)

	d, err := Open(d.path, "n1", "test")
	require.NoError(t, err)
	require.NoError(t, d.Close())
	require.Equal(t, next.id.Cluster, d.id.Cluster)
}

// A full disk usually has no space for a new file, but a directory can still take another name.
func TestExclusionsAreStoredOnAFullDisk(t *testing.T) {
	disk, d := lossyDataDir(t)
	require.NoError(t, durable.MkdirAll(d.raft()))
	disk.FailWrites(syscall.ENOSPC)
	disk.Confine("kvonce/n1/raft/rolled-back.") // the temporary file
	require.NotErrorAs(t, d.StoreExclusion(replica.NewExclusion(replica.RolledBack, "the reason")), new(*UnstoredError))
	disk.Confine("kvonce/n1/superseded.")
	require.NotErrorAs(t, d.Supersede(ID{1}, "n2"), new(*UnstoredError))
	require.NoError(t, disk.PowerCut(nil))
	require.ErrorContains(t, d.CheckExclusions(), "marked as rolled-back")
	require.ErrorContains(t, d.CheckSuperseded(), "was superseded")
}

func TestUnstoredExclusionIsReportedAndCanBeRetried(t *testing.T) {
	disk, d := lossyDataDir(t)
	require.NoError(t, durable.MkdirAll(d.raft()))
	disk.FailWrites(syscall.EIO)
	err := d.StoreExclusion(replica.NewExclusion(replica.RolledBack, "the reason"))
	require.ErrorAs(t, err, new(*replica.UnrecoverableError))
	var unstored *UnstoredError
	require.ErrorAs(t, err, &unstored)
	require.ErrorIs(t, unstored.Retry(), syscall.EIO)

	disk.FailWrites(0)
	require.NoError(t, unstored.Retry())
	require.NoError(t, disk.PowerCut(nil))
	require.ErrorContains(t, d.CheckExclusions(), "the reason")
}
