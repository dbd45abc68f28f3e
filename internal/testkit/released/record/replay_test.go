package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// openLog opens the recorded log: a WAL if there is one, and BoltDB otherwise.
func openLog(t *testing.T, data string) raft.LogStore {
	t.Helper()
	dir := filepath.Join(data, "node", "raft")
	if _, err := os.Stat(filepath.Join(dir, "wal")); err == nil {
		wal, err := raftguard.OpenWAL(filepath.Join(dir, "wal"))
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, wal.Close()) })
		return raftguard.NewCheckedLog(wal, nil)
	}
	bolt, err := raftguard.OpenBolt(filepath.Join(dir, "raft.db"))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, bolt.Close()) })
	return raftguard.NewCheckedLog(bolt, nil)
}

// openSnapshot loads the recorded snapshot and connects it to the recorded archive, which is empty
// below feature level 3.
func openSnapshot(t *testing.T, data string, s *recordedState) (*fsm.State, archive.Store) {
	t.Helper()
	pattern := filepath.Join(data, "node", "raft", "snapshots", fmt.Sprintf("*-%d-*", s.Snapshot.Applied), "state.bin")
	snapshots, err := filepath.Glob(pattern)
	require.NoError(t, err)
	require.Len(t, snapshots, 1)
	content, err := os.ReadFile(snapshots[0])
	require.NoError(t, err)
	state, err := fsm.ReadLocalSnapshot(bytes.NewReader(content))
	require.NoError(t, err)

	dir, err := datadir.Open(filepath.Join(data, "node"), "", "")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(dir.CloseStores(), dir.Close())) })
	store, err := dir.OpenArchive(archive.Options{})
	require.NoError(t, err)
	state.UseArchive(store)
	return state, store
}

// replay applies the log entries that the state has not applied yet, up to and including the given
// last index.
func replay(t *testing.T, logs raft.LogStore, state *fsm.State, last uint64) {
	t.Helper()
	for i := state.Index() + 1; i <= last; i++ {
		var l raft.Log
		require.NoError(t, logs.GetLog(i, &l))
		if l.Type == raft.LogCommand {
			_, err := state.Apply(l.Index, l.Term, l.Data)
			require.NoError(t, err)
		}
	}
}

// Replaying a release's whole log gives the digests that the release reported.
func TestBehaviorOfReleasedFeatureLevelsIsUnchanged(t *testing.T) {
	for _, version := range released.Versions {
		forEachVersion(t, []string{version}, func(t *testing.T, data string, s *recordedState) {
			logs, replayed := openLog(t, data), fsm.New()
			for _, want := range []state{s.Snapshot, s.Last} {
				replay(t, logs, replayed, want.Applied)
				require.Equal(t, want.Digest, fmt.Sprintf("%016x", replayed.Digest()), "at entry %d", want.Applied)
			}
			require.EqualValues(t, released.Levels[version], replayed.Level())
		})
	}
}
