package client

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestBacklogDelaysTheEscapeFromASilentNodeOnlyAfterATimeout(t *testing.T) {
	// Each limit includes 1 s for the upload of one frame.
	for ephemeral, limit := range map[bool]time.Duration{false: 3 * time.Second, true: 2 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.registry.ttlMs = 5000
			c := f.open(WithTTL(5 * time.Second))
			require.NoError(t, put(testCtx(t), c, "k"))
			if ephemeral {
				driverOf(c).MarkOwner()
			}
			f.setScript(func(*fakeNode, *kvoncev1.Request) action { return ignore })
			for range 60 {
				go func() { _, _ = c.Put(t.Context(), "large", make([]byte, 64<<10)) }()
			}
			requireLeavesAfter(t, c, limit)

			time.Sleep(100 * time.Millisecond)
			next := currentStream(c)
			time.Sleep(limit + CheckInterval)
			require.True(t, next != nil && next == currentStream(c), "the link may be slow")
		})
	}
}

// putOnSlowLink writes 8 values at 62 KB/s, where each takes longer to upload than a node may be
// silent. It returns how many succeeded.
func (f *inboxFixture) putOnSlowLink(c Commands) int {
	f.byteTime.Store(int64(16 * time.Microsecond))
	var writers sync.WaitGroup
	var succeeded atomic.Int64
	for range 8 {
		writers.Go(func() {
			if err1(c.Put(within(f.t, 2*time.Minute), "large", make([]byte, 255<<10))) == nil {
				succeeded.Add(1)
			}
		})
	}
	writers.Wait()
	f.byteTime.Store(0)
	time.Sleep(5 * time.Second) // lets delayed writes finish, in virtual time
	return int(succeeded.Load())
}

func TestBacklogFinishesOnASlowLink(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) { require.Equal(t, 8, f.putOnSlowLink(f.Commands)) })
}

func TestUnregisteredBacklogIsNotAbandonedOnASlowLink(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		require.GreaterOrEqual(t, f.putOnSlowLink(f.Unregistered().Commands), 7, "only the last has no backlog behind it")
	})
}
