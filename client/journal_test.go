package client

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// crash stops the client as kill -9 would: it does not notify the cluster or flush the journal.
func crash(t testing.TB, c *Client) {
	t.Helper()
	require.NoError(t, driverOf(c).Crash())
}

func journalPath(t testing.TB) string { return filepath.Join(t.TempDir(), "journal") }

func copyFile(t testing.TB, from, to string) {
	t.Helper()
	b, err := os.ReadFile(from)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(to, b, 0o600))
}

// interrupt runs a write and cancels its context once the write has reached a node. The node must
// not respond to the write.
func (f *fakeCluster) interrupt(write func(context.Context) error) {
	f.t.Helper()
	var u *UnknownError
	require.ErrorAs(f.t, f.interruptAt(isWrite, write), &u)
}

// interruptAt runs a write and cancels its context once a new matching request has reached a node.
func (f *fakeCluster) interruptAt(match func(*kvoncev1.Request) bool, write func(context.Context) error) error {
	f.t.Helper()
	ctx, cancel := context.WithCancel(f.t.Context())
	defer cancel()
	before := len(f.requests(match))
	ended := make(chan error, 1)
	go func() { ended <- write(ctx) }()
	require.Eventually(f.t, func() bool { return len(f.requests(match)) > before }, testTimeout, time.Millisecond)
	cancel()
	return <-ended
}

// incr increments the key "n" under the given label.
func incr(ctx context.Context, c *Client, label string) (int64, error) {
	r, err := c.Labeled(label).Increment(ctx, "n", 1)
	return r.Value, err
}

// Repeating a labeled call, in the same process or a later one, returns the original response. The
// command takes effect once.
func TestLabeledCallRunsOnce(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	c := f.open(WithJournal(path))
	for range 2 {
		n, err := incr(testCtx(t), c, "a")
		require.NoError(t, err)
		require.EqualValues(t, 1, n)
	}
	require.NoError(t, c.Close(testCtx(t)))
	require.Empty(t, f.registry.view().clients, "a client without unresolved requests is closed")

	c = f.open(WithJournal(path))
	r, err := c.Labeled("a").Increment(testCtx(t), "n", 1)
	require.NoError(t, err)
	require.EqualValues(t, 1, r.Value)
	require.True(t, r.Replayed)
	_, err = c.Labeled("a").Increment(testCtx(t), "n", 2)
	require.ErrorIs(t, err, ErrLabelUsed)
	require.ErrorContains(t, err, "may have been applied")
	require.Equal(t, Unknown, OutcomeOf(err))
	require.NoError(t, c.Forget(testCtx(t), "a"))
	r, err = c.Labeled("a").Increment(testCtx(t), "n", 2)
	require.NoError(t, err)
	require.EqualValues(t, 3, r.Value)
}

// A user with write permission but no read permission also gets the original response.
func TestLabeledCallReplaysWithoutReadPermission(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action {
		if r.GetRead() != nil {
			return refuse(kvoncev1.Code_NOT_ALLOWED)
		}
		return serve
	})
	c := f.open(WithJournal(journalPath(t)))
	for range 2 {
		n, err := incr(testCtx(t), c, "a")
		require.NoError(t, err)
		require.EqualValues(t, 1, n)
	}
}

// A definitive failure is journaled and replayed like a success.
func TestLabeledFailureIsReplayed(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.registry.set("n", "text")
	for range 2 {
		c := f.open(WithJournal(path))
		_, err := incr(testCtx(t), c, "a")
		require.ErrorIs(t, err, ErrNotANumber)
		_, err = c.Labeled("b").CompareAndSwap(testCtx(t), Absent("n"), nil)
		require.ErrorIs(t, err, ErrCompareFailed)
		require.NoError(t, c.Close(testCtx(t)))
		f.registry.set("n", "1")
	}
}

func TestLabeledQuotaRejectionIsReplayedUntilItIsForgotten(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, c, value := t.Context(), f.another(WithJournal(journalPath(t))), make([]byte, 1<<20)
		for _, quota := range []uint64{1 << 20, 1 << 30} {
			_, err := f.SetSettings(ctx, map[string]uint64{"key_space_bytes": quota})
			require.NoError(t, err)
			_, err = c.Labeled("a").Put(ctx, "k", value)
			require.ErrorIs(t, err, ErrKeySpaceFull)
			require.Equal(t, NotApplied, OutcomeOf(err))
		}
		require.NoError(t, c.Forget(ctx, "a"))
		_, err := c.Labeled("a").Put(ctx, "k", value)
		require.NoError(t, err)
	})
}

// Concurrent calls with the same label all get the same response.
func TestLabelIsUsedByOneCallAtATime(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(WithJournal(journalPath(t)))
	var calls sync.WaitGroup
	for range 8 {
		calls.Go(func() {
			if n, err := incr(testCtx(t), c, "a"); err != nil || n != 1 {
				t.Error(n, err)
			}
		})
	}
	calls.Wait()
}

// After a crash, the next process resumes as the same client. It resolves in-flight writes under
// their original sequence number and salt.
func TestJournalResolvesInFlightWritesAfterCrash(t *testing.T) {
	for name, a := range map[string]action{"it ran": loseResponse, "it didn't run": ignore} {
		t.Run(name, func(t *testing.T) {
			f, path := newFakeCluster(t, 1), journalPath(t)
			f.setScript(writes(always(a)))
			c := f.open(WithJournal(path))
			f.interrupt(func(ctx context.Context) error { return err1(incr(ctx, c, "a")) })
			id := c.ClientID()
			crash(t, c)

			f.setScript(nil)
			c = f.open(WithJournal(path))
			require.Equal(t, id, c.ClientID())
			n, err := incr(testCtx(t), c, "a")
			require.NoError(t, err)
			require.EqualValues(t, 1, n)
			require.Equal(t, id, c.ClientID())
			sent, cancelled := f.requests(isWrite)[0].request.GetWrite(), f.requests(isCancel)[0].request.GetCancel()
			require.Equal(t, sent.GetSequence(), cancelled.GetSequence())
			require.Equal(t, sent.GetSalt(), cancelled.GetSalt())
			_, err = incr(testCtx(t), c, "b")
			require.NoError(t, err)
			require.Equal(t, "2", string(f.registry.view().keys["n"]))
			require.NoError(t, c.Close(testCtx(t)))
		})
	}
}

// If a process crashes before its registration response arrives, the next process repeats the
// registration, and only one client is created.
func TestCrashDuringRegistrationDoesNotLeakAClient(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action { return loseResponse })
	c := f.open(WithJournal(path))
	err := f.interruptAt(isRegister, func(ctx context.Context) error { return err1(incr(ctx, c, "a")) })
	require.Equal(t, NotApplied, OutcomeOf(err))
	require.Eventually(t, func() bool { return len(f.registry.view().clients) == 1 }, testTimeout, time.Millisecond)
	crash(t, c)
	f.setScript(nil)
	require.NoError(t, err1(incr(testCtx(t), f.open(WithJournal(path)), "a")))
	require.Len(t, f.registry.view().clients, 1)
}

// A client with a journal and unresolved writes stays registered after Close, so the next process
// gets the responses.
func TestCloseLeavesUnresolvedWritesToTheNextProcess(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action {
		if isWrite(r) {
			return loseResponse
		}
		return serve
	})
	c := f.open(WithJournal(path))
	f.interrupt(func(ctx context.Context) error { return err1(incr(ctx, c, "a")) })
	var unresolved *UnresolvedError
	require.ErrorAs(t, c.Close(within(t, 50*time.Millisecond)), &unresolved)
	require.Empty(t, f.registry.view().closes)
	f.setScript(nil)
	c = f.open(WithJournal(path))
	n, err := incr(testCtx(t), c, "a")
	require.NoError(t, err)
	require.EqualValues(t, 1, n)
	require.NoError(t, c.Close(testCtx(t)))
	require.Len(t, f.registry.view().closes, 1)
}

// A process that resumes an expired client learns the outcomes of the journaled writes. New calls
// run under a new registration (G10).
func TestG10JournalResolvesWritesOfExpiredClient(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action {
		if isWrite(r) {
			return action{apply: string(r.GetWrite().GetCommand().GetIncrement().GetKey()) == "ran", mute: true}
		}
		return serve
	})
	c := f.open(WithJournal(path))
	for _, key := range []string{"ran", "lost"} {
		f.interrupt(func(ctx context.Context) error { return err1(c.Labeled(key).Increment(ctx, key, 1)) })
	}
	old := c.ClientID()
	crash(t, c)
	f.setScript(nil)
	f.registry.expire()
	c = f.open(WithJournal(path))
	for range 2 {
		_, err := c.Labeled("ran").Increment(testCtx(t), "ran", 1)
		require.ErrorIs(t, err, ErrClientExpired)
		require.ErrorIs(t, err, ErrAnswerGone)
		require.Equal(t, Applied, OutcomeOf(err))
		r, err := c.Labeled("lost").Increment(testCtx(t), "lost", 1)
		require.NoError(t, err, "it did not run before, so it runs now")
		require.EqualValues(t, 1, r.Value)
	}
	require.Greater(t, c.ClientID(), old)
	require.Equal(t, "1", string(f.registry.view().keys["ran"]))
}

// If the cluster has no record of the client, the outcome stays Unknown permanently, and the
// labeled command never runs again.
func TestG8LabeledWriteOfUnknownClientNeverRunsAgain(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.setScript(writes(always(loseResponse)))
	c := f.open(WithJournal(path))
	f.interrupt(func(ctx context.Context) error { return err1(incr(ctx, c, "a")) })
	crash(t, c)
	f.setScript(nil)
	f.registry.wipe()
	c = f.open(WithJournal(path))
	for range 2 {
		_, err := incr(testCtx(t), c, "a")
		require.ErrorIs(t, err, ErrUnknownClient)
		require.Equal(t, Unknown, OutcomeOf(err))
	}
	_, err := incr(testCtx(t), c, "b")
	require.NoError(t, err)
	require.Equal(t, "2", string(f.registry.view().keys["n"]))
}

// An outdated copy of a journal lacks the client's later requests. The client must not return
// another request's response as its own, and must not run any write. Even a write with a new label
// is rejected, because the missing part of the journal may record that label as completed.
func TestOutdatedJournalRejectsAllWrites(t *testing.T) {
	for name, expire := range map[string]bool{"client registered": false, "client expired": true} {
		t.Run(name, func(t *testing.T) {
			f, path, old := newFakeCluster(t, 1), journalPath(t), journalPath(t)
			c := f.open(WithJournal(path))
			_, err := incr(testCtx(t), c, "a")
			require.NoError(t, err)
			copyFile(t, path, old)
			f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action {
				if r.GetWrite().GetSequence() == 2 {
					return loseResponse // Losing this response keeps the later responses stored in the cluster.
				}
				return serve
			})
			f.interrupt(func(ctx context.Context) error { return err1(incr(ctx, c, "b")) })
			_, err = incr(testCtx(t), c, "c")
			require.NoError(t, err)
			crash(t, c)
			f.setScript(nil)
			if expire {
				f.registry.expire()
			}
			for range 2 {
				c = f.open(WithJournal(old))
				for _, label := range []string{"b", "c", "d"} {
					_, err = incr(testCtx(t), c, label)
					require.ErrorIs(t, err, ErrJournalOutdated)
					require.Equal(t, Unknown, OutcomeOf(err), "the outdated journal cannot tell which labels have run")
					require.Equal(t, NotApplied, OutcomeOf(put(testCtx(t), c, "k")), "it has no label, and was not sent")
				}
				crash(t, c)
			}
			require.Equal(t, "3", string(f.registry.view().keys["n"]))
		})
	}
}

// Labels expire by cluster time, so a jump of the local clock, even by years, does not make a
// labeled command run again.
func TestLabelsExpireByClusterTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEngine(&config{})
		require.NoError(t, e.restore(&journal.State{}))
		j, err := journal.Open(journalPath(t))
		require.NoError(t, err)
		decide := func(label string) {
			c := newCommand(kindWrite, command{Op: "put", Proto: &kvoncev1.Command{}})
			c.label, c.seq, c.identity = label, 1, &identity{}
			e.recorder.sent(c)
			e.recordResponse(c, appliedWithResponse, &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, ClusterTimeMs: 1000})
			e.recorder.resolved(c)
			require.NoError(t, j.Write(e.recorder.take))
		}
		decide("a")
		time.Sleep(10 * 365 * 24 * time.Hour)
		decide("b")
		known, err := j.Find("a")
		require.NoError(t, err)
		require.NotNil(t, known.Answer)
		require.NoError(t, j.Close())
	})
}

// An outdated copy of a journal is detected even if its client has since been closed.
func TestOutdatedJournalIsDetectedAfterClose(t *testing.T) {
	f, path, old := newFakeCluster(t, 1), journalPath(t), journalPath(t)
	c := f.open(WithJournal(path))
	_, err := incr(testCtx(t), c, "a")
	require.NoError(t, err)
	copyFile(t, path, old)
	_, err = incr(testCtx(t), c, "b")
	require.NoError(t, err)
	require.NoError(t, c.Close(testCtx(t)))
	_, err = incr(testCtx(t), f.open(WithJournal(old)), "b")
	require.ErrorIs(t, err, ErrJournalOutdated)
	require.Equal(t, Unknown, OutcomeOf(err))
	require.Equal(t, "2", string(f.registry.view().keys["n"]))
}

// A journal cannot be used with another cluster, and still works with its own cluster afterwards.
func TestJournalIsRejectedByAnotherCluster(t *testing.T) {
	f, other, path := newFakeCluster(t, 1), newFakeCluster(t, 1), journalPath(t)
	other.registry.incarnation = []byte("fedcba9876543210")
	c := f.open(WithJournal(path))
	_, err := incr(testCtx(t), c, "done")
	require.NoError(t, err)
	f.setScript(writes(always(loseResponse)))
	f.interrupt(func(ctx context.Context) error { return err1(incr(ctx, c, "in flight")) })
	crash(t, c)

	c = other.open(WithJournal(path))
	_, err = incr(testCtx(t), c, "done")
	require.ErrorIs(t, err, ErrWrongCluster)
	require.Equal(t, Unknown, OutcomeOf(err))
	_, err = incr(testCtx(t), c, "new")
	require.ErrorIs(t, err, ErrWrongCluster)
	require.Equal(t, NotApplied, OutcomeOf(err))
	requireUnknown(t, func(ctx context.Context) error { return err1(incr(ctx, c, "in flight")) })
	crash(t, c)
	require.Empty(t, other.registry.view().keys)

	f.setScript(nil)
	n, err := incr(testCtx(t), f.open(WithJournal(path)), "in flight")
	require.NoError(t, err)
	require.EqualValues(t, 2, n)
}

// Two clients cannot share a journal. The second Open fails promptly.
func TestJournalIsLocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path := newFakeCluster(t, 1), journalPath(t)
		c := f.open(WithJournal(path))
		began := time.Now()
		_, err := Open(t.Context(), WithJournal(path))
		require.ErrorIs(t, err, ErrJournalLocked)
		require.NotErrorIs(t, err, ErrJournalFailed)
		require.Less(t, time.Since(began), time.Second)
		require.NoError(t, c.Close(testCtx(t)))
		require.NoError(t, f.open(WithJournal(path)).Close(testCtx(t)))
	})
}

// If the journal cannot be opened, the outcome is Unknown, because only the journal records which
// labeled commands have run.
func TestOpenFailsWhenJournalCannotBeOpened(t *testing.T) {
	for name, path := range map[string]string{"path is a directory": t.TempDir(), "missing directory": filepath.Join(t.TempDir(), "none", "journal")} {
		_, err := Open(t.Context(), WithJournal(path))
		require.ErrorIs(t, err, ErrJournalFailed, name)
		require.Equal(t, Unknown, OutcomeOf(err), name)
		require.ErrorContains(t, err, path)
	}
}

func TestInvalidLabelsAreRejected(t *testing.T) {
	f := newFakeCluster(t, 1)
	_, err := incr(testCtx(t), f.open(), "a")
	require.ErrorIs(t, err, ErrInvalid, "there is no journal")
	c := f.open(WithJournal(journalPath(t)))
	for _, label := range []string{"", string(make([]byte, MaxLabelBytes+1))} {
		_, err = incr(testCtx(t), c, label)
		require.ErrorIs(t, err, ErrInvalid)
	}
	_, err = incr(testCtx(t), c, string(make([]byte, MaxLabelBytes)))
	require.NoError(t, err)
}
