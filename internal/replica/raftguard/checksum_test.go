package raftguard

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"
)

// writeBoltFile creates a bbolt store with a log, a term and a vote, and returns its path.
func writeBoltFile(t testing.TB, entries int) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "raft.db")
	bolt, err := OpenBolt(path)
	require.NoError(t, err)
	logs, votes := NewCheckedLog(bolt, nil), NewVoteStore(NewCheckedStable(bolt))
	for i := 0; i < entries; i += 10 {
		var batch []*raft.Log
		for j := i + 1; j <= i+10; j++ {
			batch = append(batch, &raft.Log{Index: uint64(j), Term: 3, Data: content(j)})
		}
		require.NoError(t, logs.StoreLogs(batch))
	}
	require.NoError(t, votes.SetUint64([]byte(keyTerm), 5))
	require.NoError(t, votes.SetUint64(voteTerm, 4))
	require.NoError(t, votes.Set(voteCandidate, []byte("a")))
	require.NoError(t, bolt.Close())
	return path
}

// readUsedPages returns the contents of a bbolt file without the preallocated space at the end.
func readUsedPages(t testing.TB, path string) (b []byte) {
	t.Helper()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true})
	require.NoError(t, err)
	var size int64
	require.NoError(t, db.View(func(tx *bbolt.Tx) error { size = tx.Size(); return nil }))
	require.NoError(t, db.Close())
	b, err = os.ReadFile(path)
	require.NoError(t, err)
	return b[:size]
}

func content(index int) []byte { return fmt.Appendf(nil, "content of entry %d", index) }

// readBoltFile opens and verifies a store as a node does at startup, and returns a summary of its
// contents.
func readBoltFile(path string) (term, voted uint64, entries int, err error) {
	if err := VerifyBolt(path); err != nil {
		return 0, 0, 0, err
	}
	bolt, err := OpenBolt(path)
	if err != nil {
		return 0, 0, 0, err
	}
	defer func() { _ = bolt.Close() }()
	logs, stable := NewCheckedLog(bolt, nil), NewCheckedStable(bolt)
	last, err := logs.Verify()
	if err == nil {
		err = stable.Verify(last)
	}
	if err != nil {
		return 0, 0, 0, err
	}
	for i := 1; ; i++ {
		var l raft.Log
		if err := logs.GetLog(uint64(i), &l); err == raft.ErrLogNotFound {
			break
		} else if err != nil {
			return 0, 0, 0, err
		}
		if string(l.Data) != string(content(i)) || l.Extensions != nil {
			return 0, 0, 0, fmt.Errorf("entry %d has unexpected content: %q", i, l.Data)
		}
		entries++
	}
	term, err = stable.GetUint64([]byte(keyTerm))
	if err != nil {
		return 0, 0, 0, err
	}
	voted, err = NewVoteStore(stable).GetUint64(voteTerm)
	return term, voted, entries, err
}

func TestCheckedStoresRoundTrip(t *testing.T) {
	term, voted, entries, err := readBoltFile(writeBoltFile(t, 50))
	require.NoError(t, err)
	require.Equal(t, []uint64{5, 4, 50}, []uint64{term, voted, uint64(entries)})
	s := NewCheckedStable(raft.NewInmemStore())
	_, err = s.GetUint64([]byte(keyTerm))
	require.NoError(t, ignoreNotFound(err))
}

func TestReadingIntoAUsedEntryLeavesTheCacheIntact(t *testing.T) {
	store, err := OpenBolt(filepath.Join(t.TempDir(), "raft.db"))
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close()) }()
	disk := NewCheckedLog(store, nil)
	cache, err := raft.NewLogCache(8, disk)
	require.NoError(t, err)
	require.NoError(t, disk.StoreLog(&raft.Log{Index: 1, Term: 1, Data: content(1)}))
	require.NoError(t, cache.StoreLog(&raft.Log{Index: 2, Term: 1, Data: content(2)}))

	var entry raft.Log
	for _, index := range []int{2, 1, 2} {
		require.NoError(t, cache.GetLog(uint64(index), &entry))
		require.Equal(t, string(content(index)), string(entry.Data))
	}
}

// ignoreNotFound returns nil if err reports a missing key.
func ignoreNotFound(err error) error {
	if err != nil && err.Error() == "not found" {
		return nil
	}
	return err
}

// The test flips random bits throughout the file. Each flip must either be harmless, because it hit
// an unused page, or be reported as corruption. The store must never panic or return wrong data.
func TestG6BoltBitFlipsAreDetected(t *testing.T) {
	slow.Sequential(t)
	t.Parallel()
	whole := readUsedPages(t, writeBoltFile(t, 300))
	dir := t.TempDir()
	random := rand.New(rand.NewPCG(1, 2))
	detected := 0
	for i := range 1000 {
		path := filepath.Join(dir, fmt.Sprint(i)) // bbolt keeps a file locked after a panic
		b := append([]byte(nil), whole...)
		at, bit := random.IntN(len(b)), random.IntN(8)
		b[at] ^= 1 << bit
		require.NoError(t, os.WriteFile(path, b, 0o600))
		term, voted, entries, err := readBoltFile(path)
		require.NoError(t, os.Remove(path))
		if err != nil {
			detected++
			require.ErrorAs(t, err, new(*CorruptionError), "byte %d bit %d: %v", at, bit, err)
			continue
		}
		require.Equal(t, []uint64{5, 4, 300}, []uint64{term, voted, uint64(entries)}, "byte %d bit %d", at, bit)
	}
	t.Logf("%d of 1000 flips were detected", detected)
	require.Greater(t, detected, 100)
}

func TestG2TruncatedAndZeroedFilesAreDetected(t *testing.T) {
	whole := readUsedPages(t, writeBoltFile(t, 300))
	dir := t.TempDir()
	damage := map[string]func([]byte) []byte{
		"empty":        func([]byte) []byte { return nil },
		"header":       func(b []byte) []byte { return b[:100] },
		"both metas":   func(b []byte) []byte { clear(b[:8192]); return b },
		"cut in half":  func(b []byte) []byte { return b[:len(b)/2] },
		"four pages":   func(b []byte) []byte { return b[:4*4096] },
		"another file": func(b []byte) []byte { return []byte("something else entirely") },
	}
	for page := 2; page < len(whole)/4096; page++ {
		damage[fmt.Sprint("page ", page)] = func(b []byte) []byte { clear(b[page*4096 : (page+1)*4096]); return b }
	}
	detected := 0
	for name, f := range damage {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, f(append([]byte(nil), whole...)), 0o600))
		term, voted, entries, err := readBoltFile(path)
		if err != nil {
			detected++
			require.ErrorAs(t, err, new(*CorruptionError), name)
			continue
		}
		require.Equal(t, []uint64{5, 4, 300}, []uint64{term, voted, uint64(entries)}, name)
	}
	require.Greater(t, detected, 8)
	require.ErrorContains(t, VerifyBolt(filepath.Join(dir, "nothing")), "missing")
}

// An entry that becomes corrupt while the node runs must stop the node before Raft panics.
func TestCorruptEntryStopsNodeBeforeRaftPanics(t *testing.T) {
	disk := raft.NewInmemStore()
	fatal := make(chan error, 1)
	logs := NewCheckedLog(disk, func(err error) { fatal <- err })
	require.NoError(t, logs.StoreLog(&raft.Log{Index: 1, Term: 1, Data: []byte("content")}))
	var l raft.Log
	require.NoError(t, logs.GetLog(1, &l))
	require.Equal(t, "content", string(l.Data))
	require.NoError(t, disk.GetLog(1, &l))
	l.Data = []byte("c0ntent")
	require.NoError(t, disk.StoreLog(&l))
	go func() { _ = logs.GetLog(1, new(raft.Log)) }()
	require.ErrorAs(t, <-fatal, new(*CorruptionError))
}

// Without checksums, the store returns a corrupt entry and no error.
func TestFlippedBitIsDetectedOnlyWithChecksums(t *testing.T) {
	withAndWithoutGuard(t, func(t *testing.T, guarded bool) {
		disk := raft.NewInmemStore()
		var logs raft.LogStore = disk
		if guarded {
			logs = NewCheckedLog(disk, func(error) {})
		}
		require.NoError(t, logs.StoreLog(&raft.Log{Index: 1, Term: 1, Data: []byte("content")}))
		var l raft.Log
		require.NoError(t, disk.GetLog(1, &l))
		l.Data = []byte("c0ntent")
		require.NoError(t, disk.StoreLog(&l))
		var err error
		if guarded {
			_, err = logs.(*CheckedLog).Verify()
		} else {
			err = logs.GetLog(1, &l)
		}
		require.Equal(t, guarded, err != nil)
	})
}

func TestVerificationDetectsLostTerm(t *testing.T) {
	s := NewCheckedStable(raft.NewInmemStore())
	require.ErrorAs(t, s.Verify(3), new(*CorruptionError), "the log has entries of term 3")
	require.NoError(t, s.SetUint64([]byte(keyTerm), 3))
	require.NoError(t, s.Verify(3))
	votes := NewVoteStore(s)
	require.NoError(t, votes.SetUint64(voteTerm, 4))
	require.NoError(t, votes.Set(voteCandidate, []byte("a")))
	require.ErrorAs(t, s.Verify(3), new(*CorruptionError), "a vote of term 4")
}

func TestVerificationDetectsGapInLog(t *testing.T) {
	logs := NewCheckedLog(raft.NewInmemStore(), nil)
	require.NoError(t, logs.StoreLogs([]*raft.Log{{Index: 1, Term: 1}, {Index: 3, Term: 1}}))
	_, err := logs.Verify()
	require.ErrorContains(t, err, "log entry 2 is corrupt: it is missing")
}
