package engine_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// crashDuringIncrement leaves a journal whose label "a" is unresolved. The action determines
// whether the increment runs.
func (f *fakeCluster) crashDuringIncrement(path string, a fake.Action) {
	f.T.Helper()
	f.SetScript(fake.Writes(fake.Always(a)))
	c := f.open(WithJournal(path))
	f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) })
	crash(f.T, c)
	f.SetScript(nil)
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

func TestDifferentCommandTakesALabelWhoseWriteNeverRan(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.crashDuringIncrement(path, fake.Ignore)
	c := f.open(WithJournal(path))
	r, err := c.Labeled("a").Increment(testCtx(t), "n", 5)
	require.NoError(t, err)
	require.EqualValues(t, 5, r.Value)
	testclient.RequireLabelUsed(t, errOf(incr(testCtx(t), c, "a")))
}

func TestDifferentCommandCannotTakeAnUnresolvedLabel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(fake.Writes(fake.Always(fake.Ignore)))
		c := f.open(WithJournal(journalPath(t)))
		f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) })
		_, err := c.Labeled("a").Increment(within(t, time.Second), "n", 5)
		testclient.RequireLabelUsed(t, err)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestRejectionKeepsItsLabel(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.Registry.Set("n", "text")
	c := f.open(WithJournal(journalPath(t)))
	require.ErrorIs(t, errOf(incr(testCtx(t), c, "a")), ErrNotANumber)
	testclient.RequireLabelUsed(t, errOf(c.Labeled("a").Increment(testCtx(t), "other", 1)))
}

func TestG1OrphanedWriteIsNeverSentAgain(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(WithJournal(journalWithOrphan(t)))
	_, err := incr(testCtx(t), c, "a")
	require.Equal(t, Unknown, OutcomeOf(err))
	testclient.RequireLabelUsed(t, errOf(c.Labeled("a").Increment(testCtx(t), "n", 5)))
	require.Empty(t, f.Requests(fake.IsWrite))

	require.NoError(t, c.Forget(testCtx(t), "a"))
	require.NoError(t, errOf(incr(testCtx(t), c, "a")))
}

// A retry can be invalid although the first attempt was not, for example because it computes a TTL
// from a deadline that has passed.
func TestG4InvalidRetryOfALabeledWriteIsNotReportedAsFailed(t *testing.T) {
	ctx := testCtx(t)
	retries := map[string]func(Commands) error{
		"negative TTL": func(c Commands) error { return errOf(c.Put(ctx, "k", nil, TTL(-time.Second))) },
		"fenced":       func(c Commands) error { return errOf(c.Fenced("lock").Put(ctx, "k", nil, TTL(-time.Second))) },
		"transaction": func(c Commands) error {
			return errOf(c.Txn().Then(OpPut("k", nil, TTL(-time.Second))).Commit(ctx))
		},
		"empty key":         func(c Commands) error { return errOf(c.Increment(ctx, "", 1)) },
		"empty prefix":      func(c Commands) error { return errOf(c.DeletePrefix(ctx, "")) },
		"empty refresh key": func(c Commands) error { return errOf(c.Refresh(ctx, "", time.Second)) },
		"empty lock key":    func(c Commands) error { return errOf(c.Fenced("").Put(ctx, "k", nil)) },
		"fenced settings":   func(c Commands) error { return errOf(c.Fenced("lock").SetSettings(ctx, nil)) },
	}
	c := newFakeCluster(t, 1).open(WithJournal(journalPath(t)))
	require.NoError(t, errOf(c.Labeled("used").Put(ctx, "k", nil, TTL(time.Second))))
	for name, retry := range retries {
		t.Run(name, func(t *testing.T) {
			testclient.RequireLabelUsed(t, retry(c.Labeled("used")))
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
		require.NoError(t, errOf(incr(testCtx(t), c, "a")))
		crash(t, c)
		f.Registry.RestoreAs(successor)
		f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Reject(kvoncev1.Code_NOT_READY) })
		c = f.open(WithJournal(path))
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsCancel)) > 0 }, testTimeout, time.Millisecond)
		synctest.Wait()
		f.SetScript(nil)
		require.NoError(t, errOf(incr(testCtx(t), c, "b")))
	})
}
