package service_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/state/access"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestGreedyWriterLeavesQueueSpaceForOthers(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	Run(t, 1, Slowly, func(t *testing.T, c *Cluster) {
		c.Leader()
		l := enableAuth(t, c)
		greedy := transport.Caller{Credentials: bearer("writer")}
		var pending sync.WaitGroup
		defer pending.Wait()
		var mu sync.Mutex
		busy := 0
		for range 20_000 {
			pending.Add(1)
			l.Service.Do(greedy, Put("a/k", "v"), func(out *kvoncev1.Response) {
				defer pending.Done()
				mu.Lock()
				defer mu.Unlock()
				busy += strings.Count(out.GetCode().String(), "BUSY")
			})
		}
		register, _ := RegisterRequest("same user", 0)
		others := make(chan *kvoncev1.Response, 2)
		l.Service.Do(transport.Caller{Credentials: bearer("chief")}, Put("a/k", "v"), func(out *kvoncev1.Response) { others <- out })
		l.Service.Do(greedy, register, func(out *kvoncev1.Response) { others <- out })
		for range 2 {
			out := <-others
			require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
		}
		pending.Wait()
		require.Positive(t, busy)
	})
}

func TestGreedyWatcherLeavesListingsForOthers(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		c.Settled(transport.Caller{}, Put("a/1", strings.Repeat("v", 50_000)))
		c.Settled(transport.Caller{}, Put("a/2", "v"))
		l := enableAuth(t, c)
		list := prefixA()
		list.Mode = kvoncev1.WatchRequest_LIST_ONLY
		for range 70 {
			watchAs(t, l, "writer", list).started(t)
			synctest.Wait()
		}
		keys, _ := watchAs(t, l, "reader", list).started(t).end()
		require.Equal(t, []string{"a/1", "a/2"}, keys)
	})
}

func TestPermittedWatchesFollowFreeMemory(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		var live atomic.Uint64
		s, stop := watchedService(t, c, service.Identity{Memory: func() health.Usage { return health.Usage{Used: live.Load(), Limit: 4 * gib} }})
		defer stop()
		watches := s.Budgets().Watches
		require.EqualValues(t, 100_000, watches.Stats().Limit)
		require.True(t, watches.For(s.Budgets().UserOf(access.Credentials{})).Take(50_000))
		ended := make(chan kvoncev1.Code, 1)
		go func() {
			var last kvoncev1.Code
			_ = s.Watch(t.Context(), prefixA(), func(f *kvoncev1.WatchResponse) error { last = f.GetError().GetCode(); return nil })
			ended <- last
		}()
		time.Sleep(15 * time.Second)
		require.Empty(t, ended)

		live.Store(7 * gib / 2)
		require.Equal(t, kvoncev1.Code_BUSY, <-ended)
		require.EqualValues(t, 10_000, watches.Stats().Limit)
		live.Store(gib)
		time.Sleep(2 * time.Second)
		require.EqualValues(t, 100_000, watches.Stats().Limit)
	})
}

func TestUnreadResponsesStopTheirUsersWritesBeforeTheyRun(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		c.Leader()
		l := enableAuth(t, c)
		put := func(token string) *kvoncev1.Response {
			return l.Do(transport.Caller{Credentials: bearer(token)}, Put("a/k", token))
		}
		pools := l.Service.Budgets()
		unread, limit := pools.ResponseBytes.For(pools.UserOf(bearer("writer"))), pools.ResponseBytes.Stats().Limit
		unread.Charge(limit)
		require.Equal(t, kvoncev1.Code_OK, put("writer").GetCode())

		unread.Charge(limit)
		defer unread.Stall(func() bool { unread.Give(2 * limit); return true })()
		require.Equal(t, kvoncev1.Code_OK, put("chief").GetCode())
		require.Equal(t, kvoncev1.Code_BUSY, put("writer").GetCode())
		require.Equal(t, "chief", string(l.Do(transport.Caller{Credentials: bearer("chief")}, Get("a/k")).GetRead().GetKvs()[0].GetValue()))

		time.Sleep(3 * time.Second)
		put("writer") // evicts the stalled client
		require.Equal(t, kvoncev1.Code_OK, put("writer").GetCode())
	})
}

func TestOnlyStalledListingsAreEvictedAndOnlyNearTheMemoryLimit(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		c.Settled(transport.Caller{}, Put("a/1", strings.Repeat("v", 50_000)))
		c.Settled(transport.Caller{}, Put("a/2", "v"))
		var live atomic.Uint64
		s, stop := watchedService(t, c, service.Identity{Memory: func() health.Usage { return health.Usage{Used: live.Load(), Limit: 100 * mib} }})
		defer stop()
		stall := func(r *kvoncev1.WatchRequest) context.Context {
			stream := &budget.Stream{}
			ctx, disconnect := context.WithCancel(budget.WithStream(t.Context(), stream))
			go func() {
				defer disconnect()
				_ = s.Watch(ctx, r, func(f *kvoncev1.WatchResponse) error {
					if len(f.GetEvents()) > 0 {
						defer stream.Account.Stall(func() bool { disconnect(); return true })()
						<-ctx.Done()
					}
					return ctx.Err()
				})
			}()
			synctest.Wait()
			return ctx
		}
		list := prefixA()
		list.Mode = kvoncev1.WatchRequest_LIST_ONLY
		listing, following := stall(list), stall(prefixA())
		c.Settled(transport.Caller{}, Put("a/2", "w"))

		live.Store(75 * mib)
		time.Sleep(10 * time.Second)
		require.NoError(t, listing.Err())
		live.Store(95 * mib)
		time.Sleep(10 * time.Second)
		require.Error(t, listing.Err())
		require.NoError(t, following.Err(), "a watch that is not listing retains no old values")
	})
}

func TestListingThatWaitsForMemoryRetainsNoOldValues(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		c.Settled(transport.Caller{}, Put("a/1", "old"))
		pool := c.Leader().Service.Budgets().WatchBytes
		others := pool.For(budget.User{Name: "others"})
		others.Charge(gib)
		list := prefixA()
		list.Mode = kvoncev1.WatchRequest_LIST_ONLY
		w := watchAs(t, c.Leader(), "", list)
		time.Sleep(time.Second)
		c.Settled(transport.Caller{}, Put("a/1", "new"))
		others.Give(gib)
		require.Equal(t, "new", string((<-w.started(t)).GetEvents()[0].GetKv().GetValue()))
		w.end()
		require.Zero(t, pool.Stats().Used)
	})
}
