package replica_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// notifyLost calls PeerDisconnected(id) on every other running node, and returns a function that
// waits for those calls to return.
func notifyLost(c *Cluster, id string) (wait func()) {
	var wg sync.WaitGroup
	for _, m := range c.Nodes {
		if m.Replica != nil && m.ID != id {
			wg.Go(func() { m.PeerDisconnected(context.Background(), id) })
		}
	}
	return wg.Wait
}

func TestDeadLeaderIsReplacedBeforeElectionTimeout(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		Run(t, nodes, nil, func(t *testing.T, c *Cluster) {
			for range 2 {
				l := c.Leader()
				require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
				c.Crash(l)
				began := time.Now() // synctest's fake clock, so timing is exact
				wait := notifyLost(c, l.ID)
				next := c.Leader()
				require.Less(t, time.Since(began), 150*time.Millisecond, "the timeouts are at least 300 ms")
				require.Equal(t, "v", Value(t, next, "k"))
				wait()
				c.Start(l)
				c.Applied(l, next)
			}
		})
	}
}

// A leader's connections can close while the leader is alive, even its connections to all followers
// at once.
func TestLiveLeaderIsNotDeposedWhenConnectionsClose(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		term := l.Stats().Term
		for range 20 {
			notifyLost(c, l.ID)()
			<-time.After(50 * time.Millisecond)
		}
		require.Equal(t, []any{l, term}, []any{c.Leader(), l.Stats().Term})
	})
}

// A node that is missing acknowledged entries cannot win, so its candidacy would only delay the
// election.
func TestNodeWithLongestLogCampaignsFirst(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		for range 5 {
			l := c.Leader()
			behind, ahead := c.Others(l)[0], c.Others(l)[1]
			c.Applied(ahead, l)
			c.Isolate(behind)
			require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "w")).Code)
			c.Crash(l)
			c.Connect(behind, ahead)
			notifyLost(c, l.ID)()
			require.Equal(t, ahead, c.Leader())
			c.Start(l)
			c.Applied(l, ahead)
			c.Applied(behind, ahead)
		}
	})
}

// A follower on a slow link is still reading the dead leader's last RPCs, and does not report the
// leader as gone until it has finished.
func TestFailoverWaitsForQuorumToDetectDeadLeader(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		behind, ahead := c.Others(l)[0], c.Others(l)[1]
		c.Applied(ahead, l)
		c.Isolate(behind)
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "w")).Code)
		behind.Reading.Store(true)
		c.Crash(l)
		c.Connect(behind, ahead)
		began := time.Now()
		wait := notifyLost(c, l.ID)
		<-time.After(100 * time.Millisecond)
		behind.Reading.Store(false)
		require.Equal(t, ahead, c.Leader())
		require.Less(t, time.Since(began), 250*time.Millisecond, "the timeouts are at least 300 ms")
		wait()
		c.Start(l)
	})
}

// A supervisor may restart a dead leader before the other nodes have agreed on a successor.
func TestLeaderIsStillConsideredGoneWhileItRestarts(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		m, term := c.Others(l)[0], l.Stats().Term
		c.Crash(l)
		require.True(t, m.Succession(t.Context(), l.ID, term).Lost)
		c.Starting.Store(true)
		c.Start(l)
		require.True(t, m.Succession(t.Context(), l.ID, term).Lost, "the detected exit is cached")
		c.Starting.Store(false)
		c.Leader()
	})
}
