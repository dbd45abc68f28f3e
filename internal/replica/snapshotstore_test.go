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
	require.ErrorAs(t, sendTruncatedSnapshot(t, "state.bin"), new(*raftguard.CorruptionError))
}

// The next startup decides whether the snapshot is corrupt.
func TestUnreadableSnapshotMetadataRestartsTheLeaderThatSendsIt(t *testing.T) {
	err := sendTruncatedSnapshot(t, "meta.json")
	require.ErrorContains(t, err, "restart the node")
	require.NotErrorAs(t, err, new(*raftguard.CorruptionError))
}

// sendTruncatedSnapshot returns the error with which the leader stops.
func sendTruncatedSnapshot(t *testing.T, file string) (fatal error) {
	dir := t.TempDir()
	onDisk := func(m *Node) {
		own := filepath.Join(dir, m.ID)
		m.Snapshots, m.Tuning.TrailingEntries = raftguard.NewCheckedSnapshots(fileSnapshots(t, own), own), 0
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
		require.NoError(t, os.Truncate(filepath.Join(dir, l.ID, "snapshots", list[0].ID, file), 10))
		c.Start(lagging)
		select {
		case fatal = <-l.Fatal:
		case <-time.After(time.Minute):
			t.Fatal("the leader keeps running, and the follower cannot catch up")
		}
	})
	return fatal
}
