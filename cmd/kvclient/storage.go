package main

import (
	"fmt"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// storageCells returns the ARCHIVE and DISK-FREE columns of a node's status.
func storageCells(s *kvoncev1.Storage) (archive, free string) {
	archive, free = "-", "-"
	if s != nil {
		archive = approximateSize(s.GetArchiveDiskBytes())
	}
	if s.GetDiskTotalBytes() > 0 {
		free = approximateSize(s.GetDiskFreeBytes())
	}
	return archive, free
}

// approximateSize formats a size in bytes without any spaces, so that scripts can split a row on
// whitespace.
func approximateSize(bytes uint64) string {
	value, units := float64(bytes)/1024, []string{"KiB", "MiB", "GiB", "TiB"}
	for value >= 1024 && len(units) > 1 {
		value, units = value/1024, units[1:]
	}
	return fmt.Sprintf("%.1f%s", value, units[0])
}
