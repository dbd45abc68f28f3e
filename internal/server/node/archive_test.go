package node

import (
	"bytes"
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// archivingCluster returns a cluster whose nodes archive messages almost immediately, each with a
// different threshold, and retain no log entries after a snapshot.
func archivingCluster(t *testing.T, nodes int) *netCluster {
	c := newNetCluster(t, nodes)
	for i, m := range c.nodes {
		m.config.Tuning.ArchiveRecords, m.config.Tuning.TrailingEntries = uint64(1+2*i), 0
	}
	return c
}

func (m *netNode) view() *fsm.State { return m.node.replica.Load().View() }

// finish processes the messages numbered [from, to) for the first time, and waits until they are
// archived.
func (c *netCluster) finish(k *client.Client, from, to int, nodes ...*netNode) {
	for i := from; i < to; i++ {
		key := strconv.Itoa(i)
		r, err := k.Consumer("c").Process(c.t.Context(), client.Message{Key: key}, nil, client.RecordResult([]byte(key)))
		require.NoError(c.t, err)
		require.False(c.t, r.Duplicate, key)
	}
	for _, m := range nodes {
		require.Eventually(c.t, func() bool {
			return m.view().Inbox().Extent().Len()+m.config.Tuning.ArchiveRecords > uint64(to)
		}, testTimeout, poll)
	}
}

// requireFinished checks that the first n messages are duplicates when redelivered, and are listed
// as completed.
func (c *netCluster) requireFinished(k *client.Client, n int) {
	for i := range n {
		key := strconv.Itoa(i)
		r, err := k.Consumer("c").Process(c.t.Context(), client.Message{Key: key}, nil)
		require.NoError(c.t, err)
		require.True(c.t, r.Duplicate, key)
		require.Equal(c.t, key, string(r.Result))
	}
	listed := 0
	for _, err := range k.Inbox().Messages(c.t.Context(), "c", client.MessageCompleted, 0) {
		require.NoError(c.t, err)
		listed++
	}
	require.Equal(c.t, n, listed)
}

func (c *netCluster) snapshot(nodes ...*netNode) {
	for _, m := range nodes {
		require.Eventually(c.t, func() bool { return m.node.replica.Load().Snapshot(c.t.Context()) == nil }, testTimeout, poll)
	}
}

// archivePaths returns the paths in the node's Raft directory that match a pattern.
func (m *netNode) archivePaths(pattern string) []string {
	paths, _ := filepath.Glob(filepath.Join(datadir.RaftPath(m.config.DataDir), pattern))
	return paths
}

// generations matches the directories of the archive.
const generations = "archive.[0-9]*"

// awaitCatalog waits until the node has converted any archive that it began in the older format.
func (c *netCluster) awaitCatalog(m *netNode) {
	require.Eventually(c.t, func() bool {
		return len(m.archivePaths("archive.catalog")) > 0 && len(m.archivePaths("archive")) == 0
	}, testTimeout, poll)
}

func removePaths(paths []string) (err error) {
	for _, path := range paths {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return err
}

// requireInstalled waits until a node has received the first n messages in a snapshot from the
// leader.
func (c *netCluster) requireInstalled(m *netNode, restores, n uint64) {
	c.ready(m)
	require.Eventually(c.t, func() bool { return m.view().Inbox().Stats().Completed >= n }, testTimeout, poll)
	require.GreaterOrEqual(c.t, m.node.replica.Load().Stats().Restores, restores)
}

func TestArchivedMessagesSurviveCatchingUpJoiningAndRecovery(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := archivingCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	c.finish(k, 0, 20, c.nodes...)

	lagging := c.others(c.leaderNode())[0]
	c.snapshot(lagging)
	require.NoError(t, c.halt(lagging))
	c.finish(k, 20, 40, c.others(lagging)...)
	c.snapshot(c.others(lagging)...)
	c.start(lagging)
	c.requireInstalled(lagging, 2, 40)

	c.snapshot(c.nodes...)
	joining := c.replacement("n4")
	c.start(joining)
	require.Eventually(t, func() bool { return k.AddMember(t.Context(), "n4", joining.config.ListenRaft) == nil }, testTimeout, poll)
	c.requireInstalled(joining, 1, 40)
	require.Equal(t, contentsOf(t, lagging.backup(t)).DataDigest, contentsOf(t, joining.backup(t)).DataDigest)

	for _, m := range c.nodes {
		require.NoError(t, c.halt(m))
	}
	_, err := datadir.Recover(lagging.config.DataDir, "", true)
	require.NoError(t, err)
	c.start(lagging)
	c.ready(lagging)
	c.requireFinished(c.open(), 40)
}

func TestArchiveSurvivesRestartAndRestore(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	old := archivingCluster(t, 1)
	m := old.nodes[0]
	old.start(m)
	old.ready(m)
	require.Equal(t, kvoncev1.InboxResult_PROCESSED, m.node.Service().Process(testContext(t), keyedIncrement("k")).GetCommand().GetInbox().GetStatus())
	old.finish(old.open(), 0, 20, m)
	old.snapshot(m)
	require.NoError(t, old.halt(m))
	old.start(m)
	old.ready(m)
	old.requireFinished(old.open(), 20)
	file := m.backup(t)
	require.EqualValues(t, 20, contentsOf(t, file).Messages)

	c := archivingCluster(t, 1)
	require.Positive(t, c.restore(file, "").Inbox().Extent().Len(), "the restore archives instead of loading")
	c.start(c.nodes...)
	c.ready(c.nodes...)
	c.requireFinished(c.open(), 20)
	again := c.nodes[0].node.Service().Process(testContext(t), keyedIncrement("k"))
	require.Equal(t, kvoncev1.InboxResult_DUPLICATE, again.GetCommand().GetInbox().GetStatus())
	require.Equal(t, contentsOf(t, file).DataDigest, contentsOf(t, c.nodes[0].backup(t)).DataDigest)
}

func TestNodeWithoutItsArchiveDoesNotStart(t *testing.T) {
	t.Parallel()
	c := archivingCluster(t, 1)
	m := c.nodes[0]
	c.start(m)
	c.ready(m)
	k := c.open()
	c.finish(k, 0, 3, m)
	require.NoError(t, k.Close(t.Context()))
	c.snapshot(m)
	require.NoError(t, c.halt(m))
	databases := append(m.archivePaths("archive"), m.archivePaths(generations)...)
	for _, paths := range [][]string{databases, m.archivePaths("archive*")} {
		require.NoError(t, removePaths(paths))
		c.start(m)
		err := <-m.ended
		m.stop = nil
		require.Equal(t, ExitDoNotRestart, ExitCode(err), "%v", err)
		require.ErrorContains(t, err, "the message archive is corrupt")
		require.ErrorContains(t, err, "replace the node under a new id")
		_, err = datadir.Recover(m.config.DataDir, "", false)
		require.Equal(t, 1, strings.Count(err.Error(), "replace the node"), "%v", err)
		require.Equal(t, ExitDoNotRestart, ExitCode(err), "%v", err)
	}
}

func TestQuotasFromLaterFeatureLevelsCanBeSetAtBootstrap(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	m.config.Settings[fsm.InboxConsumerRecords] = 7
	m.config.Settings[fsm.OpenMetrics] = 0
	m.config.Settings[fsm.InboxRecords], m.config.Settings[fsm.HTTPKeyRecords] = 5e9, 2e9
	c.start(m)
	c.ready(m)
	require.Equal(t, m.config.Settings, m.view().Settings())
	require.Greater(t, m.view().Settings()[fsm.InboxRecords], uint64(100_000_000))
}

// After recovery, the recovered node has the only copy of the archive. Corruption must therefore be
// detected during recovery, while the other surviving nodes still have their copies.
func TestRecoveryRejectsACorruptArchive(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := archivingCluster(t, 1)
	m := c.nodes[0]
	c.start(m)
	c.ready(m)
	k := c.open()
	result := make([]byte, 4096) // Random bytes appear in the file as they are, despite its compression.
	_, _ = rand.Read(result)
	_, err := k.Consumer("c").Process(t.Context(), client.Message{Key: "m"}, nil, client.RecordResult(result))
	require.NoError(t, errors.Join(err, k.Close(t.Context())))
	require.Eventually(t, func() bool { return m.view().Inbox().Extent().Len() == 1 }, testTimeout, poll)
	c.snapshot(m)
	require.NoError(t, c.halt(m))

	for _, name := range m.archivePaths("archive*/*.sst") {
		content, err := os.ReadFile(name)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(name, bytes.ReplaceAll(content, result[2000:2016], make([]byte, 16)), 0o600))
	}
	_, err = datadir.Recover(m.config.DataDir, "", false)
	require.ErrorContains(t, err, "the message archive is corrupt")
	require.Equal(t, ExitDoNotRestart, ExitCode(err))
}
