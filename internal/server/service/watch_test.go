package service_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/state/access"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// frames is the stream of a watch. The watch sends each frame only when the test is ready to
// receive it.
type frames <-chan *kvoncev1.WatchResponse

func watchAs(t *testing.T, m *Node, token string, r *kvoncev1.WatchRequest) frames {
	out := make(chan *kvoncev1.WatchResponse)
	ctx := transport.WithCredentials(t.Context(), bearer(token))
	go func() {
		defer close(out)
		_ = m.Service.Watch(ctx, r, func(frame *kvoncev1.WatchResponse) error {
			select {
			case out <- proto.CloneOf(frame):
				return nil
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		})
	}()
	return out
}

func (f frames) started(t *testing.T) frames {
	first := <-f
	require.Nil(t, first.GetError())
	require.Len(t, first.GetIncarnation(), 16)
	return f
}

// end reads the remaining frames, and returns their keys and the code of the last frame.
func (f frames) end() (keys []string, code kvoncev1.Code) {
	for frame := range f {
		for _, e := range frame.GetEvents() {
			keys = append(keys, string(e.GetKv().GetKey()))
		}
		code = frame.GetError().GetCode()
	}
	return keys, code
}

func prefixA() *kvoncev1.WatchRequest {
	return &kvoncev1.WatchRequest{Start: []byte("a/"), End: []byte("a0")}
}

func TestEventTypesMatchTheProtocol(t *testing.T) {
	require.EqualValues(t, kvoncev1.Event_PUT, fsm.EventPut)
	require.EqualValues(t, kvoncev1.Event_DELETE, fsm.EventDelete)
	require.EqualValues(t, kvoncev1.Event_EXPIRE, fsm.EventExpire)
}

func TestRevocationClosesOnlyTheAffectedWatches(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		follower := c.Others(l)[0]
		_, code := watchAs(t, follower, "reader", &kvoncev1.WatchRequest{Start: []byte("a/")}).end()
		require.Equal(t, kvoncev1.Code_NOT_ALLOWED, code)
		reader, writer := watchAs(t, follower, "reader", prefixA()).started(t), watchAs(t, follower, "writer", prefixA()).started(t)

		chief, begin := transport.Caller{Credentials: bearer("chief")}, time.Now()
		c.Settled(chief, changes(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveToken{RemoveToken: []byte(access.HashOf("reader"))}}))
		_, code = reader.end()
		require.Equal(t, kvoncev1.Code_UNAUTHENTICATED, code)
		require.Less(t, time.Since(begin), time.Second, "an idle watch does not wait for its heartbeat")

		c.Settled(transport.Caller{Credentials: bearer("writer")}, Put("a/k", "v"))
		require.Len(t, (<-writer).GetEvents(), 1)
		c.Settled(chief, changes(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveRole{RemoveRole: "writer"}}))
		_, code = writer.end()
		require.Equal(t, kvoncev1.Code_NOT_ALLOWED, code)
	})
}

func TestIsolatedNodeDisconnectsItsWatchers(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		l := c.Leader()
		onLeader, elsewhere := watchAs(t, l, "", prefixA()).started(t), watchAs(t, c.Others(l)[0], "", prefixA()).started(t)
		c.Crash(c.Others(l)[1])
		c.Isolate(l)
		for _, w := range []frames{onLeader, elsewhere} {
			_, code := w.end()
			require.Equal(t, kvoncev1.Code_NOT_READY, code)
		}
	})
}

func TestListingStaysAtOneRevisionForSlowReader(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		write := func(i int, value string) { c.Settled(transport.Caller{}, Put(fmt.Sprint("a/", i), value)) }
		for i := range 6 {
			write(i, strings.Repeat("old", 10_000))
		}
		r := prefixA()
		r.Mode = kvoncev1.WatchRequest_LIST_AND_FOLLOW
		w := watchAs(t, c.Leader(), "", r).started(t)
		listed := 0
		for partial := true; partial; {
			write(5, "new")
			frame := <-w
			require.True(t, frame.GetListing())
			require.EqualValues(t, 6, frame.GetRevision())
			for _, e := range frame.GetEvents() {
				require.Len(t, e.GetKv().GetValue(), 30_000)
				listed++
			}
			partial = frame.GetPartial()
		}
		require.Equal(t, 6, listed)
		require.EqualValues(t, 7, (<-w).GetEvents()[0].GetKv().GetModRevision())
	})
}

func TestNumberOfConcurrentLargeListingsIsLimited(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		c.Settled(transport.Caller{}, Put("a/1", strings.Repeat("v", 100_000)))
		c.Settled(transport.Caller{}, Put("a/2", "v"))
		list := func(start string) frames {
			return watchAs(t, c.Leader(), "", &kvoncev1.WatchRequest{Start: []byte(start), Mode: kvoncev1.WatchRequest_LIST_ONLY}).started(t)
		}
		var stalled frames
		for range 64 {
			stalled = list("a/")
		}
		synctest.Wait()
		_, code := list("a/").end()
		require.Equal(t, kvoncev1.Code_BUSY, code)
		keys, _ := list("a/2").end()
		require.Equal(t, []string{"a/2"}, keys, "a small listing is not limited")
		stalled.end()
		keys, _ = list("a/").end()
		require.Equal(t, []string{"a/1", "a/2"}, keys)
	})
}

func TestHeartbeatAdvancesRevisionOfIdleWatch(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		c.Settled(transport.Caller{}, Put("other", "1"))
		w := watchAs(t, c.Leader(), "", prefixA()).started(t)
		revision := c.Settled(transport.Caller{}, Put("other", "2")).GetCommand().GetRevision()
		frame := <-w
		require.Empty(t, frame.GetEvents())
		require.Equal(t, revision, frame.GetRevision())
	})
}

// Otherwise the watch could not resume after its node's crash, although it has missed nothing.
func TestIdleWatchKeepsAPositionInsideTheHistory(t *testing.T) {
	const historyBytes = 64 << 10
	smallHistory := func(m *Node) { m.Tuning.WatchHistoryBytes = historyBytes }
	Run(t, 1, smallHistory, func(t *testing.T, c *Cluster) {
		c.Settled(transport.Caller{}, Put("other", "1"))
		w := watchAs(t, c.Leader(), "", prefixA()).started(t)
		for range 2 {
			start := time.Now()
			for range 16 {
				c.Settled(transport.Caller{}, Put("other", strings.Repeat("x", historyBytes/8)))
			}
			resumed := prefixA()
			resumed.Mode, resumed.AfterRevision = kvoncev1.WatchRequest_AFTER_REVISION, (<-w).GetRevision()
			require.LessOrEqual(t, time.Since(start), 2*time.Second)
			watchAs(t, c.Leader(), "", resumed).started(t)
		}
	})
}

func TestErrorsForInvalidWatchesExplainTheCause(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		c.Settled(transport.Caller{}, Put("k", "v"))
		for cause, r := range map[string]*kvoncev1.WatchRequest{
			"revision 2 is in the future":   {Mode: kvoncev1.WatchRequest_AFTER_REVISION, AfterRevision: 2},
			"requires the mode":             {AfterRevision: 1},
			"must be greater than start":    {Start: []byte("b"), End: []byte("a")},
			"mode is of an unknown kind":    {Mode: 9},
			"has 5000 bytes; the limit is ": {Start: make([]byte, 5000)},
		} {
			require.Contains(t, (<-watchAs(t, c.Leader(), "", r)).GetError().GetMessage(), cause)
		}
	})
}
