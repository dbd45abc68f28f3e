package replica_test

import (
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
)

// unreliableListing omits the newest snapshot from some listings, as Raft's store does if it fails
// to read that snapshot's metadata.
type unreliableListing struct {
	raft.SnapshotStore
	failing []int64 // The first listing is 1.
	count   atomic.Int64
}

func (s *unreliableListing) List() ([]*raft.SnapshotMeta, error) {
	list, err := s.SnapshotStore.List()
	if slices.Contains(s.failing, s.count.Add(1)) {
		list = list[1:]
	}
	return list, err
}

func failListings(t *testing.T, dir string, failing ...int64) raft.SnapshotStore {
	return raftguard.NewCheckedSnapshots(&unreliableListing{SnapshotStore: fileSnapshots(t, dir), failing: failing}, dir)
}

// afterTwoSnapshots runs a test with a crashed node, which has written the keys a, b and c, and has
// taken a snapshot in dir after the first two.
func afterTwoSnapshots(t *testing.T, trailing uint64, test func(t *testing.T, c *Cluster, dir string)) {
	dir := t.TempDir()
	onDisk := func(m *Node) { m.Snapshots, m.Tuning.TrailingEntries = fileSnapshots(t, dir), trailing }
	Run(t, 1, onDisk, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		for _, key := range []string{"a", "b"} {
			l.Do(transport.Caller{}, Put(key, key))
			require.NoError(t, l.Replica.Snapshot(t.Context()))
		}
		l.Do(transport.Caller{}, Put("c", "c"))
		c.Crash(l)
		test(t, c, dir)
	})
}

// The state machine, the guards and Raft each list the snapshots, and must all see the same one.
func TestG2FailedReadOfSnapshotMetadataAtStartupLosesNoWrite(t *testing.T) {
	for listing := int64(1); listing <= 5; listing++ {
		t.Run(fmt.Sprint(listing), func(t *testing.T) {
			afterTwoSnapshots(t, 100, func(t *testing.T, c *Cluster, dir string) {
				c.Nodes[0].Snapshots = failListings(t, dir, listing)
				c.Start(c.Nodes[0])
				l := c.Leader()
				require.Equal(t, "abc", Value(t, l, "a")+Value(t, l, "b")+Value(t, l, "c"))
			})
		})
	}
}

func TestOfflineReadIsCompleteOrFailsWithAnIOError(t *testing.T) {
	for name, trailing := range map[string]uint64{"the log reaches the older snapshot": 100, "it does not": 0} {
		t.Run(name, func(t *testing.T) {
			afterTwoSnapshots(t, trailing, func(t *testing.T, c *Cluster, dir string) {
				read := func(failing ...int64) (*replica.Stored, error) {
					return replica.ReadStored(replica.Stores{Logs: c.Nodes[0].Disk, Snapshots: failListings(t, dir, failing...)})
				}
				want, err := read()
				require.NoError(t, err)
				for listing := int64(1); listing <= 2; listing++ {
					got, err := read(listing)
					require.NoError(t, err)
					require.Equal(t, want.State.Digest(), got.State.Digest())

					_, err = read(listing, listing+1)
					require.ErrorIs(t, err, syscall.EIO)
					require.NotErrorAs(t, err, new(*replica.UnrecoverableError))
				}
			})
		})
	}
}

type unwritableTerm struct{ raft.StableStore }

func (unwritableTerm) SetUint64([]byte, uint64) error { return syscall.EIO }

func TestFailedWriteOfTheTermAtStartupIsAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := raft.NewInmemStore()
		_, network := raft.NewInmemTransport("n1")
		_, err := replica.New(replica.Config{ID: "n1", Tuning: replica.DefaultTuning(), Transport: network,
			Stores: replica.Stores{Logs: disk, Stable: unwritableTerm{disk}, Snapshots: raft.NewInmemSnapshotStore()},
			Now:    time.Now, Log: slog.New(slog.DiscardHandler), Fatal: func(error) {}})
		require.ErrorContains(t, err, syscall.EIO.Error())
		require.NotErrorAs(t, err, new(*replica.UnrecoverableError))
	})
}
