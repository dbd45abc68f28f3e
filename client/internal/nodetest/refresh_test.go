package nodetest

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

func TestKeepTTLLetsAKeyExpireDespiteWrites(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		_, err := f.Put(t.Context(), "s", []byte("0"), TTL(3*time.Second))
		require.NoError(t, err)
		r, err := f.Put(t.Context(), "s", []byte("1"), KeepTTL(), ReturnPrevious())
		require.NoError(t, err)
		require.Equal(t, "0", string(r.Previous.Value))
		for start := time.Now(); err == nil; time.Sleep(500 * time.Millisecond) {
			require.Less(t, time.Since(start), 5*time.Second)
			_, err = f.Put(t.Context(), "s", []byte("2"), KeepTTL())
		}
		requireNotApplied(t, ErrNotFound, err)
		require.Empty(t, f.value("s"))

		for _, other := range []PutOption{TTL(time.Second), Ephemeral()} {
			_, err = f.Put(t.Context(), "s", nil, KeepTTL(), other)
			requireNotApplied(t, ErrInvalid, err)
		}
	})
}

func TestRefreshReportsAMissingKey(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx := t.Context()
		lock, err := f.Lock(ctx, "job")
		require.NoError(t, err)
		f.store("s", "v")
		for i, c := range []Commands{f.Commands, f.Unregistered().Commands, lock.Commands} {
			ttl := time.Duration(i+1) * time.Hour
			before, err := f.Get(ctx, "s")
			require.NoError(t, err)
			meta, err := c.Refresh(ctx, "s", ttl)
			require.NoError(t, err)
			require.Equal(t, before.Revision, meta.Revision)
			r, err := c.Put(ctx, "s", nil, KeepTTL(), ReturnPrevious())
			require.NoError(t, err)
			require.InDelta(t, ttl, r.Previous.TTL, float64(time.Second))
			_, err = c.Refresh(ctx, "missing", ttl)
			requireNotApplied(t, ErrNotFound, err)
		}
		r, err := f.Txn().Then(OpRefresh("missing", time.Hour), OpRefresh("s", time.Hour)).Commit(ctx)
		require.NoError(t, err)
		require.Equal(t, []OpResult{{}, {Number: 1}}, r.Ops)

		_, err = f.Refresh(ctx, "s", 0)
		requireNotApplied(t, ErrInvalid, err)
		_, err = f.Refresh(ctx, lock.Key(), time.Hour)
		require.ErrorContains(t, err, "cannot be refreshed")
		require.NoError(t, lock.Unlock(ctx))
		_, err = f.Fenced(lock.Key()).Refresh(ctx, "s", time.Hour)
		requireNotApplied(t, ErrLockLost, err)
		_, err = f.Fenced(lock.Key()).Put(ctx, "s", nil, KeepTTL())
		requireNotApplied(t, ErrLockLost, err)
	})
}

func TestLabeledRefreshReplaysAMissingKey(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.connect(WithJournal(filepath.Join(t.TempDir(), "journal")))
		defer testclient.DriverOf(c).Stop()
		for range 2 {
			_, err := c.Labeled("renew").Refresh(t.Context(), "s", time.Hour)
			requireNotApplied(t, ErrNotFound, err)
			f.store("s", "v")
		}
	})
}

// Otherwise a message for an expired session would be retried forever.
func TestMissingKeyOfAHandlersPutCountsAsAFailedAttempt(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		reason := f.deliver(f.Consumer("c", WithMaxAttempts(2)), func(_ context.Context, w *Work) ([]byte, error) {
			w.Txn.Then(OpPut("expired", nil, KeepTTL()))
			return nil, nil
		})
		require.ErrorIs(t, reason, ErrAttemptsExhausted)
	})
}
