package engine_test

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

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
		out := testclient.WatchInBackground(t.Context(), t, c)
		call := f.next("n1").start(1)
		<-time.After(4 * time.Second)
		events := putEvents([]string{"k"})
		events[0].Kv.Value = []byte(strings.Repeat("v", 200<<10))
		call.send(&kvoncev1.WatchResponse{Revision: 2, Events: events})
		out.Yields("2 k")
		require.Empty(t, f.calls)
	})
}
