//go:build unix

package localcluster_test

import (
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The nodes keep 10,000 idle client connections open without delaying other clients. The test opens
// fewer connections unless the run is full, or if the open file limit is too low.
func TestIdleConnectionsDoNotBlockClients(t *testing.T) {
	slow.Test(t)
	var files syscall.Rlimit
	require.NoError(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files))
	idle := min(slow.Size(2_000, 10_000), int(min(files.Cur, 1<<20))-500)
	require.Greater(t, idle, 300, "ulimit -n")

	c := start(t)
	k := open(t, c)
	nodes := c.Nodes()
	var lost atomic.Int64
	var dialling errgroup.Group
	dialling.SetLimit(50)
	for i := range idle {
		dialling.Go(func() error {
			conn, err := net.Dial("tcp", nodes[i%len(nodes)].ClientAddress())
			if err != nil {
				return err
			}
			// If the node closes the connection first, the "lost" counter records that.
			t.Cleanup(func() { _ = conn.Close() })
			greeted := make(chan struct{})
			go func() {
				stayIdle(conn, greeted)
				lost.Add(1)
			}()
			select {
			case <-greeted:
				return nil
			case <-time.After(clustertest.ReadyTimeout):
				return fmt.Errorf("connection %d isn't served", i)
			}
		})
	}
	require.NoError(t, dialling.Wait())
	l := startLoad(k, "n", 16)
	l.progress(t, 2000)
	for _, n := range nodes {
		require.Equal(t, 1, n.State().Starts, n.ID())
		waitNodeReady(t, c, n.ID())
	}
	require.Zero(t, lost.Load())
	l.finish(t, k, "n")
}

// stayIdle acts as a gRPC client that sends no requests. It returns when the connection closes.
func stayIdle(conn net.Conn, greeted chan<- struct{}) {
	f := http2.NewFramer(conn, conn)
	if _, err := io.WriteString(conn, http2.ClientPreface); err != nil || f.WriteSettings() != nil {
		return
	}
	for {
		frame, err := f.ReadFrame()
		if err != nil {
			return
		}
		switch frame := frame.(type) {
		case *http2.SettingsFrame:
			if frame.IsAck() { // the server has accepted the connection
				close(greeted)
			} else if f.WriteSettingsAck() != nil {
				return
			}
		case *http2.PingFrame:
			if !frame.IsAck() && f.WritePing(true, frame.Data) != nil {
				return
			}
		}
	}
}
