package replica

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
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

// Snapshotter decides when to take snapshots, which keep restarts short and reclaim disk space.
type Snapshotter struct {
	tuning   Tuning
	log      *slog.Logger
	raft     *raft.Raft
	store    raft.SnapshotStore
	machine  *machine
	watched  *raftguard.WatchedLog
	held     *heldLog
	laggards *laggards
	files    *FileStatus

	reclaimer diskReclaimer
	failures  atomic.Uint64
	// final carries the request for a snapshot before shutdown. The request is itself a channel,
	// which is closed when the snapshot is finished or turns out to be unnecessary.
	final chan chan struct{}
}

// Snapshotter returns the part of the replica that schedules snapshots.
func (r *Replica) Snapshotter() *Snapshotter { return r.snapshotter }

// run takes snapshots as needed until ctx is done or SpareReplay requests the final one.
func (s *Snapshotter) run(ctx context.Context) {
	tick := time.NewTicker(snapshotCheckInterval)
	defer tick.Stop()
	var writtenAtSnapshot int64 // log bytes written as of the last snapshot
	var backoff time.Duration
	var next time.Time
	for {
		select {
		case <-tick.C:
		case done := <-s.final:
			if s.machine.replay.exceeds(1, replayAtStop) {
				// trySnapshot logs any error. Without the snapshot, the node replays the log at the
				// next startup.
				_ = s.trySnapshot(ctx, 0)
			}
			close(done)
			return
		case <-ctx.Done():
			return
		}
		if err := s.held.release(); err != nil {
			s.log.Warn("cannot compact the log", "error", err)
		}
		// The applied bytes include the entries from before a restart.
		written := max(s.watched.Stats().Bytes, s.machine.appliedBytes.Load())
		if time.Now().Before(next) || !s.snapshotDue(uint64(written-writtenAtSnapshot)) {
			continue
		}
		backoff = min(max(minSnapshotBackoff, 2*backoff), maxSnapshotBackoff)
		if s.trySnapshot(ctx, backoff) == nil {
			writtenAtSnapshot, backoff = written, 0
		}
		next = time.Now().Add(backoff)
	}
}

// snapshotDue reports whether to take a snapshot. A snapshot is due if a replay would take too
// long, if the log has grown by too many bytes or entries, or if the old snapshots waste much
// disk space. While a follower is catching up, only the byte limit and low disk space apply.
func (s *Snapshotter) snapshotDue(written uint64) bool {
	at, took, last := s.machine.replay.newest()
	catchingUp := s.laggards.catchingUp()
	switch {
	case s.files.Loss() != nil: // Compacting the log would probably fail, and halt the replica.
		return written >= s.tuning.SnapshotBytes && !s.files.Halted()
	case written >= s.tuning.SnapshotBytes, s.reclaimer.due(written, time.Since(at), took, catchingUp):
		return true
	case catchingUp:
		return false
	case time.Since(at) >= max(minSnapshotInterval, cleanupSnapshots*took) && s.snapshotFreesSpace(last):
		return true
	}
	return s.machine.replay.exceeds(replaySnapshots, replayLimit) ||
		(time.Since(at) >= minSnapshotInterval && s.machine.View().Index() >= last.Index+s.tuning.SnapshotEntries)
}

// snapshotFreesSpace reports whether the retained snapshots keep many expired messages in the
// archive, or are much larger than a new one would be.
func (s *Snapshotter) snapshotFreesSpace(last Snapshot) bool {
	if a := s.machine.archiver; a != nil && a.wantsSnapshot() {
		return true
	}
	deleted := max(0, last.resident-residentBytes(s.machine.View()))
	next, excess := max(0, last.Size-deleted), int64(0)
	list, _ := s.store.List() // If the snapshot store is unreadable, Raft reports the error.
	for _, retained := range list {
		excess += max(0, retained.Size-next)
	}
	return uint64(excess) >= max(s.tuning.SnapshotBytes, uint64(next))/2
}

// trySnapshot takes a snapshot. If that fails, it counts the failure and logs it. The log line
// includes the backoff argument, which is the time until the next attempt.
func (s *Snapshotter) trySnapshot(ctx context.Context, backoff time.Duration) error {
	err := s.take(ctx)
	if err != nil && !s.machine.abandoned.Load() {
		s.failures.Add(1)
		s.log.Warn("snapshot failed; the log cannot be compacted", "error", err, "next in", backoff)
	}
	return err
}

// Snapshot takes a snapshot of the applied state. If the node has applied nothing since it
// started, Raft takes none. Snapshot then removes the older snapshot, as a new one would have.
func (r *Replica) Snapshot(ctx context.Context) error { return r.snapshotter.take(ctx) }

func (s *Snapshotter) take(ctx context.Context) error {
	s.reclaimer.snapshots.Add(1)
	defer s.reclaimer.snapshots.Add(-1)
	err := raftguard.Await(ctx, s.raft.Snapshot())
	if err != nil && strings.HasSuffix(err.Error(), errOvertaken.Error()) { // Raft keeps only the text.
		return nil // The installed snapshot serves the same purpose.
	}
	if !errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return err
	}
	if files, ok := s.store.(*raftguard.CheckedSnapshots); ok {
		return files.RemoveOlder()
	}
	return nil
}

// SpareReplay takes a final snapshot before shutdown, if writing the snapshot is faster than
// replaying the log at the next startup. If ctx is done first, the snapshot is aborted and the node
// replays the log at the next startup. [Replica.Run] must not have returned yet.
func (s *Snapshotter) SpareReplay(ctx context.Context) {
	done := make(chan struct{})
	select {
	case s.final <- done:
	case <-ctx.Done():
	}
	select {
	case <-done:
	case <-ctx.Done():
		s.machine.abandoned.Store(true)
		s.log.Info("shutdown snapshot timed out; the next start will replay the log", "replay", s.machine.replay.cost())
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
