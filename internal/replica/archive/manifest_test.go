package archive

import (
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// After a restart, only the manifest's last record has Pebble's sequence number. Without that number,
// compacted keys stay visible and all others disappear, so the serial alone can look current.
func TestStartupRejectsAManifestThatHidesRows(t *testing.T) {
	t.Parallel()
	truncate := func(b []byte) []byte { return b[:len(b)-1] }
	flip := func(b []byte) []byte { b[len(b)-1] ^= 1; return b }
	for name, x := range map[string]struct {
		capacity uint64
		damage   func([]byte) []byte
	}{
		"generation 0":      {0, truncate},
		"open generation":   {100, truncate},
		"closed generation": {10, truncate},
		"flipped bit":       {100, flip},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, newFS(t))
			if x.capacity > 0 {
				f.divide(x.capacity)
			}
			f.fill(0, 5)
			f.fill(5, 10)
			g := f.store.catalog.list()[0]
			require.NoError(t, g.Compact(t.Context(), []byte{metadataTag}, []byte{hiddenTag}, false))
			for range 2 { // The second start has nothing left to compact.
				require.NoError(t, f.reopen())
				require.True(t, f.requireNeverNew(10))
			}
			require.NoError(t, f.store.Close())

			names, err := f.fs.List(g.dir)
			require.NoError(t, err)
			for _, name := range names {
				if path := f.fs.PathJoin(g.dir, name); strings.HasPrefix(name, "MANIFEST-") {
					writeFile(t, f.fs, path, x.damage(readFile(t, f.fs, path)))
				}
			}
			require.ErrorIs(t, f.reopen(), inbox.ErrArchiveCorrupt)
		})
	}
}

// misreadingFS lets a function change the result of each read of a table.
type misreadingFS struct {
	vfs.FS
	misread func([]byte) error
}

func (fs *misreadingFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, options...)
	if err != nil || !isTable(name) {
		return f, err
	}
	return misreadingFile{f, fs.misread}, nil
}

type misreadingFile struct {
	vfs.File
	misread func([]byte) error
}

func (f misreadingFile) ReadAt(b []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(b, offset)
	if err != nil {
		return n, err
	}
	return n, f.misread(b)
}

// The test fails each read in turn while Pebble removes an empty range from the middle of a table.
func TestFailedReadDuringAnExcisionDeletesNoRows(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func([]byte) error{
		"I/O error":   func([]byte) error { return syscall.EIO },
		"flipped bit": func(b []byte) error { b[len(b)-1] ^= 1; return nil },
	} {
		t.Run(name, func(t *testing.T) {
			failing := int64(1)
			for exciseWithFault(t, failing, fault) != nil {
				failing++
				require.Less(t, failing, int64(100))
			}
			require.Greater(t, failing, int64(1))
		})
	}
}

// exciseWithFault checks the archive after a restart, and returns the error of the excision.
func exciseWithFault(t *testing.T, failing int64, fault func([]byte) error) error {
	var remaining atomic.Int64
	disk := newFS(t)
	f := newFixture(t, &misreadingFS{disk, func(b []byte) error {
		if remaining.Add(-1) == 0 {
			return fault(b)
		}
		return nil
	}})
	f.finish(0, 5)
	f.after(10)
	gap, queue := f.state.Time(), inbox.Queue{ConsumerKey: keyOf("c", "").ConsumerKey, State: inbox.Completed}
	f.after(10)
	f.fill(5, 10)
	require.NoError(t, f.reopen()) // empties the cache

	g, ended := f.store.catalog.list()[0], make(chan struct{})
	require.Eventually(t, func() bool { // The fault must not hit this background work.
		m := g.Metrics().Table
		return m.InitialStatsCollectionComplete && m.PendingStatsCollectionCount == 0
	}, time.Minute, time.Millisecond)
	remaining.Store(failing)
	err := f.store.catalog.change(func() error {
		defer close(ended)
		return g.replace(pebble.KeyRange{Start: rowsAt(queue, gap), End: rowsAt(queue, gap+1)}, nil)
	})
	select {
	case <-ended:
	case <-time.After(200 * time.Millisecond): // A failed node runs for a moment before it exits.
	}
	remaining.Store(0)

	f.fs = disk.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, f.reopen())
	require.True(t, f.requireNeverNew(10), "read %d", failing)
	return err
}

// Pebble's metrics wait for the manifest, which is never released after a failed read.
func TestFailureEndsMaintenanceThatWaitsForTheManifest(t *testing.T) {
	t.Parallel()
	fs, inject := injectable(newFS(t))
	f, writing := newFixture(t, fs), make(chan struct{})
	f.fill(0, 5)
	inject.Store(new(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, "MANIFEST-") {
			close(writing)
			select {}
		}
		return nil
	}))
	g := f.store.catalog.list()[0]
	var work sync.WaitGroup
	work.Go(func() { assert.ErrorIs(t, f.store.Add(testCluster, nil, 1), syscall.EIO) })
	<-writing
	work.Go(func() { assert.ErrorIs(t, f.store.compactor.reclaim(t.Context(), g), syscall.EIO) })
	work.Go(func() { f.store.Maintain(5) })
	require.Eventually(t, func() bool { return g.holders.Load() > 1 }, time.Minute, time.Millisecond)
	_ = f.store.health.fail(syscall.EIO)
	work.Wait()
}
