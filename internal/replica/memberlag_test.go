package replica_test

import (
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

// addDistantMember adds a non-voter that takes 200 ms to acknowledge entries, as in another region.
func addDistantMember(t *testing.T, c *Cluster) *Node {
	l := c.Leader()
	m := &Node{ID: "n2:1", Disk: raft.NewInmemStore(), Snapshots: NewSnapshots(), Tuning: Tuning(), Slow: 200 * time.Millisecond}
	c.Start(m)
	require.NoError(t, l.AddMember(timeoutCtx(t), m.ID, m.ID))
	c.Applied(m, l)
	return m
}

// writeEachMillisecond writes n log entries.
func writeEachMillisecond(t *testing.T, l *Node, n int) {
	for range n {
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
		time.Sleep(time.Millisecond)
	}
}

func TestLeaderReportsTheLagOfAMemberThatIsCutOff(t *testing.T) {
	t.Parallel()
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l, m := c.Leader(), addDistantMember(t, c)
		defer c.Crash(m)
		c.Isolate(m)
		writeEachMillisecond(t, l, 10)
		lags := l.Stats().MemberLags
		require.Equal(t, replica.MemberLag{ID: l.ID, Voter: true}, lags[0])
		require.GreaterOrEqual(t, lags[1].Entries, uint64(10))
		require.Empty(t, m.Stats().MemberLags)
		c.Heal(m)
		require.Eventually(t, func() bool { return l.Stats().MemberLags[1] == replica.MemberLag{ID: m.ID} }, time.Minute, time.Second)
	})
}

// At 64 entries per round trip, the member would receive only 320 of the 1,000 entries per second.
func TestDistantMemberKeepsUp(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l, m := c.Leader(), addDistantMember(t, c)
		defer c.Crash(m)
		writeEachMillisecond(t, l, 2000)
		require.Less(t, l.Stats().MemberLags[1].Entries, uint64(600), "three round trips")
	})
}

func TestLeaderCountsUnreachableMembers(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		dead, follower := c.Others(l)[0], c.Others(l)[1]
		await := func(n int) {
			t.Helper()
			require.Eventually(t, func() bool { return l.Stats().UnreachableMembers == n }, 5*time.Minute, time.Second)
		}
		await(0)
		c.Crash(dead)
		await(1)
		require.Zero(t, follower.Stats().UnreachableMembers)
		c.Start(dead)
		await(0)
	})
}
