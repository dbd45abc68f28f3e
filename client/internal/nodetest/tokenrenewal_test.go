package nodetest

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

// tokenFile returns an option that reads a worker's token from a file, and a function that replaces
// the token.
func (f *inboxFixture) tokenFile(ttl time.Duration) (option Option, renew func()) {
	path := filepath.Join(f.t.TempDir(), "token")
	write := func(ttl time.Duration) {
		require.NoError(f.t, os.WriteFile(path, []byte(f.issueToken("worker", ttl)), 0o600))
	}
	write(ttl)
	return WithTokenFile(path), func() { write(0) }
}

func TestLocksAndEphemeralKeysSurviveALateTokenRenewal(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		f.enableAuthentication()
		option, renew := f.tokenFile(2 * time.Second)
		c := f.another(option, WithTTL(DefaultLockTTL))
		put, err := c.Put(t.Context(), "alive", []byte("yes"), Ephemeral())
		require.NoError(t, err)
		holder := f.mustLock(c)
		waiter := f.enqueue(t.Context(), c)
		<-time.After(6 * time.Second)
		renew()
		<-time.After(DefaultLockTTL)

		require.NoError(t, context.Cause(put.Lifetime))
		require.Equal(t, "yes", f.value("alive"))
		require.NoError(t, holder.Unlock(t.Context()))
		require.NoError(t, receiveSoon(t, waiter).err)
		require.Contains(t, f.log.String(), "keepalive was denied")
	})
}

func TestCallUsesATokenThatWasRenewedAfterADenial(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		f.enableAuthentication()
		option, renew := f.tokenFile(time.Second)
		c := f.another(option)
		require.NoError(t, errOf(c.Put(t.Context(), "k", nil)))
		<-time.After(2 * time.Second)
		require.ErrorIs(t, errOf(c.Put(t.Context(), "k", nil)), ErrUnauthenticated)
		<-time.After(time.Second)
		renew()
		require.NoError(t, errOf(c.Put(t.Context(), "k", nil)))
	})
}

func TestWaiterThatStaysDeniedGivesUp(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		f.enableAuthentication()
		f.mustLock(f.Client)
		waiter := f.enqueue(t.Context(), f.another(WithToken(f.issueToken("worker", 0))), LockTTL(5*time.Second))
		f.permitWorker(false)
		require.ErrorIs(t, receiveSoon(t, waiter).err, ErrNotAllowed)
	})
}
