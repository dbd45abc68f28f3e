package replica_test

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// snapshotDirs maps a node to the directory that holds its snapshots.
type snapshotDirs map[*Node]string

// use returns a function that gives a node real snapshot files and the lowest --snapshot-bytes.
func (d snapshotDirs) use(t *testing.T) func(*Node) {
	return func(m *Node) {
		d[m] = t.TempDir()
		files, err := raft.NewFileSnapshotStoreWithLogger(d[m], 2, hclog.NewNullLogger())
		require.NoError(t, err)
		m.Snapshots, m.Tuning.SnapshotBytes = raftguard.NewCheckedSnapshots(files, d[m]), 1<<20
	}
}

func (d snapshotDirs) bytes(t *testing.T, m *Node) (total int64) {
	require.NoError(t, filepath.Walk(d[m], func(_ string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			total += info.Size()
		}
		return err
	}))
	return total
}

func putLarge(t *testing.T, l *Node, value string) {
	require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", strings.Repeat(value, 600<<10))).Code)
}

func TestSnapshotsShrinkAfterALargeDeletion(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	dirs := snapshotDirs{}
	Run(t, 3, dirs.use(t), func(t *testing.T, c *Cluster) {
		l := c.Leader()
		putLarge(t, l, "v")
		for range 2 {
			<-time.After(time.Second) // a snapshot's name contains the time
			c.SnapshotAll(l)
		}
		putLarge(t, l, "")
		<-time.After(5 * time.Second)
		// Raft takes no snapshot on this node, because it applies no entry after its restart.
		restarted := c.Others(l)[0]
		require.NoError(t, restarted.Replica.Snapshot(t.Context()))
		c.Restart(restarted)
		<-time.After(time.Minute)
		for _, m := range c.Nodes {
			require.Less(t, dirs.bytes(t, m), int64(64<<10), m.ID)
		}
		at := l.Stats().SnapshotAt
		<-time.After(time.Minute)
		require.Equal(t, at, l.Stats().SnapshotAt, "an idle node takes no further snapshots")
	})
}

func TestLogBytesFromBeforeARestartCountTowardASnapshot(t *testing.T) {
	t.Parallel()
	Run(t, 1, func(m *Node) { m.Tuning.SnapshotBytes = 1 << 20 }, func(t *testing.T, c *Cluster) {
		putLarge(t, c.Leader(), "v")
		c.Restart(c.Leader())
		putLarge(t, c.Leader(), "w")
		<-time.After(2 * time.Second)
		require.NotZero(t, snapshotIndex(t, c.Leader()))
	})
}

// The leader is always due for a snapshot, which would truncate the entries that the followers need
// after theirs. The first follower is still replaying the log when the second has caught up.
func TestSlowFollowersCatchUpWithOneSnapshot(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	Run(t, 5, func(m *Node) { m.Tuning.TrailingEntries = 192 }, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		load := func(d time.Duration) {
			for i := range int(d / (10 * time.Millisecond)) {
				require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put(fmt.Sprint(i%10), "v")).Code)
				l.Applied(time.Second)
				<-time.After(10 * time.Millisecond)
			}
		}
		followers := c.Others(l)[:2]
		for i, m := range followers {
			c.Crash(m)
			m.Snapshots = delayedStore{m.Snapshots, time.Duration(5+i) * time.Second}
		}
		followers[0].Slow = 300 * time.Millisecond
		load(4 * time.Second)
		for _, m := range followers {
			c.Start(m)
		}
		load(20 * time.Second)
		for _, m := range followers {
			require.EqualValues(t, 1, m.Stats().Restores, m.ID)
			require.Less(t, l.View().Index()-m.View().Index(), uint64(256), m.ID)
		}
		require.Less(t, l.View().Index()-snapshotIndex(t, l), uint64(256), "the leader takes snapshots again")
		for _, m := range followers {
			c.Applied(m, l)
		}
	})
}

func TestFollowerOfAFullLeaderCatchesUpWithOneSnapshot(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		load := func(d time.Duration) {
			for range d / (200 * time.Millisecond) {
				require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
				<-time.After(200 * time.Millisecond)
			}
		}
		m := c.Others(l)[0]
		c.Crash(m)
		m.Snapshots = delayedStore{m.Snapshots, 7 * time.Second}
		l.Snapshotter().SetDiskPressure(replica.DiskFull)
		load(8 * time.Second)
		c.Start(m)
		load(35 * time.Second)
		c.Applied(m, l)
		require.EqualValues(t, 1, m.Stats().Restores)
		require.Less(t, l.View().Index()-snapshotIndex(t, l), uint64(32), "the leader takes snapshots again")
	})
}

// delayedStore is a snapshot store that waits before it accepts a snapshot.
type delayedStore struct {
	raft.SnapshotStore
	delay time.Duration
}

// Create implements raft.SnapshotStore.
func (s delayedStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	<-time.After(s.delay)
	return s.SnapshotStore.Create(v, index, term, c, at, t)
}
