package replica_test

import (
	"io"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func fileSnapshots(t *testing.T, dir string) raft.SnapshotStore {
	store, err := raft.NewFileSnapshotStore(dir, 2, io.Discard)
	require.NoError(t, err)
	return store
}

func TestG6CorruptMemoryStopsTheNode(t *testing.T) {
	for name, scan := range map[string]func(*testing.T, *Node) error{
		"snapshot": func(t *testing.T, m *Node) error { return m.Replica.Snapshot(t.Context()) },
		"backup": func(t *testing.T, m *Node) error {
			return m.Service.SaveSnapshot(t.Context(), &kvoncev1.SaveSnapshotRequest{}, io.Discard)
		},
	} {
		t.Run(name, func(t *testing.T) {
			// Store snapshots on disk, because Raft's in-memory store would keep the cancelled
			// snapshot.
			onDisk := func(m *Node) { m.Snapshots = fileSnapshots(t, t.TempDir()) }
			Run(t, 3, onDisk, func(t *testing.T, c *Cluster) {
				l := c.Leader()
				id := Register(t, l, "client", 0).ClientID
				synctest.Wait()
				stored, _ := l.View().Registry().Client(id)
				stored.Verifier[0] ^= 1
				require.Error(t, scan(t, l))
				require.Len(t, l.Fatal, 1)
				require.ErrorContains(t, <-l.Fatal, "corrupt")

				c.Restart(l)
				c.Applied(l, c.Leader())
				require.NoError(t, scan(t, l), "a restart rebuilds the state from disk")
			})
		})
	}
}

func TestInterruptedBackupDoesNotStopTheNode(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		r, w := io.Pipe()
		require.NoError(t, r.Close())
		require.ErrorIs(t, l.Service.SaveSnapshot(t.Context(), &kvoncev1.SaveSnapshotRequest{}, w), io.ErrClosedPipe)
		require.Empty(t, l.Fatal)
	})
}
