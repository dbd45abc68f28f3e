package replica_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These tests reproduce read bugs that were reported in other systems (see jepsen/BUGS.md). They
// run on an in-memory cluster.

// A new leader that did not commit an entry at the start of its term returned empty or stale reads
// (redisraft #18, #19, #22).
func TestBugD3FirstReadAfterClusterRestartIsNotStale(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	Run(t, 3, Slowly, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.SnapshotAll(l) // nodes restart from a state older than the writes below
		for i := range slow.Rounds(10) {
			c.Settled(transport.Caller{}, Put("k", fmt.Sprint(i)))
			for _, m := range c.Nodes {
				c.Crash(m)
			}
			for _, m := range c.Nodes {
				c.Start(m)
			}
			out := c.Settled(transport.Caller{}, Get("k"))
			require.Len(t, out.GetRead().Kvs, 1, "the key must be found")
			require.Equal(t, fmt.Sprint(i), string(out.GetRead().Kvs[0].Value))
		}
	})
}

// Repeatedly killing the leader produced a stale read after about 100 rounds, between the election
// and the barrier (consul #2644, #3154; adjoint-io/raft #41, dqlite #258).
func TestBugD4ReadsAreNotStaleAfterRepeatedLeaderCrashes(t *testing.T) {
	slow.Test(t)
	Run(t, 3, Slowly, func(t *testing.T, c *Cluster) {
		for i := range slow.Rounds(200) {
			l := c.Leader()
			require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", fmt.Sprint(i))).Code)
			c.Crash(l) // crash before the followers learn that the entry is committed
			out := c.Settled(transport.Caller{}, Get("k"))
			require.Equal(t, fmt.Sprint(i), string(out.GetRead().Kvs[0].Value))
			c.Start(l)
		}
	})
}

// A node reported ready while still replaying its log, and served stale data (ellanetworks/core
// #1350, formancehq/ledger #1471).
func TestBugD7ReadyNodeServesLatestData(t *testing.T) {
	slow.Test(t)
	Run(t, 3, Slowly, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		c.SnapshotAll(l)
		for i := range slow.Rounds(10) {
			c.Settled(transport.Caller{}, Put("k", fmt.Sprint(i)))
			for _, m := range c.Nodes {
				c.Restart(m)
			}
			for _, m := range c.Nodes {
				for !ready(m) {
					<-time.After(100 * time.Microsecond)
				}
				out := m.Do(transport.Caller{}, Get("k"))
				for ; out.Code != kvoncev1.Code_OK; out = m.Do(transport.Caller{}, Get("k")) {
					require.Equal(t, kvoncev1.Outcome_REFUSED, out.Outcome, out.Message)
					<-time.After(100 * time.Microsecond)
				}
				require.Len(t, out.GetRead().Kvs, 1)
				require.Equal(t, fmt.Sprint(i), string(out.GetRead().Kvs[0].Value))
			}
		}
	})
}

// Staleness was measured from the time of the last append, which is meaningless after a restart
// (rqlite #1672, #1048).
func TestBugD9StalenessIsUnknownAfterRestart(t *testing.T) {
	slow.Test(t)
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		l.Do(transport.Caller{}, Put("k", "old"))
		m := c.Others(l)[0]
		c.Applied(m, l)
		require.Equal(t, kvoncev1.Code_OK, m.Do(transport.Caller{}, Get("k")).Code)
		snapshotWholeLog(t, c, m)
		c.Crash(m)
		l.Do(transport.Caller{}, Put("k", "new"))
		<-time.After(5 * time.Minute)
		c.StartIsolated(m)
		out := m.Do(transport.Caller{}, serializable("k", 0))
		require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
		require.Equal(t, "old", string(out.GetRead().Kvs[0].Value))
		out = m.Do(transport.Caller{}, serializable("k", time.Hour))
		require.Equal(t, kvoncev1.Code_TOO_OLD, out.Code, "an unknown age exceeds every limit")
		c.Heal(m)
		require.Eventually(t, func() bool { return m.Do(transport.Caller{}, Get("k")).Code == kvoncev1.Code_OK }, time.Minute, time.Millisecond)
		// The age of the local state is measured from the start of the last linearizable read, and
		// that read may have waited for the log. Read again to reset the age.
		require.Equal(t, kvoncev1.Code_OK, m.Do(transport.Caller{}, Get("k")).Code)
		out = m.Do(transport.Caller{}, serializable("k", time.Second))
		require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
		require.Equal(t, "new", string(out.GetRead().Kvs[0].Value))
	})
}

// snapshotWholeLog isolates m and takes a snapshot that no log entry follows. The leader appends
// entries of its own at any time, and with one of those, m would serve no reads after a restart.
func snapshotWholeLog(t *testing.T, c *Cluster, m *Node) {
	require.Eventually(t, func() bool {
		c.Isolate(m)
		<-time.After(time.Millisecond) // for a request that was already sent
		if stats := m.Stats(); stats.AppliedIndex == stats.LastLogIndex {
			return true
		}
		c.Heal(m)
		return false
	}, time.Minute, 100*time.Millisecond)
	require.NoError(t, m.Snapshot(t.Context()))
}

// A node's state is stale until the node has caught up (etcd #3879, #14140). A local read must
// report the log index of the state that it read, and a linearizable read must wait.
func TestBugD6LocalReadReportsItsLogIndex(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		l.Do(transport.Caller{}, Put("k", "old"))
		m := c.Others(l)[0]
		c.Applied(m, l)
		c.Isolate(m)
		newest := l.Do(transport.Caller{}, Put("k", "new"))
		out := m.Do(transport.Caller{}, serializable("k", 0))
		require.Equal(t, "old", string(out.GetRead().Kvs[0].Value))
		require.Less(t, out.Index, newest.Index)
		require.Equal(t, kvoncev1.Outcome_REFUSED, m.Do(transport.Caller{}, Get("k")).Outcome)
		c.Crash(m)
		c.StartIsolated(m)
		out = m.Do(transport.Caller{}, serializable("k", 0))
		require.Equal(t, replica.ErrNotRecalled.Error(), out.Message, "only a leader can confirm the node's log")
		c.Heal(m)
		require.Eventually(t, func() bool { return m.Do(transport.Caller{}, Get("k")).Code == kvoncev1.Code_OK }, time.Minute, time.Millisecond)
		out = m.Do(transport.Caller{}, serializable("k", 0))
		require.Equal(t, "new", string(out.GetRead().Kvs[0].Value))
		require.GreaterOrEqual(t, out.Index, newest.Index)
	})
}
