package raftguard

import (
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// disk is a log store whose writes block while the gate field is set, and fail if the err field is
// not nil.
type disk struct {
	raft.LogStore
	gate    atomic.Pointer[chan struct{}]
	latency time.Duration // duration of each write
	err     error
	writes  int
}

func newDisk() *disk { return &disk{LogStore: raft.NewInmemStore()} }

// hang makes writes hang until the test ends or release is called.
func (d *disk) hang(t *testing.T) (release func()) {
	gate := make(chan struct{})
	d.gate.Store(&gate)
	release = func() {
		if d.gate.CompareAndSwap(&gate, nil) {
			close(gate)
		}
	}
	t.Cleanup(release)
	return release
}

func (d *disk) StoreLogs(logs []*raft.Log) error {
	if gate := d.gate.Load(); gate != nil {
		<-*gate
	}
	time.Sleep(d.latency)
	d.writes++
	if d.err != nil {
		return d.err
	}
	return d.LogStore.StoreLogs(logs)
}

func (d *disk) StoreLog(l *raft.Log) error { return d.StoreLogs([]*raft.Log{l}) }

// Reproduces #503 and #614: the leader's disk hangs. Without the guard, Raft keeps sending
// heartbeats and stays the leader, which stalls the cluster. The guard reports the stall while the
// write is still blocked.
func TestDiskStallIsFatal(t *testing.T) {
	withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
		trs := inmem("a", "b")
		b, d := newPeer(t, "b", trs[1]), newDisk()
		n := newNode("a", trs[0])
		n.config = testConfig("a", 100*time.Millisecond)
		n.logs = d
		fatal := make(chan error, 8)
		if guarded {
			n.logs = NewWatchedLog(d, 50*time.Millisecond, func(err error) { fatal <- err })
		}
		n.bootstrap(t, voters("a", "b"))
		r := n.start(t)
		elect(t, r, b, "a", "a")
		t.Cleanup(d.hang(t)) // unblock the disk before the node stops
		f := r.Apply([]byte("x"), 0)
		if guarded {
			select {
			case err := <-fatal:
				var stall *DiskStallError
				require.ErrorAs(t, err, &stall)
				require.Equal(t, 50*time.Millisecond, stall.Limit)
				require.NotNil(t, d.gate.Load(), "it still hangs")
			case <-time.After(testTimeout):
				require.Fail(t, "the stall was not reported")
			}
			return
		}
		require.ErrorIs(t, Await(within(t, 500*time.Millisecond), f), ErrAbandoned)
		require.Equal(t, raft.Leader, r.State(), "fault reproduced: still the leader after 5 lease timeouts")
	})
}

func TestWritesWithinLimitAreNotReportedAsStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		called := make(chan error, 1)
		d := newDisk()
		d.latency = 49 * time.Millisecond
		w := NewWatchedLog(d, 50*time.Millisecond, func(err error) { called <- err })
		for i := range uint64(100) {
			require.NoError(t, w.StoreLog(&raft.Log{Index: i + 1, Data: []byte("abc"), Extensions: []byte("d")}))
		}
		select {
		case err := <-called:
			require.NoError(t, err)
		case <-time.After(150 * time.Millisecond):
		}
		s := w.Stats()
		require.Equal(t, LogStats{Writes: 100, Entries: 100, Bytes: 400, Last: s.Last}, s)
		require.Equal(t, d.latency, s.Last)
		require.Equal(t, s.Last, w.LastWrite())
	})
}

// After a failed fsync, the state of the disk is unknown. Without the guard, Raft would step down
// and write again, and a later success would hide the data loss (G2).
func TestFailedWriteIsFatal(t *testing.T) {
	d := newDisk()
	var reasons []error
	w := NewWatchedLog(d, time.Minute, func(err error) { reasons = append(reasons, err) })
	broken := errors.New("input/output error")
	d.err = broken
	err := w.StoreLogs([]*raft.Log{{Index: 1}})
	var failed *LogStoreError
	require.ErrorAs(t, err, &failed)
	require.ErrorIs(t, err, broken)
	require.Equal(t, []error{err}, reasons, "fatal is called before StoreLogs returns")

	d.err = nil
	require.ErrorIs(t, w.StoreLog(&raft.Log{Index: 1}), broken, "later writes are rejected")
	require.Equal(t, 1, d.writes)
	require.Len(t, reasons, 1)
	require.Zero(t, w.Stats().Entries)
}

// sparse is a log store that allows gaps, like bbolt. It simulates a power failure after a set
// number of deletions.
type sparse struct {
	raft.LogStore
	has         map[uint64]bool
	calls       [][2]uint64
	deletesLeft int // deletions before the power fails; negative means never
	grows       bool
}

func newSparse(first, last uint64, deletesLeft int) *sparse {
	s := &sparse{has: map[uint64]bool{}, deletesLeft: deletesLeft}
	for i := first; i <= last; i++ {
		s.has[i] = true
	}
	return s
}

func (s *sparse) indexes() []uint64 {
	var all []uint64
	for i := range s.has {
		all = append(all, i)
	}
	slices.Sort(all)
	return all
}

func (s *sparse) FirstIndex() (uint64, error) {
	if len(s.has) == 0 {
		return 0, nil
	}
	return slices.Min(slices.Collect(maps.Keys(s.has))), nil
}

func (s *sparse) LastIndex() (uint64, error) {
	if len(s.has) == 0 {
		return 0, nil
	}
	return slices.Max(slices.Collect(maps.Keys(s.has))), nil
}

func (s *sparse) DeleteRange(low, high uint64) error {
	if s.deletesLeft == 0 {
		return errPower
	}
	s.deletesLeft--
	s.calls = append(s.calls, [2]uint64{low, high})
	last, _ := s.LastIndex() // never fails
	for i := low; i <= high; i++ {
		delete(s.has, i)
	}
	if s.grows {
		s.has[last+1] = true
	}
	return nil
}

// A power failure at any point must leave a log without gaps. An interrupted compaction leaves a
// suffix of the log, and an interrupted removal of conflicting entries leaves a prefix. An
// unguarded store deletes everything in one transaction, which blocks appends.
func TestChunkedDeleteRangeLeavesNoGapAfterCrash(t *testing.T) {
	t.Parallel()
	const first, last = 1000, 1000 + 3*deleteChunk + 10
	for name, c := range map[string]struct {
		low, high         uint64
		keepsEnd, nothing bool
	}{
		"compaction":               {low: first, high: last - 5, keepsEnd: true},
		"compaction from 0":        {low: 0, high: last - 5, keepsEnd: true},
		"conflict":                 {low: first + 5, high: last},
		"conflict and beyond":      {low: first + 5, high: last + 1e9},
		"everything":               {low: first, high: last},
		"one entry":                {low: first, high: first, keepsEnd: true},
		"exactly one chunk":        {low: first, high: first + deleteChunk - 1, keepsEnd: true},
		"one chunk plus one entry": {low: first, high: first + deleteChunk, keepsEnd: true},
		"before the log":           {low: 0, high: first - 1, nothing: true},
		"after the log":            {low: last + 1, high: last + 9, nothing: true},
		"reversed range":           {low: first + 9, high: first + 8, nothing: true},
		"the last entry":           {low: last, high: last},
		"all but the first":        {low: first + 1, high: last},
		"all but the last entry":   {low: first, high: last - 1, keepsEnd: true},
	} {
		t.Run(name, func(t *testing.T) {
			for power := range 6 {
				s := newSparse(first, last, power)
				err := NewWatchedLog(s, time.Minute, func(error) {}).DeleteRange(c.low, c.high)
				left := s.indexes()
				if len(left) > 0 {
					require.Len(t, left, int(left[len(left)-1]-left[0]+1), "no hole")
				}
				for _, call := range s.calls {
					require.Less(t, call[1]-call[0], uint64(deleteChunk))
				}
				if c.keepsEnd {
					require.Equal(t, uint64(last), left[len(left)-1])
				}
				if err != nil {
					require.ErrorIs(t, err, errPower)
					continue
				}
				for i := uint64(first); i <= last; i++ {
					if want := i < c.low || i > c.high || c.nothing; s.has[i] != want {
						t.Fatalf("entry %d is kept: %v, want %v", i, s.has[i], want)
					}
				}
			}
		})
	}
}

// A compaction deletes the whole log while new entries are appended between chunks.
func TestFullCompactionWithConcurrentAppendsLeavesNoGap(t *testing.T) {
	const last = 3 * deleteChunk
	s := newSparse(1, last, 1)
	s.grows = true
	require.ErrorIs(t, NewWatchedLog(s, time.Minute, func(error) {}).DeleteRange(1, last), errPower)
	left := s.indexes()
	require.Equal(t, left[len(left)-1]-left[0]+1, uint64(len(left)), "no hole")
}

// After installing a snapshot, Raft compacts from 0 up to an index that may be in the millions.
func TestDeleteRangeOnEmptyLogDoesNothing(t *testing.T) {
	s := newSparse(1, 0, -1)
	require.NoError(t, NewWatchedLog(s, time.Minute, func(error) {}).DeleteRange(0, 50_000_000))
	require.Empty(t, s.calls)
}
