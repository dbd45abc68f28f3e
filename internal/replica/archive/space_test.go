package archive

import (
	"fmt"
	"math/rand/v2"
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
	largeResult = 64 << 10
	forever     = 1 << 30
)

// fileBytes returns the total size of the files below a path. It counts hard links once.
func fileBytes(fs vfs.FS, path string) int64 { return unseenBytes(fs, path, map[string]bool{}) }

func unseenBytes(fs vfs.FS, path string, seen map[string]bool) (total int64) {
	info, err := fs.Stat(path)
	if err != nil { // Pebble deletes files in the background
		return 0
	}
	if file := fmt.Sprint(info.Name(), info.Size(), info.ModTime().UnixNano()); seen[file] {
		return 0
	} else if !info.IsDir() {
		seen[file] = true
		return info.Size()
	}
	names, _ := fs.List(path)
	for _, name := range names {
		total += unseenBytes(fs, fs.PathJoin(path, name), seen)
	}
	return total
}

// finishLarge finishes messages [from, to) of each consumer, with incompressible results.
func (f *fixture) finishLarge(from, to int, consumers ...string) {
	random := rand.NewChaCha8([32]byte{byte(from)})
	for i := from; i < to; i++ {
		var items []fsm.Item
		for _, c := range consumers {
			result := make([]byte, largeResult)
			_, _ = random.Read(result)
			items = append(items, process(c, messageName(i), result))
		}
		f.after(1, items...)
	}
	f.after(1)
}

// expireAfter advances cluster time, and removes everything that has expired by then.
func (f *fixture) expireAfter(ms uint64) {
	f.after(ms)
	f.expireOverdue()
}

// requireCompact checks that the files shrink to the formula in the manual, plus the garbage that
// is too small to reclaim, and that no live record is lost.
func (f *fixture) requireCompact(results int) {
	f.t.Helper()
	live, limit := f.state.Inbox().Extent(), f.compactSize(results)
	for deadline := time.Now().Add(20 * time.Second); fileBytes(f.fs, parent) > limit && time.Now().Before(deadline); {
		f.store.Maintain(live.Len())
		time.Sleep(time.Millisecond)
	}
	require.LessOrEqual(f.t, fileBytes(f.fs, parent), limit)
	require.NoError(f.t, f.store.Scrub(live, noPause))
}

func (f *fixture) compactSize(results int) int64 {
	return (int64(f.state.Inbox().Extent().Len())*160+int64(results)*largeResult)*5/4 + 1<<20
}

func TestDroppedResultsLeaveTheDisk(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	f.after(0, declare("c", forever, 100))
	for round := range 3 {
		f.finishLarge(30*round, 30*(round+1), "c")
		f.archive()
		f.expireAfter(200)
		f.clean()
		f.requireCompact(0)
	}
	require.Equal(t, inbox.DuplicateResultGone, f.status("c", messageName(0)))
}

func TestExpiredRowsLeaveTheDisk(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct{ consumers, messages int }{
		"excised from a shared table": {8, 5},
		"deleted by range tombstones": {fewRanges + 8, 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, newFS(t), fsm.Change{Setting: fsm.InboxRetention, Value: 1000})
			f.after(0, declare("consumer-3", forever, forever))
			var consumers []string
			for i := range x.consumers {
				consumers = append(consumers, fmt.Sprint("consumer-", i))
			}
			f.finishLarge(0, x.messages, consumers...)
			f.archive()
			f.expireAfter(1500)
			f.clean()
			f.requireCompact(x.messages)
			require.Equal(t, inbox.Duplicate, f.status("consumer-3", messageName(0)))
		})
	}
}

// After a crash, a node replays its log and archives the same records again.
func TestRowsArchivedTwiceAreStoredOnce(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	f.finishLarge(0, 40, "c")
	snapshot := f.state.Copy()
	f.archive()
	f.state = snapshot
	require.NoError(t, f.reopen())
	f.archive()
	require.NoError(t, f.reopen())
	f.clean()
	f.requireCompact(40)
}

// Version 0.3.0 overwrote rows without counting the bytes that this hides.
func TestGarbageOfAnOlderVersionLeavesTheDisk(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	f.after(0, declare("c", forever, 100))
	f.finishLarge(0, 40, "c")
	var stripped []*inbox.Record
	for _, r := range f.state.Copy().Archivable() {
		stripped = append(stripped, r.WithoutResult())
	}
	f.archive()
	f.expireAfter(200)
	require.NoError(t, f.store.catalog.write(func(w *writer) error {
		w.serial++
		require.NoError(t, w.writeRows(stripped))
		require.NoError(t, w.writeTable(false, func(t *sstable.Writer) error { return t.Set([]byte{metadataTag}, w.encode()) }))
		return w.ingest()
	}))
	require.NoError(t, f.reopen())
	f.clean()
	f.requireCompact(0)
}

// smallDisk is a file system that rejects writes once its files have reached its size.
type smallDisk struct {
	vfs.FS
	size atomic.Int64
}

func newSmallDisk(t *testing.T) *smallDisk {
	d, inner := &smallDisk{}, newFS(t)
	d.size.Store(1 << 40)
	d.FS = errorfs.Wrap(inner, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && fileBytes(inner, parent) >= d.size.Load() {
			return syscall.ENOSPC
		}
		return nil
	}))
	return d
}

func (d *smallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: uint64(max(0, d.size.Load()-fileBytes(d.FS, parent)))}, nil
}

// The stripped rows and the live results each need more than the free space.
func TestCleanupFreesSpaceOnANearlyFullDisk(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	const batches, small, live = 12, 4000, 7
	disk := newSmallDisk(t)
	f := newFixture(t, disk, fsm.Change{Setting: fsm.RemovalsPerEntry, Value: 100_000})
	f.after(0, declare("c", forever, 100))
	random := rand.NewChaCha8([32]byte{})
	for batch := range batches {
		var items []fsm.Item
		for range small {
			var content [400]byte
			_, _ = random.Read(content[:])
			items = append(items, process("c", fmt.Sprintf("%x", content[:40]), content[40:]))
		}
		f.after(0, items...)
		f.finishLarge(live*batch, live*(batch+1), "d")
		f.archive()
	}
	f.expireAfter(200)
	require.NoError(t, f.store.catalog.list()[0].Compact(t.Context(), []byte{indexTag}, []byte{indexTag + 1}, false))
	require.NoError(t, f.reopen())
	disk.size.Store(fileBytes(disk, parent) + 4<<20)
	// Pebble deletes files in the background, so one cleanup can run out of space and leave the rest.
	limit := f.compactSize(live * batches)
	for deadline := time.Now().Add(time.Minute); fileBytes(disk, parent) > limit && time.Now().Before(deadline); {
		f.clean()
		f.store.Maintain(f.state.Inbox().Extent().Len())
		time.Sleep(10 * time.Millisecond)
	}
	f.requireCompact(live * batches)
}

// Reclaiming is optional, so it must not be the write that stops the node.
func TestReclaimingWaitsForSpaceOnAFullDisk(t *testing.T) {
	t.Parallel()
	disk := newSmallDisk(t)
	f := newFixture(t, disk)
	f.fill(0, 10)
	require.NoError(t, f.store.catalog.write(func(w *writer) error {
		w.hidden = unknownHidden
		return w.commit()
	}))
	require.NoError(t, f.store.catalog.list()[0].Compact(t.Context(), []byte{0}, []byte{rowTag + 1}, false))
	disk.size.Store(0)
	f.clean()
	disk.size.Store(1 << 30)
	f.clean()
	require.Zero(t, f.store.catalog.metadata.Load().hidden)
}

func TestReadersSeeEveryRowWhileSpaceIsReclaimed(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	f := newFixture(t, newFS(t))
	f.fill(0, 10)
	// Only a copy of the state may be read concurrently.
	live, done := f.state.Copy().Inbox().Extent(), make(chan struct{})
	var readers sync.WaitGroup
	defer readers.Wait()
	defer close(done)
	for range 2 {
		readers.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				if err := f.store.Scrub(live, noPause); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for range 100 {
		require.NoError(t, f.store.catalog.write(func(w *writer) error {
			_, err := w.rewrite([]byte{rowTag}, []byte{rowTag + 1}, rowTableBytes)
			return err
		}))
	}
}

func TestReclaimingSurvivesPowerLossAtEveryWrite(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	disk, random := newFS(t), rand.New(rand.NewPCG(1, 2))
	fs, inject := injectable(disk)
	f := newFixture(t, fs)
	f.after(0, declare("c", forever, 100))
	f.finishLarge(0, 20, "c")
	f.finishLarge(0, 2, "d")
	f.archive()
	f.expireAfter(200)
	var mu sync.Mutex
	var cuts []vfs.FS
	inject.Store(new(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpFileWrite {
			cuts = append(cuts, disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50 * random.IntN(3), RNG: random}))
		}
		return nil
	}))
	f.clean()
	require.NoError(t, f.store.Close())
	require.Greater(t, len(cuts), 30)
	for _, f.fs = range cuts {
		require.NoError(t, f.reopen())
		f.clean()
		f.requireCompact(2)
	}
}

func TestStagedTablesAreRemovedBeforeTheArchiveNeedsSpace(t *testing.T) {
	t.Parallel()
	for _, messages := range []int{0, 10} { // a node can also crash during its first write
		disk := newSmallDisk(t)
		f := newFixture(t, disk)
		if messages > 0 {
			f.fill(0, messages)
		}
		require.NoError(t, f.store.Close())
		require.NoError(t, disk.MkdirAll(parent+"/"+stagingDir, 0o700))
		writeFile(t, disk, parent+"/"+stagingDir+"/7", make([]byte, 2<<20))
		disk.size.Store(fileBytes(disk, parent))
		require.NoError(t, f.reopen())
		require.Less(t, fileBytes(disk, parent), int64(1<<20))
	}
}
