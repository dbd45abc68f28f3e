package replica_test

import (
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"

	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport"
)

// The node stays down long enough for Raft's replication backoff to reach 10 s.
func TestNodeCatchesUpImmediatelyAfterLongOutage(t *testing.T) {
	slow.Test(t)
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		m := c.Others(l)[0]
		c.Crash(m)
		l.Do(transport.Caller{}, Put("k", "v"))
		for range 5 {
			<-time.After(time.Minute + 3*time.Second)
			c.Start(m)
			back := time.Now()
			c.Applied(m, l)
			require.Less(t, time.Since(back), time.Second)
			require.Equal(t, l, c.Leader(), "catching up needed no leader change")
			c.Crash(m)
		}
	})
}

// If a node crashes while receiving a snapshot, the leader sends the snapshot again as soon as the
// node restarts.
func TestInterruptedSnapshotIsResentWhenNodeRestarts(t *testing.T) {
	t.Parallel()
	slowly := func(m *Node) { m.Tuning.TrailingEntries, m.Snapshots = 1, newSlowStore(t) }
	Run(t, 3, slowly, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		m := c.Others(l)[0]
		c.Crash(m)
		for range 3 {
			l.Do(transport.Caller{}, Put("k", "v"))
		}
		require.NoError(t, l.Replica.Snapshot(t.Context()))
		c.Start(m)
		<-time.After(500 * time.Millisecond)
		c.Crash(m)
		<-time.After(time.Minute + 3*time.Second)
		c.Start(m)
		back := time.Now()
		c.Applied(m, l)
		require.Less(t, time.Since(back), 3*time.Second)
		require.NotZero(t, m.Stats().Restores)
	})
}
