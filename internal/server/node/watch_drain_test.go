package node

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvonce/kvonce/client"
)

// withoutProbes keeps a client from leaving a node that is slow to respond, as on a busy machine. A
// pulledWatch would not open another stream until its next read.
func withoutProbes() client.Option {
	skipProbe := func(ctx context.Context, method string, request, response any, conn *grpc.ClientConn,
		invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		if method == healthv1.Health_Check_FullMethodName {
			return nil
		}
		return invoke(ctx, method, request, response, conn, options...)
	}
	return client.WithDialOptions(grpc.WithChainUnaryInterceptor(skipProbe))
}

// A watch that resumed from its last heartbeat would be reset, although it has missed nothing.
func TestQuietWatchSurvivesTheShutdownOfItsNode(t *testing.T) {
	t.Parallel()
	c := startForWatches(t, 3, smallHistory)
	k := c.open()
	w := pullWatch(t, c.open(withoutProbes()), "quiet/", client.WatchWithListing(), client.WatchHeartbeat(time.Minute))
	w.expect("reset")
	displaceHistory(t, k)
	var watched *netNode
	require.Eventually(t, func() bool {
		for _, m := range c.nodes {
			stats := m.node.Service().Stats().Watches
			if stats.OldestRevision == 0 {
				return false
			} else if stats.Watchers > 0 {
				watched = m
			}
		}
		return watched != nil
	}, testTimeout, poll)
	require.NoError(t, c.halt(watched))
	putSized(t, k, "quiet/1", 1)
	w.expect("put quiet/1")
}
