package client

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestWatchLeavesAFrozenNodeWithinThreeSeconds(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c, link := f.overFaultyLink()
		out := watchInBackground(t.Context(), t, c)
		for idle := time.Second; idle < 2*time.Second; idle += 300 * time.Millisecond {
			<-time.After(idle)
			link.freeze()
			frozen := time.Now()
			f.store("k", "v")
			require.Len(t, receiveSoon(t, out.batches).Events, 1)
			require.Less(t, time.Since(frozen), 3*time.Second)
		}
	})
}

// trickleConn delivers 4 KiB every 100 ms.
type trickleConn struct{ net.Conn }

func (c trickleConn) Read(b []byte) (int, error) {
	time.Sleep(100 * time.Millisecond)
	return c.Conn.Read(b[:min(len(b), 4<<10)])
}

func TestWatchStaysOnAnIdleNodeAndOnASlowLink(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c := f.open(WithDialOptions(grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := f.listeners[addr].DialContext(ctx)
			return trickleConn{conn}, err
		})), WithPinnedEndpoints(watchAddress("n1")))
		out := watchInBackground(t.Context(), t, c)
		call := f.next("n1").start(1)
		<-time.After(4 * time.Second)
		events := putEvents([]string{"k"})
		events[0].Kv.Value = []byte(strings.Repeat("v", 200<<10))
		call.send(&kvoncev1.WatchResponse{Revision: 2, Events: events})
		out.yields("2 k")
		require.Empty(t, f.calls)
	})
}

// kvclient lock stops its command a sixth of the TTL before the lock's deadline.
func TestShortLockKeepsItsMarginWhenItsNodeFreezes(t *testing.T) {
	t.Parallel()
	const ttl, step = 5 * time.Second, 100 * time.Millisecond
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c, link := f.overFaultyLink()
		l := f.mustLock(c, LockTTL(ttl))
		for round := range 4 {
			link.freeze()
			for range 40 + 2*round {
				<-time.After(step)
				require.Greater(t, time.Until(l.ValidUntil()), ttl/4)
			}
		}
	})
}
