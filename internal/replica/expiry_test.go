package replica_test

import (
	"github.com/kvonce/kvonce/internal/replica"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"

	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const testTTL = 6 * time.Second

// keepAliveFor sends keepalives to the current leader for duration d, as the client library does,
// and checks that the client never expires. It calls the disturb function after each keepalive.
func keepAliveFor(t *testing.T, c *Cluster, me Client, d time.Duration, disturb func(pass int)) {
	t.Helper()
	for pass := 0; time.Duration(pass)*testTTL/3 < d; pass++ {
		require.Equal(t, kvoncev1.Code_OK, retryWhileRefused(c, me, c.Nodes[0], Keepalive(1)).Code, "after %v", time.Duration(pass)*testTTL/3)
		disturb(pass)
		<-time.After(testTTL / 3)
	}
}

// timeUntilExpiry waits until fewer than the given number of clients are registered, and returns
// how long that took.
func timeUntilExpiry(t *testing.T, m *Node, clients int) time.Duration {
	t.Helper()
	since := time.Now()
	require.Eventually(t, func() bool { return m.View().Registry().Clients() < clients }, time.Hour, 10*time.Millisecond)
	return time.Since(since)
}

func TestG7G9ClientExpiryIsUnaffectedByClockSkew(t *testing.T) {
	slow.Test(t)
	synctest.Test(t, func(t *testing.T) {
		hours := []time.Duration{time.Hour, -time.Hour, 0}
		i := 0
		c := New(t, 3, func(m *Node) { m.Ahead.Store(int64(hours[i])); i++ })
		defer c.Close()
		me := Register(t, c.Leader(), "alive", uint64(testTTL.Milliseconds()))
		led := map[string]bool{}
		keepAliveFor(t, c, me, 20*testTTL, func(pass int) {
			l := c.Leader()
			led[l.ID] = true
			if next := c.Nodes[pass%3]; next != l {
				require.NoError(t, l.TransferTo(t.Context(), next.ID))
			}
		})
		require.Len(t, led, 3, "every node has been the leader")
		l := c.Leader()
		Register(t, l, "idle", uint64(testTTL.Milliseconds()))
		retryWhileRefused(c, me, l, Keepalive(1))
		gone := timeUntilExpiry(t, l, 2)
		require.GreaterOrEqual(t, gone, testTTL)
		require.Less(t, gone, testTTL+2*replica.ClockAhead, "the client expires soon after its TTL")
		sameDigest(t, c, l)
	})
}

func TestG9ClientSurvivesLeaderClockJumps(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "alive", uint64(testTTL.Milliseconds()))
		keepAliveFor(t, c, me, 20*testTTL, func(pass int) {
			l.Ahead.Add(int64([]time.Duration{time.Hour, -time.Hour}[pass%2]))
		})
	})
}

// The test simulates suspended machines: every wall clock jumps ahead by a minute, and nothing else
// happens.
func TestG9ClusterPauseDoesNotCountTowardTTL(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "alive", uint64(testTTL.Milliseconds()))
		before := l.View().Time()
		for _, m := range c.Nodes {
			m.Ahead.Add(int64(time.Minute))
		}
		<-time.After(testTTL / 3)
		require.Equal(t, kvoncev1.Code_OK, retryWhileRefused(c, me, l, Keepalive(1)).Code)
		passed := time.Duration(l.View().Time()-before) * time.Millisecond
		require.LessOrEqual(t, passed, testTTL/3+replica.ClockMaxPass, "the minute isn't counted")
		gone := timeUntilExpiry(t, l, 1)
		require.GreaterOrEqual(t, gone, testTTL)
	})
}

func TestG9OnlyIdleClientsExpireDuringFrequentElections(t *testing.T) {
	slow.Test(t)
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "alive", uint64(testTTL.Milliseconds()))
		Register(t, l, "idle", uint64(testTTL.Milliseconds()))
		began, gone := time.Now(), time.Duration(0)
		keepAliveFor(t, c, me, 20*testTTL, func(pass int) {
			if l = c.Leader(); gone == 0 && l.View().Registry().Clients() == 1 {
				gone = time.Since(began)
			}
			if pass%3 == 2 {
				return // change leaders in 2 of 3 rounds, about twice per TTL
			}
			c.Isolate(l)
			c.Leader(c.Others(l)...)
			c.Heal(l)
		})
		require.GreaterOrEqual(t, gone, testTTL, "no client expires early")
		require.Less(t, gone, 5*testTTL, "cluster time advances although every term is short")
		sameDigest(t, c, c.Leader())
	})
}

// sameDigest checks that all nodes converge to the state of node l.
func sameDigest(t *testing.T, c *Cluster, l *Node) {
	t.Helper()
	for _, m := range c.Others(l) {
		require.Eventually(t, func() bool {
			a, b := l.View(), m.View()
			return a.Index() == b.Index() && a.Digest() == b.Digest()
		}, time.Minute, time.Millisecond)
	}
}

// Idle clients must expire even when there are no client writes and every term is short.
func TestG9ClusterTimeAdvancesWhileLeaderChangesEverySecond(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		Register(t, c.Leader(), "idle", uint64(testTTL.Milliseconds()))
		began := time.Now()
		for i := 0; c.Leader().View().Registry().Clients() > 0; i++ {
			require.Less(t, time.Since(began), 4*testTTL)
			<-time.After(time.Second)
			if l, next := c.Leader(), c.Nodes[i%3]; next != l {
				_ = l.TransferTo(t.Context(), next.ID) // on failure, the next round tries another node
			}
		}
		require.GreaterOrEqual(t, time.Since(began), testTTL, "no client expires early")
	})
}

// Many keys expire at once on an idle cluster: 20 times the number that a single log entry can
// remove.
func TestManyExpiredKeysAreRemovedPromptly(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		const each = 100
		for i := range 20 * 1000 / each {
			keys := &kvoncev1.Txn{}
			for k := range each {
				keys.ThenOps = append(keys.ThenOps, &kvoncev1.Op{Kind: &kvoncev1.Op_Put{Put: &kvoncev1.Put{Key: fmt.Append(nil, i*each+k), TtlMs: 60_000}}})
			}
			require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{
				Unregistered: &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: keys}}}}).Code)
		}
		require.Equal(t, 20*1000, l.View().Keys())
		require.Eventually(t, func() bool { return l.View().Keys() < 20*1000 }, time.Hour, time.Millisecond)
		<-time.After(time.Second)
		require.Zero(t, l.View().Keys())
		last := l.Stats().LastLogIndex
		<-time.After(time.Minute)
		require.Less(t, l.Stats().LastLogIndex, last+5, "the leader stops writing afterwards")
	})
}
