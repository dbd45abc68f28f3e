package replica_test

import (
	"github.com/kvonce/kvonce/internal/replica"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"

	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// slowStore is a snapshot store in which each write takes 1 s.
type slowStore struct{ raft.SnapshotStore }

func newSlowStore(t *testing.T) slowStore {
	s, err := raft.NewFileSnapshotStoreWithLogger(t.TempDir(), 2, hclog.NewNullLogger())
	require.NoError(t, err)
	return slowStore{s}
}

// Create implements raft.SnapshotStore.
func (s slowStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, t)
	return slowSink{sink}, err
}

type slowSink struct{ raft.SnapshotSink }

// Write implements io.Writer.
func (s slowSink) Write(b []byte) (int, error) {
	<-time.After(time.Second)
	return s.SnapshotSink.Write(b)
}

// snapshotIndex returns the index of a node's newest snapshot.
func snapshotIndex(t *testing.T, m *Node) uint64 {
	t.Helper()
	index, err := m.NewestSnapshot()
	require.NoError(t, err)
	return index
}

func TestSnapshotIsTakenWhenReplayTimeExceedsLimit(t *testing.T) {
	Run(t, 1, func(m *Node) { m.Snapshots = newSlowStore(t) }, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		l.Do(transport.Caller{}, Put("k", "v"))
		l.Applied(replica.ReplayLimit)
		<-time.After(time.Minute)
		require.Zero(t, snapshotIndex(t, l), "the replay time is within the limit")
		l.Applied(1)
		<-time.After(time.Minute)
		first := snapshotIndex(t, l)
		require.NotZero(t, first)
		require.Zero(t, l.Stats().Replay)
		require.Equal(t, time.Second, l.Stats().SnapshotTook)

		l.Do(transport.Caller{}, Put("k", "w"))
		l.Applied(replica.ReplaySnapshots * l.Stats().SnapshotTook)
		<-time.After(time.Minute)
		require.Equal(t, first, snapshotIndex(t, l), "the replay time does not exceed that of ReplaySnapshots snapshots")
		l.Applied(1)
		<-time.After(time.Minute)
		require.Greater(t, snapshotIndex(t, l), first)
	})
}

func TestShutdownSnapshotIsTakenOnlyIfWorthwhile(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		replay, timeout time.Duration
		want            bool
	}{
		"short replay":                     {replica.ReplayAtStop, time.Minute, false},
		"long replay":                      {replica.ReplayAtStop + 1, time.Minute, true},
		"snapshot times out":               {replica.ReplayAtStop + 1, 1500 * time.Millisecond, false},
		"timeout already expired":          {replica.ReplayAtStop + 1, 0, false},
		"slow snapshot within the timeout": {time.Hour, 10 * time.Second, true},
	} {
		t.Run(name, func(t *testing.T) {
			Run(t, 1, func(m *Node) { m.Snapshots = newSlowStore(t) }, func(t *testing.T, c *Cluster) {
				l := c.Leader()
				for _, key := range []string{"a", "b", "c"} { // each key causes one write to the snapshot
					require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put(key, strings.Repeat(key, 1<<18))).Code)
				}
				l.Applied(x.replay)
				ctx, cancel := context.WithTimeout(t.Context(), x.timeout)
				defer cancel()
				l.Snapshotter().SpareReplay(ctx)
				require.Equal(t, x.want, snapshotIndex(t, l) > 0)
				c.Restart(l)
				require.Equal(t, x.want, snapshotIndex(t, c.Leader()) > 0, "an aborted snapshot is not completed later")
				require.Equal(t, strings.Repeat("c", 1<<18), Value(t, l, "c"))
			})
		})
	}
}

// A snapshot that does not fit on the disk is retried with backoff, and the node keeps serving
// requests.
func TestSnapshotOnFullDiskIsRetriedWithBackoff(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	full := &fullStore{}
	Run(t, 1, func(m *Node) {
		m.Tuning.SnapshotEntries = 16
		full.SnapshotStore, m.Snapshots = m.Snapshots, full
	}, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		for i := range 16 {
			l.Do(transport.Caller{}, Put(fmt.Sprint(i), "v"))
		}
		<-time.After(time.Hour)
		failures := l.Stats().SnapshotFailures
		require.Greater(t, failures, uint64(6))
		require.Less(t, failures, uint64(15))
		require.Zero(t, snapshotIndex(t, l))
		require.Equal(t, "v", Value(t, l, "0"))
	})
}
