package client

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

	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// recallUsed recalls a label that must not be reported as unused.
func recallUsed(ctx context.Context, t *testing.T, c *Client, label string) (Result, error) {
	t.Helper()
	r, found, err := c.Recall(ctx, label)
	require.True(t, found, "%v", err)
	return r, err
}

func requireUnused(t *testing.T, c *Client, label string) {
	t.Helper()
	_, found, err := c.Recall(testCtx(t), label)
	require.NoError(t, err)
	require.False(t, found)
}

func requireRecallUnknown(ctx context.Context, t *testing.T, c *Client, label string, cause error) {
	t.Helper()
	_, err := recallUsed(ctx, t, c, label)
	require.ErrorIs(t, err, cause)
	require.Equal(t, Unknown, OutcomeOf(err))
}

func TestRecallReturnsATransferThatWasAppliedBeforeACrash(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, path := t.Context(), journalPath(t)
		f.store("alice", "10")
		c, link := f.overFaultyLink(WithJournal(path))
		require.NoError(t, put(ctx, c, "connected"))
		link.loseResponses()
		_, err := payBob(within(t, time.Second), c.Labeled("t1"), "12:00")
		require.Equal(t, Unknown, OutcomeOf(err))
		crash(t, c)

		r, err := recallUsed(ctx, t, f.another(WithJournal(path)), "t1")
		require.NoError(t, err)
		require.True(t, r.Succeeded)
		require.True(t, r.Replayed)
		require.Equal(t, []OpResult{{Number: 0}, {Number: 10}, {}}, r.Ops)
	})
}

// recalledWrites returns writes of each form that Recall must recognize. The key "text" must exist.
func recalledWrites(ctx context.Context, lock string) map[string]func(Commands) (Result, error) {
	commit := func(txn *Txn) (Result, error) { return txn.Commit(ctx) }
	onlyError := func(_ any, err error) (Result, error) { return Result{}, err }
	return map[string]func(Commands) (Result, error){
		"then": func(c Commands) (Result, error) {
			return commit(c.Txn().If(Exists("text")).Then(OpIncrement("n", 1), OpGet("text")))
		},
		"else": func(c Commands) (Result, error) {
			return commit(c.Txn().If(Absent("text")).Then(OpPut("text", nil)).Else(OpGet("text")))
		},
		"no else": func(c Commands) (Result, error) {
			return commit(c.Txn().If(Absent("text")).Then(OpPut("other", nil)))
		},
		"own lock checks": func(c Commands) (Result, error) {
			return commit(c.Txn().Then(OpCheckLock(lock), OpIncrement("n", 1)).Else(OpCheckLock(lock)))
		},
		"empty":     func(c Commands) (Result, error) { return commit(c.Txn()) },
		"rejection": func(c Commands) (Result, error) { return payBob(ctx, c, "") },
		"failed swap": func(c Commands) (Result, error) {
			return onlyError(c.CompareAndSwap(ctx, Absent("text"), nil))
		},
		"failed swap with KeepTTL": func(c Commands) (Result, error) {
			return onlyError(c.CompareAndSwap(ctx, Absent("text"), nil, KeepTTL()))
		},
		"failed refresh": func(c Commands) (Result, error) {
			return onlyError(c.Refresh(ctx, "missing", time.Hour))
		},
	}
}

// requireSameError requires that a recalled error differs from the original only in its origin.
func requireSameError(t *testing.T, original, recalled error, name string) {
	t.Helper()
	want, _ := errors.AsType[*Error](original)
	got, ok := errors.AsType[*Error](recalled)
	require.True(t, ok, "%s: %v", name, recalled)
	want.Op, want.Meta.Node, want.Meta.Replayed = "recall", "", true
	require.Equal(t, want, got, name)
}

func TestRecallReturnsWhatTheFirstCallGot(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, lock := t.Context(), f.mustLock(f.Client).Key()
		f.store("text", "v")
		c := f.another(WithJournal(journalPath(t)))
		for name, write := range recalledWrites(ctx, lock) {
			for fences := range 3 {
				label := name + strconv.Itoa(fences)
				commands := c.Labeled(label)
				for range fences {
					commands = commands.Fenced(lock)
				}
				first, firstErr := write(commands)
				recalled, err := recallUsed(ctx, t, c, label)
				if firstErr != nil {
					requireSameError(t, firstErr, err, label)
					continue
				}
				require.NoError(t, err, label)
				first.Node, first.Replayed = "", true
				require.Equal(t, first, recalled, label)
			}
		}
	})
}

func TestRecallReturnsACreatedKeyAndTheKeyOfAFailure(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		f.cluster.WaitRecords()
		ctx, c := t.Context(), f.another(WithJournal(journalPath(t)))
		first, err := c.Labeled("entry").Txn().Then(OpPutNext("log/", nil)).Commit(ctx)
		require.NoError(t, err)
		recalled, err := recallUsed(ctx, t, c, "entry")
		require.NoError(t, err)
		require.NotEmpty(t, recalled.Ops[0].Key)
		require.Equal(t, first.Ops, recalled.Ops)

		require.ErrorIs(t, err1(payBob(ctx, c.Labeled("declined"), "")), ErrBelowMin)
		var declined *Error
		require.ErrorAs(t, err1(recallUsed(ctx, t, c, "declined")), &declined)
		require.Equal(t, "alice", declined.Key)
	})
}

func TestRecallKeepsTheResultOfTheCallersOwnLockCheck(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, lock := t.Context(), f.mustLock(f.Client).Key()
		c := f.another(WithJournal(journalPath(t)))
		first, err := c.Labeled("a").Fenced(lock).Txn().Then(OpCheckLock(lock), OpIncrement("n", 1)).Commit(ctx)
		require.NoError(t, err)
		recalled, err := recallUsed(ctx, t, c, "a")
		require.NoError(t, err)
		require.Equal(t, first.Ops, recalled.Ops)
	})
}

func TestRecallFindsNothingOnlyOnceTheWriteCanNoLongerRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path := newFakeCluster(t, 1), journalPath(t)
		f.crashDuringIncrement(path, ignore)
		f.nodes[0].stop()
		c := f.open(WithJournal(path))
		requireRecallUnknown(within(t, time.Second), t, c, "a", context.DeadlineExceeded)
		f.nodes[0].start()
		requireUnused(t, c, "a")
		require.Equal(t, f.requests(isWrite)[0].request.GetWrite().GetSalt(), f.requests(isCancel)[0].request.GetCancel().GetSalt())
	})
}

func TestRecallWaitsForAWriteWhoseCallerHasLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, late := newFakeCluster(t, 1), make(chan struct{})
		f.setScript(writes(always(action{apply: true, until: late})))
		c := f.open(WithJournal(journalPath(t)))
		f.interrupt(func(ctx context.Context) error { return err1(incr(ctx, c, "a")) })
		requireRecallUnknown(within(t, 10*time.Millisecond), t, c, "a", context.DeadlineExceeded)
		close(late)
		r, err := recallUsed(testCtx(t), t, c, "a")
		require.NoError(t, err)
		require.EqualValues(t, 1, r.Ops[0].Number)
	})
}

func TestRecallReportsAnOutcomeWithoutAResponse(t *testing.T) {
	for name, test := range map[string]struct {
		event   func(*fakeRegistry)
		cause   error
		outcome Outcome
	}{
		"client expired":    {(*fakeRegistry).expire, ErrAnswerGone, Applied},
		"tombstone deleted": {(*fakeRegistry).wipe, ErrUnknownClient, Unknown},
	} {
		t.Run(name, func(t *testing.T) {
			f, path := newFakeCluster(t, 1), journalPath(t)
			f.crashDuringIncrement(path, loseResponse)
			test.event(f.registry)
			_, err := recallUsed(testCtx(t), t, f.open(WithJournal(path)), "a")
			require.ErrorIs(t, err, test.cause)
			require.Equal(t, test.outcome, OutcomeOf(err))
		})
	}
}

// A tombstone records that a transaction ran, but not which of its branches.
func TestG4ConditionalWriteWithoutAResponseIsNotReportedAsApplied(t *testing.T) {
	swap := func(ctx context.Context, c *Client) error {
		return err1(c.Labeled("a").CompareAndSwap(ctx, Exists("k"), nil))
	}
	refresh := func(ctx context.Context, c *Client) error { return err1(c.Labeled("a").Refresh(ctx, "k", time.Hour)) }
	debit := func(ctx context.Context, c *Client) error {
		return err1(c.Labeled("a").Txn().If(Number("n").Greater(0)).Then(OpIncrement("n", -1)).Commit(ctx))
	}
	recall := func(ctx context.Context, c *Client) error { return err1(recallUsed(ctx, t, c, "a")) }
	for _, calls := range [][2]func(context.Context, *Client) error{
		{swap, swap}, {swap, recall}, {refresh, refresh}, {refresh, recall}, {debit, recall},
	} {
		first, retry := calls[0], calls[1]
		f, path := newFakeCluster(t, 1), journalPath(t)
		f.setScript(writes(always(loseResponse)))
		c := f.open(WithJournal(path))
		f.interrupt(func(ctx context.Context) error { return first(ctx, c) })
		crash(t, c)
		f.setScript(nil)
		f.registry.expire()

		err := retry(testCtx(t), f.open(WithJournal(path)))
		require.ErrorIs(t, err, ErrAnswerGone)
		require.Equal(t, Unknown, OutcomeOf(err))
	}
}

func TestRecallReportsAnOrphanedWriteAsUnknown(t *testing.T) {
	c := newFakeCluster(t, 1).open(WithJournal(journalWithOrphan(t)))
	requireRecallUnknown(testCtx(t), t, c, "a", ErrUnknownClient)
}

func TestRecallReportsAWriteThatARestoreMayHaveLostAsUnknown(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	c := f.open(WithJournal(path))
	require.NoError(t, err1(incr(testCtx(t), c, "a")))
	require.NoError(t, c.Close(testCtx(t)))
	f.registry.restoreAs(successor)
	f.registry.last.LastIndex = 1 // restored from an old backup
	c = f.open(WithJournal(path))
	requireRecallUnknown(testCtx(t), t, c, "a", ErrWrongCluster)
	require.NoError(t, c.Forget(testCtx(t), "a"))
	requireUnused(t, c, "a")
}

func TestRecallRejectsAnotherCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, other, path := newFakeCluster(t, 1), newFakeCluster(t, 1), journalPath(t)
		other.registry.incarnation = []byte(successor)
		c := f.open(WithJournal(path))
		require.NoError(t, err1(incr(testCtx(t), c, "a")))
		crash(t, c)
		c = other.open(WithJournal(path))
		requireRecallUnknown(testCtx(t), t, c, "a", ErrWrongCluster)
		requireRecallUnknown(testCtx(t), t, c, "unused", ErrWrongCluster)
		crash(t, c)
	})
}

func TestRecallDoesNotTrustAnOutdatedJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path, old := newFakeCluster(t, 1), journalPath(t), journalPath(t)
		c := f.open(WithJournal(path))
		require.NoError(t, err1(incr(testCtx(t), c, "a")))
		copyFile(t, path, old)
		require.NoError(t, err1(incr(testCtx(t), c, "b")))
		crash(t, c)

		late := make(chan struct{})
		f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action {
			if isCancel(r) {
				return action{apply: true, until: late}
			}
			return serve
		})
		c = f.open(WithJournal(old))
		requireRecallUnknown(within(t, 10*time.Millisecond), t, c, "b", context.DeadlineExceeded)
		time.AfterFunc(10*time.Millisecond, func() { close(late) })
		requireRecallUnknown(testCtx(t), t, c, "b", ErrJournalOutdated)
		crash(t, c)
		requireRecallUnknown(testCtx(t), t, f.open(WithJournal(old)), "b", ErrJournalOutdated)
	})
}

func TestRecallNeverReportsAnErrorAsAnUnusedLabel(t *testing.T) {
	f := newFakeCluster(t, 1)
	_, err := recallUsed(testCtx(t), t, f.open(), "a")
	require.ErrorIs(t, err, ErrInvalid, "there is no journal")
	c := f.open(WithJournal(journalPath(t)))
	_, err = recallUsed(testCtx(t), t, c, "")
	require.ErrorIs(t, err, ErrInvalid)
	require.NoError(t, c.Close(testCtx(t)))
	requireRecallUnknown(testCtx(t), t, c, "a", ErrClosed)
}

func TestRecallNeedsNoKeyPermission(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, path := t.Context(), journalPath(t)
		f.enableAuthentication()
		defer driverOf(f.Client).Stop()
		token := f.issueToken("worker", 0)
		c := f.connect(WithJournal(path), WithToken(token))
		require.NoError(t, err1(incr(ctx, c, "a")))
		crash(t, c)
		f.permitWorker(false)

		c = f.connect(WithJournal(path), WithToken(token))
		requireUnused(t, c, "b")
		require.NoError(t, err1(recallUsed(ctx, t, c, "a")))
		require.ErrorIs(t, err1(incr(ctx, c, "b")), ErrNotAllowed)
		requireUnused(t, c, "b") // A denied write never reaches the log, so it does not keep its label.
		crash(t, c)

		c = f.connect(WithJournal(path), WithToken("invalid"))
		defer driverOf(c).Stop()
		requireRecallUnknown(ctx, t, c, "a", ErrUnauthenticated)
	})
}

func TestManualShowsTheTestedRecallExample(t *testing.T) {
	doctest.Excerpts(t, "docs/store/go-client.md", "examples/ordernumber/main.go", "client/example_journal_test.go")
}

// This test runs in real time, because a Recall that waited for the journal would block on a mutex.
func TestRecallOfAnUnusedLabelWaitsForNeitherDiskNorCluster(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(WithJournal(journalPath(t)))
	require.NoError(t, err1(incr(testCtx(t), c, "a")))
	f.nodes[0].stop()
	defer crash(t, c)
	stalled := make(chan struct{})
	resume, stop := context.WithTimeout(t.Context(), testTimeout)
	defer stop()
	go driverOf(c).WriteJournal(func() []journal.Change {
		close(stalled)
		<-resume.Done()
		return nil
	})
	<-stalled
	requireUnused(t, c, "b")
	require.NoError(t, resume.Err())
}

// Every request finds the label unused before any of them writes, and builds a different command.
func TestConcurrentRequestsWithOneLabelLearnOfOneEffect(t *testing.T) {
	f := newFakeCluster(t, 1)
	c, ctx := f.open(WithJournal(journalPath(t))), testCtx(t)
	results := make([]Result, 8)
	for range results {
		requireUnused(t, c, "a")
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
	require.Len(t, f.registry.view().keys, 1)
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
	require.NoError(b, driverOf(c).WriteJournal(func() []journal.Change { return changes }))
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		label := "request " + strconv.Itoa(labels+i%labels) + " unused"
		if _, found, err := c.Recall(b.Context(), label); found {
			b.Fatal(label, err)
		}
	}
}
