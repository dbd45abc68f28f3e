package replica_test

import (
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestG1G3RetryIsDeduplicatedAfterLeaderCrash(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "a", 0)
		first := l.Do(me.Caller, Increment(1, "k"))
		c.Crash(l)
		l = c.Leader()
		SameResponse(t, first, l.Do(me.Caller, Increment(1, "k")))
		require.Equal(t, "1", Value(t, l, "k"))
	})
}

func TestG1G3RetryIsDeduplicatedAfterClusterRestart(t *testing.T) {
	for _, snapshot := range []bool{false, true} {
		t.Run(fmt.Sprint("snapshot=", snapshot), func(t *testing.T) {
			Run(t, 3, nil, func(t *testing.T, c *Cluster) {
				l := c.Leader()
				me := Register(t, l, "a", 0)
				first := l.Do(me.Caller, Increment(1, "k"))
				if snapshot {
					require.NoError(t, l.Snapshot(t.Context()))
				}
				for _, m := range c.Nodes {
					c.Crash(m)
				}
				for _, m := range c.Nodes {
					c.Start(m)
				}
				l = c.Leader()
				SameResponse(t, first, l.Do(me.Caller, Increment(1, "k")))
				require.Equal(t, "1", Value(t, l, "k"))
			})
		})
	}
}

func TestG1G3RetryIsDeduplicatedAfterSnapshotIsInstalled(t *testing.T) {
	Run(t, 3, func(m *Node) { m.Tuning.TrailingEntries = 0 }, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		lagging := c.Others(l)[0]
		c.Crash(lagging)
		me := Register(t, l, "a", 0)
		first := l.Do(me.Caller, Increment(1, "k"))
		require.NoError(t, l.Snapshot(t.Context()))
		c.Wipe(lagging)
		c.Start(lagging)
		want := l.View().Index()
		require.Eventually(t, func() bool { return lagging.View().Index() >= want }, 30*time.Second, 10*time.Millisecond)
		// The follower responds to the retry from the state that it restored from the snapshot.
		SameResponse(t, first, lagging.Do(me.Caller, Increment(1, "k")))
		require.Equal(t, l.View().Digest(), lagging.View().Digest(), "G6")
	})
}

func TestG1ConcurrentDuplicatesOnAllNodesExecuteOnce(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "a", 0)
		for seq := uint64(1); seq <= 20; seq++ {
			var wg sync.WaitGroup
			responses := make([]*kvoncev1.Response, 9)
			for i := range responses {
				wg.Go(func() { responses[i] = retryWhileRefused(c, me, c.Nodes[i%3], Increment(seq, "k")) })
			}
			wg.Wait()
			for _, a := range responses {
				require.Equal(t, int64(seq), a.GetCommand().Ops[0].Number, "every duplicate gets the same response")
			}
		}
		require.Equal(t, "20", Value(t, l, "k"))
	})
}

// retryWhileRefused sends a request to node m, and then retries on each node in turn as long as the
// outcome is REFUSED.
func retryWhileRefused(c *Cluster, me Client, m *Node, r *kvoncev1.Request) *kvoncev1.Response {
	for i := 0; ; i++ {
		if out := m.Do(me.Caller, r); out.Outcome != kvoncev1.Outcome_REFUSED {
			return out
		}
		m = c.Nodes[i%3]
		<-time.After(time.Millisecond)
	}
}

func TestG3G8RetriedRegistrationReturnsSameClient(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "a", 0)
		require.Equal(t, me, Register(t, l, "a", 0), "a lost reply leaks no client")
		l.Do(me.Caller, Increment(1, "k"))
		r, _ := RegisterRequest("a", 0)
		require.Equal(t, kvoncev1.Code_VERIFIER_USED, l.Do(transport.Caller{}, r).Code)
		unknown := Client{Caller: transport.Caller{ClientID: 99, Verifier: me.Verifier}}
		out := l.Do(unknown.Caller, Increment(1, "k"))
		require.Equal(t, kvoncev1.Code_UNKNOWN_CLIENT, out.Code, "an unknown client is not registered implicitly")
		require.Equal(t, kvoncev1.Outcome_UNKNOWN, out.Outcome)
	})
}

func TestG1G4ExpiredClientLearnsOutcomeOfItsRequests(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "a", 5000)
		require.Equal(t, kvoncev1.Code_OK, l.Do(me.Caller, Increment(1, "k")).Code)
		waitExpired(t, l, 0)
		for range 2 {
			done := l.Do(me.Caller, Increment(1, "k"))
			require.Equal(t, []any{kvoncev1.Code_CLIENT_EXPIRED, kvoncev1.Outcome_APPLIED}, []any{done.Code, done.Outcome})
			late := l.Do(me.Caller, Increment(2, "k"))
			require.Equal(t, []any{kvoncev1.Code_CLIENT_EXPIRED, kvoncev1.Outcome_NOT_APPLIED}, []any{late.Code, late.Outcome})
		}
		require.Equal(t, "1", Value(t, l, "k"), "a request sent after expiry is never executed")
	})
}

// waitExpired waits until at most n clients are left. In a synctest bubble, time advances
// automatically while it waits.
func waitExpired(t *testing.T, m *Node, n int) {
	t.Helper()
	require.Eventually(t, func() bool { return m.View().Registry().Clients() <= n }, time.Hour, 100*time.Millisecond)
}

func TestG4PartitionedLeaderReportsUnknownOutcome(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "a", 0)
		c.Isolate(l)
		out := l.Do(me.Caller, Increment(1, "k"))
		require.Equal(t, kvoncev1.Outcome_UNKNOWN, out.Outcome, out.Message)
		next := c.Leader(c.Others(l)...)
		c.Heal(l)
		again := next.Do(me.Caller, Increment(1, "k"))
		require.Equal(t, kvoncev1.Code_OK, again.Code, again.Message)
		require.Equal(t, "1", Value(t, next, "k"))
	})
}

func TestG5PartitionedLeaderRejectsReads(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "a", 0)
		l.Do(me.Caller, Increment(1, "k"))
		c.Isolate(l)
		out := l.Do(transport.Caller{}, Get("k"))
		require.Equal(t, kvoncev1.Outcome_REFUSED, out.Outcome, "no quorum has responded since the read began")
	})
}

func TestG9ClientsDoNotExpireWhileQuorumIsLost(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		var clients []Client
		for i := range 50 {
			clients = append(clients, Register(t, l, fmt.Sprint("c", i), 5000))
		}
		for _, m := range c.Nodes {
			c.Isolate(m)
		}
		<-time.After(10 * time.Minute)
		for _, m := range c.Nodes {
			c.Heal(m)
		}
		l = c.Leader()
		for _, me := range clients {
			require.Equal(t, kvoncev1.Code_OK, l.Do(me.Caller, Keepalive(1)).Code, "cluster time pauses without a quorum")
		}
		waitExpired(t, l, 0) // cluster time resumes once there is a quorum
	})
}

func TestG7FollowersExpireTheSameClients(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		for i := range 20 {
			Register(t, l, fmt.Sprint("c", i), uint64(2000+100*i))
		}
		waitExpired(t, l, 10)
		want := l.View()
		for _, m := range c.Others(l) {
			require.Eventually(t, func() bool { return m.View().Index() >= want.Index() }, time.Minute, time.Millisecond)
			if v := m.View(); v.Index() == want.Index() {
				require.Equal(t, want.Digest(), v.Digest())
			}
		}
	})
}

func TestIdleClusterWritesNothing(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
		<-time.After(15 * time.Second) // wait for node records and one digest comparison
		before := l.Stats().LastLogIndex
		<-time.After(30 * time.Second)
		require.Equal(t, before, l.Stats().LastLogIndex)
	})
}

func TestG6NodeWithDivergentStateStops(t *testing.T) {
	for _, role := range []string{"follower", "leader"} {
		t.Run(role, func(t *testing.T) {
			Run(t, 3, nil, func(t *testing.T, c *Cluster) {
				l := c.Leader()
				c.WaitRecords()
				awaitComparison(t, l)
				corrupt := l
				if role == "follower" {
					corrupt = c.Others(l)[0]
				}
				l.Do(transport.Caller{}, Put("k", "v"))
				require.Eventually(t, func() bool { return corrupt.CorruptState(l.View().Index(), 1) }, time.Second, time.Millisecond)
				require.Eventually(t, func() bool { return len(corrupt.Fatal) > 0 }, time.Minute, 100*time.Millisecond)
				err := <-corrupt.Fatal
				require.ErrorAs(t, err, new(*replica.UnrecoverableError))
				for _, m := range c.Others(corrupt) {
					require.Empty(t, m.Fatal, "healthy nodes keep running")
				}
			})
		})
	}
}

func TestG6DigestAlarmBlocksSnapshotTransfers(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		awaitComparison(t, l)
		l.Do(transport.Caller{}, Put("k", "v"))
		index := l.View().Index()
		for i, m := range c.Others(l) {
			require.Eventually(t, func() bool { return m.CorruptState(index, uint64(i+1)) }, time.Second, time.Millisecond)
		}
		for _, m := range c.Nodes { // followers need the alarm too, since one may become the leader
			require.Eventually(t, func() bool { return m.Stats().DigestAlarm }, time.Minute, 100*time.Millisecond)
		}
		send := func() error { return l.SendSnapshot(c.Others(l)[0].ID) }
		require.ErrorIs(t, send(), replica.ErrAlarm)
		require.ErrorContains(t, l.Service.SaveSnapshot(t.Context(), &kvoncev1.SaveSnapshotRequest{}, io.Discard), "digest alarm")
		require.NoError(t, l.Service.SaveSnapshot(t.Context(), &kvoncev1.SaveSnapshotRequest{Consistency: kvoncev1.Consistency_SERIALIZABLE}, io.Discard))
		require.Positive(t, l.Stats().DigestAlarms)
		require.True(t, l.ClearAlarm())
		<-time.After(3 * replica.AuditEvery)
		require.NotErrorIs(t, send(), replica.ErrAlarm, "the alarm stays cleared until a quorum agrees")
		l.Do(transport.Caller{}, Put("k", "w"))
		<-time.After(3 * replica.AuditEvery)
		require.False(t, l.AlarmStands(), "the later digests agree")
		for _, m := range c.Nodes {
			require.Empty(t, m.Fatal, "no node stops unless a quorum contradicts it")
		}
	})
}

// A client that never acknowledges responses is rejected once it reaches its quota. Other clients
// are unaffected, and the rejected client recovers as soon as it acknowledges its responses.
func TestG9UnacknowledgedResponsesAreLimitedPerClient(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		hoarder, other := Register(t, l, "hoarder", 0), Register(t, l, "other", 0)
		swap := func(seq, first uint64) *kvoncev1.Response {
			return l.Do(hoarder.Caller, &kvoncev1.Request{Kind: &kvoncev1.Request_Write{Write: &kvoncev1.Write{
				Sequence: seq, Progress: &kvoncev1.Progress{FirstOutstanding: first}, Salt: []byte("salt of it"),
				Command: &kvoncev1.Command{Kind: &kvoncev1.Command_Put{Put: &kvoncev1.Put{Key: []byte("large"), Value: make([]byte, 1<<20-100), ReturnPrevious: true}}}}}})
		}
		seq := uint64(1)
		for ; swap(seq, 1).Code == kvoncev1.Code_OK; seq++ {
			require.Less(t, seq, uint64(20))
		}
		refused := swap(seq, 1)
		require.Equal(t, kvoncev1.Code_ANSWERS_FULL, refused.Code, "%d: %s", seq, refused.Message)
		require.Equal(t, kvoncev1.Outcome_REFUSED, refused.Outcome)
		require.Contains(t, refused.Message, "8388608", "the message includes the limit")
		require.LessOrEqual(t, l.View().Registry().ResponseBytes(), uint64(8<<20))
		require.Equal(t, kvoncev1.Code_OK, l.Do(other.Caller, Increment(1, "k")).Code)
		require.Equal(t, kvoncev1.Code_ANSWERS_FULL, swap(seq, 1).Code, "a retry is rejected too")
		require.Equal(t, kvoncev1.Code_OK, swap(seq, seq).Code, "the first outstanding request is always accepted")
		require.Equal(t, kvoncev1.Code_OK, swap(seq+1, seq+1).Code)
	})
}

// awaitComparison waits until the leader is between two digest comparisons, so that a test can
// corrupt the digest of its next write before the leader compares that digest.
func awaitComparison(t *testing.T, l *Node) {
	require.Eventually(t, func() bool { return !l.LastDigestComparison().IsZero() }, time.Minute, 10*time.Millisecond)
	<-time.After(replica.AuditEvery / 5) // Wait, in simulated time, for the result of the comparison to be committed.
}
