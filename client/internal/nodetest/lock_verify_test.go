package nodetest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

// lockAsWorker enables authentication, and returns a lock that the worker has held for a second.
func (f *inboxFixture) lockAsWorker() *Lock {
	f.enableAuthentication()
	l := f.mustLock(f.another(WithToken(f.issueToken("worker", 0))))
	<-time.After(time.Second)
	return l
}

func (f *inboxFixture) forceRelease(l *Lock) {
	_, err := f.Delete(f.t.Context(), l.Key())
	require.NoError(f.t, err)
}

func TestHolderDetectsForcedReleaseAfterLosingItsPermissionBriefly(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		holder := f.lockAsWorker()
		f.permitWorker(false)
		<-time.After(3 * time.Second)
		f.permitWorker(true)
		<-time.After(DefaultLockTTL + time.Second)
		require.NoError(t, holder.Context().Err())

		f.forceRelease(holder)
		<-time.After(monitorDelay)
		require.ErrorIs(t, context.Cause(holder.Context()), ErrLockLost)
	})
}

func TestHolderGivesUpALockThatItCannotVerify(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		holder := f.lockAsWorker()
		waiter := f.enqueue(t.Context(), f.Client)
		f.permitWorker(false)
		denied := time.Now()
		<-time.After(DefaultLockTTL / 2)
		announced := holder.ValidUntil()
		receiveSoon(t, holder.Context().Done())
		require.WithinDuration(t, announced, time.Now(), 0, "ValidUntil announces the loss")
		require.LessOrEqual(t, time.Since(denied), DefaultLockTTL)
		require.ErrorIs(t, context.Cause(holder.Context()), ErrLockLost)
		require.ErrorContains(t, context.Cause(holder.Context()), "NOT_ALLOWED")
		require.Contains(t, f.log.String(), "cannot verify a lock")
		require.Empty(t, waiter)
		require.NoError(t, receiveSoon(t, waiter).err, "the lock is freed even without Unlock")
	})
}

// A put after a forced release creates a key that has the same name but is not in the queue.
func TestHolderIsNotMisledByARecreatedKey(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		holder := f.mustLock(f.Client)
		f.forceRelease(holder)
		_, err := f.Put(t.Context(), holder.Key(), []byte("new address"))
		require.NoError(t, err)
		<-time.After(2 * monitorDelay)
		require.ErrorIs(t, context.Cause(holder.Context()), ErrLockLost)
	})
}
