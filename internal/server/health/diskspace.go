package health

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
)

const (
	// minDiskReserve is enough disk space for one batch of archived records and for the growth of
	// the log between two snapshots.
	minDiskReserve = 512 << 20
	// workingSpace is the free space for the log entries that continue on a full disk, and for the
	// writes that are admitted between two measurements.
	workingSpace = 128 << 20
	// maxCompactionSpace limits the space that is set aside for compacting the archive, which
	// rewrites a few tables at a time.
	maxCompactionSpace = 256 << 20
	// keyMemoryOverhead is the part of a key's counted size that a snapshot does not store.
	keyMemoryOverhead = 80
	// fastestFill is the rate, in bytes per second, for which measurements are frequent enough.
	fastestFill = 512 << 20
	// inodeReserve is the number of free inodes below which the node warns.
	inodeReserve = 1000

	diskFullWarning = "disk_full"
)

// DiskSpace describes the file system of the data directory, in bytes. Total is 0 if it is unknown.
type DiskSpace struct {
	Free, Total uint64
	// Reserve is the free space that the node needs for its routine work.
	Reserve uint64
	// Minimum is the free space that the node needs to reclaim space. Full is set below it.
	Minimum uint64
	Full    bool
	// TotalInodes is 0 if the number of files is unlimited or unknown.
	FreeInodes, TotalInodes uint64
}

// DiskMonitor measures this node's disk, and holds what the diskSurvey has concluded about the
// disks of all voters.
type DiskMonitor struct {
	replica       *replica.Replica
	bytes, inodes func() (free, total uint64) // nil if unknown

	measured atomic.Pointer[DiskSpace]
	// full is set while the cluster must reject commands that add data.
	full atomic.Pointer[diskFullError]
	// filesLost is set while the cluster must reject writes.
	filesLost atomic.Pointer[filesLostError]
	files     atomic.Pointer[fileSurvey]
}

// NewDiskMonitor returns a monitor that measures with the given functions, which may be nil.
func NewDiskMonitor(r *replica.Replica, bytes, inodes func() (free, total uint64)) *DiskMonitor {
	return &DiskMonitor{replica: r, bytes: bytes, inodes: inodes}
}

// diskReserve returns minDiskReserve plus space for the next snapshot and for compacting the
// archive. A reserve defined as a percentage of the disk would trigger the warning too early on a
// large, shared disk and too late on a small disk.
func diskReserve(s *replica.Stats) uint64 {
	return minDiskReserve + uint64(s.Snapshot.Size) + s.Archive.DiskBytes/10
}

// workingSpaceOn scales workingSpace down for a small volume, which never has that much free.
func workingSpaceOn(total uint64) uint64 { return min(workingSpace, total/4) }

// snapshotBytes estimates the size of a snapshot of the given state. Unlike the size of the last
// snapshot, it drops as soon as data is deleted.
func snapshotBytes(view *fsm.State) uint64 {
	_, unarchived := view.Inbox().Unarchived()
	keys := view.KeySpaceBytes() - uint64(view.Keys())*keyMemoryOverhead
	return keys + view.Registry().ResponseBytes() + view.Inbox().MemoryBytes() + unarchived
}

// Sample measures the free space, and passes the result on to the replica, which reclaims space
// when it is low.
func (m *DiskMonitor) Sample() {
	stats, wasFull := m.replica.Stats(), m.Space().Full
	d := DiskSpace{}
	writing := m.replica.Snapshotter().Writing()
	if m.bytes != nil {
		d.Free, d.Total = m.bytes()
	}
	if m.inodes != nil {
		d.FreeInodes, d.TotalInodes = m.inodes()
	}
	snapshot := snapshotBytes(m.replica.View()) + stats.Archive.BufferBytes
	working := workingSpaceOn(d.Total)
	d.Minimum = working + snapshot + min(stats.Archive.DiskBytes/10, maxCompactionSpace)
	d.Reserve = max(diskReserve(&stats), d.Minimum)
	needed := d.Minimum
	if wasFull {
		needed += working / 16 // so that the state does not flap
	} else if writing || m.replica.Snapshotter().Writing() {
		needed -= snapshot // the snapshot is using the space that was set aside for it
	}
	d.Full = d.Total > 0 && d.Free < needed
	m.measured.Store(&d)
	m.replica.Snapshotter().SetDiskPressure(d.pressure(snapshot))
	m.replica.SetBelowDiskReserve(d.Total > 0 && d.Free < d.Reserve)
}

// pressure tells the replica how urgently to take a snapshot of the given size.
func (d DiskSpace) pressure(snapshot uint64) replica.DiskPressure {
	switch {
	case d.Full && d.Free <= snapshot:
		return replica.DiskTooFull
	case d.Full:
		return replica.DiskFull
	case d.Total > 0 && d.Free < d.Minimum+workingSpaceOn(d.Total):
		return replica.DiskLow
	}
	return replica.DiskOK
}

// Space returns the latest measurement.
func (m *DiskMonitor) Space() DiskSpace {
	if d := m.measured.Load(); d != nil {
		return *d
	}
	return DiskSpace{}
}

// RepeatWhileFilling calls check until ctx is cancelled: every second, and more often while the
// disk is close to full. All nodes store the same data, so their disks tend to fill together.
func (m *DiskMonitor) RepeatWhileFilling(ctx context.Context, check func()) {
	for {
		check()
		interval := time.Second
		if d := m.Space(); d.Total > 0 {
			headroom := min(d.Free-min(d.Free, d.Minimum), fastestFill)
			interval = max(100*time.Millisecond, time.Duration(headroom)*time.Second/fastestFill)
		}
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return
		}
	}
}

func (d DiskSpace) warnings() (list []Warning) {
	if d.Total > 0 && d.Free < d.Reserve {
		list = append(list, Warning{Name: "disk_space", Message: fmt.Sprintf(
			"the data directory's disk has %d MiB free, but the node needs %d MiB; add space, because below %d MiB it counts as full",
			d.Free>>20, d.Reserve>>20, d.Minimum>>20)})
	}
	if d.TotalInodes > 0 && d.FreeInodes < inodeReserve {
		list = append(list, Warning{Name: "disk_inodes", Exhausted: d.FreeInodes == 0, Message: fmt.Sprintf(
			"the data directory's disk has %d free inodes; delete unrelated files, because the node exits when it cannot create one",
			d.FreeInodes)})
	}
	if d.Full {
		list = append(list, Warning{Name: diskFullWarning, Exhausted: true, Message: fmt.Sprintf(
			"the data directory's disk is full (%d MiB free, minimum %d MiB); add space, because the node exits when none is left",
			d.Free>>20, d.Minimum>>20)})
	}
	return list
}
