package node

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/internal/server/datadir"
)

// exclusionRetryInterval is how often a node retries storing the reason why it left its cluster.
const exclusionRetryInterval = time.Second

// awaitStoredExclusion blocks until the reason why the node left its cluster is on disk, or ctx is
// cancelled. If the node exited earlier, its supervisor could restart it, and it would vote again.
// The Raft port is already closed.
func (n *Node) awaitStoredExclusion(ctx context.Context, reason error) {
	unstored, ok := errors.AsType[*datadir.UnstoredError](reason)
	if !ok {
		return
	}
	n.log.Error("the node has left its cluster, and exits once it has stored the reason", "error", reason)
	tick := time.NewTicker(exclusionRetryInterval)
	defer tick.Stop()
	for unstored.Retry() != nil {
		if !nextTick(ctx, tick.C) {
			return
		}
	}
	n.log.Info("the reason is now stored", "file", unstored.Path)
}
