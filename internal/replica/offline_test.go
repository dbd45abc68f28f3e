package replica_test

import (
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
)

// A node with uncommitted entries stopped just after receiving a snapshot, before Raft truncated
// those entries. An operator who compares this node with the others must see its true log position.
func TestOfflineReadIgnoresEntriesThatConflictWithSnapshot(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		l.Do(transport.Caller{}, Put("k", "v"))
		require.NoError(t, l.Replica.Snapshot(t.Context()))
		list, err := l.Snapshots.List()
		require.NoError(t, err)
		snapshot := list[0]
		require.Greater(t, snapshot.Term, uint64(1))

		logs := raft.NewInmemStore()
		for i := snapshot.Index - 1; i <= snapshot.Index+3; i++ {
			require.NoError(t, logs.StoreLog(&raft.Log{Index: i, Term: snapshot.Term - 1, Type: raft.LogNoop}))
		}
		s, err := replica.ReadStored(replica.Stores{Logs: logs, Snapshots: l.Snapshots})
		require.NoError(t, err)
		require.Equal(t, []uint64{snapshot.Index, snapshot.Term}, []uint64{s.Index, s.Term})
	})
}
