package archive

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const (
	databasePath = parent + "/" + databaseDir
	serialPath   = parent + "/" + serialFile
)

func readFile(t *testing.T, fs vfs.FS, name string) []byte {
	f, err := fs.Open(name)
	require.NoError(t, err)
	b, err := io.ReadAll(f)
	require.NoError(t, errors.Join(err, f.Close()))
	return b
}

func writeFile(t *testing.T, fs vfs.FS, name string, content []byte) {
	f, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	_, err = f.Write(slices.Clone(content))
	require.NoError(t, errors.Join(err, f.Close()))
}

func copyOf(t *testing.T, from vfs.FS) vfs.FS {
	to := vfs.NewMem()
	replace(t, to, from, parent)
	return to
}

func replace(t *testing.T, to, from vfs.FS, path string) {
	require.NoError(t, to.RemoveAll(path))
	_, err := vfs.Clone(from, to, path, path)
	require.NoError(t, err)
}

func filesIn(t *testing.T, fs vfs.FS, part string) (paths []string) {
	names, err := fs.List(databasePath)
	require.NoError(t, err)
	slices.Sort(names)
	for _, name := range names {
		if strings.Contains(name, part) {
			paths = append(paths, databasePath+"/"+name)
		}
	}
	require.NotEmpty(t, paths)
	return paths
}

// closedArchive returns a fixture whose archive is closed and holds 200 messages. It also returns
// an older copy of the archive's files, with only 100 messages.
func closedArchive(t *testing.T) (f *fixture, older vfs.FS) {
	f = newFixture(t, newFS(t))
	f.fill(0, 100)
	require.NoError(t, f.store.Close())
	older = copyOf(t, f.fs)
	require.NoError(t, f.reopen())
	f.fill(100, 200)
	require.NoError(t, f.store.Close())
	return f, older
}

func TestStartupRejectsAnIncompleteArchive(t *testing.T) {
	t.Parallel()
	remove := func(t *testing.T, fs vfs.FS, paths ...string) {
		for _, path := range paths {
			require.NoError(t, fs.RemoveAll(path))
		}
	}
	for name, damage := range map[string]func(t *testing.T, fs, older vfs.FS){
		"missing":                 func(t *testing.T, fs, _ vfs.FS) { remove(t, fs, databasePath, serialPath) },
		"missing directory":       func(t *testing.T, fs, _ vfs.FS) { remove(t, fs, databasePath) },
		"missing serial":          func(t *testing.T, fs, _ vfs.FS) { remove(t, fs, serialPath) },
		"missing tables":          func(t *testing.T, fs, _ vfs.FS) { remove(t, fs, filesIn(t, fs, ".sst")...) },
		"missing manifest marker": func(t *testing.T, fs, _ vfs.FS) { remove(t, fs, filesIn(t, fs, "marker.manifest")...) },
		"empty serial":            func(t *testing.T, fs, _ vfs.FS) { writeFile(t, fs, serialPath, nil) },
		"outdated directory":      func(t *testing.T, fs, older vfs.FS) { replace(t, fs, older, databasePath) },
		"outdated with serial":    func(t *testing.T, fs, older vfs.FS) { replace(t, fs, older, parent) },
	} {
		t.Run(name, func(t *testing.T) {
			f, older := closedArchive(t)
			damage(t, f.fs, older)
			require.ErrorIs(t, f.reopen(), inbox.ErrArchiveCorrupt)
		})
	}
}

func TestStartupRejectsTheArchiveOfAnotherNodeOrALaterSnapshot(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	f.after(0, declare("c", 100, 100))
	f.fill(0, 10)
	before := stateOf(f.state.Copy())
	f.after(200)
	require.NoError(t, f.store.Clean(context.Background(), stateOf(f.state)))
	require.NoError(t, f.reopen())
	require.ErrorContains(t, f.store.Check(before), "is newer than the snapshot")
	require.ErrorContains(t, f.store.Check(State{Cluster: [16]byte{9}, Extent: inbox.NewExtent()}), "belongs to cluster 01")
	require.NoError(t, f.store.Close())
	_, err := Open(parent, Options{FS: f.fs, Owner: [16]byte{9}})
	require.ErrorIs(t, err, inbox.ErrArchiveCorrupt)
	require.ErrorContains(t, err, "belongs to another data directory")
}

// requireNeverNew redelivers the first n messages and fails the test if any is treated as new. It
// returns false if the archive reports corruption.
func (f *fixture) requireNeverNew(n int) (intact bool) {
	for i := range n {
		a, err := f.redeliver("c", messageName(i))
		if err != nil {
			require.ErrorIs(f.t, err, inbox.ErrArchiveCorrupt)
			return false
		}
		require.Equal(f.t, inbox.Duplicate, a.Status, "message %d", i)
		require.Equal(f.t, messageName(i), string(a.Result))
	}
	return true
}

func TestCorruptFilesNeverMakeAMessageLookNew(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	f, _ := closedArchive(t)
	healthy, random, noticed := f.fs, rand.New(rand.NewPCG(1, 2)), 0
	for _, path := range append(filesIn(t, healthy, ""), serialPath) {
		content := readFile(t, healthy, path)
		for try := 0; try < 8 && len(content) > 0; try++ {
			changed := slices.Clone(content)
			switch try {
			case 0:
				changed[len(changed)-1] ^= 1
			case 1:
				changed = changed[:random.IntN(len(changed))]
			default:
				changed[random.IntN(len(changed))] ^= 1 << random.IntN(8)
			}
			f.fs = copyOf(t, healthy)
			writeFile(t, f.fs, path, changed)
			if err := f.reopen(); err != nil {
				require.ErrorIs(t, err, inbox.ErrArchiveCorrupt, path)
				noticed++
			} else if !f.requireNeverNew(200) {
				noticed++
			}
		}
	}
	require.Greater(t, noticed, 20)
}

// injectable wraps a file system for fault injection. While the returned pointer holds a function,
// every operation first calls that function and fails if it returns an error.
func injectable(inner vfs.FS) (vfs.FS, *atomic.Pointer[func(errorfs.Op) error]) {
	var inject atomic.Pointer[func(errorfs.Op) error]
	return errorfs.Wrap(inner, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if f := inject.Load(); f != nil {
			return (*f)(op)
		}
		return nil
	})), &inject
}

func TestReadErrorIsNotTreatedAsMissingRecord(t *testing.T) {
	t.Parallel()
	fs, inject := injectable(newFS(t))
	f := newFixture(t, fs)
	f.fill(0, 100)
	require.NoError(t, f.reopen())
	inject.Store(new(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileReadAt {
			return syscall.EIO
		}
		return nil
	}))
	for range 2 { // the store stays unusable, even if the disk recovers
		_, err := f.redeliver("c", messageName(7))
		require.ErrorAs(t, err, new(*inbox.ArchiveError))
		require.ErrorIs(t, err, syscall.EIO)
		require.NotErrorIs(t, err, inbox.ErrArchiveCorrupt)
		inject.Store(nil)
	}
	require.ErrorIs(t, f.state.WriteSnapshot(io.Discard), syscall.EIO)
}

func TestStalledDiskMarksStoreAsFailed(t *testing.T) {
	t.Parallel()
	fs, inject := injectable(newFS(t))
	failed, resume := make(chan error, 1), make(chan struct{})
	defer close(resume)
	store, err := openStore(parent, Options{FS: fs, StallTimeout: 50 * time.Millisecond, Failed: func(err error) { failed <- err }})
	require.NoError(t, err)
	inject.Store(new(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSync {
			<-resume
			select {} // block forever, because a real node never closes a failed store
		}
		return nil
	}))
	require.ErrorContains(t, store.Add(testCluster, nil, 1), "disk stall")
	require.NotErrorIs(t, <-failed, inbox.ErrArchiveCorrupt)
}

// The test injects ENOSPC at each write in turn. The batch must stay in memory and be archived
// after a restart.
func TestFullDiskLosesNothing(t *testing.T) {
	t.Parallel()
	for allowed := int64(0); ; allowed++ {
		disk := newFS(t)
		fs, inject := injectable(disk)
		f := newFixture(t, fs)
		f.fill(0, 5)
		f.after(1, process("c", messageName(5), []byte(messageName(5))))
		f.after(1)
		var writes atomic.Int64
		inject.Store(new(func(op errorfs.Op) error {
			if (op.Kind == errorfs.OpFileWrite || op.Kind == errorfs.OpCreate) && writes.Add(1) > allowed {
				return syscall.ENOSPC
			}
			return nil
		}))
		batch := f.state.Copy().Archivable()
		err := f.store.Add(testCluster, batch, inbox.BoundAfter(batch))
		if err == nil {
			require.Greater(t, allowed, int64(5))
			inject.Store(nil)
			return
		}
		require.NotErrorIs(t, err, inbox.ErrArchiveCorrupt)
		f.fs = disk.CrashClone(vfs.CrashCloneCfg{})
		require.NoError(t, f.reopen())
		f.archive()
		require.True(t, f.requireNeverNew(6))
	}
}

func TestArchiveSurvivesPowerLossAtEveryWrite(t *testing.T) {
	t.Parallel()
	type cut struct {
		disk  vfs.FS
		state *fsm.State // the newest state that a snapshot could hold
	}
	var mu sync.Mutex
	var cuts []cut
	disk, random := newFS(t), rand.New(rand.NewPCG(1, 2))
	fs, inject := injectable(disk)
	f := newFixture(t, fs)
	f.after(0, declare("c", 100, 50))
	during := func(step func()) {
		state := f.state.Copy()
		inject.Store(new(func(op errorfs.Op) error {
			mu.Lock()
			defer mu.Unlock()
			if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
				cuts = append(cuts, cut{disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50 * random.IntN(3), RNG: random}), state})
			}
			return nil
		}))
		step()
		inject.Store(nil)
	}
	during(func() { f.fill(0, 10) })
	f.after(40)
	during(func() { f.fill(10, 20) })
	f.after(70)
	during(func() { require.NoError(t, f.store.Clean(context.Background(), stateOf(f.state))) })
	require.NoError(t, f.store.Close())
	require.Greater(t, len(cuts), 50)
	for _, c := range cuts {
		f.fs, f.state = c.disk, c.state.Copy()
		require.NoError(t, f.reopen())
		require.NoError(t, f.store.Scrub(f.state.Inbox().Extent(), noPause))
	}
}

func TestScrubDetectsCorruptionDespiteValidChecksums(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(w *writer, r *inbox.Record) error{
		"missing index entry": func(w *writer, r *inbox.Record) error {
			var keys keyList
			keys.addIndexKey(r.Queue(), hashOf(r.Message), r.Since)
			return w.writeIndex(&keys, (*sstable.Writer).Delete)
		},
		"missing row": func(w *writer, r *inbox.Record) error {
			return w.writeTable(false, func(t *sstable.Writer) error { return t.Delete(appendRowKey(nil, r.Queue(), r.Place())) })
		},
		"changed row": func(w *writer, r *inbox.Record) error {
			r.Result = []byte("message-999999")
			return w.writeRows([]*inbox.Record{r})
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, newFS(t))
			f.fill(0, 10)
			f.fill(10, 20)
			require.NoError(t, f.store.Scrub(f.state.Inbox().Extent(), noPause))
			r, _ := f.state.Inbox().Get(keyOf("c", messageName(15)))
			require.NoError(t, f.store.catalog.write(func(w *writer) error { return errors.Join(change(w, r), w.commit()) }))
			require.ErrorIs(t, f.store.Scrub(f.state.Inbox().Extent(), noPause), inbox.ErrArchiveCorrupt)
			if name == "missing row" {
				require.False(t, f.requireNeverNew(20))
			}
			if name != "missing index entry" {
				require.ErrorIs(t, f.state.WriteSnapshot(io.Discard), inbox.ErrArchiveCorrupt, "a backup must not hide it")
			}
		})
	}
}

// The test fails each operation of a startup in turn, together with all later ones.
func TestDiskErrorAtStartupIsNotCorruption(t *testing.T) {
	t.Parallel()
	f, _ := closedArchive(t)
	for _, x := range []struct {
		errno syscall.Errno
		fails func(errorfs.OpKind) bool
	}{
		{syscall.ENOSPC, func(k errorfs.OpKind) bool { return k == errorfs.OpFileWrite || k == errorfs.OpCreate }},
		// Pebble panics if it cannot sync its directory.
		{syscall.EIO, func(k errorfs.OpKind) bool { return k != errorfs.OpFileClose && k != errorfs.OpFileSync }},
	} {
		for allowed := int64(0); ; allowed++ {
			fs, inject := injectable(copyOf(t, f.fs))
			var operations atomic.Int64
			inject.Store(new(func(op errorfs.Op) error {
				if x.fails(op.Kind) && operations.Add(1) > allowed {
					return x.errno
				}
				return nil
			}))
			store, err := openStore(parent, Options{FS: fs})
			if err == nil {
				inject.Store(nil)
				require.NoError(t, store.Close())
				require.Greater(t, allowed, int64(3))
				break
			}
			require.NotErrorIs(t, err, inbox.ErrArchiveCorrupt, "operation %d", allowed)
			require.ErrorIs(t, err, ErrFailed)
			require.ErrorIs(t, err, x.errno)
		}
	}
}
