package shipping

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
	"github.com/kvonce/kvonce/internal/backup/replay"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func (r *rig) catalog() *replay.Catalog {
	catalogs, err := replay.NewReader(r.store, nil, io.Discard).Catalogs(r.t.Context(), "")
	require.NoError(r.t, err)
	return catalogs[0]
}

// requireCurrentRestores checks that the backup becomes current, and that a restore then has a new write.
func (r *rig) requireCurrentRestores() {
	r.t.Helper()
	r.awaitState(Current, r.Nodes...)
	r.awaitRestorable(r.write("last"), time.Minute)
	draft := archive.NewDraft("", archive.Options{FS: vfs.NewMem()})
	defer func() { require.NoError(r.t, draft.Close()) }()
	end, err := r.catalog().VerifyPoint(r.t.Context(), replay.Target{}, draft.Start)
	require.NoError(r.t, err)
	require.Equal(r.t, r.Leader().View().Revision(), end.Revision)
}

func TestRestoreAgreesWithTheNodesAboutACopy(t *testing.T) {
	slow.Lengthy(t)
	for name, write := range copies {
		t.Run(name, func(t *testing.T) {
			withBackup(t, func(t *testing.T, r *rig) {
				write(r)
				r.awaitState(Conflict, r.Nodes...)
				r.within(time.Minute, "a restore reports the fork", func() bool { return r.catalog().Fork != nil })
				_, err := r.shippers[r.Leader()].Resume(t.Context())
				require.NoError(t, err)
				r.requireCurrentRestores()
			})
		})
	}
}

func TestWrongRevisionOfADivergedNodeIsNoConflict(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		index := r.write("value")
		r.awaitRestorable(index, time.Minute)
		e, err := r.Leader().Committed(index)
		require.NoError(t, err)
		_, err = r.history().PutSegment(t.Context(), []raft.Log{e}, &history.Checkpoint{Revision: 1 << 60, Digest: 1})
		require.NoError(t, err)
		r.writeFor(40 * time.Second)
		r.SnapshotAll(r.Leader())
		require.Greater(t, firstOnDisk(r.Leader().Replica), index)
		r.reship(r.Nodes...)
		r.requireCurrentRestores()
	})
}

func TestSecondResumeCompletesAnInterruptedOne(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		r.foreignSegment(r.write("value"))
		last := r.foreignSegment(r.write("value"))
		r.ship(r.Nodes...)
		r.awaitState(Conflict, r.Nodes...)
		r.dropLog()
		r.writeFor(time.Second)
		s := r.shippers[r.Leader()]
		r.intercept(func(c storetest.Call) bool { return strings.Contains(c.Name, "/aside/") },
			func(context.Context) error { return errors.New("the store is full") })
		_, err := s.Resume(t.Context())
		require.ErrorContains(t, err, "the store is full")
		r.store.SetHook(nil)
		_, err = s.Resume(t.Context())
		require.NoError(t, err)
		require.NotContains(t, r.names("log/"), last)
		r.requireCurrentRestores()
	})
}

// A node that has just loaded a snapshot dates a base with the highest time of any entry.
func TestBaseDatedByAnEarlierEntryIsNoConflict(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		setClocks := func(ahead time.Duration) {
			for _, m := range r.Nodes {
				m.Ahead.Store(int64(ahead))
			}
		}
		setClocks(time.Minute)
		r.writeFor(15 * time.Second)
		setClocks(0)
		r.writeFor(15 * time.Second)
		r.dropLog()
		r.write("value")
		m := r.Leader()
		view := m.View()
		require.Greater(t, view.Wall(), view.EntryWall())
		base := storedBase{Base: history.Base{Index: view.Index(), Time: time.Now()},
			manifest: history.Manifest{Term: view.Term(), Time: time.UnixMilli(int64(view.Wall()))}}
		time.Sleep(time.Minute)
		r.write("after the clocks have passed that time")
		origin, err := newJudge(m.Replica).originOf(t.Context(), base.object())
		require.NoError(t, err)
		require.NotEqual(t, foreign, origin)
	})
}

func TestCopyPrunesNothingBeforeTheOriginalCanDispute(t *testing.T) {
	slow.Lengthy(t)
	withBackup(t, func(t *testing.T, r *rig) {
		r.writeFor(3 * time.Second)
		_, err := r.shippers[r.Leader()].TakeBase(t.Context())
		require.NoError(t, err)
		time.Sleep(time.Minute)
		before := r.names("base/", "log/")
		r.retention = 5 * time.Second
		r.reship(r.Nodes...)
		time.Sleep(quietDelay) // A copy that only logs ticks ships them this late.
		r.writeFor(surveyInterval + 5*time.Second)
		require.NoError(t, r.history().PutNote(t.Context(), history.Note{Kind: history.Disputed, Object: r.bases()[1].Name}))
		time.Sleep(time.Minute)
		require.Subset(t, r.names("base/", "log/"), before)
	})
}

func TestResumeOfAnIdleClusterLeavesNoHole(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.awaitRestorable(r.write("value"), time.Minute)
		copies["ahead of an idle cluster"](r)
		r.awaitState(Conflict, r.Nodes...)
		require.NoError(t, r.Leader().HandOver(t.Context())) // which logs entries, but no write
		time.Sleep(5 * time.Second)
		_, err := r.shippers[r.Leader()].Resume(t.Context())
		require.NoError(t, err)
		r.within(10*time.Second, "the log reaches the base", func() bool { return len(r.catalog().Ranges) == 1 })
	})
}

func TestBaseThatShrinksIsReplaced(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		require.NoError(t, r.store.Put(t.Context(), r.bases()[0].Name, strings.NewReader("kvonce")))
		time.Sleep(time.Minute)
		r.requireCurrentRestores()
	})
}

func TestRestartReportsNoLagForShippedWrites(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.write("value")
		time.Sleep(2 * time.Minute)
		m := r.Leader()
		r.stops[m]()
		r.intercept(anyCall, func(ctx context.Context) error { sleep(ctx, time.Second); return nil })
		r.ship(m)
		for range 100 {
			time.Sleep(pollInterval)
			require.Less(t, r.shippers[m].Status().Lag, time.Minute)
		}
	})
}
