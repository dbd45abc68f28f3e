package shipping

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

// baseWriter waits until a node is writing a base, and returns it.
func (r *rig) baseWriter() *memcluster.Node {
	writing := func(m *memcluster.Node) bool { return r.shippers[m].Status().WritingBase }
	r.within(time.Minute, "a base begins", func() bool { return slices.ContainsFunc(r.Nodes, writing) })
	return r.Nodes[slices.IndexFunc(r.Nodes, writing)]
}

func TestOneFollowerFinishesALongBaseAcrossLeaderChanges(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		var attempts counter
		r.intercept(baseUpload, func(ctx context.Context) error {
			sleep(ctx, 2*markerExpiry)
			return attempts.count(ctx)
		})
		r.ship(r.Nodes...)
		writer := r.baseWriter()
		require.NotEqual(t, r.Leader(), writer)
		for range 4 {
			require.Equal(t, Starting, r.shippers[writer].Status().State)
			require.NoError(t, r.Leader().HandOver(t.Context()))
			r.writeFor(5 * time.Second)
		}
		r.awaitState(Current, r.Nodes...)
		require.Len(t, r.bases(), 1)
		require.Equal(t, attempts.of(writer), attempts.of(r.Nodes...))
		r.awaitRestorable(r.write("value"), 2*time.Second)
	})
}

func TestAnotherNodeTakesOverFromOneThatLostTheStore(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		r.intercept(baseUpload, hang)
		r.ship(r.Nodes...)
		writer := r.baseWriter()
		time.Sleep(time.Second)
		r.intercept(anyCall, func(ctx context.Context) error {
			if caller(ctx) == writer.ID {
				return hang(ctx)
			}
			return nil
		})
		r.within(2*markerExpiry, "another node stores a base", func() bool { return len(r.bases()) == 1 })
		require.True(t, r.shippers[writer].Status().WritingBase)
		r.within(baseStallTimeout, "the stalled base is aborted", func() bool { return !r.shippers[writer].Status().WritingBase })
		r.store.SetHook(nil)
		r.awaitState(Current, r.Nodes...)
		r.within(time.Minute, "the error clears", func() bool { return r.shippers[writer].Status().Err == nil })
	})
}

func TestDigestAlarmPreventsABase(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		time.Sleep(10 * time.Second) // After the last comparison, nothing resets the alarm.
		follower := r.Others(r.Leader())[0]
		follower.Digest(0, true)
		r.ship(follower)
		r.within(10*time.Second, "the node reports the alarm", func() bool {
			return errors.Is(r.shippers[follower].Status().Err, errDigestAlarm)
		})
		require.Empty(t, r.bases())
		require.True(t, follower.ClearAlarm())
		r.awaitState(Current, follower)
	})
}

func TestEmptiedStoreIsRefilled(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.writeFor(2 * time.Second)
		r.SnapshotAll(r.Leader())
		for _, o := range r.store.Objects() {
			require.NoError(t, r.store.Delete(t.Context(), o.Name))
		}
		r.within(surveyInterval+10*time.Second, "a new base", func() bool { return len(r.bases()) > 0 })
		r.awaitRestorable(r.write("value"), 2*time.Second)
	})
}

func TestBasesAreReplacedAndPrunedDespiteOneWrongClock(t *testing.T) {
	for name, ahead := range map[string]time.Duration{"right": 0, "ahead": 1000 * time.Hour, "behind": -1000 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, r *rig) {
				r.retention = 10 * time.Second
				r.Others(r.Leader())[0].Ahead.Store(int64(ahead))
				var markers counter
				r.intercept(func(c storetest.Call) bool {
					return c.Op == storetest.Delete && c.After && strings.Contains(c.Name, "/running/")
				}, markers.count)
				r.ship(r.Nodes...)
				r.awaitState(Current, r.Nodes...)
				first := r.bases()[0]
				r.awaitRestorable(r.writeFor(45*time.Second), 2*time.Second)
				require.InDelta(t, 4, markers.of(r.Nodes...), 1, "the number of bases")
				kept := slices.ContainsFunc(r.bases(), func(b history.Base) bool { return b.Name == first.Name })
				require.False(t, ahead == 0 && kept, "the first base is pruned")
			})
		})
	}
}

func TestNodeWhoseClockIsAheadKeepsAnotherNodesNewBase(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		r.retention = 30 * time.Second
		second := r.Others(r.Leader())[1]
		second.Ahead.Store(int64(1000 * time.Hour))
		r.ship(r.Nodes...)
		r.awaitState(Current, r.Nodes...)
		time.Sleep(r.retention / 2)
		require.Len(t, r.bases(), 1)
	})
}

func TestSpanIsBridgedByALaterSegment(t *testing.T) {
	c := chain{log: span{reach: 29}}
	c.log.add(history.Segment{First: 50, Last: 60})
	require.True(t, c.broken())
	c.log.add(history.Segment{First: 31, Last: 65})
	require.True(t, c.broken())
	c.log.add(history.Segment{First: 30, Last: 70})
	require.False(t, c.broken())
	require.EqualValues(t, 70, c.log.reach)
}

// Otherwise one failed request would be reported until the next base, a day later.
func TestFailedPruningIsRetried(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		var failed atomic.Bool
		r.intercept(func(c storetest.Call) bool { return c.Op == storetest.RemoveIncomplete && !failed.Swap(true) },
			func(context.Context) error { return errors.New("slow down") })
		m := r.Leader()
		r.ship(m)
		r.within(time.Minute, "pruning fails", func() bool { return r.shippers[m].Status().Err != nil })
		r.within(10*time.Second, "the error clears", func() bool { return r.shippers[m].Status().Err == nil })
	})
}

// A directory's timestamps may come from the node's own clock, so they agree with a wrong one.
func TestWrongClockThatTheStoreSharesPrunesNothing(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		r.retention = 30 * time.Second
		m := r.Others(r.Leader())[0]
		r.ship(m)
		r.within(time.Minute, "two bases", func() bool { return len(r.bases()) == 2 })
		needed := r.bases()
		m.Ahead.Store(int64(1000 * time.Hour))
		r.store.SetClockOffset(1000 * time.Hour)
		time.Sleep(15 * time.Second)
		require.Subset(t, r.bases(), needed)
		require.Greater(t, len(r.bases()), 2)
		require.ErrorContains(t, r.shippers[m].Status().Err, "clock")
	})
}

func TestRestartWithAShorterRetentionFreesAFullStore(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		for range 3 {
			r.write("value")
			view, err := r.Leader().Newest(t.Context())
			require.NoError(t, err)
			_, err = r.history().PutBase(t.Context(), view, time.Now(), strings.NewReader("content"))
			require.NoError(t, err)
			time.Sleep(6 * time.Second)
		}
		r.intercept(func(c storetest.Call) bool { return c.Op == storetest.Put },
			func(context.Context) error { return errors.New("no space left on device") })
		r.retention = 5 * time.Second
		r.ship(r.Nodes...)
		r.within(2*time.Minute, "the oldest base is deleted", func() bool { return len(r.bases()) == 2 })
	})
}
