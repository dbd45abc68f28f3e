package localcluster_test

import (
	"context"
	"crypto/rand"
	"io"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// ports returns the addresses of all listening ports of a cluster.
func ports(c *localcluster.Cluster) (list []string) {
	for _, n := range c.Nodes() {
		list = append(list, n.ClientAddress(), n.RaftAddress(), n.HTTPAddress())
	}
	return list
}

// The cluster keeps serving while every port has 1,000 connections that send nothing or only part
// of a handshake. See rqlite #2686, and hraftd #12, in which HTTP was sent to the Raft port.
func TestStalledConnectionsDoNotBlockCluster(t *testing.T) {
	slow.Test(t)
	c := start(t)
	k := open(t, c)
	var held []net.Conn
	defer func() {
		for _, conn := range held {
			_ = conn.Close() // the node may have closed the connection already
		}
	}()
	for _, port := range ports(c) {
		for i := range 1000 {
			conn, err := net.Dial("tcp", port)
			require.NoError(t, err)
			held = append(held, conn)
			if i%3 == 0 {
				_, _ = conn.Write([]byte("PRI * HTTP/2.0\r\n")) // the node may close the connection immediately
			}
		}
	}
	l := startLoad(k, "n", 16)
	l.progress(t, 2000)
	_, err := c.KillLeader(within(t, clustertest.ReadyTimeout)) // elections must still work
	require.NoError(t, err)
	l.progress(t, 500)
	l.finish(t, k, "n")
}

func TestNodesSurviveRandomBytesOnEveryPort(t *testing.T) {
	slow.Test(t)
	c := start(t)
	k := open(t, c)
	l := startLightLoad(k, "n", 16)
	var sent atomic.Int64
	var senders sync.WaitGroup // they mostly wait
	for _, address := range ports(c) {
		senders.Go(func() {
			for range 20 {
				for _, head := range []string{"", "GET / HTTP/1.1\r\nHost: x\r\n\r\n", "KVR1\xff\xff\xff\xff", "KVR1\x00\x00\x00\x10"} {
					b := make([]byte, 512)
					_, _ = rand.Read(b) // never fails
					sent.Add(sendRaw(t, address, append([]byte(head), b...)))
				}
			}
		})
	}
	senders.Wait()
	l.progress(t, 500)
	l.finish(t, k, "n")
	require.Positive(t, sent.Load())
	for _, n := range c.Nodes() {
		require.Equal(t, 1, n.State().Starts, "%s must not have restarted", n.ID())
		waitNodeReady(t, c, n.ID())
	}
}

// sendRaw writes b to address and waits briefly for the node to close the connection. It returns
// the number of bytes written.
func sendRaw(t *testing.T, address string, b []byte) int64 {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), clustertest.ReadyTimeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if !assert.NoError(t, err) {
		return 0
	}
	assert.NoError(t, conn.SetDeadline(time.Now().Add(20*time.Millisecond)))
	n, _ := conn.Write(b)            // the node may close the connection mid-write
	_, _ = io.Copy(io.Discard, conn) // read until EOF or the deadline
	assert.NoError(t, conn.Close())
	return int64(n)
}

// While the leader is paused, a linearizable read on a follower returns either the correct value or
// an error. Reads succeed again after the election.
func TestG5FollowerReadsWhileTheLeaderIsPaused(t *testing.T) {
	slow.Test(t)
	c := start(t)
	l, err := c.WaitReady(within(t, clustertest.ReadyTimeout))
	require.NoError(t, err)
	writeExcluding(t, c, nil, "1")
	require.NoError(t, l.Pause(within(t, clustertest.ReadyTimeout)))
	for _, n := range c.Nodes() {
		if n == l {
			continue
		}
		k := openPinned(t, n)
		got, err := k.Get(within(t, clustertest.ReadyTimeout), "k") // the client retries until the election is over
		require.NoError(t, err)
		require.Equal(t, "1", string(got.Value))
		require.Equal(t, n.ID(), got.Node, "the response must come from the follower")
	}
	writeExcluding(t, c, l, "2")
	require.NoError(t, l.Continue(within(t, clustertest.ReadyTimeout)))
	got, err := openPinned(t, l).Get(within(t, clustertest.ReadyTimeout), "k")
	require.NoError(t, err)
	require.Equal(t, strconv.Itoa(2), string(got.Value))
}
