package node

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// An idle watch resumed from a revision that had long been compacted (etcd #8668).
func TestBugW1IdleWatchResumesAfterItsStartRevisionIsCompacted(t *testing.T) {
	t.Parallel()
	c := startForWatches(t, 1, smallHistory)
	var link cuttableLink
	k, watching := c.open(), c.open(link.option())
	w := pullWatch(t, watching, "a", client.WatchProgress(), client.WatchHeartbeat(250*time.Millisecond))
	start := w.next().Revision
	for last := displaceHistory(t, k); w.next().Revision < last; {
	}
	pullWatch(t, k, "a", client.WatchAfter(start)).fails(client.ErrHistoryGone)
	link.cut()
	putSized(t, k, "a", 1)
	w.expect("put a")
}

// A slow watcher that shared its stream skipped compacted events without an error (etcd #17529).
func TestBugW2SlowWatcherGetsAResetInsteadOfAGap(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startForWatches(t, 1, smallHistory)
	k := c.open()
	start := putSized(t, k, "a", 1)
	slow := pullWatch(t, k, "a", client.WatchProgress(), client.WatchWithReset())
	fast := pullWatch(t, k, "a", client.WatchAfter(start))
	require.Equal(t, start, slow.next().Revision)
	var last uint64
	for range 80 { // writes about twice as much data as the slow watcher's flow control window holds
		last = putSized(t, k, "a", 30<<10)
		fast.expect("put a")
	}
	b := slow.next()
	for ; !b.Reset; b = slow.next() {
		for _, e := range b.Events {
			start++
			require.Equal(t, start, e.ModRevision)
		}
		require.Less(t, start, last, "the watcher never fell behind the history")
	}
	require.Len(t, b.Events, 1)
	require.Equal(t, last, b.Events[0].ModRevision)
}

// A delete at the compacted revision was dropped, while the put after it was delivered (etcd
// #18089).
func TestBugW3DeleteEventAtStartOfHistoryIsDelivered(t *testing.T) {
	t.Parallel()
	c := startForWatches(t, 1, smallHistory)
	k := c.open()
	before := putSized(t, k, "a", 1)
	_, err := k.Delete(testContext(t), "a")
	require.NoError(t, err)
	putSized(t, k, "a", 1)
	history := c.nodes[0].node.replica.Load().Watches()
	// The filler values get smaller as the history fills up, so that the oldest retained revision
	// approaches the revision of the delete in small steps.
	for history.Stats().OldestRevision <= before {
		w := pullWatch(t, k, "a", client.WatchAfter(before))
		b, err, _ := w.pull()
		if err != nil {
			require.ErrorIs(t, err, client.ErrHistoryGone)
			break
		}
		require.Equal(t, client.Event{Type: client.EventDelete, KeyValue: client.KeyValue{Key: "a", ModRevision: before + 1}}, b.Events[0])
		putSized(t, k, "filler", max(1, (smallHistory-history.Stats().HistoryBytes)/3))
	}
	pullWatch(t, k, "a", client.WatchAfter(before)).fails(client.ErrHistoryGone)
}

// After a restart, a watch at the compacted revision missed one of its deletes (etcd #19179).
func TestBugW4WatchMissesNoDeletesAcrossSnapshotAndRestart(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startForWatches(t, 1, smallHistory)
	k, m := c.open(), c.nodes[0]
	var before uint64
	for i := range 4 {
		before = putSized(t, k, fmt.Sprint("a", i), 1)
	}
	first, err := k.DeleteRange(testContext(t), "a0", "a2")
	require.NoError(t, err)
	require.NoError(t, m.node.replica.Load().Snapshot(testContext(t)))
	_, err = k.DeleteRange(testContext(t), "a2", "a4")
	require.NoError(t, err)
	require.NoError(t, c.halt(m))
	require.NoError(t, os.Remove(m.historyFile())) // as after a crash
	c.start(m)

	pullWatch(t, k, "a", client.WatchAfter(before)).fails(client.ErrHistoryGone)
	pullWatch(t, k, "a", client.WatchAfter(first.Revision)).expect("delete a2", "delete a3")
}
