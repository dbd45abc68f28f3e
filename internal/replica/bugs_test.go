package replica_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These tests reproduce bugs that were reported in other systems (see jepsen/BUGS.md). They run on
// an in-memory cluster.

// Apache Ratis evicted responses from its retry cache under load, and retries missed the cache
// after a leader change (RATIS-489, RATIS-160, RATIS-872).
func TestBugR10ResponsesAreRetainedForManyClients(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		const clients = 500
		l := c.Leader()
		var all []Client
		var first []*kvoncev1.Response
		for i := range clients {
			me := Register(t, l, fmt.Sprint("c", i), 600_000)
			all, first = append(all, me), append(first, l.Do(me.Caller, Increment(1, "k")))
		}
		require.NoError(t, l.Snapshot(t.Context()))
		c.Crash(l)
		l = c.Leader()
		for i, me := range all {
			SameResponse(t, first[i], l.Do(me.Caller, Increment(1, "k")))
		}
		require.Equal(t, fmt.Sprint(clients), Value(t, l, "k"))
	})
}

// TigerBeetle's reply store let an old reply overwrite a newer one (tigerbeetle #2444, #1515).
func TestBugR18StoredResponsesSurviveSnapshotInstallation(t *testing.T) {
	Run(t, 3, func(m *Node) { m.Tuning.TrailingEntries = 0 }, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "a", 0)
		lagging := c.Others(l)[0]
		c.Applied(lagging, l)
		c.Isolate(lagging)
		first := l.Do(me.Caller, Increment(1, "k"))
		require.NoError(t, l.Snapshot(t.Context()))
		c.Heal(lagging)
		second := l.Do(me.Caller, Increment(2, "k"))
		c.Applied(lagging, l)
		require.Positive(t, lagging.Stats().Restores, "a snapshot was installed")
		SameResponse(t, second, lagging.Do(me.Caller, Increment(2, "k")))
		SameResponse(t, first, lagging.Do(me.Caller, Increment(1, "k")))
		require.Equal(t, int64(2), second.GetCommand().Ops[0].Number)
	})
}

// An ArcadeDB leader skipped applying its own entry after the proposal timed out (arcadedb #4790).
func TestBugR19TimedOutWriteHasSameEffectOnAllNodes(t *testing.T) {
	t.Parallel()
	Run(t, 3, Slowly, func(t *testing.T, c *Cluster) {
		unknown := 0
		for round := range 20 {
			l := c.Leader()
			done := make(chan *kvoncev1.Response, 1)
			go func() { done <- l.Do(transport.Caller{}, Put("k", fmt.Sprint(round))) }()
			if round%3 > 0 { // let the entry reach other nodes in 2 of 3 rounds
				<-time.After(time.Duration(round) * 15 * time.Millisecond)
			}
			c.Isolate(l)
			out := <-done
			if out.Outcome == kvoncev1.Outcome_UNKNOWN {
				unknown++
			}
			c.Leader(c.Others(l)...)
			c.Heal(l)
			c.Settled(transport.Caller{}, Put("after", fmt.Sprint(round)))
			if out.Code == kvoncev1.Code_OK {
				require.Equal(t, fmt.Sprint(round), Value(t, c.Leader(), "k"))
			}
			sameDigest(t, c, c.Leader())
		}
		require.Greater(t, unknown, 3)
	})
}

// A "forward to the leader" response was mistaken for proof that the request had not executed
// (openraft #2096). In kvonce, followers never forward a request. They reject it, and a rejected
// request has not executed anywhere.
func TestBugR22FollowersRejectWritesInsteadOfForwarding(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "a", 0)
		c.WaitRecords()
		for _, m := range c.Others(l) {
			out := m.Do(me.Caller, Increment(1, "k"))
			require.Equal(t, []any{kvoncev1.Code_NOT_LEADER, kvoncev1.Outcome_REFUSED}, []any{out.Code, out.Outcome})
			require.Equal(t, l.ID, out.Leader.GetNodeId(), "the response names the leader")
		}
		require.Empty(t, Value(t, l, "k"))
		require.False(t, l.Do(me.Caller, Increment(1, "k")).Replayed)
	})
}

// Messages published during a leader change were acknowledged twice or not at all (nats-server
// #7302).
func TestBugR28WritesApplyOnceDuringLeadershipTransfers(t *testing.T) {
	slow.Test(t)
	Run(t, 3, func(m *Node) { m.Slow = 20 * time.Millisecond }, func(t *testing.T, c *Cluster) {
		const clients, each = 30, 20
		l := c.Leader()
		var all []Client
		for i := range clients {
			all = append(all, Register(t, l, fmt.Sprint("c", i), 600_000))
		}
		ctx, cancel := context.WithCancel(t.Context())
		moved, ended := 0, make(chan struct{})
		go func() {
			defer close(ended)
			replica.Every(ctx, 500*time.Millisecond, func(ctx context.Context) {
				if l := c.Leader(); moved%2 == 0 || l.HandOver(ctx) != nil {
					c.Isolate(l)
					c.Leader(c.Others(l)...)
					c.Heal(l)
				}
				moved++
			})
		}()
		var wg sync.WaitGroup
		for _, me := range all {
			wg.Go(func() {
				for seq := uint64(1); seq <= each; seq++ {
					first := c.Settled(me.Caller, IncrementFrom(seq, seq, "k"))
					<-time.After(50 * time.Millisecond)
					// Retry as if the response had been lost.
					again := c.Settled(me.Caller, IncrementFrom(seq, seq, "k"))
					if first.GetCommand().String() != again.GetCommand().String() {
						t.Error("the retry got a different response")
					}
				}
			})
		}
		wg.Wait()
		cancel()
		<-ended
		require.Greater(t, moved, 3)
		require.Equal(t, fmt.Sprint(clients*each), Value(t, c.Leader(), "k"))
	})
}

// A leader that was stuck in an fsync was deposed, but still revoked leases that its successor had
// kept alive (etcd #15247, #12528, #17425).
func TestBugC1DeposedLeaderDoesNotExpireClients(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		old := c.Leader()
		me := Register(t, old, "alive", uint64(testTTL.Milliseconds()))
		c.Isolate(old)
		next := c.Leader(c.Others(old)...)
		for range 10 {
			require.Equal(t, kvoncev1.Code_OK, next.Do(me.Caller, Keepalive(1)).Code)
			<-time.After(testTTL / 3)
		}
		old.Ahead.Store(int64(time.Hour)) // the old leader's wall clock also jumps ahead
		c.Heal(old)
		c.Applied(old, next)
		require.NoError(t, next.TransferTo(timeoutCtx(t), old.ID), "the old leader takes over again")
		keepAliveFor(t, c, me, 5*testTTL, func(int) {})
		sameDigest(t, c, c.Leader())
	})
}

// During log replay, sessions were expired before their registration had been replayed (atomix
// #330).
func TestBugC6LogReplayRebuildsTheSameClientRegistry(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		for i := range 60 {
			Register(t, l, fmt.Sprint("c", i), uint64(2000+1000*(i%20)))
			<-time.After(200 * time.Millisecond)
		}
		require.Positive(t, l.View().Registry().Clients())
		require.Less(t, l.View().Registry().Clients(), 60)
		for _, m := range c.Nodes {
			c.Restart(m)
			sameDigest(t, c, c.Leader())
		}
	})
}

// A lease renewal succeeded after the lease had been revoked (etcd #20616).
func TestBugC7KeepaliveDoesNotReviveExpiredClient(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "a", 2000)
		require.Equal(t, kvoncev1.Code_OK, l.Do(me.Caller, Keepalive(1)).Code)
		require.Equal(t, kvoncev1.Code_OK, l.Do(me.Caller, Increment(1, "k")).Code)
		waitExpired(t, l, 0)
		for range 2 {
			require.Equal(t, kvoncev1.Code_CLIENT_EXPIRED, l.Do(me.Caller, Keepalive(1)).Code)
			require.Zero(t, l.View().Registry().Clients(), "the client stays expired")
		}
	})
}

// A disk error made a snapshot fail, but the log was truncated anyway (braft #462, lxd #7101).
func TestBugS8FailedSnapshotKeepsTheLog(t *testing.T) {
	full := &fullStore{SnapshotStore: NewSnapshots()}
	Run(t, 1, func(m *Node) { m.Snapshots, m.Tuning.TrailingEntries = full, 0 }, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		for i := range 50 {
			require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put(fmt.Sprint(i), "v")).Code)
		}
		first, err := l.Disk.FirstIndex()
		require.NoError(t, err)
		require.ErrorContains(t, l.Snapshot(t.Context()), errFull.Error())
		after, err := l.Disk.FirstIndex()
		require.NoError(t, err)
		require.Equal(t, first, after)
		l.Snapshots = full.SnapshotStore // the disk has space again; the partial snapshot is gone
		c.Restart(l)
		require.Equal(t, "v", Value(t, c.Leader(), "49"))
		require.Equal(t, 50, l.View().Keys())
	})
}

var errFull = errors.New("no space left on device")

// fullStore is a snapshot store on a full disk.
type fullStore struct{ raft.SnapshotStore }

// Create implements raft.SnapshotStore.
func (*fullStore) Create(raft.SnapshotVersion, uint64, uint64, raft.Configuration, uint64, raft.Transport) (raft.SnapshotSink, error) {
	return fullSink{}, nil
}

type fullSink struct{}

func (fullSink) Write([]byte) (int, error) { return 0, errFull }
func (fullSink) ID() string                { return "full" }
func (fullSink) Close() error              { return nil } // does not report the earlier write error
func (fullSink) Cancel() error             { return nil }

// Restoring a snapshot merged it into the existing state instead of replacing it (weaviate #11993,
// jgroups-raft #301).
func TestBugS2RestoringSnapshotReplacesTheState(t *testing.T) {
	Run(t, 3, func(m *Node) { m.Tuning.TrailingEntries = 0 }, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		Register(t, l, "gone", 2000)
		l.Do(transport.Caller{}, Put("k", "v"))
		m := c.Others(l)[0]
		c.Applied(m, l)
		c.Isolate(m)
		out := l.Do(transport.Caller{}, &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{
			Kind: &kvoncev1.Command_Delete{Delete: &kvoncev1.Delete{Key: []byte("k")}}}}})
		require.Equal(t, uint64(1), out.GetCommand().Ops[0].Deleted)
		waitExpired(t, l, 0)
		require.Equal(t, 1, m.View().Registry().Clients())
		require.NoError(t, l.Snapshot(t.Context()))
		c.Heal(m)
		c.Applied(m, c.Leader())
		require.Positive(t, m.Stats().Restores)
		_, found := m.View().Read([]byte("k"))
		require.False(t, found)
		require.Zero(t, m.View().Registry().Clients())
		sameDigest(t, c, c.Leader())
	})
}

// The state restored from an installed snapshot was wrong, and the error was noticed only much
// later (similar to etcd #20271).
func TestBugS17StateIsCorrectAfterSnapshotInstallation(t *testing.T) {
	slow.Test(t)
	Run(t, 3, func(m *Node) { m.Tuning.SnapshotEntries, m.Tuning.TrailingEntries = 16, 0 }, func(t *testing.T, c *Cluster) {
		for range 5 {
			l := c.Leader()
			m := c.Others(l)[0]
			before := m.Stats().Restores
			c.Isolate(m)
			for i := range 3 * 16 {
				require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put(fmt.Sprint("k", i), "v")).Code)
			}
			<-time.After(time.Minute) // long enough for an automatic snapshot
			c.Heal(m)
			c.Settled(transport.Caller{}, Put("after", "v"))
			sameDigest(t, c, c.Leader())
			require.Greater(t, m.Stats().Restores, before)
		}
	})
}
