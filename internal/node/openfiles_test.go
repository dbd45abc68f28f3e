package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport"
)

func TestConnectionLimitReservesFileDescriptors(t *testing.T) {
	for files, want := range map[uint64]int{0: minConnections, 256: minConnections, 1024: 256, 4096: 1792, 1 << 20: transport.DefaultMaxConnections, unlimited: transport.DefaultMaxConnections} {
		require.Equal(t, want, maxConnections(files), files)
	}
	require.NotZero(t, openFiles())
}
