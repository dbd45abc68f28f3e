package engine_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A process that restarts with an invalid token cannot resolve its in-flight requests. They stay in
// the journal for a later process with a valid token.
func TestG4JournalKeepsUnresolvedWritesWhileTokenIsInvalid(t *testing.T) {
	t.Parallel()
	for _, code := range []kvoncev1.Code{kvoncev1.Code_UNAUTHENTICATED, kvoncev1.Code_NOT_ALLOWED} {
		t.Run(code.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, path := newFakeCluster(t, 1), journalPath(t)
				f.SetScript(fake.Writes(fake.Always(fake.LoseResponse)))
				c := f.open(WithJournal(path))
				f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) })
				crash(t, c)

				f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Reject(code) })
				c = f.open(WithJournal(path))
				cancelsBefore := len(f.Requests(fake.IsCancel))
				err := f.interruptAt(fake.IsCancel, func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) })
				require.Equal(t, Unknown, OutcomeOf(err), "%v", err)
				err = errOf(incr(within(t, 50*time.Millisecond), c, "a"))
				require.ErrorContains(t, err, "refused by the script")
				require.Greater(t, len(f.Requests(fake.IsCancel)), cancelsBefore)
				crash(t, c)

				f.SetScript(nil)
				c = f.open(WithJournal(path))
				n, err := incr(testCtx(t), c, "a")
				require.NoError(t, err)
				require.EqualValues(t, 1, n)
			})
		})
	}
}

// If the token expires and is replaced while the client is running, no write fails. That includes a
// write sent on a previously authenticated stream, and a write whose response was lost.
func TestWritesSurviveTokenExpiryAndRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.open()
		_, err := c.Increment(testCtx(t), "n", 1)
		require.NoError(t, err)
		actions := []fake.Action{fake.Reject(kvoncev1.Code_UNAUTHENTICATED), fake.ApplyAndDisconnect, fake.Reject(kvoncev1.Code_UNAUTHENTICATED), fake.Reject(kvoncev1.Code_UNAUTHENTICATED), fake.Serve}
		f.SetScript(fake.Writes(func() (next fake.Action) {
			next, actions = actions[0], actions[1:]
			return next
		}))
		began := time.Now()
		r, err := c.Increment(testCtx(t), "n", 1)
		require.NoError(t, err)
		require.EqualValues(t, 2, r.Value)
		require.Empty(t, actions)
		require.GreaterOrEqual(t, time.Since(began), 2*engine.AuthRetryDelay, "retries with a rejected token must be delayed")

		f.SetScript(fake.Writes(fake.Always(fake.Reject(kvoncev1.Code_UNAUTHENTICATED))))
		_, err = c.Increment(testCtx(t), "n", 1)
		require.ErrorIs(t, err, ErrUnauthenticated)
		require.Equal(t, NotApplied, OutcomeOf(err))
	})
}
