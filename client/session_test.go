package client

import (
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// Callers whose responses arrived together send their next requests together. The sender must batch
// them, because a frame costs more than the requests in it.
func TestConcurrentRequestsAreBatchedIntoFrames(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // no caller may run in parallel with the sender
	c, node := openEcho(t)
	const callers, puts = 32, 50
	var running sync.WaitGroup
	for range callers {
		running.Go(func() {
			for range puts {
				if _, err := c.Put(t.Context(), "k", nil); err != nil {
					t.Error(err)
				}
			}
		})
	}
	running.Wait()
	require.Less(t, node.frames.Load(), int64(callers*puts/4))
}
