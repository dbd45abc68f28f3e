package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// A watch that resumed from its last heartbeat would be reset, although it has missed nothing.
func TestQuietWatchSurvivesTheShutdownOfItsNode(t *testing.T) {
	t.Parallel()
	c := startForWatches(t, 3, smallHistory)
	k := c.open()
	w := pullWatch(t, c.open(), "quiet/", client.WatchWithListing(), client.WatchHeartbeat(time.Minute))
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
