package replica

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

const (
	// snapshotCheckInterval is how often a running node checks whether a snapshot is due.
	snapshotCheckInterval = time.Second
	// A running node takes a snapshot when the time to replay its log exceeds two limits:
	// replayLimit, and replaySnapshots times the duration of one snapshot. This keeps restarts
	// after a crash short, and limits snapshots to 20% of the work regardless of the state's size.
	replayLimit     = 2 * time.Second
	replaySnapshots = 4
	// replayAtStop is the threshold for the final snapshot. A stopping node skips that snapshot
	// unless the replay time exceeds this value.
	replayAtStop = 100 * time.Millisecond
	// minSnapshotInterval is the minimum time between snapshots that are triggered by the entry
	// count. It applies no matter how low the operator sets the entry threshold.
	minSnapshotInterval = 10 * time.Second
	// cleanupSnapshots limits how often snapshots are taken to free disk space. The node spends at
	// most 1/cleanupSnapshots of its time on them.
	cleanupSnapshots = 20
	// Failed snapshots are retried with exponential backoff. If a snapshot is too large for the
	// disk, each attempt briefly fills the disk.
	minSnapshotBackoff, maxSnapshotBackoff = 10 * time.Second, 10 * time.Minute
)

// errAbandoned aborts a snapshot because the node is stopping.
var errAbandoned = errors.New("the node is stopping")

// snapshotWhenDue takes snapshots as needed until ctx is done or SpareReplay requests the final
// one.
func (r *Replica) snapshotWhenDue(ctx context.Context) {
	tick := time.NewTicker(snapshotCheckInterval)
	defer tick.Stop()
	var writtenAtSnapshot int64 // log bytes written as of the last snapshot
	var backoff time.Duration
	var next time.Time
	for {
		select {
		case <-tick.C:
		case done := <-r.finalSnapshot:
			if r.machine.replay.exceeds(1, replayAtStop) {
				// trySnapshot logs any error. Without the snapshot, the node replays the log at the
				// next startup.
				_ = r.trySnapshot(ctx, 0)
			}
			close(done)
			return
		case <-ctx.Done():
			return
		}
		if err := r.held.release(); err != nil {
			r.config.Log.Warn("cannot compact the log", "error", err)
		}
		// The applied bytes include the entries from before a restart.
		written := max(r.watched.Stats().Bytes, r.machine.appliedBytes.Load())
		if time.Now().Before(next) || !r.snapshotDue(uint64(written-writtenAtSnapshot)) {
			continue
		}
		backoff = min(max(minSnapshotBackoff, 2*backoff), maxSnapshotBackoff)
		if r.trySnapshot(ctx, backoff) == nil {
			writtenAtSnapshot, backoff = written, 0
		}
		next = time.Now().Add(backoff)
	}
}

// snapshotDue reports whether to take a snapshot. A snapshot is due if a replay would take too
// long, if the log has grown by too many bytes or entries, or if the old snapshots waste much
// disk space. While a follower is catching up, only the byte limit and low disk space apply.
func (r *Replica) snapshotDue(written uint64) bool {
	at, took, last := r.machine.replay.newest()
	catchingUp := r.laggards.catchingUp()
	switch {
	case r.LostFiles() != nil: // Compacting the log would probably fail, and halt the replica.
		return written >= r.config.Tuning.SnapshotBytes && !r.Halted()
	case written >= r.config.Tuning.SnapshotBytes, r.reclaimer.due(written, time.Since(at), took, catchingUp):
		return true
	case catchingUp:
		return false
	case time.Since(at) >= max(minSnapshotInterval, cleanupSnapshots*took) && r.snapshotFreesSpace(last):
		return true
	}
	return r.machine.replay.exceeds(replaySnapshots, replayLimit) ||
		time.Since(at) >= minSnapshotInterval && r.machine.View().Index() >= last.Index+r.config.Tuning.SnapshotEntries
}

// snapshotFreesSpace reports whether the retained snapshots keep many expired messages in the
// archive, or are much larger than a new one would be.
func (r *Replica) snapshotFreesSpace(last Snapshot) bool {
	if a := r.machine.archiver; a != nil && a.wantsSnapshot() {
		return true
	}
	deleted := max(0, last.resident-residentBytes(r.View()))
	next, excess := max(0, last.Size-deleted), int64(0)
	list, _ := r.config.Stores.Snapshots.List() // If the snapshot store is unreadable, Raft reports the error.
	for _, s := range list {
		excess += max(0, s.Size-next)
	}
	return uint64(excess) >= max(r.config.Tuning.SnapshotBytes, uint64(next))/2
}

// trySnapshot takes a snapshot. If that fails, it counts the failure and logs it. The log line
// includes the backoff argument, which is the time until the next attempt.
func (r *Replica) trySnapshot(ctx context.Context, backoff time.Duration) error {
	err := r.Snapshot(ctx)
	if err != nil && !r.machine.abandoned.Load() {
		r.failedSnapshots.Add(1)
		r.config.Log.Warn("snapshot failed; the log cannot be compacted", "error", err, "next in", backoff)
	}
	return err
}

// Snapshot takes a snapshot of the applied state. If the node has applied nothing since it
// started, Raft takes none. Snapshot then removes the older snapshot, as a new one would have.
func (r *Replica) Snapshot(ctx context.Context) error {
	r.reclaimer.snapshots.Add(1)
	defer r.reclaimer.snapshots.Add(-1)
	err := raftguard.Await(ctx, r.raft.Snapshot())
	if !errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return err
	}
	if files, ok := r.config.Stores.Snapshots.(*raftguard.CheckedSnapshots); ok {
		return files.RemoveOlder()
	}
	return nil
}

// SpareReplay takes a final snapshot before shutdown, if writing the snapshot is faster than
// replaying the log at the next startup. If ctx is done first, the snapshot is aborted and the node
// replays the log at the next startup. Run must not have returned yet.
func (r *Replica) SpareReplay(ctx context.Context) {
	done := make(chan struct{})
	select {
	case r.finalSnapshot <- done:
	case <-ctx.Done():
	}
	select {
	case <-done:
	case <-ctx.Done():
		r.machine.abandoned.Store(true)
		r.config.Log.Info("shutdown snapshot timed out; the next start will replay the log", "replay", r.machine.replay.cost())
	}
}

// abandonable is a snapshot writer that fails once its abandoned flag is set.
type abandonable struct {
	io.Writer
	abandoned *atomic.Bool
}

// Write implements io.Writer.
func (w abandonable) Write(b []byte) (int, error) {
	if w.abandoned.Load() {
		return 0, errAbandoned
	}
	return w.Writer.Write(b)
}
