package engine_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Closing a client with no unresolved writes leaves no registration and no tombstone in the
// cluster.
func TestCloseDeregistersWithoutATombstone(t *testing.T) {
	f := newFakeCluster(t, 3)
	c := f.open()
	require.NoError(t, put(testCtx(t), c, "k"))
	require.NoError(t, c.Close(testCtx(t)))
	require.Len(t, f.Registry.View().Closes, 1)
	require.EqualValues(t, 2, f.Registry.View().Closes[0].GetFirstOutstanding())
	require.False(t, f.Registry.View().Closes[0].GetUnresolved())
	require.Empty(t, f.Registry.View().Clients)
	require.Empty(t, f.Registry.View().Tombstones)
	require.NoError(t, c.Close(testCtx(t)), "a second Close returns the same result")

	for name, do := range everyCall(c) {
		err := do(testCtx(t))
		require.ErrorIs(t, err, ErrClosed, name)
		require.Equal(t, NotApplied, OutcomeOf(err), name)
	}
	require.ErrorIs(t, errOf(c.Unregistered().Put(testCtx(t), "k", nil)), ErrClosed)
	require.ErrorIs(t, errOf(c.Settings(testCtx(t))), ErrClosed)
	require.ErrorIs(t, errOf(c.Status(testCtx(t), f.Nodes[0].Addr)), ErrClosed)
}

// A client that never wrote has no registration, so Close needs no connection.
func TestCloseOfUnusedClientNeedsNoConnection(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.Nodes[0].Stop()
	require.NoError(t, f.open().Close(testCtx(t)))
}

// A close request whose response was lost is retried. An UNKNOWN_CLIENT response to the retry means
// that the close succeeded.
func TestCloseIsRetriedAfterLostResponse(t *testing.T) {
	f := newFakeCluster(t, 1)
	isClose := func(r *kvoncev1.Request) bool { return r.GetClose() != nil }
	f.SetScript(fake.Once(isClose, fake.Always(fake.ApplyAndDisconnect)))
	c := f.open()
	require.NoError(t, put(testCtx(t), c, "k"))
	require.NoError(t, c.Close(testCtx(t)))
	require.Len(t, f.Requests(isClose), 2)
}

// Close waits for writes whose callers have stopped waiting.
func TestCloseWaitsForAbandonedWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		release := make(chan struct{})
		f.SetScript(fake.Writes(fake.Always(fake.Action{Apply: true, Until: release})))
		c := f.open()
		u := requireUnknown(t, putting(c, "k"))
		closed := make(chan error, 1)
		go func() { closed <- c.Close(testCtx(t)) }()
		require.Eventually(t, func() bool { return testclient.DriverOf(c).State().Closing }, testTimeout, time.Millisecond)
		close(release)
		require.NoError(t, <-closed)
		require.False(t, f.Registry.View().Closes[0].GetUnresolved())
		_, err := u.Wait(testCtx(t))
		require.NoError(t, err, "the response is still available after Close")
	})
}

// If Close times out, it reports the unresolved writes to the caller and to the cluster, which
// keeps their outcomes in a tombstone. Any calls that are still blocked then return.
func TestCloseReportsUnresolvedWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(fake.Writes(fake.Always(fake.Ignore)))
		c := f.open()
		u := requireUnknown(t, putting(c, "given up"))
		waiting := make(chan error, 1)
		go func() { waiting <- put(testCtx(t), c, "waiting") }()
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) == 2 }, testTimeout, time.Millisecond)
		id := c.ClientID()

		err := c.Close(within(t, 200*time.Millisecond))
		var unresolved *UnresolvedError
		require.ErrorAs(t, err, &unresolved)
		require.Equal(t, UnresolvedError{ClientID: id, Unknown: 2, Told: true}, *unresolved)
		require.True(t, f.Registry.View().Closes[0].GetUnresolved())
		require.EqualValues(t, 1, f.Registry.View().Closes[0].GetFirstOutstanding())
		require.Contains(t, f.Registry.View().Tombstones, id)
		for _, err := range []error{<-waiting, errOf(u.Wait(testCtx(t))), errOf(u.Cancel(testCtx(t)))} {
			require.ErrorIs(t, err, ErrClosed)
			require.Equal(t, Unknown, OutcomeOf(err))
		}
	})
}

// Close never hangs, even if the cluster is down or unresponsive, or if Close is called twice
// concurrently.
func TestCloseNeverHangs(t *testing.T) {
	for name, injectFault := range map[string]func(*fakeCluster){
		"the cluster is down": func(f *fakeCluster) { f.Nodes[0].Stop() },
		"the cluster is unresponsive": func(f *fakeCluster) {
			f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Ignore })
		},
		"everything is refused": func(f *fakeCluster) {
			f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return rejectFor(time.Minute) })
		},
		"handshakes hang": func(f *fakeCluster) { f.Nodes[0].Silent = true; f.Restart() },
		"streams keep breaking": func(f *fakeCluster) {
			f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Disconnect })
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, 1)
				c := f.open()
				require.NoError(t, put(testCtx(t), c, "k"))
				injectFault(f)
				waiting := make(chan error, 1)
				go func() { waiting <- put(testCtx(t), c, "k") }()
				require.Eventually(t, func() bool { return testclient.DriverOf(c).State().Open == 1 }, testTimeout, time.Millisecond)
				began := time.Now()
				again := make(chan error, 1)
				go func() { again <- c.Close(within(t, 50*time.Millisecond)) }()
				require.Error(t, c.Close(within(t, 100*time.Millisecond)))
				require.Error(t, <-again)
				require.Less(t, time.Since(began), 2*time.Second)
				require.ErrorIs(t, <-waiting, ErrClosed)
			})
		})
	}
}

// A write that was refused and is waiting for a retry fails with outcome NotApplied when the client
// closes.
func TestCloseFailsRefusedWritesAsNotApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(fake.Writes(func() fake.Action { return rejectFor(time.Minute) }))
		c := f.open()
		waiting := make(chan error, 1)
		go func() { waiting <- put(context.WithoutCancel(t.Context()), c, "k") }()
		require.Eventually(t, func() bool { return testclient.DriverOf(c).State().Resends == 1 }, testTimeout, time.Millisecond)
		require.NoError(t, c.Close(within(t, 100*time.Millisecond)))
		err := <-waiting
		require.ErrorIs(t, err, ErrClosed)
		require.Equal(t, NotApplied, OutcomeOf(err))
	})
}

func TestOpenRejectsInvalidOptions(t *testing.T) {
	for name, o := range map[string]Option{
		"no endpoints":       WithEndpoints(),
		"empty endpoints":    WithEndpoints("", " , "),
		"the HTTP port":      WithEndpoints("a:1", "http://127.0.0.1:4301/"),
		"a pinned HTTP port": WithPinnedEndpoints("http://127.0.0.1:4301/"),
		"a long name":        WithName(string(make([]byte, engine.MaxNameBytes+1))),
		"invalid UTF-8":      WithName("\xff"),
		"a negative ttl":     WithTTL(-1),
		"a tiny ttl":         WithTTL(time.Microsecond),
		"a negative bound":   WithMaxUnresolved(-1),
	} {
		_, err := Open(t.Context(), o)
		require.Error(t, err, name)
	}
}

// If an expired client is closed before all outcomes are known, its journal keeps the unresolved
// writes for the next process. A labeled command that has already run does not run again (G10).
func TestG10CloseOfAnExpiredClientKeepsItsJournal(t *testing.T) {
	f, path := newFakeCluster(t, 1), journalPath(t)
	f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
		if r.GetWrite().GetSequence() == 1 {
			return fake.LoseResponse
		}
		return fake.Serve
	})
	c := f.open(WithJournal(path))
	f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) })
	id := c.ClientID()
	f.Registry.Expire()
	go func() { _ = put(testCtx(t), c, "k") }() // This write makes the client notice that it has expired.
	require.Eventually(t, func() bool { return testclient.DriverOf(c).State().Ended }, testTimeout, time.Millisecond)
	var unresolved *UnresolvedError
	require.ErrorAs(t, c.Close(within(t, 50*time.Millisecond)), &unresolved)
	require.Equal(t, id, unresolved.ClientID)

	f.SetScript(nil)
	_, err := incr(testCtx(t), f.open(WithJournal(path)), "a")
	require.ErrorIs(t, err, ErrAnswerGone)
	require.Equal(t, "1", string(f.Registry.View().Keys["n"]))
}
