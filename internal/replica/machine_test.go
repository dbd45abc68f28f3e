package replica

import (
	"bytes"
	"io"
	"io/fs"
	"log/slog"
	"syscall"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/watch"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/registry"
)

func quietMachine(fatal func(error)) *machine {
	return newMachine(slog.New(slog.DiscardHandler), func(uint64) error { return nil }, fatal)
}

// Followers and restarted nodes apply many entries in one batch.
func TestApplyBatchKeepsResponsesOnlyForInFlightEntries(t *testing.T) {
	swap := fsm.Command{Kind: fsm.Put, Op: fsm.Op{Kind: fsm.Put, Key: []byte("k"), Value: []byte("v"), Previous: true}}
	entry := fsm.Entry{Items: []fsm.Item{
		{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{Settings: fsm.DefaultSettings()}},
		{Kind: fsm.ItemUnregistered, Command: swap.Encode()},
	}}
	var logs []*raft.Log
	for i := range uint64(32) {
		logs = append(logs, &raft.Log{Index: 2*i + 1, Data: entry.Encode(nil)},
			&raft.Log{Index: 2*i + 2, Type: raft.LogConfiguration})
	}
	m := quietMachine(func(err error) { t.Error(err) })
	var kept []uint64
	for i, response := range m.ApplyBatch(logs) {
		if done, _ := response.(applied); done.results != nil {
			kept = append(kept, logs[i].Index)
		}
	}
	require.Equal(t, []uint64{61, 63}, kept)
	require.EqualValues(t, 32, m.View().Revision())
}

// exceedMutationLimit applies 150 appends to one large value, without publishing them.
func exceedMutationLimit(m *machine) {
	for i, size := range append([]int{900 << 10}, make([]int, 149)...) {
		grow := fsm.Command{Kind: fsm.Append, Op: fsm.Op{Kind: fsm.Append, Key: []byte("k"), Value: make([]byte, size+1)}}
		entry := fsm.Entry{Items: []fsm.Item{
			{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{Settings: fsm.DefaultSettings()}},
			{Kind: fsm.ItemUnregistered, Command: grow.Encode()},
		}}
		m.applyEntry(&raft.Log{Index: uint64(i + 1), Data: entry.Encode(nil)})
	}
}

func TestMachineRetainsOnlyItsLatestMutations(t *testing.T) {
	slow.Test(t)
	m := quietMachine(func(err error) { t.Error(err) })
	exceedMutationLimit(m)
	require.EqualValues(t, 147, m.mutations[0].Revision())
}

func TestDroppedMutationsResetALiveWatcher(t *testing.T) {
	slow.Test(t)
	synctest.Test(t, func(t *testing.T) {
		m := quietMachine(func(err error) { t.Error(err) })
		m.watches = watch.NewHub(1 << 30) // large enough to evict nothing
		go m.watches.Run(t.Context())
		w, err := m.watches.Watch(watch.Range{}, 0)
		require.NoError(t, err)
		<-w.Ready()
		_, err = w.Next(nil)
		require.NoError(t, err)

		exceedMutationLimit(m)
		m.notifyWatchers(m.View(), m.state)
		<-w.Ready()
		_, err = w.Next(nil)
		require.ErrorIs(t, err, watch.ErrHistoryGone, "the watcher must not skip the dropped events")
	})
}

func TestG6CorruptSnapshotFromTheLeaderStopsTheNode(t *testing.T) {
	var snapshot bytes.Buffer
	require.NoError(t, fsm.New().WriteSnapshot(&snapshot))
	snapshot.Bytes()[snapshot.Len()-1] ^= 1
	var fatal error
	require.Error(t, quietMachine(func(err error) { fatal = err }).Restore(io.NopCloser(&snapshot)))
	require.ErrorAs(t, fatal, new(*UnrecoverableError))
}

func TestSnapshotReadErrorAllowsARestart(t *testing.T) {
	var snapshot bytes.Buffer
	require.NoError(t, fsm.New().WriteSnapshot(&snapshot))
	failure := &fs.PathError{Op: "read", Path: "state.bin", Err: syscall.EIO}
	for size := range snapshot.Len() + 1 { // The last read only looks for trailing data.
		file := io.MultiReader(bytes.NewReader(snapshot.Bytes()[:size]), iotest.ErrReader(failure))
		var fatal error
		require.Error(t, quietMachine(func(err error) { fatal = err }).Restore(io.NopCloser(file)))
		require.ErrorIs(t, fatal, failure)
		require.NotContains(t, fatal.Error(), "corrupt")
		require.NotErrorAs(t, fatal, new(*UnrecoverableError))
	}
}

func TestG4DroppedResponseReportsCorrectOutcome(t *testing.T) {
	retry := func(o registry.Outcome) applied {
		return applied{results: []fsm.Result{{Decision: registry.Decision{Outcome: o}, Retry: true}}}
	}
	for _, c := range []struct {
		response applied
		want     error
	}{
		{retry(registry.Refused), ErrBusy},
		{retry(registry.Applied), ErrTimeout},
		{applied{err: errResponseDropped}, ErrTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, log := startProposer(t)
			out := propose(p, 1)
			f := <-log.entries
			f.resp = c.response
			f.done <- nil
			require.ErrorIs(t, <-out, c.want)
		})
	}
}
