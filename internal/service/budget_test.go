package service_test

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/access"
	"github.com/kvonce/kvonce/internal/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestGreedyWriterLeavesQueueSpaceForOthers(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	Replay(t, 1, Slowly, func(t *testing.T, c *Cluster) {
		c.Leader()
		l := enableAuth(t, c)
		greedy := transport.Caller{Claim: bearer("writer")}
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
		l.Service.Do(transport.Caller{Claim: bearer("chief")}, Put("a/k", "v"), func(out *kvoncev1.Response) { others <- out })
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
	Replay(t, 1, nil, func(t *testing.T, c *Cluster) {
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
	Replay(t, 1, nil, func(t *testing.T, c *Cluster) {
		var live atomic.Uint64
		s, stop := watchedService(t, c, service.Identity{Memory: func() service.Usage { return service.Usage{Used: live.Load(), Limit: 4 * gib} }})
		defer stop()
		watches := s.Budgets().Watches
		require.EqualValues(t, 100_000, watches.Stats().Limit)
		require.True(t, watches.For(s.Budgets().UserOf(access.Claim{})).Take(50_000))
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
