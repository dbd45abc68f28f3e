package client

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func gatherMessages(b *combiner, messages int) (g *group, waited time.Duration) {
	for range messages {
		g, _ = b.join(&kvoncev1.BatchMessage{MessageKey: []byte("k"), Process: &kvoncev1.Process{}}, time.Time{})
	}
	start := time.Now()
	b.gather(g)
	return g, time.Since(start)
}

func TestCombinerWaitsOnlyWhileMoreMessagesAreInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFakeCluster(t, 1).open().Consumer("c").newRunWorker().combiners.process
		first, waited := gatherMessages(b, 3)
		require.Zero(t, waited, "an idle consumer")
		second, waited := gatherMessages(b, 1)
		require.Equal(t, maxLinger, waited)
		third, waited := gatherMessages(b, 4)
		require.Zero(t, waited, "as many as are in flight")
		time.AfterFunc(time.Millisecond, func() { b.finish(first, nil); b.finish(second, nil); b.finish(third, nil) })
		_, waited = gatherMessages(b, 1)
		require.Equal(t, time.Millisecond, waited)
	})
}

func TestCombinerDoesNotWaitForADistantCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFakeCluster(t, 1).open().Consumer("c").newRunWorker().combiners.process
		gatherMessages(b, 10) // stays in flight
		for _, step := range []struct{ roundTrip, wantWait time.Duration }{
			{2 * maxLinger, maxLinger}, // The distance is not known yet.
			{maxLinger / 2, 0},
			{2 * maxLinger, maxLinger},
			{2 * maxLinger, maxLinger}, // A slow response from a nearby cluster is due to load.
		} {
			g, waited := gatherMessages(b, 1)
			require.Equal(t, step.wantWait, waited)
			time.Sleep(step.roundTrip)
			b.finish(g, nil)
		}
	})
}

func TestFailedRequestDoesNotMakeADistantClusterLookNear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFakeCluster(t, 1).open().Consumer("c").newRunWorker().combiners.process
		gatherMessages(b, 10) // stays in flight
		g, _ := gatherMessages(b, 1)
		time.Sleep(2 * maxLinger)
		b.finish(g, nil)

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, failure := b.submit(ctx, &kvoncev1.BatchMessage{MessageKey: []byte("k"), Process: &kvoncev1.Process{}})
		require.NotNil(t, failure)
		_, waited := gatherMessages(b, 1)
		require.Zero(t, waited)
	})
}

func TestOverloadMayShedABatchOnlyIfItMayShedEachCall(t *testing.T) {
	soon, late := time.Unix(1, 0), time.Unix(2, 0)
	for want, deadlines := range map[time.Time][]time.Time{late: {soon, late, soon}, {}: {soon, {}, late}} {
		var g group
		for _, deadline := range deadlines {
			g.add(nil, deadline)
		}
		require.Equal(t, want, g.deadline)
	}
}
