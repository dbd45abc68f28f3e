package node

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func awaitLoss(t *testing.T, m *netNode) {
	t.Helper()
	failed := func(c service.Check) bool { return c.Name == "files" && !c.OK }
	require.Eventually(t, func() bool { return slices.ContainsFunc(m.node.Service().Checks(), failed) }, testTimeout, poll)
}

// startWithAllFiles starts a single node that has a snapshot and an archive.
func startWithAllFiles(t *testing.T, logStore string) *netNode {
	t.Parallel()
	c := archivingCluster(t, 1)
	m := c.nodes[0]
	m.config.LogStore = logStore
	c.start(m)
	c.ready(m)
	k := c.open()
	c.finish(k, 0, 3, m)
	require.NoError(t, k.Close(t.Context()))
	c.snapshot(m)
	c.awaitCatalog(m)
	return m
}

func TestNodeWithLostFilesIsUnreadyAndCanBeSaved(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	replace := func(path string) error {
		if err := os.RemoveAll(path); err != nil {
			return err
		}
		return os.WriteFile(path, nil, 0o600)
	}
	for store, patterns := range map[string][]string{
		datadir.LogInBolt: {".", "raft/raft.db"},
		datadir.LogInWAL: {".", "node.json", "raft/raft.db", "raft/wal", "raft/wal/*.wal", "raft/snapshots/*/state.bin",
			"raft/" + generations, "raft/" + generations + "/*.sst"},
	} {
		for _, pattern := range patterns {
			for name, damage := range map[string]func(string) error{"deleted": os.RemoveAll, "replaced": replace} {
				t.Run(store+" "+filepath.Base(pattern)+" "+name, func(t *testing.T) {
					m := startWithAllFiles(t, store)
					paths, err := filepath.Glob(filepath.Join(m.config.DataDir, pattern))
					require.NoError(t, err)
					for _, path := range paths { // A compaction may add a file during a removal.
						require.Eventually(t, func() bool { return damage(path) == nil }, testTimeout, poll)
					}
					awaitLoss(t, m)
					_ = m.node.replica.Load().Snapshot(testContext(t)) // may fail, but must not end the node
					requireSalvageable(t, m)
				})
			}
		}
	}
}

func TestFailedArchiveWriteAfterALossHaltsOnlyThatNode(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := archivingCluster(t, 3)
	m := c.nodes[0]
	m.config.Tuning.ArchiveRecords = 7 // The generation must stay open, because a write to a new one succeeds.
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	for i := range 5 { // The node's own compactions are not a loss.
		c.finish(k, 10*i, 10*i+10, m)
		c.snapshot(m)
		c.awaitCatalog(m)
		require.NoError(t, m.node.replica.Load().Files().Loss())
	}
	require.Eventually(t, func() bool { return removePaths(m.archivePaths(generations)) == nil }, testTimeout, poll)
	c.finish(k, 50, 60)
	require.Eventually(t, m.node.halted, testTimeout, poll)
	c.finish(k, 60, 70)
	requireSalvageable(t, m)
}

func TestExcludedNodeWithLostFilesExits(t *testing.T) {
	slow.Test(t)
	m := startWithAllFiles(t, datadir.LogInWAL)
	require.NoError(t, os.Remove(filepath.Join(m.config.DataDir, "node.json")))
	awaitLoss(t, m)
	var reported Node // A real fatal error would leave the node's goroutines running.
	reported.log, reported.fatal = m.node.log, make(chan error, 1)
	reported.replica.Store(m.node.replica.Load())
	r := running{Node: &reported, dir: &datadir.Dir{}}
	r.haltOrExit(replica.NewExclusion(replica.Diverged, "the state differs"))
	require.Len(t, reported.fatal, 1)
}

func requireSalvageable(t *testing.T, m *netNode) {
	t.Helper()
	local := &kvoncev1.SaveSnapshotRequest{Consistency: kvoncev1.Consistency_SERIALIZABLE}
	require.NoError(t, m.node.Service().SaveSnapshot(testContext(t), local, io.Discard))
	require.NoError(t, m.node.Service().Live())
	require.Empty(t, m.ended)
}
