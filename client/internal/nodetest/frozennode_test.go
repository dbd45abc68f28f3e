package nodetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

func TestWatchLeavesAFrozenNodeWithinThreeSeconds(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c, link := f.overFaultyLink()
		out := testclient.WatchInBackground(t.Context(), t, c)
		for idle := time.Second; idle < 2*time.Second; idle += 300 * time.Millisecond {
			<-time.After(idle)
			link.Freeze()
			frozen := time.Now()
			f.store("k", "v")
			require.Len(t, receiveSoon(t, out.Batches).Events, 1)
			require.Less(t, time.Since(frozen), 3*time.Second)
		}
	})
}

// kvclient lock stops its command a sixth of the TTL before the lock's deadline.
func TestShortLockKeepsItsMarginWhenItsNodeFreezes(t *testing.T) {
	t.Parallel()
	const ttl, step = 5 * time.Second, 100 * time.Millisecond
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c, link := f.overFaultyLink()
		l := f.mustLock(c, LockTTL(ttl))
		for round := range 4 {
			link.Freeze()
			for range 40 + 2*round {
				<-time.After(step)
				require.Greater(t, time.Until(l.ValidUntil()), ttl/4)
			}
		}
	})
}
