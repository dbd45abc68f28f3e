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

const successor = "fedcba9876543210"

// A write that was in flight during a restore gets its response if the new cluster has that
// response, and has outcome Unknown otherwise. Later writes, and writes that are known not to have
// run, go to the new cluster. Nothing runs twice (G1, G10).
func TestG1ClientFollowsARestoredCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		f.Nodes[1].Wrong = true // this endpoint belongs to an unrelated cluster
		c := f.open()
		require.NoError(t, put(testCtx(t), c, "before"))
		errs := map[string]chan error{}
		for key, behavior := range map[string]fake.Action{"ran": fake.LoseResponse, "lost": fake.Ignore, "refused": fake.Reject(kvoncev1.Code_NOT_READY)} {
			f.SetScript(fake.Writes(fake.Always(behavior)))
			errs[key] = make(chan error, 1)
			go func() { errs[key] <- put(testCtx(t), c, key) }()
			synctest.Wait()
		}
		f.Registry.RestoreAs(successor)
		f.SetScript(nil)
		f.Restart()
		require.NoError(t, <-errs["ran"])
		require.NoError(t, <-errs["refused"])
		err := <-errs["lost"]
		require.ErrorIs(t, err, ErrWrongCluster)
		require.Equal(t, Unknown, OutcomeOf(err))
		require.NoError(t, put(testCtx(t), c, "after"))
		require.EqualValues(t, 2, c.ClientID())
		keys := f.Registry.View().Keys
		require.Len(t, keys, 4)
		require.Nil(t, keys["lost"])
		for command, n := range f.Registry.View().Effects {
			require.Equal(t, 1, n, command)
		}
	})
}

// A client that only reads or only makes administrative queries also switches to a restored
// cluster.
func TestReadOnlyClientFollowsARestoredCluster(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open()
	_, err := c.Get(testCtx(t), "k")
	require.ErrorIs(t, err, ErrNotFound)
	f.Registry.RestoreAs(successor)
	f.Restart()
	_, err = testclient.DriverOf(c).FindLeader(testCtx(t))
	require.NoError(t, err)
	_, err = c.Get(testCtx(t), "k")
	require.ErrorIs(t, err, ErrNotFound)
}

// A journal stays usable when its client switches to a restored cluster, in the same process or a
// later one. A journaled response is not replayed if the write's effect was lost in the restore.
func TestG10JournalFollowsARestoredCluster(t *testing.T) {
	t.Parallel()
	f, path := newFakeCluster(t, 1), journalPath(t)
	c := f.open(WithJournal(path))
	n, err := incr(testCtx(t), c, "kept")
	require.NoError(t, err)
	require.EqualValues(t, 1, n)
	f.SetScript(fake.Writes(fake.Always(fake.LoseResponse)))
	f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "ran")) })
	f.SetScript(fake.Writes(fake.Always(fake.Ignore)))
	f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "in flight")) })
	crash(t, c)
	f.SetScript(nil)
	f.Registry.RestoreAs(successor)

	for range 2 {
		c = f.open(WithJournal(path))
		for label, want := range map[string]int64{"kept": 1, "ran": 2} {
			n, err := incr(testCtx(t), c, label)
			require.NoError(t, err, label)
			require.Equal(t, want, n, label)
		}
		_, err = incr(testCtx(t), c, "in flight")
		require.ErrorIs(t, err, ErrWrongCluster)
		require.Equal(t, Unknown, OutcomeOf(err), "the write must not be resent automatically")
		crash(t, c)
	}

	c = f.open(WithJournal(path))
	n, err = incr(testCtx(t), c, "late")
	require.NoError(t, err)
	require.EqualValues(t, 3, n)
	f.Registry.RestoreAs("the third cluster")
	f.Registry.Last.LastIndex = 1 // restored from an old backup
	f.Restart()
	_, err = incr(testCtx(t), c, "late")
	require.ErrorIs(t, err, ErrWrongCluster)
	require.Equal(t, Unknown, OutcomeOf(err))
	require.NoError(t, c.Forget(testCtx(t), "late"))
	_, err = incr(testCtx(t), c, "late")
	require.NoError(t, err, "the label can be reused after Forget")
}

// If a write never ran and its caller has stopped waiting, the client does not resend it to a
// restored cluster. Resending it would duplicate the caller's own retry (G10).
func TestG10AbandonedWritesAreNotResentToARestoredCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.open(WithJournal(journalPath(t)), WithMaxUnresolved(1))
		late := make(chan struct{})
		f.SetScript(fake.Writes(func() fake.Action {
			a := fake.Reject(kvoncev1.Code_NOT_READY)
			a.Until = late
			return a
		}))
		f.interrupt(func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) })
		close(late)
		synctest.Wait()
		f.Registry.RestoreAs(successor)
		f.SetScript(nil)
		f.Restart()
		n, err := incr(testCtx(t), c, "a")
		require.NoError(t, err)
		require.EqualValues(t, 1, n)
		require.NoError(t, c.Close(testCtx(t)))
		require.Equal(t, "1", string(f.Registry.View().Keys["n"]))
	})
}

// The same holds for a shared batch that only some of its callers have left.
func TestPartlyAbandonedWritesAreNotResentToARestoredCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.open()
		late := make(chan struct{})
		f.SetScript(fake.Writes(func() fake.Action {
			a := fake.Reject(kvoncev1.Code_NOT_READY)
			a.Until = late
			return a
		}))
		batch := &kvoncev1.ProcessBatch{Messages: []*kvoncev1.BatchMessage{{}, {}}}
		cmd := engine.Command{Op: "batch", Proto: &kvoncev1.Command{Kind: &kvoncev1.Command_ProcessBatch{ProcessBatch: batch}}}
		shared := testclient.DriverOf(c).StartBatch(t.Context(), cmd, time.Time{})
		synctest.Wait()
		require.Equal(t, Unknown, shared.Leave(0).Outcome)

		close(late)
		synctest.Wait()
		f.Registry.RestoreAs(successor)
		f.SetScript(nil)
		f.Restart()
		_, _, err := shared.Wait()
		require.NotNil(t, err)
		require.Equal(t, NotApplied, err.Outcome)
		require.Empty(t, f.Registry.View().Effects)
	})
}
