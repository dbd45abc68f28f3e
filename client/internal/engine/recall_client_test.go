package engine_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestRecallFindsNothingOnlyOnceTheWriteCanNoLongerRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path := newFakeCluster(t, 1), journalPath(t)
		f.crashDuringIncrement(path, fake.Ignore)
		f.Nodes[0].Stop()
		c := f.open(WithJournal(path))
		testclient.RequireRecallUnknown(within(t, time.Second), t, c, "a", context.DeadlineExceeded)
		f.Nodes[0].Start()
		testclient.RequireUnused(t, c, "a")
		require.Equal(t, f.Requests(fake.IsWrite)[0].Request.GetWrite().GetSalt(), f.Requests(fake.IsCancel)[0].Request.GetCancel().GetSalt())
	})
}

func TestRecallWaitsForAWriteWhoseCallerHasLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, late := newFakeCluster(t, 1), make(chan struct{})
		f.SetScript(fake.Writes(fake.Always(fake.Action{Apply: true, Until: late})))
		c := f.open(WithJournal(journalPath(t)))
		f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) })
		testclient.RequireRecallUnknown(within(t, 10*time.Millisecond), t, c, "a", context.DeadlineExceeded)
		close(late)
		r, err := testclient.RecallUsed(testCtx(t), t, c, "a")
		require.NoError(t, err)
		require.EqualValues(t, 1, r.Ops[0].Number)
	})
}

func TestRecallReportsAnOutcomeWithoutAResponse(t *testing.T) {
	for name, test := range map[string]struct {
		event   func(*fake.Registry)
		cause   error
		outcome Outcome
	}{
		"client expired":    {(*fake.Registry).Expire, ErrAnswerGone, Applied},
		"tombstone deleted": {(*fake.Registry).Wipe, ErrUnknownClient, Unknown},
	} {
		t.Run(name, func(t *testing.T) {
			f, path := newFakeCluster(t, 1), journalPath(t)
			f.crashDuringIncrement(path, fake.LoseResponse)
			test.event(f.Registry)
			_, err := testclient.RecallUsed(testCtx(t), t, f.open(WithJournal(path)), "a")
			require.ErrorIs(t, err, test.cause)
			require.Equal(t, test.outcome, OutcomeOf(err))
		})
	}
}

// A tombstone records that a transaction ran, but not which of its branches.
func TestG4ConditionalWriteWithoutAResponseIsNotReportedAsApplied(t *testing.T) {
	swap := func(ctx context.Context, c *Client) error {
		return errOf(c.Labeled("a").CompareAndSwap(ctx, Exists("k"), nil))
	}
	refresh := func(ctx context.Context, c *Client) error { return errOf(c.Labeled("a").Refresh(ctx, "k", time.Hour)) }
	debit := func(ctx context.Context, c *Client) error {
		return errOf(c.Labeled("a").Txn().If(Number("n").Greater(0)).Then(OpIncrement("n", -1)).Commit(ctx))
	}
	recall := func(ctx context.Context, c *Client) error { return errOf(testclient.RecallUsed(ctx, t, c, "a")) }
	for _, calls := range [][2]func(context.Context, *Client) error{
		{swap, swap}, {swap, recall}, {refresh, refresh}, {refresh, recall}, {debit, recall},
	} {
		first, retry := calls[0], calls[1]
		f, path := newFakeCluster(t, 1), journalPath(t)
		f.SetScript(fake.Writes(fake.Always(fake.LoseResponse)))
		c := f.open(WithJournal(path))
		f.interrupt(func(ctx context.Context) error { return first(ctx, c) })
		crash(t, c)
		f.SetScript(nil)
		f.Registry.Expire()

		err := retry(testCtx(t), f.open(WithJournal(path)))
		require.ErrorIs(t, err, ErrAnswerGone)
		require.Equal(t, Unknown, OutcomeOf(err))
	}
}

func TestRecallReportsAnOrphanedWriteAsUnknown(t *testing.T) {
	c := newFakeCluster(t, 1).open(WithJournal(journalWithOrphan(t)))
	testclient.RequireRecallUnknown(testCtx(t), t, c, "a", ErrUnknownClient)
}

func TestRecallReportsAWriteThatARestoreMayHaveLostAsUnknown(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	c := f.open(WithJournal(path))
	require.NoError(t, errOf(incr(testCtx(t), c, "a")))
	require.NoError(t, c.Close(testCtx(t)))
	f.Registry.RestoreAs(successor)
	f.Registry.Last.LastIndex = 1 // restored from an old backup
	c = f.open(WithJournal(path))
	testclient.RequireRecallUnknown(testCtx(t), t, c, "a", ErrWrongCluster)
	require.NoError(t, c.Forget(testCtx(t), "a"))
	testclient.RequireUnused(t, c, "a")
}

func TestRecallRejectsAnotherCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, other, path := newFakeCluster(t, 1), newFakeCluster(t, 1), journalPath(t)
		other.Registry.ClusterID = []byte(successor)
		c := f.open(WithJournal(path))
		require.NoError(t, errOf(incr(testCtx(t), c, "a")))
		crash(t, c)
		c = other.open(WithJournal(path))
		testclient.RequireRecallUnknown(testCtx(t), t, c, "a", ErrWrongCluster)
		testclient.RequireRecallUnknown(testCtx(t), t, c, "unused", ErrWrongCluster)
		crash(t, c)
	})
}

func TestRecallDoesNotTrustAnOutdatedJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path, old := newFakeCluster(t, 1), journalPath(t), journalPath(t)
		c := f.open(WithJournal(path))
		require.NoError(t, errOf(incr(testCtx(t), c, "a")))
		copyFile(t, path, old)
		require.NoError(t, errOf(incr(testCtx(t), c, "b")))
		crash(t, c)

		late := make(chan struct{})
		f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
			if fake.IsCancel(r) {
				return fake.Action{Apply: true, Until: late}
			}
			return fake.Serve
		})
		c = f.open(WithJournal(old))
		testclient.RequireRecallUnknown(within(t, 10*time.Millisecond), t, c, "b", context.DeadlineExceeded)
		time.AfterFunc(10*time.Millisecond, func() { close(late) })
		testclient.RequireRecallUnknown(testCtx(t), t, c, "b", ErrJournalOutdated)
		crash(t, c)
		testclient.RequireRecallUnknown(testCtx(t), t, f.open(WithJournal(old)), "b", ErrJournalOutdated)
	})
}

// The first probe has used up the sequence number that exposes the copy, so a second one finds nothing.
func TestOutdatedJournalIsDetectedAfterACrashDuringItsProbe(t *testing.T) {
	for name, expires := range map[string]bool{"registered": false, "expired": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, path, old := newFakeCluster(t, 1), journalPath(t), journalPath(t)
				c := f.open(WithJournal(path))
				require.NoError(t, errOf(incr(testCtx(t), c, "a")))
				copyFile(t, path, old)
				require.NoError(t, errOf(incr(testCtx(t), c, "b")))
				crash(t, c)

				late := make(chan struct{})
				f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
					const sequenceOfB = 2
					if r.GetCancel().GetSequence() == sequenceOfB {
						return fake.Action{Apply: true, Until: late}
					}
					return fake.Serve
				})
				c = f.open(WithJournal(old))
				time.Sleep(10 * time.Millisecond)
				crash(t, c)

				if expires {
					f.Registry.Expire()
				}
				time.AfterFunc(10*time.Millisecond, func() { close(late) })
				testclient.RequireRecallUnknown(testCtx(t), t, f.open(WithJournal(old)), "b", ErrJournalOutdated)
			})
		})
	}
}

func TestCurrentJournalResumesPromptlyAfterACrashDuringItsProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path := newFakeCluster(t, 1), journalPath(t)
		c := f.open(WithJournal(path))
		require.NoError(t, errOf(incr(testCtx(t), c, "a")))
		crash(t, c)

		late := make(chan struct{})
		f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
			if fake.IsCancel(r) {
				return fake.Action{Apply: true, Until: late}
			}
			return fake.Serve
		})
		c = f.open(WithJournal(path))
		time.Sleep(10 * time.Millisecond)
		crash(t, c)

		time.AfterFunc(10*time.Millisecond, func() { close(late) })
		_, found, err := f.open(WithJournal(path)).Recall(within(t, 100*time.Millisecond), "b")
		require.NoError(t, err)
		require.False(t, found)
	})
}

func TestRecallNeverReportsAnErrorAsAnUnusedLabel(t *testing.T) {
	f := newFakeCluster(t, 1)
	_, err := testclient.RecallUsed(testCtx(t), t, f.open(), "a")
	require.ErrorIs(t, err, ErrInvalid, "there is no journal")
	c := f.open(WithJournal(journalPath(t)))
	_, err = testclient.RecallUsed(testCtx(t), t, c, "")
	require.ErrorIs(t, err, ErrInvalid)
	require.NoError(t, c.Close(testCtx(t)))
	testclient.RequireRecallUnknown(testCtx(t), t, c, "a", ErrClosed)
}

// This test runs in real time, because a Recall that waited for the journal would block on a mutex.
func TestRecallOfAnUnusedLabelWaitsForNeitherDiskNorCluster(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(WithJournal(journalPath(t)))
	require.NoError(t, errOf(incr(testCtx(t), c, "a")))
	f.Nodes[0].Stop()
	defer crash(t, c)
	stalled := make(chan struct{})
	resume, stop := context.WithTimeout(t.Context(), testTimeout)
	defer stop()
	go testclient.DriverOf(c).WriteJournal(func() []journal.Change {
		close(stalled)
		<-resume.Done()
		return nil
	})
	<-stalled
	testclient.RequireUnused(t, c, "b")
	require.NoError(t, resume.Err())
}

// Every request finds the label unused before any of them writes, and builds a different command.
func TestConcurrentRequestsWithOneLabelLearnOfOneEffect(t *testing.T) {
	f := newFakeCluster(t, 1)
	c, ctx := f.open(WithJournal(journalPath(t))), testCtx(t)
	results := make([]Result, 8)
	for range results {
		testclient.RequireUnused(t, c, "a")
	}
	var requests sync.WaitGroup
	for i := range results {
		requests.Go(func() {
			r, err := c.Labeled("a").Txn().Then(OpPut(strconv.Itoa(i), nil)).Commit(ctx)
			if errors.Is(err, ErrLabelUsed) {
				r, _, err = c.Recall(ctx, "a")
			}
			assert.NoError(t, err)
			results[i] = r
		})
	}
	requests.Wait()
	require.Len(t, f.Registry.View().Keys, 1)
	for _, r := range results {
		require.True(t, r.Succeeded)
		require.Equal(t, results[0].Index, r.Index)
	}
}

// BenchmarkRecallUnused measures the Recall that precedes each new request, in a journal with
// 100,000 labels.
func BenchmarkRecallUnused(b *testing.B) {
	const labels = 100_000
	c, _ := openEcho(b, WithJournal(journalPath(b)))
	var changes []journal.Change
	for i := range labels {
		label := "request " + strconv.Itoa(labels+i)
		changes = append(changes, journal.Sent(label, &kvoncev1.Write{Sequence: 1, Command: incrementOf(label, 1)}))
		changes = append(changes, journal.Resolved(1, label, &kvoncev1.Response{Index: 1}, 0))
	}
	require.NoError(b, testclient.DriverOf(c).WriteJournal(func() []journal.Change { return changes }))
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		label := "request " + strconv.Itoa(labels+i%labels) + " unused"
		if _, found, err := c.Recall(b.Context(), label); found {
			b.Fatal(label, err)
		}
	}
}
