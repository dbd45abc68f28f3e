package nodetest

import (
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

func TestHolderCanUpdateItsValue(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		lock := f.mustLock(f.Client, LockValue([]byte("old")))
		_, err := lock.Put(t.Context(), lock.Key(), []byte("new"))
		require.NoError(t, err)
		time.Sleep(2 * DefaultLockTTL)
		require.NoError(t, lock.Context().Err())
		leader, err := f.Election("job").Leader(t.Context())
		require.NoError(t, err)
		require.Equal(t, Leader{Key: lock.Key(), Value: []byte("new"), Token: lock.Token()}, leader)
	})
}

// Each key would end with its own creation revision if the cluster did not skip that revision.
func TestNumberedKeysNeitherHoldALockNorResetAWatch(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		last, err := f.Put(t.Context(), "start", nil)
		require.NoError(t, err)
		next, stop := iter.Pull2(f.Watch(t.Context(), "job#", WatchPrefix(), WatchAfter(last.Revision)))
		defer stop()
		for range 3 {
			key := queueKey("job", last.Revision+1)
			last, err = f.Put(t.Context(), key, nil)
			require.NoError(t, err)
			var batch WatchBatch
			for len(batch.Events) == 0 {
				batch, err, _ = next()
				require.NoError(t, err)
				require.False(t, batch.Reset)
			}
			require.Equal(t, key, batch.Events[0].Key)
		}
		_, err = f.Election("job").Leader(t.Context())
		require.ErrorIs(t, err, ErrNotFound)
		f.mustLock(f.Client)
	})
}
