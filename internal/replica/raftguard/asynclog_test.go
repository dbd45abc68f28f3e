package raftguard

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// slowLog is a log store whose writes take 1 s. If err is set, the writes then fail with that
// error.
type slowLog struct {
	raft.LogStore
	writes int
	err    error
}

func (l *slowLog) StoreLogs(logs []*raft.Log) error {
	<-time.After(time.Second)
	l.writes++
	if l.err != nil {
		return l.err
	}
	return l.LogStore.StoreLogs(logs)
}

// newTestAhead returns an Ahead log store that wraps a slowLog. The node is the leader while *leads
// is true.
func newTestAhead(t *testing.T, leads *bool) (*Ahead, *slowLog) {
	disk := &slowLog{LogStore: raft.NewInmemStore()}
	a, err := NewAhead(disk)
	require.NoError(t, err)
	a.SetLeads(func() bool { return *leads })
	return a, disk
}

func command(index uint64) *raft.Log {
	return &raft.Log{Index: index, Term: 1, Type: raft.LogCommand, Data: []byte{byte(index)}}
}

// elapsed returns how long f takes on synctest's fake clock.
func elapsed(t *testing.T, f func() error) time.Duration {
	start := time.Now()
	require.NoError(t, f())
	return time.Since(start)
}

func TestAheadLogWritesLeaderCommandsAsynchronously(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leads := true
		a, disk := newTestAhead(t, &leads)
		require.Zero(t, elapsed(t, func() error { return a.StoreLog(command(1)) }))
		synctest.Wait()
		for i := range uint64(9) { // append more entries while the first is being written
			require.Zero(t, elapsed(t, func() error { return a.StoreLog(command(i + 2)) }))
		}
		var l raft.Log
		require.NoError(t, a.GetLog(7, &l))
		require.Equal(t, *command(7), l)
		require.ErrorIs(t, a.GetLog(11, &l), raft.ErrLogNotFound)
		first, last, err := Bounds(a)
		require.NoError(t, err)
		require.Equal(t, []uint64{1, 10, 0}, []uint64{first, last, a.Stored()})

		require.Equal(t, time.Second, elapsed(t, func() error { return a.Wait(1) }))
		require.Equal(t, uint64(1), a.Stored())
		require.Equal(t, time.Second, elapsed(t, func() error { return a.Wait(10) }))
		require.Equal(t, 2, disk.writes, "pending entries are batched into one write")
		require.NoError(t, disk.GetLog(10, &l))
		require.NoError(t, a.GetLog(10, &l))
	})
}

// Except for a leader's commands, a write returns only after its own data and all earlier entries
// are on disk.
func TestAheadLogFlushesPendingEntriesBeforeOtherWrites(t *testing.T) {
	for name, store := range map[string]func(a *Ahead, leads *bool) error{
		"a new configuration": func(a *Ahead, _ *bool) error {
			return a.StoreLog(&raft.Log{Index: 2, Type: raft.LogConfiguration})
		},
		"a follower": func(a *Ahead, leads *bool) error { *leads = false; return a.StoreLog(command(2)) },
		"a new term": func(a *Ahead, _ *bool) error {
			return a.Terms(raft.NewInmemStore()).SetUint64([]byte(keyTerm), 2)
		},
		"a conflict": func(a *Ahead, _ *bool) error { return a.DeleteRange(2, 2) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				leads := true
				a, disk := newTestAhead(t, &leads)
				require.NoError(t, a.StoreLog(command(1)))
				require.GreaterOrEqual(t, elapsed(t, func() error { return store(a, &leads) }), time.Second)
				require.NoError(t, disk.GetLog(1, new(raft.Log)))
				require.Equal(t, disk.writes, int(a.Stored()))
			})
		})
	}
}

// Under load some entries are always pending, so compaction must not wait for all of them.
func TestAheadLogCompactsUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leads := true
		a, _ := newTestAhead(t, &leads)
		require.NoError(t, a.StoreLog(command(1)))
		require.NoError(t, a.Wait(1))
		require.NoError(t, a.StoreLog(command(2)))
		require.Zero(t, elapsed(t, func() error { return a.DeleteRange(1, 1) }))
		require.ErrorIs(t, a.GetLog(1, new(raft.Log)), raft.ErrLogNotFound)
		require.NoError(t, a.Wait(2))
	})
}

// A failed write terminates the process. Until the process exits, no entry may be reported as
// stored.
func TestAheadLogRejectsWritesAfterDiskFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leads := true
		a, disk := newTestAhead(t, &leads)
		disk.err = errors.New("no space")
		require.NoError(t, a.StoreLog(command(1)))
		require.ErrorIs(t, a.Wait(1), disk.err)
		require.ErrorIs(t, a.StoreLog(command(2)), disk.err)
		failed := time.Now()
		require.ErrorIs(t, a.Terms(raft.NewInmemStore()).SetUint64([]byte(keyTerm), 2), disk.err)
		require.Equal(t, panicGrace, time.Since(failed), "the error is delayed because Raft panics on it")
		leads = false
		require.ErrorIs(t, a.StoreLog(command(2)), disk.err)
		require.Zero(t, a.Stored())
	})
}
