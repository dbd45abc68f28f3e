//go:build linux

package lossfs_test

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/sys/durable"
)

// Pages remain readable after their sync has failed, so a restarted node appends to the WAL after
// those pages.
func TestWALSurvivesFailedSyncRestartAndPowerCut(t *testing.T) {
	for name, failed := range map[string]uint64{"first append": 1, "later append": 3} {
		t.Run(name, func(t *testing.T) {
			v, _, root := mount(t)
			dir, value := filepath.Join(root, "wal"), bytes.Repeat([]byte("v"), 10_000)
			w, err := raftguard.CreateWAL(dir)
			require.NoError(t, err)
			require.NoError(t, durable.SyncDir(root))
			const last = 6
			for i := uint64(1); i <= last; i++ {
				entry := &raft.Log{Index: i, Data: value}
				if i != failed {
					require.NoError(t, w.StoreLog(entry))
					continue
				}
				v.FailSync(syscall.EIO)
				require.ErrorIs(t, w.StoreLog(entry), syscall.EIO)
				require.NoError(t, w.Close())
				w, err = raftguard.OpenWAL(dir)
				require.NoError(t, err)
			}
			require.NoError(t, w.Close())
			require.NoError(t, v.PowerCut(nil))

			w, err = raftguard.OpenWAL(dir)
			require.NoError(t, err)
			defer w.Close()
			for i := uint64(1); i <= last; i++ {
				var entry raft.Log
				require.NoError(t, w.GetLog(i, &entry), "entry %d", i)
				require.True(t, bytes.Equal(value, entry.Data), "entry %d", i)
			}
		})
	}
}

// openRaftStore implements the child mode that only opens Raft's stable store, which holds terms
// and votes.
func openRaftStore(path, _ string) (func([]string) string, error) {
	_, err := raftguard.OpenBolt(path)
	return nil, err
}

func TestBoltMetaPagesAreDurableAfterReopening(t *testing.T) {
	v, backing, dir := mount(t)
	path := filepath.Join(dir, "db")
	open(t, path, raftStore).kill()
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	meta := content[:2*os.Getpagesize()]

	// Arrange for the meta pages to exist in the page cache but not on disk.
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = f.WriteAt(make([]byte, len(meta)), 0)
	require.NoError(t, err)
	require.NoError(t, f.Sync())
	_, err = f.WriteAt(meta, 0)
	require.NoError(t, err)
	v.FailSync(syscall.EIO)
	require.ErrorIs(t, f.Sync(), syscall.EIO)
	require.NoError(t, f.Close())

	open(t, path, raftStore).kill()
	cached, err := os.ReadFile(path)
	require.NoError(t, err)
	stored, err := os.ReadFile(filepath.Join(backing, "db"))
	require.NoError(t, err)
	require.True(t, bytes.Equal(cached, stored), "the store uses pages that are not on disk")
}
