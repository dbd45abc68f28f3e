//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/jepsen/bucket"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// BackupName is the name of the scenario that tests the continuous backup.
const BackupName = "backup"

// History notes that the backup scenario must record.
const (
	levelReplayed = "a restore replayed a rise of the feature level"
	gapListed     = "a listing showed the gap in the log"
	backupPruned  = "retention deleted the oldest points"
	restoredTwice = "a restored cluster was restored from its own backup"
)

const (
	heldLevel       = fsm.GenerationsLevel - 1 // so that the rise changes the backup's format
	releaseLevel    = "--hold-feature-level=0"
	backupFaultTime = 500 * time.Millisecond
)

func backups() *Scenario {
	return &Scenario{
		Name: BackupName,
		About: "all nodes are destroyed twice, amid kills, partitions, snapshots and a failing store; every point " +
			"restored from the continuous backup equals the history, and a current backup restores despite mistakes",
		Backend: cluster.Loopback, Backup: true, NoBackground: true,
		// The current version never serves at the held level, so an old release writes that data.
		Release: released.V0100,
		// A node that catches up from a snapshot lacks entries, and may leave a gap if it leads
		// before they are shipped. The scenario forbids gaps that it did not make, so it takes all
		// snapshots.
		Flags: []string{fmt.Sprint("--hold-feature-level=", heldLevel), "--trailing-entries=0", "--snapshot-entries=100000",
			longStallTimeout},
		Workloads: func(r *Run) []workload.Workload { return r.backup.postings.Workloads() }, Workers: 3, Rate: 15,
		Steps: func(ctx context.Context, r *Run) error {
			b := &backupRun{Run: r, backupSetup: r.backup}
			return inOrder(ctx,
				b.identify, b.protect, b.upgradeAll, b.awaitParts, b.killDuringBase, b.awaitParts,
				b.awaitPruning, b.failStoreAndNodes, b.destroyAndRestore,
				b.identify, b.breakChain, b.protect, b.awaitPruning, b.destroyAndRestore,
				b.identify, b.protect, b.makeMistakes, b.finish)
		},
		Expect: check.Expect{
			Applied: atLeast(200, history.Post), LeaderChanges: 4, Archived: 3,
			Notes: []string{levelReplayed, gapListed, backupPruned, restoredTwice, claimsHeld},
			Faults: []string{string(bucket.Slow), string(bucket.Busy), string(bucket.Hung), string(bucket.LostResponses),
				"kill", "isolate", "snapshot", "compact-leader", "stop-isolated-leader"},
		},
	}
}

// backupRun is the state of the backup scenario.
type backupRun struct {
	*Run
	*backupSetup
	current      generation
	predecessors []generation
}

// generation is one cluster in a series of restores.
type generation struct {
	id        string
	began     int64  // on the run's clock
	protected uint64 // the backup must have no gap from this index on
	// held and risen are indexes before and after the rise of the feature level, or 0.
	held, risen uint64
	gap         uint64 // an index that follows a gap and precedes the next base, or 0
	// disasters holds what the store would have had if all nodes had been destroyed during a fault.
	// The last one is the state after they really were.
	disasters []bucket.State
}

func (b *backupRun) note(text string) {
	b.Recorder.Event(history.Event{Type: history.Note, Text: text})
}

// acknowledged returns the acknowledged writes that began at or after a time.
func (b *backupRun) acknowledged(since int64) []history.Operation {
	ops, _ := b.Recorder.History()
	return slices.DeleteFunc(ops, func(op history.Operation) bool {
		return op.Kind != history.Post || op.Outcome != history.Applied || op.Start < since
	})
}

// awaitWrite returns the index of a write that begins after the call.
func (b *backupRun) awaitWrite(ctx context.Context) (index uint64, err error) {
	since := b.Recorder.Now()
	err = fault.Eventually(ctx, "write", func(context.Context) error {
		ops := b.acknowledged(since)
		if len(ops) == 0 {
			return errors.New("no write was acknowledged")
		}
		index = ops[0].Index
		return nil
	})
	return index, err
}

// awaitListing waits until the store's listing of the current cluster satisfies a condition.
func (b *backupRun) awaitListing(ctx context.Context, goal string, ok func(*listing) bool) error {
	const interval = 250 * time.Millisecond // each attempt starts a process
	return fault.Eventually(ctx, goal, func(ctx context.Context) error {
		l, err := b.list(ctx, b.bucket.Location())
		if err == nil && ok(l) {
			return nil
		}
		for id, s := range b.Cluster.Survey(ctx) {
			if s.GetContinuousBackup().GetState() == "conflict" {
				return &fault.Misbehaviour{Text: id + " found entries in the store that are not the cluster's"}
			}
		}
		workload.Sleep(ctx, interval)
		return errors.Join(fmt.Errorf("the store has %+v", l), err)
	})
}

// awaitShipping returns the index of a new write, once the store's log has it.
func (b *backupRun) awaitShipping(ctx context.Context) (index uint64, err error) {
	var first uint64
	if first, err = b.awaitWrite(ctx); err != nil {
		return 0, err
	}
	// The write itself may precede the first base, or be pruned while the machine is busy.
	err = b.awaitListing(ctx, "ship the log", func(l *listing) bool {
		for _, r := range l.Ranges {
			if r.Last > r.First && r.Last >= first {
				index = r.Last
			}
		}
		return index > 0
	})
	return index, err
}

// identify waits until the current cluster is ready, and learns its ID.
func (b *backupRun) identify(ctx context.Context) error {
	if err := b.AwaitHealthy(ctx); err != nil {
		return err
	}
	return fault.Eventually(ctx, "identify the cluster", func(ctx context.Context) error {
		s, err := b.Cluster.Nodes()[0].Status(ctx)
		b.current.id = fmt.Sprintf("%x", s.GetIncarnation())
		return err
	})
}

// protect waits until the backup has a base and follows the log.
func (b *backupRun) protect(ctx context.Context) (err error) {
	b.current.protected, err = b.awaitShipping(ctx)
	b.Recorder.Event(history.Event{Type: history.Protected, Index: b.current.protected})
	return err
}

func (b *backupRun) awaitPruning(ctx context.Context) error {
	err := b.awaitListing(ctx, "prune the backup", func(l *listing) bool {
		return len(l.Ranges) > 0 && l.Ranges[0].First >= b.current.protected
	})
	if err == nil {
		b.note(backupPruned)
	}
	return err
}

// upgradeAll stops all nodes and starts the current version, as a cluster below the minimum feature
// level must. It notes indexes before and after the rise.
func (b *backupRun) upgradeAll(ctx context.Context) (err error) {
	if b.current.held, err = b.awaitLevel(ctx, heldLevel); err != nil {
		return err
	}
	for _, n := range b.Cluster.Nodes() {
		n.SetBinary(b.Today)
	}
	if err := b.restartAll(ctx); err != nil {
		return err
	}
	b.current.risen, err = b.awaitLevel(ctx, fsm.FeatureLevel)
	return err
}

// awaitLevel returns an index at which the cluster has the given feature level.
func (b *backupRun) awaitLevel(ctx context.Context, level uint32) (index uint64, err error) {
	err = fault.Eventually(ctx, fmt.Sprint("reach feature level ", level), func(ctx context.Context) error {
		s, err := b.Cluster.Nodes()[0].Status(ctx)
		if index = s.GetAppliedIndex(); err == nil && s.GetFeatureLevel() != level {
			err = fmt.Errorf("the level is %d", s.GetFeatureLevel())
		}
		return err
	})
	return index, err
}

// while runs do during a fault. It also runs do if a replay skips the fault.
func (b *backupRun) while(ctx context.Context, f fault.Fault, do func(context.Context) error) (err error) {
	ran := false
	f.Prolong = func(ctx context.Context) { ran, err = true, do(ctx) }
	if faultErr := f.For(ctx, b.Env, backupFaultTime); faultErr != nil || ran {
		return errors.Join(faultErr, err)
	}
	return do(ctx)
}

// saveDisaster keeps what would be left if all nodes were destroyed now.
func (b *backupRun) saveDisaster(context.Context) error {
	b.current.disasters = append(b.current.disasters, b.bucket.State())
	return nil
}

// failStoreAndNodes combines each fault of the store with a fault of the nodes.
func (b *backupRun) failStoreAndNodes(ctx context.Context) error {
	stores := []bucket.Fault{bucket.Slow, bucket.Busy, bucket.Hung, bucket.LostResponses}
	b.Random.Shuffle(len(stores), func(i, j int) { stores[i], stores[j] = stores[j], stores[i] })
	for i, f := range []fault.Fault{
		fault.Kill(fault.Leader), fault.Snapshots(fault.Everyone), fault.Isolate(fault.Leader), fault.Kill(fault.Leader),
	} {
		err := b.while(ctx, fault.Store(b.bucket, stores[i]), func(ctx context.Context) error {
			return b.while(ctx, f, b.saveDisaster)
		})
		if err != nil {
			return err
		}
	}
	// Only shipped entries can be compacted, and those in the snapshot must be shipped before the
	// follower gets it.
	shipped := func(ctx context.Context) error { _, err := b.awaitShipping(ctx); return err }
	if err := shipped(ctx); err != nil {
		return err
	}
	if err := b.while(ctx, fault.CompactLeader(), shipped); err != nil {
		return err
	}
	return b.while(ctx, fault.StopIsolatedLeader(), b.saveDisaster)
}

// breakChain turns the backup off until all nodes have discarded entries that the store lacks.
func (b *backupRun) breakChain(ctx context.Context) error {
	if _, err := b.awaitShipping(ctx); err != nil {
		return err
	}
	if err := b.restartAll(ctx, "--backup-to="); err != nil {
		return err
	}
	lost, err := b.awaitWrite(ctx)
	for _, n := range b.Cluster.Nodes() {
		compact := func(ctx context.Context) error { return fault.Compact(ctx, b.Env, n, lost) }
		err = errors.Join(err, fault.Eventually(ctx, "compact the log", compact))
	}
	if err != nil {
		return err
	}
	// No base can be stored until a write has followed the gap.
	b.bucket.Set(bucket.Busy)
	defer b.bucket.Set(bucket.None)
	if err := b.restartAll(ctx); err != nil {
		return err
	}
	b.current.gap, err = b.awaitWrite(ctx)
	return err
}

func (b *backupRun) restartAll(ctx context.Context, flags ...string) error {
	nodes := b.Cluster.Nodes()
	for _, n := range nodes {
		n.SetFlags(append(flags, releaseLevel)...)
	}
	return errors.Join(b.Kill(ctx, nodes...), b.Start(ctx, nodes...), b.AwaitHealthy(ctx))
}

// finish checks the last cluster, and that no cluster has touched a predecessor's history.
func (b *backupRun) finish(ctx context.Context) error {
	defer b.postings.Suspend()()
	if err := b.audit(ctx); err != nil {
		return err
	}
	for _, g := range b.predecessors {
		if changed := b.bucket.State().Changes(g.disasters[len(g.disasters)-1], g.id); len(changed) > 0 {
			return &fault.Misbehaviour{Text: fmt.Sprintf("a restored cluster changed its predecessor's objects %v", changed)}
		}
	}
	b.note(restoredTwice)
	return nil
}
