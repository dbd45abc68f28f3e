package node

import (
	"crypto/rand"
	"io/fs"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// volume simulates a 10 GiB file system that a data directory shares with other files. Its free
// space follows the real size of the directory.
type volume struct {
	dir string
	// available is the space that the other files leave for the directory.
	available atomic.Int64
}

func mountVolume(m *netNode) *volume {
	v := &volume{dir: m.config.DataDir}
	v.available.Store(10 << 30)
	m.config.DiskSpace = func() (free, total uint64) { return uint64(max(0, v.available.Load()-v.used())), 10 << 30 }
	return v
}

// used ignores errors, because the node deletes files during the walk.
func (v *volume) used() (size int64) {
	_ = filepath.WalkDir(v.dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil {
			return nil
		}
		if info, err := e.Info(); err == nil {
			size += info.Size()
		}
		return nil
	})
	return size
}

// fill leaves a node 8 MiB short of its minimum, after it has reclaimed what it can.
func (v *volume) fill(c *netCluster, m *netNode) {
	c.snapshot(m, m)
	v.available.Store(0)
	require.Eventually(c.t, func() bool { return m.node.Service().Stats().ClusterDiskFull }, testTimeout, poll)
	v.available.Store(v.used() + int64(m.node.Service().Stats().Disk.Minimum) - 8<<20)
}

func requireWritable(t *testing.T, k *client.Client) {
	t.Helper()
	require.Eventually(t, func() bool {
		_, err := k.Put(testContext(t), "new", nil)
		return err == nil
	}, 2*testTimeout, 200*time.Millisecond)
}

// startOnVolume starts a single node on a simulated volume, and opens an ordered client.
func startOnVolume(t *testing.T) (*netCluster, *volume, *client.Client) {
	slow.Test(t)
	t.Parallel()
	c := archivingCluster(t, 1)
	v := mountVolume(c.nodes[0])
	c.start(c.nodes...)
	c.ready(c.nodes...)
	return c, v, c.open(client.WithOrdered())
}

// The next snapshot writes the archive's buffer, so its records need space although they have left
// the state.
func TestDiskMinimumIncludesBufferedRecords(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	const resultBytes = 1000 << 10
	c := archivingCluster(t, 1)
	m := c.nodes[0]
	m.config.Tuning.ArchiveRecords = 8 // each record is buffered at once, and none is written
	mountVolume(m)
	c.start(m)
	c.ready(m)
	minimum := func() uint64 { return m.node.Service().Stats().Disk.Minimum }
	require.Eventually(t, func() bool { return minimum() > 0 }, testTimeout, poll)
	empty, k := minimum(), c.open()
	for i := range 3 {
		message := client.Message{Key: strconv.Itoa(i)}
		_, err := k.Consumer("c").Process(testContext(t), message, nil, client.RecordResult(make([]byte, resultBytes)))
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool {
		buffered := m.node.replica.Load().Stats().Archive.BufferBytes
		return buffered > 2*resultBytes && minimum() > empty+3*resultBytes
	}, testTimeout, poll)
}

func TestFullDiskIsRemediedByAddingSpace(t *testing.T) {
	c, v, k := startOnVolume(t)
	c.finish(k, 0, 3, c.nodes...)
	v.available.Store(0)
	require.Eventually(t, func() bool { return c.nodes[0].node.Service().Stats().ClusterDiskFull }, testTimeout, poll)
	_, err := k.Put(testContext(t), "new", nil)
	require.ErrorIs(t, err, client.ErrKeySpaceFull)
	_, err = k.Consumer("c").Process(testContext(t), client.Message{Key: "new"}, nil)
	require.ErrorIs(t, err, client.ErrInboxFull)
	c.requireFinished(k, 3)
	require.NotEmpty(t, c.nodes[0].backup(t))

	v.available.Store(10 << 30)
	requireWritable(t, k)
}

func TestFullDiskIsRemediedByDeletingKeys(t *testing.T) {
	slow.Lengthy(t)
	c, v, k := startOnVolume(t)
	for i := range 24 {
		putSized(t, k, "old/"+strconv.Itoa(i), 1<<20)
	}
	v.fill(c, c.nodes[0])
	before, took := v.used(), c.nodes[0].node.replica.Load().Stats().SnapshotTook
	_, err := k.DeletePrefix(testContext(t), "old/")
	require.NoError(t, err)
	requireWritable(t, k)
	timeout := 2*testTimeout + 40*took // slow snapshots are rarer
	require.Eventually(t, func() bool { return v.used() < before-40<<20 }, timeout, poll, "both snapshots must be replaced")
}

func TestFullDiskIsRemediedByShorteningARetention(t *testing.T) {
	slow.Lengthy(t)
	c, v, k := startOnVolume(t)
	result := make([]byte, 1000<<10)
	for i := range 48 {
		_, _ = rand.Read(result) // incompressible; never fails
		_, err := k.Consumer("c").Process(testContext(t), client.Message{Key: strconv.Itoa(i)}, nil, client.RecordResult(result))
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool { return c.nodes[0].view().Inbox().Extent().Len() == 48 }, testTimeout, poll)
	v.fill(c, c.nodes[0])
	before := v.used()
	_, err := k.Inbox().DeclareConsumer(testContext(t), "c", client.Spans{Retention: 24 * time.Hour, ResultRetention: time.Second})
	require.NoError(t, err)
	requireWritable(t, k)
	require.Eventually(t, func() bool { return v.used() < before-32<<20 }, 2*testTimeout, poll, "the results must leave the disk")
}

func TestFullNodeIsReplacedWhileTheClusterRejectsWrites(t *testing.T) {
	slow.Lengthy(t)
	c, v, k := startOnVolume(t)
	first, second := c.nodes[0], c.replacement("n2")
	second.config.DiskSpace = nil
	v.available.Store(0)
	require.Eventually(t, func() bool { return first.node.Service().Stats().ClusterDiskFull }, testTimeout, poll)
	c.start(second)
	require.Eventually(t, func() bool { return k.AddMember(testContext(t), "n2", second.config.ListenRaft) == nil }, testTimeout, poll)
	require.Eventually(t, func() bool { return k.PromoteMember(testContext(t), "n2") == nil }, testTimeout, poll)
	require.Eventually(t, func() bool { return k.RemoveMember(testContext(t), "n1") == nil }, testTimeout, poll)
	first.requireExitAfterRemoval(t)
	requireWritable(t, c.open())
}
