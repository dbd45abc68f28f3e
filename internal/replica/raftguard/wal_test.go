package raftguard

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// writeWAL creates a log with the given number of entries, appended in batches of 10, and returns
// its directory.
func writeWAL(t testing.TB, entries int) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "wal")
	w, err := CreateWAL(dir)
	require.NoError(t, err)
	appendTo(t, w, 1, entries)
	require.NoError(t, w.Close())
	return dir
}

func appendTo(t testing.TB, w *WAL, from, to int) {
	t.Helper()
	logs := NewCheckedLog(w, nil)
	for i := from; i <= to; i += 10 {
		var batch []*raft.Log
		for j := i; j < min(i+10, to+1); j++ {
			batch = append(batch, &raft.Log{Index: uint64(j), Term: 3, Data: content(j)})
		}
		require.NoError(t, logs.StoreLogs(batch))
	}
}

// readWAL opens and verifies a log as a node does at startup, and returns its first and last index.
func readWAL(dir string) (first, last uint64, err error) {
	w, err := OpenWAL(dir)
	if err != nil {
		return 0, 0, err
	}
	defer func() { _ = w.Close() }()
	logs := NewCheckedLog(w, nil)
	if _, err := logs.Verify(); err != nil {
		return 0, 0, err
	}
	first, _ = logs.FirstIndex()
	last, _ = logs.LastIndex()
	for i := max(first, 1); i <= last; i++ {
		var l raft.Log
		if err := logs.GetLog(i, &l); err != nil {
			return 0, 0, err
		}
		if string(l.Data) != string(content(int(i))) {
			return 0, 0, fmt.Errorf("entry %d has unexpected content: %q", i, l.Data)
		}
	}
	return first, last, nil
}

// readUsedBytes returns the contents of each file in a log, without the preallocated space at the
// end.
func readUsedBytes(t testing.TB, dir string) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	list, err := os.ReadDir(dir)
	require.NoError(t, err)
	for _, f := range list {
		b, err := os.ReadFile(filepath.Join(dir, f.Name()))
		require.NoError(t, err)
		end := len(b)
		for end > 0 && b[end-1] == 0 {
			end--
		}
		files[f.Name()] = b[:end]
	}
	return files
}

func TestWALDeletesPrefixAndSuffix(t *testing.T) {
	dir := writeWAL(t, 100)
	w, err := OpenWAL(dir)
	require.NoError(t, err)
	logs := NewWatchedLog(NewCheckedLog(w, nil), 1<<40, nil)
	require.NoError(t, logs.DeleteRange(1, 20), "a compaction")
	require.NoError(t, logs.DeleteRange(91, 100), "a conflict")
	for _, deleted := range []uint64{1, 20, 91, 100} {
		require.ErrorIs(t, logs.GetLog(deleted, new(raft.Log)), raft.ErrLogNotFound, "entry %d", deleted)
	}
	require.NoError(t, logs.GetLog(21, new(raft.Log)))
	require.NoError(t, w.Close())
	first, last, err := readWAL(dir)
	require.NoError(t, err)
	require.Equal(t, []uint64{21, 90}, []uint64{first, last})

	w, err = OpenWAL(dir)
	require.NoError(t, err)
	appendTo(t, w, 91, 95)
	require.NoError(t, NewWatchedLog(w, 1<<40, nil).DeleteRange(1, 95), "all")
	require.NoError(t, w.Close())
	first, last, err = readWAL(dir)
	require.NoError(t, err)
	require.Equal(t, []uint64{0, 0}, []uint64{first, last})

	w, err = OpenWAL(dir)
	require.NoError(t, err)
	appendTo(t, w, 501, 510) // leaves a gap, as happens after a snapshot is installed
	require.NoError(t, w.Close())
	first, last, err = readWAL(dir)
	require.NoError(t, err)
	require.Equal(t, []uint64{501, 510}, []uint64{first, last})
}

// hookedFiles creates segments that call the hook *before once, just before the next entry is read.
type hookedFiles struct {
	types.SegmentFiler
	before *func()
}

func (h hookedFiles) Create(info types.SegmentInfo) (types.SegmentWriter, error) {
	w, err := h.SegmentFiler.Create(info)
	return hookedFile{w, h.before}, err
}

type hookedFile struct {
	types.SegmentWriter
	before *func()
}

func (h hookedFile) GetLog(index uint64) (*types.PooledBuffer, error) {
	f := *h.before
	*h.before = func() {}
	f()
	return h.SegmentWriter.GetLog(index)
}

// A leader reads entries for a lagging follower while it compacts its log.
func TestWALReadDuringCompactionReturnsNotFound(t *testing.T) {
	dir, before := t.TempDir(), func() {}
	require.NoError(t, segments{dir}.CommitState(types.PersistentState{}))
	files := hookedFiles{segment.NewFiler(dir, walfs.New()), &before}
	w, err := wal.Open(dir, wal.WithMetaStore(segments{dir}), wal.WithSegmentFiler(files), wal.WithSegmentSize(4096))
	require.NoError(t, err)
	store := func(from, to uint64) {
		for i := from; i <= to; i++ {
			require.NoError(t, w.StoreLog(&raft.Log{Index: i, Data: make([]byte, 1000)}))
		}
	}
	store(1, 10)
	before = func() {
		store(11, 20)
		require.NoError(t, w.DeleteRange(1, 10))
	}
	require.ErrorIs(t, (&WAL{WAL: w}).GetLog(1, new(raft.Log)), raft.ErrLogNotFound)
	require.NoError(t, w.Close())
}

func TestWALRejectsGaps(t *testing.T) {
	w, err := OpenWAL(writeWAL(t, 10))
	require.NoError(t, err)
	require.Error(t, w.StoreLog(&raft.Log{Index: 12}))
	require.NoError(t, w.StoreLogs(nil))
	require.NoError(t, w.Close())
}

// A power failure may lose anything written after the last fsync, including the end mark. An
// outdated end mark must not be treated as corruption.
func TestWALToleratesStaleEndMark(t *testing.T) {
	dir := writeWAL(t, 100)
	require.NoError(t, createEndMark(dir))
	_, last, err := readWAL(dir)
	require.NoError(t, err)
	require.Equal(t, uint64(100), last)
}

// Each flipped bit must either leave the entries unchanged or be reported as corruption.
func TestG6WALBitFlipsAreDetected(t *testing.T) {
	slow.Sequential(t)
	t.Parallel()
	dir := writeWAL(t, 300)
	random := rand.New(rand.NewPCG(1, 2))
	detected := map[string]int{}
	const flips = 300
	for name, whole := range readUsedBytes(t, dir) {
		for range flips {
			f, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR, 0)
			require.NoError(t, err)
			at, bit := random.IntN(len(whole)), random.IntN(8)
			_, err = f.WriteAt([]byte{whole[at] ^ 1<<bit}, int64(at))
			require.NoError(t, err)
			first, last, err := readWAL(dir)
			if err != nil {
				detected[name]++
				require.ErrorAs(t, err, new(*CorruptionError), "%s, byte %d bit %d: %v", name, at, bit, err)
			} else {
				require.Equal(t, []uint64{1, 300}, []uint64{first, last}, "%s, byte %d bit %d", name, at, bit)
			}
			_, err = f.WriteAt(whole, 0)
			require.NoError(t, err)
			require.NoError(t, f.Close())
		}
	}
	t.Logf("flips detected out of %d per file: %v", flips, detected)
	require.Len(t, detected, 3)
	require.Equal(t, flips, detected[segmentsFile])
	require.Equal(t, flips, detected[endFile])
}

func TestG2MissingOrTruncatedWALFilesAreDetected(t *testing.T) {
	for name := range readUsedBytes(t, writeWAL(t, 10)) {
		for what, damage := range map[string]func(path string) error{
			"missing":   os.Remove,
			"empty":     func(path string) error { return os.Truncate(path, 0) },
			"cut short": func(path string) error { return os.Truncate(path, 15) },
		} {
			dir := writeWAL(t, 300)
			require.NoError(t, damage(filepath.Join(dir, name)))
			_, _, err := readWAL(dir)
			require.ErrorAs(t, err, new(*CorruptionError), "%s %s", name, what)
		}
	}
	_, err := OpenWAL(filepath.Join(t.TempDir(), "nothing"))
	require.ErrorAs(t, err, new(*CorruptionError))
}
