package replica

import (
	"runtime"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// The test stores an entry that is embedded in a larger struct, just as Raft's entries are embedded
// in futures. The cache must not keep that struct alive.
func TestLogCacheDoesNotRetainFutures(t *testing.T) {
	t.Parallel()
	cache, err := raft.NewLogCache(logCacheSize, raft.NewInmemStore())
	require.NoError(t, err)
	future := &struct {
		log     raft.Log
		results [1000]int
	}{log: raft.Log{Index: 1, Data: []byte("entry")}}
	gone := make(chan struct{})
	runtime.AddCleanup(future, func(struct{}) { close(gone) }, struct{}{})
	require.NoError(t, copiedLog{cache}.StoreLogs([]*raft.Log{&future.log}))
	require.Eventually(t, func() bool {
		runtime.GC()
		select {
		case <-gone:
			return true
		default:
			return false
		}
	}, time.Minute, time.Millisecond)
	var l raft.Log
	require.NoError(t, cache.GetLog(1, &l))
	require.Equal(t, "entry", string(l.Data))
}
