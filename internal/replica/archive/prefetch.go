package archive

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// The state machine performs lookups one at a time as it applies entries, so throughput is low if
// each lookup waits for the disk. Prefetching overlaps those waits but doubles the CPU cost, so it
// is used only while lookups are slow.
const (
	slowLookup = 150 * time.Microsecond
	// The archive is considered cold when at least 1 in slowShare lookups is slow.
	slowShare       = 10
	prefetchWorkers = 16
)

// lookupLatency tracks whether lookups are waiting for the disk.
type lookupLatency struct {
	lookups, slow atomic.Uint64
	cold          atomic.Bool
}

func (t *lookupLatency) observe(began time.Time) {
	t.lookups.Add(1)
	if time.Since(began) >= slowLookup {
		t.slow.Add(1)
	}
}

func (t *lookupLatency) update() {
	lookups, slow := t.lookups.Swap(0), t.slow.Swap(0)
	t.cold.Store(slow >= prefetchWorkers && slow*slowShare >= lookups)
}

func (s *pebbleStore) Cold() bool { return s.latency.cold.Load() }

func (s *pebbleStore) Prefetch(keys []inbox.Key, live inbox.Extent) {
	var next atomic.Int64
	var wg sync.WaitGroup
	for range min(len(keys), prefetchWorkers) {
		wg.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(keys)); i = next.Add(1) - 1 {
				_, _ = s.Find(keys[i], live) // the real lookup reports any error
			}
		})
	}
	wg.Wait()
}
