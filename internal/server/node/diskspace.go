package node

import (
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

// diskSpace returns the free and total bytes of the data directory's file system, or zeros if the
// file system does not report them. Free space excludes the blocks that are reserved for the root
// user.
func (n *Node) diskSpace() (free, total uint64) {
	if n.config.DiskSpace != nil {
		return n.config.DiskSpace()
	}
	usage, err := vfs.Default.GetDiskUsage(n.config.DataDir)
	if err != nil {
		return 0, 0
	}
	return faultpoint.FreeSpace(usage.AvailBytes), usage.TotalBytes
}
