package engine_test

import (
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// Callers that receive their responses at the same time also send their next requests at the same
// time. The sender must batch those requests, because a frame's overhead exceeds the cost of the
// requests in it.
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
