package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// A follower misses a leader change, then reaches only the former leader, and restarts. Whether that
// node's replication runs once more is a random choice inside Raft, so the test repeats the steps.
func TestFollowerRestartsAfterReachingOnlyAFormerLeader(t *testing.T) {
	slow.Test(t)
	simulate(t, func(w *world) {
		for range 8 {
			former, next, follower := w.leader(), w.followers()[0], w.followers()[1]
			c := w.client(w.through(former.address, next.address)...)
			w.isolate(follower)
			putLatency(w, c)
			time.Sleep(4 * time.Second) // until the append to the follower has timed out
			_, err := c.TransferLeader(w.t.Context(), next.id)
			require.NoError(w.t, err)
			putLatency(w, c)

			w.reset(func(c *conn) bool { return c.host.name == follower.id })
			w.change(func() { w.link(former.id, follower.id).cut, w.link(follower.id, former.id).cut = false, false })
			time.Sleep(5 * time.Second)
			w.crash(follower)
			w.heal()
			w.start(follower)
			w.awaitReady()
			require.NoError(w.t, c.Close(w.t.Context()))
		}
	})
}
