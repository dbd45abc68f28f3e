package node

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func (c *netCluster) endpoints() (list []string) {
	for _, m := range c.nodes {
		list = append(list, m.config.ListenClient)
	}
	return list
}

func (c *netCluster) open(options ...client.Option) *client.Client {
	k, err := client.Open(context.Background(), append(options, client.WithEndpoints(c.endpoints()...))...)
	require.NoError(c.t, err)
	c.t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		require.NoError(c.t, k.Close(ctx))
	})
	return k
}

func TestG1IncrementsApplyOnceDuringRollingRestart(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	var acknowledged atomic.Int64
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for range 32 {
		wg.Go(func() {
			for ctx.Err() == nil {
				if _, err := k.Increment(context.Background(), "n", 1); err == nil {
					acknowledged.Add(1)
				} else {
					t.Error(err)
				}
			}
		})
	}
	for i, m := range c.nodes {
		require.NoError(t, c.halt(m))
		c.start(m)
		c.ready(m)
		require.Eventually(t, func() bool { return acknowledged.Load() > int64(400*(i+1)) }, time.Minute, 5*time.Millisecond)
	}
	cancel()
	wg.Wait()
	got, err := k.Get(context.Background(), "n")
	require.NoError(t, err)
	require.Equal(t, fmt.Sprint(acknowledged.Load()), string(got.Value))
	require.Greater(t, acknowledged.Load(), int64(1000))
}

// Transferring leadership to the current leader succeeds immediately, and does not start the
// cooldown that follows a failed transfer. A transfer to any other node returns the new leader.
func TestLeadershipTransferReturnsNewLeader(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	was := c.leaderNode().config.ID
	l, err := k.TransferLeader(testContext(t), was)
	require.NoError(t, err)
	require.Equal(t, was, l.GetNodeId())
	l, err = k.TransferLeader(testContext(t), "")
	require.NoError(t, err)
	require.NotEmpty(t, l.GetNodeId())
	require.NotEqual(t, was, l.GetNodeId())
}

// If --initial-cluster differs from the membership after bootstrap, the node logs a warning and
// leaves the membership unchanged.
func TestChangedInitialClusterLogsWarning(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	const warning = "--initial-cluster differs"
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	for _, differs := range []bool{false, true} {
		var log lockedbuffer.Buffer // Raft may still log after the node has stopped
		m.config.Logger = slog.New(slog.NewTextHandler(&log, nil))
		if differs {
			m.config.InitialCluster = append(m.config.InitialCluster, Peer{ID: "n2", RaftAddress: c.address()})
		}
		c.start(m)
		c.ready(m)
		s, err := m.status(testContext(t))
		require.NoError(t, err)
		require.Len(t, s.Members, 1)
		require.NoError(t, c.halt(m))
		require.Equal(t, differs, strings.Contains(log.String(), warning), log.String())
	}
}

// BenchmarkLibraryWrites is like BenchmarkWrites, but writes through the client library from 256
// goroutines.
func BenchmarkLibraryWrites(b *testing.B) {
	c := newNetCluster(b, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	value := make([]byte, 100)
	_, err := k.Put(context.Background(), "key", value)
	require.NoError(b, err)
	b.ResetTimer()
	var left atomic.Int64
	left.Store(int64(b.N))
	var wg sync.WaitGroup
	for range 256 {
		wg.Go(func() {
			for left.Add(-1) >= 0 {
				if _, err := k.Put(context.Background(), "key", value); err != nil {
					b.Error(err)
				}
			}
		})
	}
	wg.Wait()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "writes/s")
}
