package nodetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

// relock releases a lock and acquires it again, as a restarted process would.
func (f *inboxFixture) relock(l *Lock) *Lock {
	require.NoError(f.t, l.Unlock(f.t.Context()))
	return f.mustLock(f.Client)
}

func TestLabelIgnoresTheFence(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, path, l := t.Context(), journalPath(t), f.mustLock(f.Client)
		run := func(c *Client) {
			r, err := c.Labeled("fenced").Fenced(l.Key()).Increment(ctx, "n", 1)
			require.NoError(t, err)
			require.EqualValues(t, 1, r.Value)
			txn, err := c.Labeled("checked").Txn().Then(OpIncrement("n", 1), OpCheckLock(l.Key())).Commit(ctx)
			require.NoError(t, err)
			require.Len(t, txn.Ops, 2)
			require.EqualValues(t, 2, txn.Ops[0].Number)
		}
		c := f.another(WithJournal(path))
		run(c)
		_, err := c.Labeled("plain").Increment(ctx, "n", 1)
		require.NoError(t, err)
		crash(t, c)

		c, l = f.another(WithJournal(path)), f.relock(l)
		run(c)
		r, err := c.Labeled("fenced").Increment(ctx, "n", 1)
		require.NoError(t, err)
		require.EqualValues(t, 1, r.Value, "the rerun has no fence")
		r, err = c.Labeled("plain").Fenced(l.Key()).Increment(ctx, "n", 1)
		require.NoError(t, err)
		require.EqualValues(t, 3, r.Value, "only the rerun has a fence")

		_, err = c.Labeled("fenced").Fenced(l.Key()).Increment(ctx, "n", 2)
		require.ErrorIs(t, err, ErrLabelUsed)
		_, err = c.Labeled("checked").Fenced(l.Key()).Txn().Then(OpCheckLock(l.Key())).Commit(ctx)
		require.ErrorIs(t, err, ErrLabelUsed)
		require.Equal(t, "3", f.value("n"))
	})
}

func TestLabelSendsANewFenceOnlyAfterADefiniteFailure(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, path, stale := t.Context(), journalPath(t), f.mustLock(f.Client)
		l := f.relock(stale)
		c, link := f.overFaultyLink(WithJournal(path))
		for _, replayed := range []bool{false, true} {
			_, err := c.Labeled("a").Fenced(stale.Key()).Increment(ctx, "n", 1)
			require.ErrorIs(t, err, ErrLockLost)
			require.Equal(t, replayed, err.(*Error).Meta.Replayed)
		}

		link.LoseResponses()
		_, err := c.Labeled("a").Fenced(l.Key()).Increment(within(t, time.Second), "n", 1)
		require.Equal(t, Unknown, OutcomeOf(err), "%v", err)
		require.Equal(t, "1", f.value("n"))
		l = f.relock(l)
		_, err = c.Labeled("a").Fenced(l.Key()).Increment(within(t, time.Second), "n", 1)
		require.Equal(t, Unknown, OutcomeOf(err), "%v", err)
		crash(t, c)

		r, err := f.another(WithJournal(path)).Labeled("a").Fenced(l.Key()).Increment(ctx, "n", 1)
		require.NoError(t, err)
		require.EqualValues(t, 1, r.Value)
		require.Equal(t, "1", f.value("n"))
	})
}
