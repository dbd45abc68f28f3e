package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport"
)

func TestConnectionLimitReservesFileDescriptors(t *testing.T) {
	for files, want := range map[uint64]int{0: minConnections, 256: minConnections, 1024: 256, 4096: 1536, 1 << 20: transport.DefaultMaxConnections, unlimited: transport.DefaultMaxConnections} {
		require.Equal(t, want, maxConnections(files), files)
	}
	require.NotZero(t, openFiles())
}

func TestConnectionsLeaveDescriptorsForSavingADeletedArchive(t *testing.T) {
	for _, files := range []uint64{4096, 20_000, 65_536} {
		require.GreaterOrEqual(t, heldFiles(files), int(files/16))
		require.LessOrEqual(t, 2*maxConnections(files)+archiveFiles(files)+heldFiles(files), int(files)-reservedFiles/2)
	}
}
