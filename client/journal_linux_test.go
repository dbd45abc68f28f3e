package client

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
)

// fillDisk makes every write to a file that this process has open fail, as on a full disk.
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

// A request that the journal can't take is not sent, and after that nothing is: what a disk has after a failed write,
// nobody knows. What was in flight before still gets its answer.
func TestJournalOnFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path := newFakeCluster(t, 1), journalPath(t)
		late := make(chan struct{})
		f.does(writes(always(action{apply: true, until: late})))
		c := f.open(WithJournal(path))
		earlier := make(chan error, 1)
		go func() { earlier <- c.put(soon(t), "earlier") }()
		require.Eventually(t, func() bool { return len(f.requests(isWrite)) == 1 }, patience, time.Millisecond)
		fillDisk(t, path)
		for range 2 {
			err := c.put(soon(t), "k")
			require.ErrorIs(t, err, ErrJournalFailed)
			require.Equal(t, NotApplied, OutcomeOf(err))
		}
		_, err := c.incr(soon(t), "a")
		require.ErrorIs(t, err, ErrJournalFailed)
		close(late)
		require.NoError(t, <-earlier)
		require.Len(t, f.requests(isWrite), 1)
		require.NoError(t, c.Close(soon(t)))
		require.Empty(t, f.registry.view().closes, "the journal still says that the client lives")

		_, err = f.open(WithJournal(path)).incr(soon(t), "a")
		require.NoError(t, err, "there is room again")
		require.Nil(t, f.registry.view().keys["k"])
	})
}

// A request of which a copy was lost can't be sent again when the journal fails. Its caller doesn't wait for ever, and isn't told more than is
// known.
func TestJournalFailureEndsWhatCannotBeResolved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path := newFakeCluster(t, 1), journalPath(t)
		f.does(writes(always(swallow)))
		c := f.open(WithJournal(path))
		const calls = 3
		ended := make(chan error, calls)
		for i := range calls {
			go func() { ended <- c.put(context.Background(), strconv.Itoa(i)) }()
		}
		require.Eventually(t, func() bool { return len(f.requests(isWrite)) == calls }, patience, time.Millisecond)
		f.nodes[0].stop()
		synctest.Wait() // until the client knows that the copies are lost
		fillDisk(t, path)
		later := make(chan error, 1)
		go func() { later <- c.put(context.Background(), "later") }()
		synctest.Wait()
		f.nodes[0].start()
		require.Equal(t, NotApplied, OutcomeOf(<-later))
		for range calls {
			select {
			case err := <-ended:
				require.ErrorIs(t, err, ErrJournalFailed)
				require.Equal(t, Unknown, OutcomeOf(err))
			case <-soon(t).Done():
				t.Fatal("a caller waits for ever")
			}
		}
	})
}
