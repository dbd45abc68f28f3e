package raftguard

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// stableDisk is a stable store whose writes take the configured latency, and fail if the err field
// is not nil.
type stableDisk struct {
	raft.StableStore
	latency time.Duration
	err     error
}

func (s *stableDisk) SetUint64(key []byte, v uint64) error {
	<-time.After(s.latency)
	if s.err != nil {
		return s.err
	}
	return s.StableStore.SetUint64(key, v)
}

// Raft panics if it cannot store its term, so the cause must be reported before Raft sees the
// error.
func TestFailedTermWriteStopsNodeBeforeRaftPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &stableDisk{StableStore: raft.NewInmemStore()}
		var reasons []error
		w := NewWatchedStable(d, time.Second, func(err error) { reasons = append(reasons, err) })
		require.NoError(t, w.SetUint64([]byte("CurrentTerm"), 4))
		require.NoError(t, w.Set([]byte("k"), []byte("v")))
		term, err := w.GetUint64([]byte("CurrentTerm"))
		require.NoError(t, err)
		require.Equal(t, uint64(4), term)
		require.Empty(t, reasons)

		d.err = errPower
		start := time.Now()
		err = w.SetUint64([]byte("CurrentTerm"), 5)
		var failed *stableStoreError
		require.ErrorAs(t, err, &failed)
		require.ErrorIs(t, err, errPower)
		require.Equal(t, "CurrentTerm", failed.Key)
		require.Equal(t, []error{err}, reasons)
		require.Equal(t, panicGrace, time.Since(start), "the error is delayed so that the process can exit")
	})
}

func TestStalledTermWriteIsFatal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &stableDisk{StableStore: raft.NewInmemStore(), latency: time.Minute}
		type report struct {
			err   error
			after time.Duration
		}
		start, reports := time.Now(), make(chan report, 2)
		w := NewWatchedStable(d, 10*time.Second, func(err error) { reports <- report{err, time.Since(start)} })
		require.NoError(t, w.SetUint64([]byte("CurrentTerm"), 4))
		require.Len(t, reports, 1)
		require.Equal(t, report{&DiskStallError{10 * time.Second}, 10 * time.Second}, <-reports, "reported while the write was blocked")
	})
}
