package engine_test

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// stallingLink delays what n1 sends, without losing it.
type stallingLink struct{ until atomic.Pointer[time.Time] }

// stall holds back everything that has not arrived yet.
func (l *stallingLink) stall(d time.Duration) {
	synctest.Wait()
	l.until.Store(new(time.Now().Add(d)))
}

type stallingConn struct {
	net.Conn
	link *stallingLink
}

func (c stallingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if until := c.link.until.Load(); until != nil {
		time.Sleep(time.Until(*until))
	}
	return n, err
}

func (f *watchNodes) overStallingLink(options ...Option) (*Client, *stallingLink) {
	link := &stallingLink{}
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := f.listeners[addr].DialContext(ctx)
		if addr != watchAddress("n1") {
			return conn, err
		}
		return stallingConn{conn, link}, err
	}
	return f.open(append(options, WithDialOptions(grpc.WithContextDialer(dial)))...), link
}

// respondAsFollower serves a listing from any node but n1. It ignores the calls that reach n1.
func (f *watchNodes) respondAsFollower(keys ...string) {
	call := f.any()
	for call.node == "n1" {
		call = f.any()
	}
	call.start(6).puts(6, keys...).end(nil)
}

// frozenFor exceeds every timeout of a listing.
const frozenFor = 20 * time.Second

func TestGetPrefixLeavesAFrozenNodeWithinThreeSeconds(t *testing.T) {
	for name, beforeFreezing := range map[string]func(*watchCall){
		"before the first key": func(call *watchCall) { call.start(5) },
		"after the first key":  func(call *watchCall) { call.start(5).partial(5, "a1") },
	} {
		t.Run(name, func(t *testing.T) {
			withWatchNodes(t, func(t *testing.T, f *watchNodes) {
				defer time.Sleep(frozenFor)
				c, link := f.overStallingLink()
				page := getPrefixOf(t, c)
				beforeFreezing(f.next("n1"))
				link.stall(frozenFor)
				frozen := time.Now()
				f.respondAsFollower("a2")
				require.Regexp(t, `^n[23] 6 false a2=v$`, <-page)
				require.Less(t, time.Since(frozen), 3*time.Second)
			})
		})
	}
}

// Until they have elected a new leader, the other nodes cannot serve the listing.
func TestGetPrefixDoesNotAwaitTheReadOfAFrozenLeader(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		defer time.Sleep(frozenFor)
		c, link := f.overStallingLink()
		page := getPrefixOf(t, c)
		f.next("n1").welcome()
		link.stall(frozenFor)
		frozen := time.Now()
		f.next("n2").welcome().reject(kvoncev1.Code_NOT_READY)
		f.next("n3").welcome().reject(kvoncev1.Code_NOT_READY)
		f.respondAsFollower("a2")
		require.Regexp(t, `^n[23] 6 false a2=v$`, <-page)
		require.Less(t, time.Since(frozen), 3*time.Second)
	})
}

func TestConsistentListingLeavesAFrozenNodeBeforeItsFirstKey(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		defer time.Sleep(frozenFor)
		c, link := f.overStallingLink()
		pages := testclient.ConsistentPagesOf(t, c)
		f.next("n1").start(5)
		link.stall(frozenFor)
		frozen := time.Now()
		f.respondAsFollower("a2")
		require.Regexp(t, `^n[23] 6 false a2=v$`, strings.Join(<-pages, "\n"))
		require.Less(t, time.Since(frozen), 3*time.Second)
	})
}

// sendWithStalls sends a listing over a link that stalls for longer than a probe waits.
func sendWithStalls(call *watchCall, link *stallingLink) {
	const stall = 4 * time.Second
	call.start(5)
	for _, key := range []string{"a1", "a2", "a3"} {
		call.partial(5, key)
		link.stall(stall)
		time.Sleep(stall)
	}
	call.puts(5, "a4").end(nil)
}

func TestConsistentListingOutlastsStallsAfterItsFirstKey(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c, link := f.overStallingLink()
		pages := testclient.ConsistentPagesOf(t, c)
		sendWithStalls(f.next("n1"), link)
		require.Equal(t, []string{"n1 5 true a1=v", "n1 5 true a2=v", "n1 5 true a3=v", "n1 5 false a4=v"}, <-pages)
	})
}

func TestGetPrefixFinishesOnALinkThatKeepsStalling(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c, link := f.overStallingLink(WithPinnedEndpoints(watchAddress("n1")))
		page := getPrefixOf(t, c)
		f.next("n1").start(4).partial(4, "a0")
		link.stall(3 * time.Second)
		call := f.next("n1")
		time.Sleep(time.Second) // until that stall has ended
		sendWithStalls(call, link)
		require.Equal(t, "n1 5 false a1=v a2=v a3=v a4=v", <-page)
	})
}

func TestLongGetPrefixOutlastsAStallNearItsEnd(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c, link := f.overStallingLink(WithPinnedEndpoints(watchAddress("n1")))
		page := getPrefixOf(t, c)
		call := f.next("n1").start(5)
		for _, key := range []string{"a1", "a2", "a3"} {
			time.Sleep(time.Second)
			call.partial(5, key)
		}
		link.stall(4 * time.Second)
		time.Sleep(5 * time.Second)
		require.Empty(t, f.calls, "the listing has started again")
		call.puts(5, "a4").end(nil)
		require.Equal(t, "n1 5 false a1=v a2=v a3=v a4=v", <-page)
	})
}

func TestGetPrefixStaysOnASlowLink(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c := f.open(WithDialOptions(grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := f.listeners[addr].DialContext(ctx)
			return trickleConn{conn}, err
		})), WithPinnedEndpoints(watchAddress("n1")))
		page := getPrefixOf(t, c)
		call := f.next("n1").start(5)
		for _, key := range []string{"a1", "a2", "a3"} {
			events := putEvents([]string{key})
			events[0].Kv.Value = make([]byte, 200<<10) // This takes 5 s.
			call.send(&kvoncev1.WatchResponse{Revision: 5, Events: events, Partial: key != "a3"})
		}
		require.Equal(t, "n1 5 false a1= a2= a3=", strings.ReplaceAll(<-page, "\x00", ""))
		require.Empty(t, f.calls)
	})
}
