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

// crash ends the client as kill -9 does: nothing is said to the cluster, and the journal stays as it is.
func (c *Client) crash(t testing.TB) {
	t.Helper()
	c.closing.Store(true)
	c.cancel()
	c.goroutines.Wait()
	require.NoError(t, c.journal.Close())
	close(c.closed)
}

func journalPath(t testing.TB) string { return filepath.Join(t.TempDir(), "journal") }

func copyFile(t testing.TB, from, to string) {
	t.Helper()
	b, err := os.ReadFile(from)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(to, b, 0o600))
}

// interrupt runs a write and ends its context when it has reached a node, which must not answer it.
func (f *fakeCluster) interrupt(write func(context.Context) error) {
	f.t.Helper()
	var u *UnknownError
	require.ErrorAs(f.t, f.interruptAt(isWrite, write), &u)
}

// interruptAt ends the context of a write when one more request that matches has reached a node.
func (f *fakeCluster) interruptAt(match func(*kvoncev1.Request) bool, write func(context.Context) error) error {
	f.t.Helper()
	ctx, cancel := context.WithCancel(f.t.Context())
	defer cancel()
	before := len(f.requests(match))
	ended := make(chan error, 1)
	go func() { ended <- write(ctx) }()
	require.Eventually(f.t, func() bool { return len(f.requests(match)) > before }, patience, time.Millisecond)
	cancel()
	return <-ended
}

// incr runs the labeled increment that most tests are about.
func (c *Client) incr(ctx context.Context, label string) (int64, error) {
	r, err := c.Labeled(label).Increment(ctx, "n", 1)
	return r.Value, err
}

// The answer of a labeled call is the first one, in the same process and in the next, and the command takes effect once.
func TestLabeledCallRunsOnce(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	c := f.open(WithJournal(path))
	for range 2 {
		n, err := c.incr(soon(t), "a")
		require.NoError(t, err)
		require.EqualValues(t, 1, n)
	}
	require.NoError(t, c.Close(soon(t)))
	require.Empty(t, f.registry.view().clients, "a client without unresolved requests is closed")

	c = f.open(WithJournal(path))
	r, err := c.Labeled("a").Increment(soon(t), "n", 1)
	require.NoError(t, err)
	require.EqualValues(t, 1, r.Value)
	require.True(t, r.Replayed)
	_, err = c.Labeled("a").Increment(soon(t), "n", 2)
	require.ErrorIs(t, err, ErrLabelUsed)
	require.Equal(t, NotApplied, OutcomeOf(err))
	require.NoError(t, c.Forget(soon(t), "a"))
	r, err = c.Labeled("a").Increment(soon(t), "n", 2)
	require.NoError(t, err)
	require.EqualValues(t, 3, r.Value)
}

// Who may write and not read gets the first answer as others do.
func TestLabeledCallOfAUserWhoMayNotRead(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.does(func(_ *fakeNode, r *kvoncev1.Request) action {
		if r.GetRead() != nil {
			return refuse(kvoncev1.Code_NOT_ALLOWED)
		}
		return serve
	})
	c := f.open(WithJournal(journalPath(t)))
	for range 2 {
		n, err := c.incr(soon(t), "a")
		require.NoError(t, err)
		require.EqualValues(t, 1, n)
	}
}

// A decided failure is an answer too.
func TestLabeledFailureIsKept(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.registry.set("n", "text")
	for range 2 {
		c := f.open(WithJournal(path))
		_, err := c.incr(soon(t), "a")
		require.ErrorIs(t, err, ErrNotANumber)
		_, err = c.Labeled("b").CompareAndSwap(soon(t), Absent("n"), nil)
		require.ErrorIs(t, err, ErrCompareFailed)
		require.NoError(t, c.Close(soon(t)))
		f.registry.set("n", "1")
	}
}

// Goroutines that ask under one label at the same time get one answer.
func TestLabelIsUsedByOneCallAtATime(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(WithJournal(journalPath(t)))
	var calls sync.WaitGroup
	for range 8 {
		calls.Go(func() {
			if n, err := c.incr(soon(t), "a"); err != nil || n != 1 {
				t.Error(n, err)
			}
		})
	}
	calls.Wait()
}

// A process that was killed goes on as the same client: what was in flight is resolved under its sequence and salt.
func TestJournalAfterKill(t *testing.T) {
	for name, a := range map[string]action{"it ran": swallow, "it didn't run": ignore} {
		t.Run(name, func(t *testing.T) {
			f, path := newFakeCluster(t, 1), journalPath(t)
			f.does(writes(always(a)))
			c := f.open(WithJournal(path))
			f.interrupt(func(ctx context.Context) error { return err1(c.incr(ctx, "a")) })
			id := c.ClientID()
			c.crash(t)

			f.does(nil)
			c = f.open(WithJournal(path))
			require.Equal(t, id, c.ClientID())
			n, err := c.incr(soon(t), "a")
			require.NoError(t, err)
			require.EqualValues(t, 1, n)
			require.Equal(t, id, c.ClientID())
			sent, cancelled := f.requests(isWrite)[0].request.GetWrite(), f.requests(isCancel)[0].request.GetCancel()
			require.Equal(t, sent.GetSequence(), cancelled.GetSequence())
			require.Equal(t, sent.GetSalt(), cancelled.GetSalt())
			_, err = c.incr(soon(t), "b")
			require.NoError(t, err)
			require.Equal(t, "2", string(f.registry.view().keys["n"]))
			require.NoError(t, c.Close(soon(t)))
		})
	}
}

// A registration whose answer was lost with the process is repeated by the next: one client comes of it.
func TestJournaledRegistrationLeaksNoClient(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.does(func(_ *fakeNode, r *kvoncev1.Request) action { return swallow })
	c := f.open(WithJournal(path))
	err := f.interruptAt(isRegister, func(ctx context.Context) error { return err1(c.incr(ctx, "a")) })
	require.Equal(t, NotApplied, OutcomeOf(err))
	require.Eventually(t, func() bool { return len(f.registry.view().clients) == 1 }, patience, time.Millisecond)
	c.crash(t)
	f.does(nil)
	require.NoError(t, err1(f.open(WithJournal(path)).incr(soon(t), "a")))
	require.Len(t, f.registry.view().clients, 1)
}

// A closing client that has something unresolved isn't closed for the cluster: the next process gets the answer.
func TestCloseLeavesUnresolvedToTheNextProcess(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.does(func(_ *fakeNode, r *kvoncev1.Request) action {
		if isWrite(r) {
			return swallow
		}
		return serve
	})
	c := f.open(WithJournal(path))
	f.interrupt(func(ctx context.Context) error { return err1(c.incr(ctx, "a")) })
	var unresolved *UnresolvedError
	require.ErrorAs(t, c.Close(within(t, 50*time.Millisecond)), &unresolved)
	require.Empty(t, f.registry.view().closes)
	f.does(nil)
	c = f.open(WithJournal(path))
	n, err := c.incr(soon(t), "a")
	require.NoError(t, err)
	require.EqualValues(t, 1, n)
	require.NoError(t, c.Close(soon(t)))
	require.Len(t, f.registry.view().closes, 1)
}

// The journal of a client that expired gives the verdicts, and new calls run under a new registration (G10).
func TestG10JournalOfExpiredClient(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.does(func(_ *fakeNode, r *kvoncev1.Request) action {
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
	c.crash(t)
	f.does(nil)
	f.registry.expire()
	c = f.open(WithJournal(path))
	for range 2 {
		_, err := c.Labeled("ran").Increment(soon(t), "ran", 1)
		require.ErrorIs(t, err, ErrClientExpired)
		require.ErrorIs(t, err, ErrAnswerGone)
		require.Equal(t, Applied, OutcomeOf(err))
		r, err := c.Labeled("lost").Increment(soon(t), "lost", 1)
		require.NoError(t, err, "it never ran, so that it runs now")
		require.EqualValues(t, 1, r.Value)
	}
	require.Greater(t, c.ClientID(), old)
	require.Equal(t, "1", string(f.registry.view().keys["ran"]))
}

// A client that the cluster knows nothing of leaves the outcome unknown for good, and the label never runs again.
func TestG8JournalOfUnknownClient(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.does(writes(always(swallow)))
	c := f.open(WithJournal(path))
	f.interrupt(func(ctx context.Context) error { return err1(c.incr(ctx, "a")) })
	c.crash(t)
	f.does(nil)
	f.registry.wipe()
	c = f.open(WithJournal(path))
	for range 2 {
		_, err := c.incr(soon(t), "a")
		require.ErrorIs(t, err, ErrUnknownClient)
		require.Equal(t, Unknown, OutcomeOf(err))
	}
	_, err := c.incr(soon(t), "b")
	require.NoError(t, err)
	require.Equal(t, "2", string(f.registry.view().keys["n"]))
}

// An old copy of a journal knows less than its client has done. It never passes off another's answer as its own, and
// nothing runs under it: not even a label that it doesn't know, because the lost part may say that it is done.
func TestOldJournalIsNoSuccess(t *testing.T) {
	for name, expire := range map[string]bool{"client lives": false, "client expired": true} {
		t.Run(name, func(t *testing.T) {
			f, path, old := newFakeCluster(t, 1), journalPath(t), journalPath(t)
			c := f.open(WithJournal(path))
			_, err := c.incr(soon(t), "a")
			require.NoError(t, err)
			copyFile(t, path, old)
			f.does(func(_ *fakeNode, r *kvoncev1.Request) action {
				if r.GetWrite().GetSequence() == 2 {
					return swallow // so that the answers that follow stay stored
				}
				return serve
			})
			f.interrupt(func(ctx context.Context) error { return err1(c.incr(ctx, "b")) })
			_, err = c.incr(soon(t), "c")
			require.NoError(t, err)
			c.crash(t)
			f.does(nil)
			if expire {
				f.registry.expire()
			}
			for range 2 {
				c = f.open(WithJournal(old))
				for _, label := range []string{"b", "c", "d"} {
					_, err = c.incr(soon(t), label)
					require.ErrorIs(t, err, ErrJournalOutdated)
					require.Equal(t, Unknown, OutcomeOf(err), "b and c have run, for all that the copy knows")
					require.Equal(t, NotApplied, OutcomeOf(c.put(soon(t), "k")), "it has no label, and was not sent")
				}
				c.crash(t)
			}
			require.Equal(t, "3", string(f.registry.view().keys["n"]))
		})
	}
}

// A clock of this machine that was set right, by years perhaps, doesn't make a labeled command run again.
func TestLabelsGoByClusterTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEngine(&config{})
		require.NoError(t, e.restore(&journal.State{}))
		j, err := journal.Open(journalPath(t))
		require.NoError(t, err)
		decide := func(label string) {
			c := newCommand(kindWrite, command{op: "put", pb: &kvoncev1.Command{}})
			c.label, c.seq, c.identity = label, 1, &identity{}
			e.recorder.sent(c)
			e.examine(c, answered, &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, ClusterTimeMs: 1000})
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

// An old copy is found out also when its client has been closed since.
func TestOldJournalOfAClosedClient(t *testing.T) {
	f, path, old := newFakeCluster(t, 1), journalPath(t), journalPath(t)
	c := f.open(WithJournal(path))
	_, err := c.incr(soon(t), "a")
	require.NoError(t, err)
	copyFile(t, path, old)
	_, err = c.incr(soon(t), "b")
	require.NoError(t, err)
	require.NoError(t, c.Close(soon(t)))
	_, err = f.open(WithJournal(old)).incr(soon(t), "b")
	require.ErrorIs(t, err, ErrJournalOutdated)
	require.Equal(t, Unknown, OutcomeOf(err))
	require.Equal(t, "2", string(f.registry.view().keys["n"]))
}

// A journal is refused by another cluster, and is as good as before for its own.
func TestJournalOfAnotherCluster(t *testing.T) {
	f, other, path := newFakeCluster(t, 1), newFakeCluster(t, 1), journalPath(t)
	other.registry.incarnation = []byte("fedcba9876543210")
	c := f.open(WithJournal(path))
	_, err := c.incr(soon(t), "done")
	require.NoError(t, err)
	f.does(writes(always(swallow)))
	f.interrupt(func(ctx context.Context) error { return err1(c.incr(ctx, "in flight")) })
	c.crash(t)

	c = other.open(WithJournal(path))
	_, err = c.incr(soon(t), "done")
	require.ErrorIs(t, err, ErrWrongCluster)
	require.Equal(t, Unknown, OutcomeOf(err))
	_, err = c.incr(soon(t), "new")
	require.ErrorIs(t, err, ErrWrongCluster)
	require.Equal(t, NotApplied, OutcomeOf(err))
	unknown(t, func(ctx context.Context) error { return err1(c.incr(ctx, "in flight")) })
	c.crash(t)
	require.Empty(t, other.registry.view().keys)

	f.does(nil)
	n, err := f.open(WithJournal(path)).incr(soon(t), "in flight")
	require.NoError(t, err)
	require.EqualValues(t, 2, n)
}

// Two clients can't share a journal, and the second learns it soon.
func TestJournalIsLocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path := newFakeCluster(t, 1), journalPath(t)
		c := f.open(WithJournal(path))
		began := time.Now()
		_, err := Open(t.Context(), WithJournal(path))
		require.ErrorIs(t, err, ErrJournalLocked)
		require.NotErrorIs(t, err, ErrJournalFailed)
		require.Less(t, time.Since(began), time.Second)
		require.NoError(t, c.Close(soon(t)))
		require.NoError(t, f.open(WithJournal(path)).Close(soon(t)))
	})
}

// What has run under a label is known by the journal alone.
func TestJournalThatCannotBeOpened(t *testing.T) {
	for name, path := range map[string]string{"a folder": t.TempDir(), "no folder": filepath.Join(t.TempDir(), "none", "journal")} {
		_, err := Open(t.Context(), WithJournal(path))
		require.ErrorIs(t, err, ErrJournalFailed, name)
		require.Equal(t, Unknown, OutcomeOf(err), name)
		require.ErrorContains(t, err, path)
	}
}

func TestLabelsThatCannotBe(t *testing.T) {
	f := newFakeCluster(t, 1)
	_, err := f.open().incr(soon(t), "a")
	require.ErrorIs(t, err, ErrInvalid, "there is no journal")
	c := f.open(WithJournal(journalPath(t)))
	for _, label := range []string{"", string(make([]byte, MaxLabelBytes+1))} {
		_, err = c.incr(soon(t), label)
		require.ErrorIs(t, err, ErrInvalid)
	}
	_, err = c.incr(soon(t), string(make([]byte, MaxLabelBytes)))
	require.NoError(t, err)
}
