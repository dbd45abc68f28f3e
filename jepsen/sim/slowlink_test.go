package sim

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// The results queue on the leader for over five seconds. A client that took this for a dead node
// would reconnect, and add another copy of its result to the queue.
func TestForwardedClientsWaitForLargeResultsOnASlowLink(t *testing.T) {
	simulate(t, func(w *world) {
		leader, follower := w.leader(), w.followers()[0]
		_, err := w.client().Put(w.t.Context(), "large", make([]byte, 900_000))
		require.NoError(w.t, err)
		w.limit(leader.id, follower.id, 10_000_000)
		ctx, cancel := context.WithTimeout(w.t.Context(), 20*time.Second)
		defer cancel()
		var callers sync.WaitGroup
		for range 60 {
			c := w.client(w.through(follower.address)...)
			callers.Go(func() {
				r, err := c.Txn().Then(client.OpIncrement("n", 1), client.OpGet("large")).Commit(ctx)
				assert.NoError(w.t, err)
				assert.False(w.t, r.Replayed, "the write was sent again")
			})
		}
		callers.Wait()
	})
}
