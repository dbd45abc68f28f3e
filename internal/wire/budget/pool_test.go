package budget

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/access"
)

func takeAll(a Account) (n int64) {
	for a.Take(1) {
		n++
	}
	return n
}

func TestLoneUserGetsTheLimitAndLeavesSomeForOthers(t *testing.T) {
	p := NewPool("test", 100)
	require.EqualValues(t, 100, takeAll(p.For(User{Name: "greedy"})))
	require.EqualValues(t, 20, takeAll(p.For(User{Name: "quiet"})))
	for i := range 100 {
		takeAll(p.For(User{Name: string(rune(i))}))
	}
	require.Equal(t, Stats{Name: "test", Used: 124, Limit: 100, Rejected: 102}, p.Stats())
	require.EqualValues(t, 20, takeAll(p.For(User{Name: "root", Operator: true})))
}

func TestBusyUsersConvergeToEqualShares(t *testing.T) {
	p := NewPool("test", 1000)
	first, second := p.For(User{Name: "first"}), p.For(User{Name: "second"})
	a, b := takeAll(first), takeAll(second)
	for range 1000 { // one request of the first user ends, and both try to start more
		first.Give(1)
		a += takeAll(first) - 1
		b += takeAll(second)
	}
	require.InDelta(t, a, b, 10)
}

func TestWaitersAreServedInOrderAndCanGiveUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPool("test", 10)
		a := p.For(User{})
		require.True(t, a.Take(8))
		ctx, cancel := context.WithCancel(t.Context())
		large, small := make(chan error, 1), make(chan error, 1)
		go func() { large <- a.Wait(ctx, 9) }()
		synctest.Wait()
		go func() { small <- a.Wait(t.Context(), 1) }()
		synctest.Wait()
		require.Empty(t, small, "a small request must not overtake a large one")
		cancel()
		require.ErrorIs(t, <-large, context.Canceled)
		require.NoError(t, <-small)
		go func() { large <- a.Wait(t.Context(), 50) }()
		a.Give(9)
		require.NoError(t, <-large, "an item above the limit fits an empty pool")
		a.Give(50)
		require.Zero(t, p.Stats().Used)
		require.Empty(t, p.users)
	})
}

func TestOnlyStalledClientsOfTheLargerUserAreEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPool("test", 100)
		greedy, quiet := p.For(User{Name: "greedy"}), p.For(User{Name: "quiet"})
		hold := func(a Account, size int64, evict bool) {
			require.True(t, a.Take(size))
			t.Cleanup(a.Stall(func() bool {
				if evict {
					a.Give(size)
				}
				return evict
			}))
		}
		hold(quiet, 5, true)
		hold(greedy, 40, true)
		hold(greedy, 50, false) // slow, but making progress
		time.Sleep(time.Minute)
		require.Zero(t, p.Stats().Evicted, "nobody is evicted while the pool has space")
		require.NoError(t, greedy.Wait(t.Context(), 30))
		require.Equal(t, Stats{Name: "test", Used: 85, Limit: 100, Evicted: 1}, p.Stats())
	})
}

func TestLoweredLimitOverdrawsOnlyTheLargerUser(t *testing.T) {
	p := NewPool("test", 100)
	greedy, quiet := p.For(User{Name: "greedy"}), p.For(User{Name: "quiet"})
	takeAll(greedy)
	takeAll(quiet)
	require.False(t, greedy.Overdrawn())
	p.SetLimit(50)
	require.True(t, greedy.Overdrawn())
	require.False(t, quiet.Overdrawn())
}

func TestAnonymousCallersAreChargedByHost(t *testing.T) {
	n := NewNode(0, nil)
	require.Equal(t, n.UserOf(access.Credentials{Address: "[::1]:1"}), n.UserOf(access.Credentials{Address: "[::1]:2"}))
	require.NotEqual(t, n.UserOf(access.Credentials{Address: "127.0.0.1:1"}), n.UserOf(access.Credentials{Address: "127.0.0.2:1"}))
	require.True(t, n.UserOf(access.Credentials{Local: true}).Operator)
}

func TestSlowReaderOfAFrameIsEvictedLaterThanAStalledOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPool("test", 100)
		s := Stream{Account: p.For(User{})}
		var slow, stalled atomic.Int64
		var evicted []string
		defer s.Sending(slow.Load, func() { evicted = append(evicted, "slow") })()
		defer s.Sending(stalled.Load, func() { evicted = append(evicted, "stalled") })()
		for range 7 {
			time.Sleep(time.Second)
			slow.Add(1)
			p.EvictStalled()
		}
		require.Equal(t, []string{"stalled", "slow"}, evicted)
	})
}
