package engine_test

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func copyFile(t testing.TB, from, to string) {
	t.Helper()
	b, err := os.ReadFile(from)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(to, b, 0o600))
}

// interrupt runs a write and cancels its context once the write has reached a node. The node must
// not respond to the write.
func (f *fakeCluster) interrupt(write func(context.Context) error) {
	f.T.Helper()
	var u *UnknownError
	require.ErrorAs(f.T, f.interruptAt(fake.IsWrite, write), &u)
}

// interruptAt runs a write and cancels its context once a new matching request has reached a node.
func (f *fakeCluster) interruptAt(match func(*kvoncev1.Request) bool, write func(context.Context) error) error {
	f.T.Helper()
	ctx, cancel := context.WithCancel(f.T.Context())
	defer cancel()
	before := len(f.Requests(match))
	ended := make(chan error, 1)
	go func() { ended <- write(ctx) }()
	require.Eventually(f.T, func() bool { return len(f.Requests(match)) > before }, testTimeout, time.Millisecond)
	cancel()
	return <-ended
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
	require.Empty(t, f.Registry.View().Clients, "a client without unresolved requests is closed")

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
	f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
		if r.GetRead() != nil {
			return fake.Reject(kvoncev1.Code_NOT_ALLOWED)
		}
		return fake.Serve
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
	f.Registry.Set("n", "text")
	for range 2 {
		c := f.open(WithJournal(path))
		_, err := incr(testCtx(t), c, "a")
		require.ErrorIs(t, err, ErrNotANumber)
		_, err = c.Labeled("b").CompareAndSwap(testCtx(t), Absent("n"), nil)
		require.ErrorIs(t, err, ErrCompareFailed)
		require.NoError(t, c.Close(testCtx(t)))
		f.Registry.Set("n", "1")
	}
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
	for name, a := range map[string]fake.Action{"it ran": fake.LoseResponse, "it didn't run": fake.Ignore} {
		t.Run(name, func(t *testing.T) {
			f, path := newFakeCluster(t, 1), journalPath(t)
			f.SetScript(fake.Writes(fake.Always(a)))
			c := f.open(WithJournal(path))
			f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) })
			id := c.ClientID()
			crash(t, c)

			f.SetScript(nil)
			c = f.open(WithJournal(path))
			require.Equal(t, id, c.ClientID())
			n, err := incr(testCtx(t), c, "a")
			require.NoError(t, err)
			require.EqualValues(t, 1, n)
			require.Equal(t, id, c.ClientID())
			sent, cancelled := f.Requests(fake.IsWrite)[0].Request.GetWrite(), f.Requests(fake.IsCancel)[0].Request.GetCancel()
			require.Equal(t, sent.GetSequence(), cancelled.GetSequence())
			require.Equal(t, sent.GetSalt(), cancelled.GetSalt())
			_, err = incr(testCtx(t), c, "b")
			require.NoError(t, err)
			require.Equal(t, "2", string(f.Registry.View().Keys["n"]))
			require.NoError(t, c.Close(testCtx(t)))
		})
	}
}

// If a process crashes before its registration response arrives, the next process repeats the
// registration, and only one client is created.
func TestCrashDuringRegistrationDoesNotLeakAClient(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action { return fake.LoseResponse })
	c := f.open(WithJournal(path))
	err := f.interruptAt(isRegister, func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) })
	require.Equal(t, NotApplied, OutcomeOf(err))
	require.Eventually(t, func() bool { return len(f.Registry.View().Clients) == 1 }, testTimeout, time.Millisecond)
	crash(t, c)
	f.SetScript(nil)
	require.NoError(t, errOf(incr(testCtx(t), f.open(WithJournal(path)), "a")))
	require.Len(t, f.Registry.View().Clients, 1)
}

// A client with a journal and unresolved writes stays registered after Close, so the next process
// gets the responses.
func TestCloseLeavesUnresolvedWritesToTheNextProcess(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
		if fake.IsWrite(r) {
			return fake.LoseResponse
		}
		return fake.Serve
	})
	c := f.open(WithJournal(path))
	f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) })
	var unresolved *UnresolvedError
	require.ErrorAs(t, c.Close(within(t, 50*time.Millisecond)), &unresolved)
	require.Empty(t, f.Registry.View().Closes)
	f.SetScript(nil)
	c = f.open(WithJournal(path))
	n, err := incr(testCtx(t), c, "a")
	require.NoError(t, err)
	require.EqualValues(t, 1, n)
	require.NoError(t, c.Close(testCtx(t)))
	require.Len(t, f.Registry.View().Closes, 1)
}

// A process that resumes an expired client learns the outcomes of the journaled writes. New calls
// run under a new registration (G10).
func TestG10JournalResolvesWritesOfExpiredClient(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
		if fake.IsWrite(r) {
			return fake.Action{Apply: string(r.GetWrite().GetCommand().GetIncrement().GetKey()) == "ran", Mute: true}
		}
		return fake.Serve
	})
	c := f.open(WithJournal(path))
	for _, key := range []string{"ran", "lost"} {
		f.interrupt(func(ctx context.Context) error { return errOf(c.Labeled(key).Increment(ctx, key, 1)) })
	}
	old := c.ClientID()
	crash(t, c)
	f.SetScript(nil)
	f.Registry.Expire()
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
	require.Equal(t, "1", string(f.Registry.View().Keys["ran"]))
}

// If the cluster has no record of the client, the outcome stays Unknown permanently, and the
// labeled command never runs again.
func TestG8LabeledWriteOfUnknownClientNeverRunsAgain(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.SetScript(fake.Writes(fake.Always(fake.LoseResponse)))
	c := f.open(WithJournal(path))
	f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) })
	crash(t, c)
	f.SetScript(nil)
	f.Registry.Wipe()
	c = f.open(WithJournal(path))
	for range 2 {
		_, err := incr(testCtx(t), c, "a")
		require.ErrorIs(t, err, ErrUnknownClient)
		require.Equal(t, Unknown, OutcomeOf(err))
	}
	_, err := incr(testCtx(t), c, "b")
	require.NoError(t, err)
	require.Equal(t, "2", string(f.Registry.View().Keys["n"]))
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
			f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
				if r.GetWrite().GetSequence() == 2 {
					return fake.LoseResponse // Losing this response keeps the later responses stored in the cluster.
				}
				return fake.Serve
			})
			f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "b")) })
			_, err = incr(testCtx(t), c, "c")
			require.NoError(t, err)
			crash(t, c)
			f.SetScript(nil)
			if expire {
				f.Registry.Expire()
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
			require.Equal(t, "3", string(f.Registry.View().Keys["n"]))
		})
	}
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
	require.Equal(t, "2", string(f.Registry.View().Keys["n"]))
}

// A journal cannot be used with another cluster, and still works with its own cluster afterwards.
func TestJournalIsRejectedByAnotherCluster(t *testing.T) {
	f, other, path := newFakeCluster(t, 1), newFakeCluster(t, 1), journalPath(t)
	other.Registry.ClusterID = []byte("fedcba9876543210")
	c := f.open(WithJournal(path))
	_, err := incr(testCtx(t), c, "done")
	require.NoError(t, err)
	f.SetScript(fake.Writes(fake.Always(fake.LoseResponse)))
	f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "in flight")) })
	crash(t, c)

	c = other.open(WithJournal(path))
	_, err = incr(testCtx(t), c, "done")
	require.ErrorIs(t, err, ErrWrongCluster)
	require.Equal(t, Unknown, OutcomeOf(err))
	_, err = incr(testCtx(t), c, "new")
	require.ErrorIs(t, err, ErrWrongCluster)
	require.Equal(t, NotApplied, OutcomeOf(err))
	requireUnknown(t, func(ctx context.Context) error { return errOf(incr(ctx, c, "in flight")) })
	crash(t, c)
	require.Empty(t, other.Registry.View().Keys)

	f.SetScript(nil)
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
