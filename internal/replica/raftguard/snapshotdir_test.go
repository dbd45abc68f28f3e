package raftguard

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// Without the guard, Raft leaves the directories of unfinished snapshots on disk, and all snapshot
// directories are world-readable.
func TestPrepareSnapshotDir(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, PrepareSnapshotDir(dir), "a new directory")
	require.NoError(t, os.Chmod(filepath.Join(dir, "snapshots"), 0o755))
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, hclog.NewNullLogger())
	require.NoError(t, err)
	persist(t, store, 10, 1)
	_ = sink(t, store, 20, 1) // simulate a crash during a snapshot
	require.Equal(t, []fs.FileMode{0o755, 0o755}, modes(t, dir), "fault reproduced")

	require.NoError(t, PrepareSnapshotDir(dir))
	require.Equal(t, []fs.FileMode{0o700}, modes(t, dir))
	info, err := os.Stat(filepath.Join(dir, "snapshots"))
	require.NoError(t, err)
	require.Equal(t, fs.FileMode(0o700), info.Mode().Perm())
	list, err := store.List()
	require.NoError(t, err)
	require.Len(t, list, 1)
	require.Equal(t, uint64(10), list[0].Index)
}

// modes returns the permissions of the snapshot directories.
func modes(t *testing.T, dir string) (all []fs.FileMode) {
	t.Helper()
	entries, err := os.ReadDir(filepath.Join(dir, "snapshots"))
	require.NoError(t, err)
	for _, e := range entries {
		info, err := e.Info()
		require.NoError(t, err)
		all = append(all, info.Mode().Perm())
	}
	return all
}

// newest is the position of the second snapshot that twoSnapshots creates.
var newest = position{20, 2}

// twoSnapshots creates a store with two snapshots. newestDir is the directory of the newer one.
func twoSnapshots(t *testing.T, checksummed bool) (dir, newestDir string, store raft.SnapshotStore) {
	t.Helper()
	dir = t.TempDir()
	require.NoError(t, PrepareSnapshotDir(dir))
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, hclog.NewNullLogger())
	require.NoError(t, err)
	if checksummed {
		store = NewCheckedSnapshots(store, dir)
	}
	persist(t, store, 10, 1)
	persist(t, store, newest.index, newest.term)
	list, err := store.List()
	require.NoError(t, err)
	return dir, filepath.Join(dir, snapshotsDir, list[0].ID), store
}

// logFrom returns a log with the entries first..last.
func logFrom(t *testing.T, first, last uint64) raft.LogStore {
	t.Helper()
	s := raft.NewInmemStore()
	fill(t, s, voters("l", "f"), 2, first, last, "good")
	return s
}

// Without the guard, Raft silently falls back to the older snapshot, or trusts the newer one's
// corrupt metadata (G2).
func TestCorruptSnapshotMetadataIsDetected(t *testing.T) {
	replace := func(from, to string) func(string) string {
		return func(text string) string { return strings.Replace(text, from, to, 1) }
	}
	for name, c := range map[string]struct {
		damage        func(string) string
		raftAccepts   bool // Raft still uses the newer snapshot
		needsChecksum bool // only the checksum detects the corruption
	}{
		"no JSON":                        {damage: replace("{", "[")},
		"empty":                          {damage: func(string) string { return "" }},
		"truncated":                      {damage: func(text string) string { return text[:len(text)/2] }},
		"unknown version":                {damage: replace(`"Version":1`, `"Version":9`)},
		"an earlier term":                {damage: replace(`"Term":2`, `"Term":0`)},
		"a later index":                  {damage: replace(`"Index":20`, `"Index":90`), raftAccepts: true},
		"no members":                     {damage: replace(`"Configuration"`, `"Conbiguration"`), raftAccepts: true},
		"another member":                 {damage: replace(`"ID":"f"`, `"ID":"g"`), raftAccepts: true, needsChecksum: true},
		"a voter changed to a non-voter": {damage: replace(`"Suffrage":0`, `"Suffrage":1`), raftAccepts: true, needsChecksum: true},
	} {
		t.Run(name, func(t *testing.T) {
			dir, newestDir, store := twoSnapshots(t, c.needsChecksum)
			path := filepath.Join(newestDir, snapshotMetadata)
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			changed := c.damage(string(text))
			require.NotEqual(t, string(text), changed)
			require.NoError(t, os.WriteFile(path, []byte(changed), 0o600))

			list, err := store.List()
			require.NoError(t, err, "fault reproduced")
			require.Equal(t, c.raftAccepts, list[0].Index != 10, "fault reproduced")

			compacted := logFrom(t, 21, 25)
			var damaged *CorruptionError
			require.ErrorAs(t, VerifySnapshots(dir, compacted), &damaged)
			require.ErrorAs(t, VerifySnapshots(dir, raft.NewInmemStore()), &damaged)
			require.Equal(t, newestDir, damaged.What)
			require.ErrorAs(t, VerifySnapshots(dir, logFrom(t, 11, 19)), &damaged, "one entry is missing")
			require.DirExists(t, newestDir)

			require.NoError(t, VerifySnapshots(dir, logFrom(t, 11, 20)), "the log has everything")
			require.NoDirExists(t, newestDir)
			list, err = store.List()
			require.NoError(t, err)
			require.Len(t, list, 1)
		})
	}
}

// If an old snapshot has no metadata, a crash interrupted its removal, so the snapshot is deleted.
// If the newest snapshot has no metadata, it is corrupt.
func TestMissingMetadataIsAnErrorOnlyForNewestSnapshot(t *testing.T) {
	dir, newestDir, store := twoSnapshots(t, true)
	require.NoError(t, VerifySnapshots(dir, raft.NewInmemStore()))
	list, err := store.List()
	require.NoError(t, err)
	older := filepath.Join(dir, snapshotsDir, list[1].ID)
	require.NoError(t, os.Remove(filepath.Join(older, snapshotMetadata)))
	require.NoError(t, VerifySnapshots(dir, raft.NewInmemStore()))
	require.NoDirExists(t, older)

	require.NoError(t, os.Remove(filepath.Join(newestDir, snapshotMetadata)))
	var damaged *CorruptionError
	require.ErrorAs(t, VerifySnapshots(dir, raft.NewInmemStore()), &damaged)
}

// Without the guard, a leader would send the older snapshot forever, because its log does not
// continue from that snapshot.
func TestListingSnapshotsFailsWhenNewestOneDisappears(t *testing.T) {
	withAndWithoutGuard(t, func(t *testing.T, guarded bool) {
		_, newestDir, store := twoSnapshots(t, false)
		if guarded {
			guard, err := NewSnapshotGuard(raft.NewInmemStore(), store)
			require.NoError(t, err)
			store = guard.Snapshots()
		}
		require.NoError(t, os.Remove(filepath.Join(newestDir, snapshotMetadata)))
		list, err := store.List()
		if !guarded {
			require.NoError(t, err)
			require.Equal(t, uint64(10), list[0].Index, "fault reproduced")
			return
		}
		var damaged *CorruptionError
		require.ErrorAs(t, err, &damaged)
	})
}

// fullDiskStore simulates Raft's snapshot store on a full disk, where a failed flush leaves the
// snapshot's directory behind.
type fullDiskStore struct{ raft.SnapshotStore }

type fullDiskSink struct{ raft.SnapshotSink }

var errDiskFull = errors.New("no space left on device")

func (c fullDiskStore) Create(v raft.SnapshotVersion, index, term uint64, m raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := c.SnapshotStore.Create(v, index, term, m, at, t)
	if index == 1 {
		return nil, errors.Join(err, errDiskFull)
	}
	return fullDiskSink{sink}, err
}

func (fullDiskSink) Cancel() error { return errDiskFull }

func TestPartialSnapshotIsRemovedWhenDiskIsFull(t *testing.T) {
	dir := t.TempDir()
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, hclog.NewNullLogger())
	require.NoError(t, err)
	checked := NewCheckedSnapshots(fullDiskStore{store}, dir)
	_, addresses := raft.NewInmemTransport("")
	_, err = checked.Create(raft.SnapshotVersionMax, 1, 1, raft.Configuration{}, 1, addresses)
	require.ErrorIs(t, err, errDiskFull)
	require.Empty(t, modes(t, dir))
	s := sink(t, checked, 20, 1)
	require.Len(t, modes(t, dir), 1)
	require.ErrorIs(t, s.Cancel(), errDiskFull)
	require.Empty(t, modes(t, dir))
}

// A large snapshot fails instead of using the disk space that is reserved for the log. A small
// snapshot may use that space.
func TestSnapshotLeavesDiskSpaceForTheLog(t *testing.T) {
	dir := t.TempDir()
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, hclog.NewNullLogger())
	require.NoError(t, err)
	checked := NewCheckedSnapshots(store, dir)
	free := uint64(LogReserveBytes)
	checked.free = func(string) (uint64, error) { return free, nil }
	s := sink(t, checked, 20, 1)
	piece := make([]byte, syncEvery)
	_, err = s.Write(piece)
	require.NoError(t, err)
	free--
	_, err = s.Write(piece)
	require.ErrorContains(t, err, "would fill the disk")
	require.NoError(t, s.Cancel())
	persist(t, checked, 30, 1)
}
