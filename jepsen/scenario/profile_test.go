//go:build linux

package scenario

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestConsecutiveSeedsCoverAllClusterHistories(t *testing.T) {
	for first := range uint64(20) {
		seen := map[profile]bool{}
		for seed := first; seed < first+10; seed++ {
			p := drawProfile(seed)
			require.Equal(t, p, drawProfile(seed))
			require.False(t, p.compacts && !p.snapshot, "compaction would take a snapshot")
			seen[profile{origin: p.origin, snapshot: p.snapshot}] = true
		}
		require.Len(t, seen, 2*len(origins))
	}
}
