package nodetest

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

// putOnSlowLink writes 8 values at 62 KB/s, where each takes longer to upload than a node may be
// silent. It returns how many succeeded.
func (f *inboxFixture) putOnSlowLink(c Commands) int {
	f.byteTime.Store(int64(16 * time.Microsecond))
	var writers sync.WaitGroup
	var succeeded atomic.Int64
	for range 8 {
		writers.Go(func() {
			if errOf(c.Put(within(f.t, 2*time.Minute), "large", make([]byte, 255<<10))) == nil {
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
