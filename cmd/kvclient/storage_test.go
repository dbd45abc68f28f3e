package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestStatusShowsDiskUse(t *testing.T) {
	for _, c := range []struct {
		storage       *kvoncev1.Storage
		archive, free string
	}{
		{nil, "-", "-"},
		{&kvoncev1.Storage{ArchiveDiskBytes: 512}, "0.5KiB", "-"},
		{&kvoncev1.Storage{ArchiveDiskBytes: 3 << 29, DiskTotalBytes: 1 << 31}, "1.5GiB", "0.0KiB"},
		{&kvoncev1.Storage{ArchiveDiskBytes: 1 << 20, DiskFreeBytes: 1 << 51, DiskTotalBytes: 1 << 52}, "1.0MiB", "2048.0TiB"},
	} {
		node := nodeStatus{response: &kvoncev1.StatusResponse{Storage: c.storage}}
		row := node.row(0)
		require.Equal(t, []string{c.archive, c.free}, row[len(row)-2:])
		require.Contains(t, node.fields(0), "storage")
	}
}
