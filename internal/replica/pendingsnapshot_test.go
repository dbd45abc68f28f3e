package replica_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
)

// pausingStore is a snapshot store whose first snapshot waits for resume, after the named call.
type pausingStore struct {
	raft.SnapshotStore
	after   string
	resume  chan struct{}
	created atomic.Bool
	paused  atomic.Bool
}

// Create implements raft.SnapshotStore.
func (s *pausingStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64,
	t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, t)
	if err != nil || s.created.Swap(true) {
		return sink, err
	}
	s.reach("create")
	return &pausingSink{SnapshotSink: sink, store: s}, nil
}

func (s *pausingStore) reach(call string) {
	if call == s.after {
		s.paused.Store(true)
		<-s.resume
	}
}

type pausingSink struct {
	raft.SnapshotSink
	store  *pausingStore
	closes int
}

// Close implements io.Closer. Raft closes a sink again, just before it records the snapshot.
func (s *pausingSink) Close() error {
	s.closes++
	defer s.store.reach(fmt.Sprint("close ", s.closes))
	return s.SnapshotSink.Close()
}

// A node whose last index falls takes its data for an older copy, and stops permanently.
func TestOwnSnapshotDoesNotLowerTheLastIndexAfterAnInstalledOne(t *testing.T) {
	t.Parallel()
	for _, call := range []string{"create", "close 1", "close 2"} {
		t.Run(call, func(t *testing.T) {
			Run(t, 3, func(m *Node) { m.Tuning.TrailingEntries = 1 }, func(t *testing.T, c *Cluster) {
				l := c.Leader()
				f := c.Others(l)[0]
				files, err := raft.NewFileSnapshotStoreWithLogger(t.TempDir(), 2, hclog.NewNullLogger())
				require.NoError(t, err)
				store := &pausingStore{SnapshotStore: files, after: call, resume: make(chan struct{})}
				f.Snapshots = store
				c.Restart(f)
				l.Do(transport.Caller{}, Put("k", "old"))
				c.Applied(f, l)
				own := make(chan error, 1)
				go func() { own <- f.Snapshot(t.Context()) }()
				synctest.Wait()
				require.True(t, store.paused.Load())

				c.Isolate(f)
				for range 10 {
					l.Do(transport.Caller{}, Put("k", "new"))
				}
				<-time.After(time.Minute) // An entry after the leader's snapshot would raise the last index again.
				require.NoError(t, l.Snapshot(t.Context()))
				installed := snapshotIndex(t, l)
				c.Heal(f)
				require.Eventually(t, func() bool { return snapshotIndex(t, f) == installed }, time.Minute, time.Millisecond)
				c.Isolate(f)
				synctest.Wait()

				close(store.resume)
				require.NoError(t, <-own)
				synctest.Wait()
				require.Equal(t, installed, f.Stats().LastLogIndex)

				c.Heal(f)
				l.Do(transport.Caller{}, Put("k", "last"))
				c.Applied(f, l)
				require.NoError(t, f.Snapshot(t.Context()))
				require.Greater(t, snapshotIndex(t, f), installed)
			})
		})
	}
}
