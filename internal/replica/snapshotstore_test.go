package replica_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
)

func TestG6CorruptSnapshotFileStopsTheLeaderThatSendsIt(t *testing.T) {
	dir := t.TempDir()
	onDisk := func(m *Node) {
		m.Snapshots, m.Tuning.TrailingEntries = fileSnapshots(t, filepath.Join(dir, m.ID)), 0
	}
	Run(t, 3, onDisk, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		lagging := c.Others(l)[0]
		c.Crash(lagging)
		for range 5 {
			l.Do(transport.Caller{}, Put("k", "v"))
		}
		require.NoError(t, l.Replica.Snapshot(t.Context()))
		list, err := l.Snapshots.List()
		require.NoError(t, err)
		require.NoError(t, os.Truncate(filepath.Join(dir, l.ID, "snapshots", list[0].ID, "state.bin"), 10))
		c.Start(lagging)
		select {
		case err := <-l.Fatal:
			require.ErrorAs(t, err, new(*raftguard.DamagedError))
		case <-time.After(time.Minute):
			t.Fatal("the leader keeps running, and the follower cannot catch up")
		}
	})
}
