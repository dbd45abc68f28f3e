package replica

import (
	"sync/atomic"
	"time"
)

// DiskPressure is how urgently a node needs to reclaim disk space.
type DiskPressure int32

// The levels of disk pressure.
const (
	DiskOK DiskPressure = iota
	// DiskLow makes the node take a snapshot as soon as that can free a log segment.
	DiskLow
	// DiskFull makes the node take a snapshot after any change, and keep a shorter log.
	DiskFull
	// DiskTooFull means that a snapshot does not fit, so an attempt would only fill the disk.
	DiskTooFull
)

const (
	// retainedSnapshots is the number of snapshots that a node keeps.
	retainedSnapshots = 2
	// lowDiskLogBytes is the size of a log segment.
	lowDiskLogBytes = 16 << 20
	// fullDiskSnapshotInterval is the minimum time between two snapshots at DiskFull.
	fullDiskSnapshotInterval = 2 * time.Second
	// maxReclaimPause limits the pause after a slow snapshot, as long as snapshots remain a fifth
	// of the work.
	maxReclaimPause = 30 * time.Second
	// maxReclaimDelay is how long followers that are catching up can keep deleted data on the disk.
	maxReclaimDelay = 10 * time.Minute
	// fullDiskTrailingEntries limits the entries that remain after a snapshot at DiskFull. The
	// usual number can take 1 GiB.
	fullDiskTrailingEntries = 16
)

// diskReclaimer decides when to take a snapshot to free disk space. Without it, a node that rejects
// writes would never reach the usual thresholds, and deleted data would stay on its disk.
type diskReclaimer struct {
	pressure  atomic.Int32
	snapshots atomic.Int32 // number in progress
	// owed is the number of snapshots still needed to replace those that may hold deleted data.
	owed atomic.Int32

	// Only the caller of due uses these fields.
	delayedSince time.Time // when an owed snapshot was first delayed for a follower, or zero
	overdue      int       // the snapshots taken since that delay reached its limit
}

// due reports whether to take a snapshot, given the log bytes written since the last one, and that
// snapshot's age and duration. The last argument reports whether a follower is catching up.
func (d *diskReclaimer) due(written uint64, age, took time.Duration, catchingUp bool) bool {
	pressure := DiskPressure(d.pressure.Load())
	if pressure == DiskTooFull {
		return false
	}
	if pressure == DiskFull && written > 0 {
		d.owed.Store(retainedSnapshots)
	}
	pause := max(fullDiskSnapshotInterval, replaySnapshots*took, min(cleanupSnapshots*took, maxReclaimPause))
	if d.owed.Load() > 0 && age >= pause && !d.delays(catchingUp) {
		d.owed.Add(-1)
		return true
	}
	return pressure != DiskOK && written >= lowDiskLogBytes && age >= replaySnapshots*took
}

// delays reports whether an owed snapshot waits for a follower, which would otherwise have to start
// over. After maxReclaimDelay, it lets the node replace all its snapshots before it waits again.
func (d *diskReclaimer) delays(catchingUp bool) bool {
	if catchingUp {
		if d.delayedSince.IsZero() {
			d.delayedSince = time.Now()
		}
		if time.Since(d.delayedSince) < maxReclaimDelay {
			return true
		}
		d.overdue++
	}
	if !catchingUp || d.overdue == retainedSnapshots {
		d.delayedSince, d.overdue = time.Time{}, 0
	}
	return false
}

// SetDiskPressure reports the state of the data directory's disk.
func (s *Snapshotter) SetDiskPressure(p DiskPressure) {
	if was := DiskPressure(s.reclaimer.pressure.Swap(int32(p))); (was >= DiskFull) == (p >= DiskFull) {
		return
	}
	s.reclaimer.owed.Store(retainedSnapshots) // a deletion may be what has ended the pressure
	c := s.raft.ReloadableConfig()
	if c.TrailingLogs = s.tuning.TrailingEntries; p >= DiskFull {
		c.TrailingLogs = min(c.TrailingLogs, fullDiskTrailingEntries)
	}
	if err := s.raft.ReloadConfig(c); err != nil {
		s.log.Warn("could not change the number of trailing log entries", "error", err)
	}
}

// Writing reports whether the node is taking a snapshot.
func (s *Snapshotter) Writing() bool { return s.reclaimer.snapshots.Load() > 0 }
