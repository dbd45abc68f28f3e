package shipping

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func TestOnlyTheLeaderUploadsAndAtMostOncePerSecond(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		var uploads counter
		r.intercept(segmentUpload, uploads.count)
		r.awaitRestorable(r.writeFor(25*time.Second), 1500*time.Millisecond)
		leader := r.Leader()
		require.InDelta(t, 25, uploads.of(leader), 3)
		require.Zero(t, uploads.of(r.Others(leader)...))
		for _, m := range r.Nodes {
			status := r.shippers[m].Status()
			require.NoError(t, status.Err)
			require.Less(t, status.Lag, 1500*time.Millisecond)
		}
	})
}

func TestNewLeaderContinuesTheChain(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.writeFor(3 * time.Second)
		old := r.Leader()
		r.intercept(anyCall, func(ctx context.Context) error {
			if caller(ctx) == old.ID {
				return errors.New("no route to host")
			}
			return nil
		})
		index := r.write("the last write of the old leader")
		r.SnapshotAll(old)
		r.Isolate(old)
		r.awaitRestorable(index, 3*time.Second)
		require.Len(t, r.bases(), 1)
	})
}

func TestUncommittedEntryIsNotShipped(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		old := r.Leader()
		committed := r.write("committed")
		r.Isolate(old)
		propose(old)
		time.Sleep(50 * time.Millisecond)
		require.Greater(t, old.Stats().LastLogIndex, committed)
		r.stops[old]() // which ships all that it may
		require.Equal(t, committed, r.stored().log.last.Last)
	})
}

func TestIdleClusterHasNoLagAndRarelyUploads(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		leader := r.Leader()
		memcluster.Register(t, leader, "causes ticks", 600_000)
		r.awaitRestorable(leader.View().Index(), 2*time.Second)
		var uploads counter
		r.intercept(segmentUpload, uploads.count)
		time.Sleep(quietDelay - 5*time.Second)
		ticks := leader.View().Index()
		require.Greater(t, ticks, r.stored().log.reach)
		require.Zero(t, r.shippers[leader].Status().Lag)
		r.awaitRestorable(ticks, 10*time.Second)
		require.Equal(t, 1, uploads.of(r.Nodes...))
	})
}

func TestLogSurvivesAHungStoreSnapshotsAndARestart(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.intercept(anyCall, hang)
		r.writeFor(20 * time.Second)
		r.SnapshotAll(r.Leader())
		for _, m := range r.Nodes {
			status := r.shippers[m].Status()
			require.Greater(t, status.Lag, 15*time.Second, m.ID)
			require.ErrorContains(t, status.Err, "no progress")
		}
		for _, m := range r.Nodes {
			r.stops[m]()
			r.Restart(m)
			r.ship(m)
		}
		index := r.write("after the restart")
		r.SnapshotAll(r.Leader())
		r.store.SetHook(nil)
		r.awaitRestorable(index, time.Minute) // A survey may still hang for listTimeout.
		require.Len(t, r.bases(), 1)
		r.write("beyond the snapshot") // The last shipped entry stays, and postpones a compaction that covers it.
		for _, m := range r.Nodes {
			r.within(2*time.Minute, "the shipped log is compacted", func() bool {
				first, _, err := m.LogOnDisk()
				return err == nil && (first == 0 || first >= index)
			})
		}
	})
}

func TestFailingUploadsAreReportedUntilOneSucceeds(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		var attempts counter
		denied := errors.New("access denied")
		r.intercept(segmentUpload, func(ctx context.Context) error { return errors.Join(attempts.count(ctx), denied) })
		index, leader := r.write("value"), r.Leader()
		time.Sleep(2 * time.Second)
		for range 200 {
			require.ErrorIs(t, r.shippers[leader].Status().Err, denied)
			time.Sleep(100 * time.Millisecond)
		}
		require.Less(t, attempts.of(leader), 15, "the node backs off")
		r.store.SetHook(nil)
		r.awaitRestorable(index, 10*time.Second)
		for _, m := range r.Nodes {
			r.within(20*time.Second, "the error clears", func() bool { return r.shippers[m].Status().Err == nil })
		}
	})
}

func TestUploadWhoseResponseIsLostIsNotRepeated(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.awaitRestorable(r.write("first"), 2*time.Second)
		var uploads counter
		r.intercept(func(c storetest.Call) bool { return c.Op == storetest.Put && c.After },
			func(ctx context.Context) error { return errors.Join(uploads.count(ctx), hang(ctx)) })
		index, leader := r.write("second"), r.Leader()
		r.within(10*time.Second, "the leader finds its segment", func() bool { return r.shippers[leader].Status().Shipped >= index })
		require.Equal(t, 1, uploads.of(r.Nodes...))
	})
}

func TestLowDiskGivesUpTheLogAndABaseRepairsTheChain(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.intercept(anyCall, hang)
		// The size of the held log is an estimate, so it must exceed the limit of 16 MiB by a wide margin.
		for range 60 {
			r.write(strings.Repeat("x", 500_000))
		}
		leader := r.Leader()
		r.SnapshotAll(leader)
		for _, m := range r.Nodes {
			first, _, _ := m.LogOnDisk()
			require.NotZero(t, first, "the log is held")
			m.SetBelowDiskReserve(true)
			r.within(5*time.Second, "the log is freed without a snapshot", func() bool {
				now, _, _ := m.LogOnDisk()
				return now == 0 || now > first+30
			})
		}
		index := r.write("after the gap")
		r.intercept(baseUpload, func(context.Context) error { return errors.New("no bases yet") })
		r.awaitState(Broken, leader)
		require.Less(t, r.stored().log.reach, index)
		r.store.SetHook(nil)
		r.awaitState(Current, leader)
		r.within(time.Minute, "the hung upload is retried", func() bool { return r.shippers[leader].Status().Shipped >= index })
		r.awaitRestorable(r.write("after the base"), 2*time.Second)
	})
}

func TestBacklogIsSplitIntoBoundedSegments(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.intercept(anyCall, hang)
		before, index := r.stored().log.reach, uint64(0)
		for range 40 {
			index = r.write(strings.Repeat("x", 500_000))
		}
		r.store.SetHook(nil)
		r.awaitRestorable(index, 30*time.Second)
		for segment, err := range r.history().Segments(t.Context(), before) {
			require.NoError(t, err)
			require.Less(t, segment.Last-segment.First, uint64(25))
		}
	})
}

func TestFollowerShipsIfTheLeaderDoesNot(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		follower := r.Others(r.Leader())[0]
		r.ship(follower)
		r.awaitState(Current, follower)
		r.awaitRestorable(r.writeFor(12*time.Second), followerDelay+time.Second)
	})
}

func TestStoppingNodeShipsTheEndOfItsLog(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		index, leader := r.writeFor(1500*time.Millisecond), r.Leader()
		r.stops[leader]()
		require.GreaterOrEqual(t, r.stored().log.reach, index)

		r.ship(leader)
		r.intercept(anyCall, hang)
		r.write("value")
		began := time.Now()
		r.stops[leader]()
		require.LessOrEqual(t, time.Since(began), flushTimeout)
	})
}

func TestAnotherHistoryUnderTheSameIDIsLeftAlone(t *testing.T) {
	for name, ahead := range map[string]uint64{"same index and term": 0, "ahead": 5} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, r *rig) {
				index, leader := r.write("value"), r.Leader()
				entry := fsm.Entry{Wall: leader.View().Wall() - 1000}
				foreign, err := r.history().PutSegment(t.Context(),
					[]raft.Log{{Index: index + ahead, Term: leader.View().Term(), Data: entry.Encode(nil)}}, &history.Checkpoint{})
				require.NoError(t, err)
				r.ship(r.Nodes...)
				r.awaitState(Conflict, r.Nodes...)
				r.writeFor(15 * time.Second) // the cluster passes the store
				r.SnapshotAll(leader)
				r.awaitState(Conflict, r.Nodes...)
				require.Len(t, r.names("base/", "log/"), 1)

				require.NoError(t, r.store.Delete(t.Context(), foreign.Name))
				r.awaitState(Current, r.Nodes...)
				r.awaitRestorable(r.write("value"), 2*time.Second)
			})
		})
	}
}

func TestNewLeaderThatInstalledASnapshotWaitsForItsPredecessor(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		old := r.Leader()
		next := r.Others(old)[0]
		r.intercept(anyCall, hang)
		r.Isolate(next)
		r.writeFor(time.Second)
		for _, stop := range r.stops {
			stop()
		}
		// The new leader can get these entries only in a snapshot, so no other node may have them.
		var held []raft.Log
		for index := r.stored().log.reach + 1; index <= old.View().Index(); index++ {
			e, err := old.Committed(index)
			require.NoError(t, err)
			held = append(held, e)
		}
		for _, m := range r.Others(next) {
			m.HoldLogFrom(1 << 60)
			require.NoError(t, m.Snapshot(t.Context()))
		}
		r.store.SetHook(nil)
		r.Heal(next)
		r.Applied(next, old)
		require.Greater(t, firstOnDisk(next.Replica), held[0].Index)
		require.NoError(t, r.Leader().TransferTo(t.Context(), next.ID))
		r.ship(next)
		index := r.write("value")
		for range 15 {
			time.Sleep(100 * time.Millisecond)
			require.NotEqual(t, Broken, r.shippers[next].Status().State)
		}
		_, err := r.history().PutSegment(t.Context(), held, nil)
		require.NoError(t, err)
		r.awaitRestorable(index, gapPatience)
		require.Len(t, r.bases(), 1)
	})
}

// dropLog makes every node give up its whole log, as a long outage or a low disk does.
func (r *rig) dropLog() {
	for range 40 {
		r.write(strings.Repeat("x", 500_000))
	}
	time.Sleep(30 * time.Second) // Digest claims follow the last write.
	r.SnapshotAll(r.Leader())
	for _, m := range r.Nodes {
		m.SetBelowDiskReserve(true)
		r.within(5*time.Second, "the log is empty", func() bool { return firstOnDisk(m.Replica) > m.View().Index() })
	}
}

// No segment follows this gap, so the store's listing does not show it.
func TestGapAtTheEndOfTheLogStartsABase(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.intercept(anyCall, hang)
		r.dropLog()
		leader := r.Leader()
		r.intercept(baseUpload, func(context.Context) error { return errors.New("no bases yet") })
		r.awaitState(Broken, leader)
		r.store.SetHook(nil)
		r.awaitRestorable(leader.View().Index(), time.Minute)
		r.awaitState(Current, r.Nodes...)
		for _, m := range r.Nodes {
			r.within(time.Minute, "the lag ends", func() bool { return r.shippers[m].Status().Lag == 0 })
		}
		r.awaitRestorable(r.write("after the base"), 2*time.Second)
	})
}

func TestConflictOutlastsTheLogThatShowedIt(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		index, leader := r.write("value"), r.Leader()
		entry := fsm.Entry{Wall: leader.View().Wall() - 1000}
		foreign, err := r.history().PutSegment(t.Context(),
			[]raft.Log{{Index: index, Term: leader.View().Term(), Data: entry.Encode(nil)}}, nil)
		require.NoError(t, err)
		r.ship(r.Nodes...)
		r.awaitState(Conflict, r.Nodes...)
		r.dropLog()
		r.writeFor(15 * time.Second)
		require.Len(t, r.names("base/", "log/"), 1)
		r.awaitState(Conflict, r.Nodes...)

		require.NoError(t, r.store.Delete(t.Context(), foreign.Name))
		r.awaitState(Current, r.Nodes...)
	})
}
