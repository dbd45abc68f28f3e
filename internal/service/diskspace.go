package service

import (
	"fmt"

	"github.com/kvonce/kvonce/internal/replica"
)

// minDiskReserve is enough disk space for one batch of archived records and for the growth of the
// log between two snapshots.
const minDiskReserve = 512 << 20

// DiskSpace describes the file system of the data directory, in bytes. Total is 0 if it is unknown.
type DiskSpace struct {
	Free, Total uint64
	// Reserve is the free space that the node needs for its routine work.
	Reserve uint64
}

// diskReserve returns minDiskReserve plus space for the next snapshot and for compacting the
// archive. A reserve defined as a percentage of the disk would trigger the warning too early on a
// large, shared disk and too late on a small disk.
func diskReserve(s *replica.Stats) uint64 {
	return minDiskReserve + uint64(s.Snapshot.Size) + s.Archive.DiskBytes/10
}

func (d DiskSpace) warnings() []Warning {
	if d.Total == 0 || d.Free >= d.Reserve {
		return nil
	}
	return []Warning{{Name: "disk_space", Message: fmt.Sprintf(
		"the data directory's disk has %d MiB free, but the node needs %d MiB; add space, because it exits when the disk is full",
		d.Free>>20, d.Reserve>>20)}}
}
