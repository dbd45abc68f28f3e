package replica_test

import (
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A node that restarts while the others are down must not report a key as missing if it returned a
// value for that key before the restart.
func TestRestartedNodeRejectsLocalReadsUntilLeaderIsElected(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		local := Get("k")
		local.GetRead().Consistency = kvoncev1.Consistency_SERIALIZABLE
		l := c.Leader()
		m := c.Others(l)[0]
		require.NoError(t, m.Replica.Snapshot(t.Context()))
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
		c.Applied(m, l)
		require.Equal(t, "v", string(m.Do(transport.Caller{}, local).GetRead().Kvs[0].Value))
		for _, n := range c.Nodes {
			c.Crash(n)
		}
		c.Start(m)
		m.Lookups.Store(0)
		var waiting sync.WaitGroup
		for range 100 {
			waiting.Go(func() {
				out := m.Do(transport.Caller{}, local)
				require.Equal(t, kvoncev1.Code_TOO_OLD, out.Code)
				require.Contains(t, out.Message, "start the other nodes")
			})
		}
		waiting.Wait()
		require.Less(t, m.Lookups.Load(), int64(1000), "waiting reads share one poll of the log")

		c.Start(l)
		c.Leader()
		require.Equal(t, "v", string(m.Do(transport.Caller{}, local).GetRead().Kvs[0].Value))
	})
}

// A joining node first applies old entries, including old permissions. Serving that state could
// expose data that has since been restricted.
func TestJoiningNodeDoesNotServeHistoricalState(t *testing.T) {
	joins := func(m *Node) {
		if m.Joins = m.ID == "n3"; m.Joins {
			m.Unheard.Store(true)
			// Long timeouts keep this node from being elected.
			m.Tuning.HeartbeatTimeout, m.Tuning.ElectionTimeout = 10*time.Second, 10*time.Second
		}
	}
	Run(t, 3, joins, func(t *testing.T, c *Cluster) {
		l, m := c.Leader(), c.Nodes[2]
		requireServing := func(want bool) {
			t.Helper()
			require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
			c.Applied(m, l)
			require.Equal(t, want, m.Do(transport.Caller{}, serializable("k", 0)).Code == kvoncev1.Code_OK)
			_, err := m.Service.ListClients(t.Context(), &kvoncev1.ListClientsRequest{})
			require.Equal(t, want, err == nil, err)
			err = m.Service.SaveSnapshot(t.Context(), &kvoncev1.SaveSnapshotRequest{Consistency: kvoncev1.Consistency_SERIALIZABLE}, io.Discard)
			require.Equal(t, want, err == nil, err)
			require.Equal(t, want, m.Service.Describe().Ready)
		}
		requireServing(false)
		c.Restart(m)
		requireServing(false)
		m.Unheard.Store(false)
		c.WaitRecords()
		requireServing(true)
	})
}

// openHookStore is a snapshot store that calls a hook the second time that Open is called. The
// first call happens at startup. The second call happens just before a snapshot from the leader is
// restored.
type openHookStore struct {
	raft.SnapshotStore
	opened atomic.Int64
	hook   func()
}

// Open implements raft.SnapshotStore.
func (s *openHookStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.opened.Add(1) == 2 {
		s.hook()
	}
	return s.SnapshotStore.Open(id)
}

// A node that was down receives a snapshot. While restoring it, the node has already discarded its
// log but still has its old state.
func TestLocalReadsAreRejectedDuringSnapshotRestore(t *testing.T) {
	Run(t, 3, func(m *Node) { m.Tuning.TrailingEntries = 0 }, func(t *testing.T, c *Cluster) {
		local := serializable("k", 0)
		l := c.Leader()
		m := c.Others(l)[0]
		require.NoError(t, m.Replica.Snapshot(t.Context()))
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
		c.Applied(m, l)
		c.Crash(m)
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("other", "v")).Code)
		require.NoError(t, l.Replica.Snapshot(t.Context()))

		during := make(chan *kvoncev1.Response, 1)
		m.Snapshots = &openHookStore{SnapshotStore: m.Snapshots, hook: func() { during <- m.Do(transport.Caller{}, local) }}
		c.Start(m)
		out := <-during
		require.Equal(t, kvoncev1.Code_TOO_OLD, out.Code, "%v", out.GetRead())
		c.Applied(m, l)
		require.Equal(t, "v", string(m.Do(transport.Caller{}, local).GetRead().Kvs[0].Value))
	})
}
