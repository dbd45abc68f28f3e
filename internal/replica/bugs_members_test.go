package replica_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These tests reproduce bugs in membership, leadership and partition handling that were reported in
// other systems (see jepsen/BUGS.md). They run on an in-memory cluster.

// timeoutCtx returns a context whose timeout far exceeds the expected duration of any operation in
// these tests.
func timeoutCtx(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// cutOneWay drops RPCs from node a to node b. RPCs in the opposite direction still arrive.
func cutOneWay(a, b *Node) { a.Net.Disconnect(raft.ServerAddress(b.ID)) }

// writesWithin requires that a write is acknowledged within d.
func writesWithin(t *testing.T, c *Cluster, d time.Duration, what string) {
	t.Helper()
	began := time.Now()
	c.Settled(transport.Caller{}, Put("k", what))
	require.Less(t, time.Since(began), d, what)
}

// Acknowledged writes were lost when a peer was removed while other peers were partitioned or dead
// (nats-server #7545).
func TestBugM5RemovalThatWouldLoseQuorumIsRejected(t *testing.T) {
	Run(t, 5, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		others := c.Others(l)
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
		c.Isolate(others[0])
		c.Crash(others[1])
		require.ErrorContains(t, l.RemoveMember(timeoutCtx(t), others[2].ID), "4 voters would remain, with only 2 responding")
		require.NoError(t, l.RemoveMember(timeoutCtx(t), others[1].ID), "removing the dead node is allowed")
		require.NoError(t, l.RemoveMember(timeoutCtx(t), others[1].ID), "again")
		require.ErrorContains(t, l.RemoveMember(timeoutCtx(t), "n33"), "has never been a member")
		c.Crash(l)
		c.Heal(others[0])
		require.Equal(t, "v", string(c.Settled(transport.Caller{}, Get("k")).GetRead().Kvs[0].Value))
	})
}

// A leadership transfer hung if its target was dead or died during the transfer (hashicorp/raft
// #581, #493, #487).
func TestBugM11TransferToDeadNodeDoesNotHang(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		dead := c.Others(l)[0]
		c.Crash(dead)
		for i := range 3 {
			c.Settled(transport.Caller{}, Put("behind", fmt.Sprint(i)))
			began := time.Now()
			require.Error(t, l.TransferTo(timeoutCtx(t), dead.ID))
			require.Less(t, time.Since(began), 5*time.Second)
			writesWithin(t, c, 5*time.Second, "after the transfer")
		}
		require.Equal(t, l, c.Leader(), "the leader is unchanged")
		require.Empty(t, l.Fatal)
	})
}

// When a link failed in one direction, an old leader's heartbeats prevented a successful election
// (openraft #2080, #2083, hashicorp/raft #609, redpanda #30815).
func TestBugM15OneWayPartitionDoesNotBlockWrites(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		for i := range 6 {
			l := c.Leader()
			o := c.Others(l)
			if i%2 == 0 {
				cutOneWay(l, o[0])
			} else {
				cutOneWay(o[0], l)
			}
			<-time.After(2 * time.Second)
			writesWithin(t, c, 10*time.Second, "one link is cut in one direction")
			cutOneWay(l, o[0])
			cutOneWay(l, o[1])
			<-time.After(2 * time.Second)
			writesWithin(t, c, 10*time.Second, "the leader reaches nobody, and all reach it")
			c.Heal(l)
			c.Heal(o[0])
			writesWithin(t, c, 10*time.Second, "healed")
		}
	})
}

// In a ring where each node reaches only its two neighbors, every node sees a majority, but each
// sees a different one.
func TestBugM15RingPartitionDoesNotBlockWrites(t *testing.T) {
	t.Parallel()
	Run(t, 5, nil, func(t *testing.T, c *Cluster) {
		c.Leader()
		for i, a := range c.Nodes {
			c.Cut(a, c.Nodes[(i+2)%5])
		}
		for range 5 {
			<-time.After(5 * time.Second)
			writesWithin(t, c, 10*time.Second, "in the ring")
			l := c.Leader()
			c.Restart(l)
			for i, a := range c.Nodes {
				c.Cut(a, c.Nodes[(i+2)%5])
			}
		}
	})
}

// A leader that could not reach its followers stayed the leader and kept its clients (copycat #19,
// valkey #3916, CCF #7375).
func TestBugN5LeaderWithoutAQuorumStepsDown(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		for _, m := range c.Others(l) {
			cutOneWay(l, m)
		}
		began := time.Now()
		require.Eventually(t, func() bool { return l.Leads() != nil }, time.Minute, time.Millisecond)
		require.Less(t, time.Since(began), 2*time.Second)
		require.Equal(t, kvoncev1.Outcome_REFUSED, l.Do(transport.Caller{}, Put("k", "v")).Outcome, "clients can retry on another node")
		next := c.Leader(c.Others(l)...)
		require.Equal(t, kvoncev1.Code_OK, next.Do(transport.Caller{}, Put("k", "v")).Code)
	})
}

// Client sessions were closed when their node installed a snapshot (camunda #3370).
func TestBugC12ClientStaysRegisteredAfterSnapshotIsInstalled(t *testing.T) {
	t.Parallel()
	Run(t, 3, func(m *Node) { m.Tuning.TrailingEntries = 0 }, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		me := Register(t, l, "a", uint64(testTTL.Milliseconds()))
		m := c.Others(l)[0]
		c.Isolate(m)
		require.Equal(t, kvoncev1.Code_OK, l.Do(me.Caller, Increment(1, "k")).Code)
		require.NoError(t, l.Snapshot(t.Context()))
		c.Heal(m)
		c.Applied(m, l)
		require.Positive(t, m.Stats().Restores)
		require.NoError(t, l.TransferTo(timeoutCtx(t), m.ID))
		require.Equal(t, m, c.Leader())
		out := m.Do(me.Caller, Increment(2, "k"))
		require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
		require.Equal(t, int64(2), out.GetCommand().Ops[0].Number)
		keepAliveFor(t, c, me, 5*testTTL, func(int) {})
	})
}

// A node restarted with no data, but the leader assumed that the node still had the snapshot
// (atomix #1028).
func TestBugM18EmptyNodeIsSentASnapshot(t *testing.T) {
	Run(t, 3, func(m *Node) { m.Tuning.TrailingEntries = 0 }, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		m := c.Others(l)[0]
		for round := range 3 {
			l.Do(transport.Caller{}, Put("k", fmt.Sprint(round)))
			require.NoError(t, l.Snapshot(t.Context()))
			c.Crash(m)
			// Keep the term so that the node cannot vote twice. Replacing the node with one that
			// has a new ID would give the same guarantee.
			term, err := m.Disk.GetUint64([]byte("CurrentTerm"))
			require.NoError(t, err)
			c.Wipe(m)
			require.NoError(t, m.Disk.SetUint64([]byte("CurrentTerm"), term))
			c.Start(m)
			c.Applied(m, l)
			require.Equal(t, uint64(1), m.Stats().Restores)
			sameDigest(t, c, l)
		}
	})
}
