package client

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// payBob moves 10 from alice to bob. Its note stands for a value that differs in each attempt,
// such as the current time.
func payBob(ctx context.Context, c Commands, note string) (Result, error) {
	debit := OpIncrementWithMin("alice", -10, 0)
	credit := OpIncrement("bob", 10)
	return c.Txn().Then(debit, credit, OpPut("note", []byte(note))).Commit(ctx)
}

func requireLabelUsed(t *testing.T, err error) {
	t.Helper()
	require.ErrorIs(t, err, ErrLabelUsed)
	require.Equal(t, Unknown, OutcomeOf(err))
	require.ErrorContains(t, err, "Recall")
	var waitable *UnknownError
	require.NotErrorAs(t, err, &waitable, "Wait would return the result of the other command")
}

// crashDuringIncrement leaves a journal whose label "a" is unresolved. The action determines
// whether the increment runs.
func (f *fakeCluster) crashDuringIncrement(path string, a action) {
	f.t.Helper()
	f.setScript(writes(always(a)))
	c := f.open(WithJournal(path))
	f.interrupt(func(ctx context.Context) error { return err1(incr(ctx, c, "a")) })
	crash(f.t, c)
	f.setScript(nil)
}

// journalWithOrphan returns a journal whose registration ended while label "a" was unresolved.
func journalWithOrphan(t *testing.T) string {
	path := journalPath(t)
	j, err := journal.Open(path)
	require.NoError(t, err)
	write := &kvoncev1.Write{Sequence: 1, Command: incrementOf("n", 1)}
	require.NoError(t, j.Write(func() []journal.Change { return []journal.Change{journal.Sent("a", write), journal.Ended()} }))
	require.NoError(t, j.Close())
	return path
}

func TestG4AppliedTransferIsNotReportedAsFailed(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, path := t.Context(), journalPath(t)
		f.store("alice", "10")
		c, link := f.overFaultyLink(WithJournal(path))
		require.NoError(t, put(ctx, c, "connected"))
		link.loseResponses()
		_, err := payBob(within(t, time.Second), c.Labeled("t1"), "12:00")
		require.Equal(t, Unknown, OutcomeOf(err))
		crash(t, c)

		_, err = payBob(ctx, f.another(WithJournal(path)).Labeled("t1"), "12:01")
		require.Equal(t, "10", f.value("bob"))
		requireLabelUsed(t, err)
	})
}

func TestDifferentCommandTakesALabelWhoseWriteNeverRan(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.crashDuringIncrement(path, ignore)
	c := f.open(WithJournal(path))
	r, err := c.Labeled("a").Increment(testCtx(t), "n", 5)
	require.NoError(t, err)
	require.EqualValues(t, 5, r.Value)
	requireLabelUsed(t, err1(incr(testCtx(t), c, "a")))
}

func TestDifferentCommandCannotTakeAnUnresolvedLabel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.setScript(writes(always(ignore)))
		c := f.open(WithJournal(journalPath(t)))
		f.interrupt(func(ctx context.Context) error { return err1(incr(ctx, c, "a")) })
		_, err := c.Labeled("a").Increment(within(t, time.Second), "n", 5)
		requireLabelUsed(t, err)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestRejectionKeepsItsLabel(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.registry.set("n", "text")
	c := f.open(WithJournal(journalPath(t)))
	require.ErrorIs(t, err1(incr(testCtx(t), c, "a")), ErrNotANumber)
	requireLabelUsed(t, err1(c.Labeled("a").Increment(testCtx(t), "other", 1)))
}

func TestG1OrphanedWriteIsNeverSentAgain(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(WithJournal(journalWithOrphan(t)))
	_, err := incr(testCtx(t), c, "a")
	require.Equal(t, Unknown, OutcomeOf(err))
	requireLabelUsed(t, err1(c.Labeled("a").Increment(testCtx(t), "n", 5)))
	require.Empty(t, f.requests(isWrite))

	require.NoError(t, c.Forget(testCtx(t), "a"))
	require.NoError(t, err1(incr(testCtx(t), c, "a")))
}

// A retry can be invalid although the first attempt was not, for example because it computes a TTL
// from a deadline that has passed.
func TestG4InvalidRetryOfALabeledWriteIsNotReportedAsFailed(t *testing.T) {
	ctx := testCtx(t)
	retries := map[string]func(Commands) error{
		"negative TTL": func(c Commands) error { return err1(c.Put(ctx, "k", nil, TTL(-time.Second))) },
		"fenced":       func(c Commands) error { return err1(c.Fenced("lock").Put(ctx, "k", nil, TTL(-time.Second))) },
		"transaction": func(c Commands) error {
			return err1(c.Txn().Then(OpPut("k", nil, TTL(-time.Second))).Commit(ctx))
		},
		"empty key":         func(c Commands) error { return err1(c.Increment(ctx, "", 1)) },
		"empty prefix":      func(c Commands) error { return err1(c.DeletePrefix(ctx, "")) },
		"empty refresh key": func(c Commands) error { return err1(c.Refresh(ctx, "", time.Second)) },
		"empty lock key":    func(c Commands) error { return err1(c.Fenced("").Put(ctx, "k", nil)) },
		"fenced settings":   func(c Commands) error { return err1(c.Fenced("lock").SetSettings(ctx, nil)) },
	}
	c := newFakeCluster(t, 1).open(WithJournal(journalPath(t)))
	require.NoError(t, err1(c.Labeled("used").Put(ctx, "k", nil, TTL(time.Second))))
	for name, retry := range retries {
		t.Run(name, func(t *testing.T) {
			requireLabelUsed(t, retry(c.Labeled("used")))
			err := retry(c.Labeled("unused"))
			require.NotErrorIs(t, err, ErrLabelUsed)
			require.Equal(t, NotApplied, OutcomeOf(err))
		})
	}
}

// A restored cluster that is still starting rejects the first check for an outdated journal.
func TestJournalResumesAfterARestoredClusterRejectsItsProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path := newFakeCluster(t, 1), journalPath(t)
		c := f.open(WithJournal(path))
		require.NoError(t, err1(incr(testCtx(t), c, "a")))
		crash(t, c)
		f.registry.restoreAs(successor)
		f.setScript(func(*fakeNode, *kvoncev1.Request) action { return refuse(kvoncev1.Code_NOT_READY) })
		c = f.open(WithJournal(path))
		require.Eventually(t, func() bool { return len(f.requests(isCancel)) > 0 }, testTimeout, time.Millisecond)
		synctest.Wait()
		f.setScript(nil)
		require.NoError(t, err1(incr(testCtx(t), c, "b")))
	})
}
