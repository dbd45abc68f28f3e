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

// TestPrepareSnapshotDir: bare raft leaves the folders of unfinished snapshots where they are, readable by everybody.
func TestPrepareSnapshotDir(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, PrepareSnapshotDir(dir), "a new folder")
	require.NoError(t, os.Chmod(filepath.Join(dir, "snapshots"), 0o755))
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, hclog.NewNullLogger())
	require.NoError(t, err)
	persist(t, store, 10, 1)
	_ = sink(t, store, 20, 1) // the process dies here
	require.Equal(t, []fs.FileMode{0o755, 0o755}, modes(t, dir), "the fault shows")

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

// modes returns the permissions of the folders of snapshots.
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

// newest is the place of the second of the snapshots that twoSnapshots makes.
var newest = position{20, 2}

// twoSnapshots makes a store with an older and a newer snapshot, and returns the folder of the newer one.
func twoSnapshots(t *testing.T, summed bool) (dir, folder string, store raft.SnapshotStore) {
	t.Helper()
	dir = t.TempDir()
	require.NoError(t, PrepareSnapshotDir(dir))
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, hclog.NewNullLogger())
	require.NoError(t, err)
	if summed {
		store = NewCheckedSnapshots(store, dir)
	}
	persist(t, store, 10, 1)
	persist(t, store, newest.index, newest.term)
	list, err := store.List()
	require.NoError(t, err)
	return dir, filepath.Join(dir, snapshotsFolder, list[0].ID), store
}

// logFrom is a log with the entries first..last.
func logFrom(t *testing.T, first, last uint64) raft.LogStore {
	t.Helper()
	s := raft.NewInmemStore()
	fill(t, s, voters("l", "f"), 2, first, last, "good")
	return s
}

// TestDamagedDescription: raft takes the older snapshot and says nothing, or believes what the newer one says of itself (G2).
func TestDamagedDescription(t *testing.T) {
	replace := func(from, to string) func(string) string {
		return func(text string) string { return strings.Replace(text, from, to, 1) }
	}
	for name, c := range map[string]struct {
		damage func(string) string
		passes bool // raft takes the newer snapshot all the same
		summed bool // only the checksum tells
	}{
		"no JSON":            {damage: replace("{", "[")},
		"empty":              {damage: func(string) string { return "" }},
		"cut off":            {damage: func(text string) string { return text[:len(text)/2] }},
		"unknown version":    {damage: replace(`"Version":1`, `"Version":9`)},
		"an earlier term":    {damage: replace(`"Term":2`, `"Term":0`)},
		"a later index":      {damage: replace(`"Index":20`, `"Index":90`), passes: true},
		"no members":         {damage: replace(`"Configuration"`, `"Conbiguration"`), passes: true},
		"another member":     {damage: replace(`"ID":"f"`, `"ID":"g"`), passes: true, summed: true},
		"a voter that isn't": {damage: replace(`"Suffrage":0`, `"Suffrage":1`), passes: true, summed: true},
	} {
		t.Run(name, func(t *testing.T) {
			dir, folder, store := twoSnapshots(t, c.summed)
			path := filepath.Join(folder, snapshotDescription)
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			changed := c.damage(string(text))
			require.NotEqual(t, string(text), changed)
			require.NoError(t, os.WriteFile(path, []byte(changed), 0o600))

			list, err := store.List()
			require.NoError(t, err, "the fault shows")
			require.Equal(t, c.passes, list[0].Index != 10, "the fault shows")

			compacted := logFrom(t, 21, 25)
			var damaged *DamagedError
			require.ErrorAs(t, VerifySnapshots(dir, compacted), &damaged)
			require.ErrorAs(t, VerifySnapshots(dir, raft.NewInmemStore()), &damaged)
			require.Equal(t, folder, damaged.What)
			require.ErrorAs(t, VerifySnapshots(dir, logFrom(t, 11, 19)), &damaged, "one entry is missing")
			require.DirExists(t, folder)

			require.NoError(t, VerifySnapshots(dir, logFrom(t, 11, 20)), "the log has everything")
			require.NoDirExists(t, folder)
			list, err = store.List()
			require.NoError(t, err)
			require.Len(t, list, 1)
		})
	}
}

// TestMissingDescription: raft was removing an old snapshot when the process ended, or the newest one has lost it.
func TestMissingDescription(t *testing.T) {
	dir, folder, store := twoSnapshots(t, true)
	require.NoError(t, VerifySnapshots(dir, raft.NewInmemStore()))
	list, err := store.List()
	require.NoError(t, err)
	older := filepath.Join(dir, snapshotsFolder, list[1].ID)
	require.NoError(t, os.Remove(filepath.Join(older, snapshotDescription)))
	require.NoError(t, VerifySnapshots(dir, raft.NewInmemStore()))
	require.NoDirExists(t, older)

	require.NoError(t, os.Remove(filepath.Join(folder, snapshotDescription)))
	var damaged *DamagedError
	require.ErrorAs(t, VerifySnapshots(dir, raft.NewInmemStore()), &damaged)
}

// TestSnapshotLostWhileRunning: a leader would send the older snapshot for ever, since its log doesn't follow it.
func TestSnapshotLostWhileRunning(t *testing.T) {
	halves(t, func(t *testing.T, guarded bool) {
		_, folder, store := twoSnapshots(t, true)
		if guarded {
			guard, err := NewSnapshotGuard(raft.NewInmemStore(), store)
			require.NoError(t, err)
			store = guard.Snapshots()
		}
		require.NoError(t, os.Remove(filepath.Join(folder, snapshotDescription)))
		list, err := store.List()
		if !guarded {
			require.NoError(t, err)
			require.Equal(t, uint64(10), list[0].Index, "the fault shows")
			return
		}
		var damaged *DamagedError
		require.ErrorAs(t, err, &damaged)
	})
}

// crammed is a store on a full disk: raft's own leaves the folder of a snapshot where it is, when its buffer can't be written.
type crammed struct{ raft.SnapshotStore }

type crammedSink struct{ raft.SnapshotSink }

var errCrammed = errors.New("no space left on device")

func (c crammed) Create(v raft.SnapshotVersion, index, term uint64, m raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := c.SnapshotStore.Create(v, index, term, m, at, t)
	if index == 1 {
		return nil, errors.Join(err, errCrammed)
	}
	return crammedSink{sink}, err
}

func (crammedSink) Cancel() error { return errCrammed }

func TestNothingStaysOfASnapshotThatDoesntFit(t *testing.T) {
	dir := t.TempDir()
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, hclog.NewNullLogger())
	require.NoError(t, err)
	checked := NewCheckedSnapshots(crammed{store}, dir)
	_, addresses := raft.NewInmemTransport("")
	_, err = checked.Create(raft.SnapshotVersionMax, 1, 1, raft.Configuration{}, 1, addresses)
	require.ErrorIs(t, err, errCrammed)
	require.Empty(t, modes(t, dir))
	s := sink(t, checked, 20, 1)
	require.Len(t, modes(t, dir), 1)
	require.ErrorIs(t, s.Cancel(), errCrammed)
	require.Empty(t, modes(t, dir))
}

// What would take the room of the log is given up, but a small one may take the last bytes.
func TestSnapshotLeavesRoomForTheLog(t *testing.T) {
	dir := t.TempDir()
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, hclog.NewNullLogger())
	require.NoError(t, err)
	checked := NewCheckedSnapshots(store, dir)
	free := uint64(spareSpace)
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
