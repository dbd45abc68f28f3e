package archive

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
)

// Lookups reuse a cached iterator. Neither a stale iterator nor a flush of the buffer may hide a
// batch that the reader's state has marked as archived.
func TestConcurrentLookupsSeeEveryBatch(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	f.fill(0, 1)
	var view atomic.Pointer[fsm.State]
	view.Store(f.state.Copy())
	var done atomic.Bool
	var readers sync.WaitGroup
	for range 3 {
		readers.Go(func() {
			for !done.Load() {
				box := view.Load().Inbox()
				_, found := box.Get(keyOf("c", messageName(int(box.Extent().Len())-1)))
				assert.True(t, found)
				assert.NoError(t, box.Extent().Verify(f.store, inbox.Queue{ConsumerKey: keyOf("c", "").ConsumerKey,
					State: inbox.Completed}, func(*inbox.Record) bool { return true }))
				runtime.Gosched()
			}
		})
	}
	for i := 1; i < 30; i++ {
		f.finish(i, i+1)
		f.state.MarkArchived(f.buffer(3))
		view.Store(f.state.Copy())
		f.store.Maintain(uint64(i))
	}
	done.Store(true)
	readers.Wait()
}

func TestPrefetchAvoidsLaterDiskReads(t *testing.T) {
	t.Parallel()
	const messages = 2000
	fs, inject := injectable(newFS(t))
	f := newFixture(t, fs)
	f.fill(0, messages)
	require.NoError(t, f.reopen())
	require.False(t, f.store.Cold())
	var reads atomic.Int64
	inject.Store(new(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileReadAt {
			reads.Add(1)
			<-time.After(slowLookup)
		}
		return nil
	}))
	var keys []inbox.Key
	for i := 0; i < messages; i += 50 {
		keys = append(keys, keyOf("c", messageName(i)))
	}
	f.store.Prefetch(keys, f.state.Copy().Inbox().Extent())
	f.store.Maintain(messages)
	require.True(t, f.store.Cold())

	prefetched := reads.Load()
	for _, k := range keys {
		_, found := f.state.Inbox().Get(k)
		require.True(t, found)
	}
	require.Less(t, reads.Load()-prefetched, prefetched/2, "only Pebble's background work still reads")
	f.store.Maintain(messages)
	f.store.Maintain(messages)
	require.False(t, f.store.Cold())
}
