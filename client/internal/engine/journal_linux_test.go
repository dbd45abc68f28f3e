package engine_test

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

// fillDisk makes all further writes to the open file at path fail, as on a full disk.
func fillDisk(t *testing.T, path string) {
	t.Helper()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	require.NoError(t, err)
	defer func() { require.NoError(t, full.Close()) }()
	fds, err := os.ReadDir("/proc/self/fd")
	require.NoError(t, err)
	found := 0
	for _, fd := range fds {
		if name, err := os.Readlink(filepath.Join("/proc/self/fd", fd.Name())); err != nil || name != path {
			continue
		}
		n, err := strconv.Atoi(fd.Name())
		require.NoError(t, err)
		require.NoError(t, unix.Dup3(int(full.Fd()), n, unix.O_CLOEXEC))
		found++
	}
	require.Equal(t, 1, found)
}

// A request that cannot be journaled is not sent, and neither is any later one, because the file's
// state after a failed write is unknown. A request that was already in flight still gets its
// response.
func TestClientStopsSendingWhenJournalDiskIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path := newFakeCluster(t, 1), journalPath(t)
		late := make(chan struct{})
		f.SetScript(fake.Writes(fake.Always(fake.Action{Apply: true, Until: late})))
		c := f.open(WithJournal(path))
		earlier := make(chan error, 1)
		go func() { earlier <- put(testCtx(t), c, "earlier") }()
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) == 1 }, testTimeout, time.Millisecond)
		fillDisk(t, path)
		for range 2 {
			err := put(testCtx(t), c, "k")
			require.ErrorIs(t, err, ErrJournalFailed)
			require.Equal(t, NotApplied, OutcomeOf(err))
		}
		_, err := incr(testCtx(t), c, "a")
		require.ErrorIs(t, err, ErrJournalFailed)
		close(late)
		require.NoError(t, <-earlier)
		require.Len(t, f.Requests(fake.IsWrite), 1)
		require.NoError(t, c.Close(testCtx(t)))
		require.Empty(t, f.Registry.View().Closes, "the client must stay registered, as its journal records")

		_, err = incr(testCtx(t), f.open(WithJournal(path)), "a")
		require.NoError(t, err, "the disk has free space again")
		require.Nil(t, f.Registry.View().Keys["k"])
	})
}

// After a journal failure, a request with a lost attempt cannot be retried. Its caller must not
// block forever, and gets outcome Unknown.
func TestJournalFailureFailsUnresolvedWritesAsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path := newFakeCluster(t, 1), journalPath(t)
		f.SetScript(fake.Writes(fake.Always(fake.LoseResponse)))
		c := f.open(WithJournal(path))
		const calls = 3
		ended := make(chan error, calls)
		for i := range calls {
			go func() { ended <- put(context.Background(), c, strconv.Itoa(i)) }()
		}
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) == calls }, testTimeout, time.Millisecond)
		f.Nodes[0].Stop()
		synctest.Wait() // wait until the client has noticed the lost attempts
		fillDisk(t, path)
		later := make(chan error, 1)
		go func() { later <- put(context.Background(), c, "later") }()
		synctest.Wait()
		f.Nodes[0].Start()
		require.Equal(t, NotApplied, OutcomeOf(<-later))
		for range calls {
			select {
			case err := <-ended:
				require.ErrorIs(t, err, ErrJournalFailed)
				require.Equal(t, Unknown, OutcomeOf(err))
			case <-testCtx(t).Done():
				t.Fatal("a caller is blocked forever")
			}
		}
	})
}

// While the journal write stalls, a cancelled write is both in the unsent frame and in the resend
// queue. This test runs in real time, because the sender waits for a mutex.
func TestWriteCancelledDuringAFailingJournalWriteFinishesOnce(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	c := f.open(WithJournal(path))
	require.NoError(t, put(testCtx(t), c, "earlier"))

	stalled, resume := make(chan struct{}), make(chan struct{})
	go testclient.DriverOf(c).WriteJournal(func() []journal.Change {
		close(stalled)
		<-resume
		return nil
	})
	<-stalled

	ctx, giveUp := context.WithCancel(testCtx(t))
	ended := make(chan error, 1)
	go func() { ended <- put(ctx, c, "k") }()
	require.Eventually(t, func() bool {
		state := testclient.DriverOf(c).State()
		return state.Open == 1 && state.Unsent == 0
	}, testTimeout, time.Millisecond, "the sender must have taken the write")
	giveUp()
	var unknown *UnknownError
	require.ErrorAs(t, <-ended, &unknown)
	_, err := unknown.Cancel(within(t, 0))
	require.Equal(t, Unknown, OutcomeOf(err))

	fillDisk(t, path)
	close(resume)
	_, err = unknown.Wait(testCtx(t))
	require.ErrorIs(t, err, ErrJournalFailed)
	require.Equal(t, NotApplied, OutcomeOf(err))
}
