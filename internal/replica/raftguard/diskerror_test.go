package raftguard

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// unreadableLog is a log store on a failing disk.
type unreadableLog struct{ raft.LogStore }

func (unreadableLog) GetLog(uint64, *raft.Log) error {
	return &fs.PathError{Op: "read", Path: "segment", Err: syscall.EIO}
}

func TestLogReadErrorIsFatalButNotCorruption(t *testing.T) {
	fatal := make(chan error, 1)
	logs := NewCheckedLog(unreadableLog{logFrom(t, 1, 2)}, func(err error) { fatal <- err })
	_, atStartup := logs.Verify()
	go func() { _ = logs.GetLog(1, new(raft.Log)) }()
	for _, err := range []error{atStartup, <-fatal} {
		require.ErrorIs(t, err, syscall.EIO)
		_, damaged := errors.AsType[*CorruptionError](err)
		require.False(t, damaged)
	}
}

// unclosableSink fails like Raft's sink when it cannot write the metadata: it keeps the state file.
type unclosableSink struct{ raft.SnapshotSink }

func (s unclosableSink) Close() error { return errDiskFull }

// Raft does not cancel a snapshot from the leader that it fails to close.
func TestSnapshotThatCannotBeCompletedIsRemoved(t *testing.T) {
	dir := t.TempDir()
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, hclog.NewNullLogger())
	require.NoError(t, err)
	s := sink(t, NewCheckedSnapshots(store, dir), 20, 1).(*checkedSink)
	s.SnapshotSink = unclosableSink{s.SnapshotSink}
	require.ErrorIs(t, s.Close(), errDiskFull)
	require.Empty(t, modes(t, dir))
}

// Without a new snapshot, a node can neither truncate its log nor clean up its archive.
func TestOlderSnapshotIsDeletedToFitANewOne(t *testing.T) {
	dir, newestDir, store := twoSnapshots(t, true)
	checked := store.(*CheckedSnapshots)
	kept := func(free uint64) []string {
		checked.free = func(string) (uint64, error) { return free, nil }
		require.NoError(t, sink(t, checked, newest.index+1, newest.term).Cancel())
		dirs, err := filepath.Glob(filepath.Join(dir, snapshotsDir, "*"))
		require.NoError(t, err)
		return dirs
	}
	state, err := os.Stat(filepath.Join(newestDir, snapshotState))
	require.NoError(t, err)
	require.Len(t, kept(LogReserveBytes+2*uint64(state.Size())), 2)
	require.Equal(t, []string{newestDir}, kept(LogReserveBytes-1))
	require.Equal(t, []string{newestDir}, kept(0), "the newest snapshot is never removed")
}

func TestNewSnapshotReplacesOneWithUnreadableMetadata(t *testing.T) {
	_, newestDir, store := twoSnapshots(t, true)
	metadata := filepath.Join(newestDir, snapshotMetadata)
	require.NoError(t, errors.Join(os.Remove(metadata), os.Mkdir(metadata, 0o700))) // Each read fails.
	_, err := store.List()
	require.ErrorIs(t, err, ErrUnreadableSnapshot)
	require.True(t, IsSystemError(err))

	persist(t, store, newest.index+1, newest.term)
	list, err := store.List()
	require.NoError(t, err)
	require.Equal(t, newest.index+1, list[0].Index)
}
