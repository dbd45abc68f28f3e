package node

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// A node that differs from the majority must not serve its state after a restart. As the last
// survivor, it can still be recovered, and the exclusion stays with the old cluster's data.
func TestG6DivergedNodeStaysOutButCanBeRecovered(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startedCluster(t, 1)
	m := c.nodes[0]
	c.mustPut("k", "v")
	k := m.node.replica.Load()
	view := k.View()
	report := fsm.DigestReport{Index: view.Index(), Sum: view.Digest() + 1, Scheme: fsm.DigestScheme}
	k.Propose(replica.Proposal{Item: &fsm.Item{Kind: fsm.ItemDigestReport, DigestReport: report}, Waiter: replica.IgnoreResult{}})
	require.Eventually(t, func() bool { return len(m.ended) > 0 }, testTimeout, poll)
	require.Equal(t, ExitDoNotRestart, ExitCode(c.halt(m)))
	require.NoError(t, k.Shutdown(testContext(t)))

	// After a fatal error, only the exit of the process releases the stores and the client port.
	next := newNetCluster(t, 1)
	restarted := next.nodes[0]
	dir := restarted.config.DataDir
	require.NoError(t, os.CopyFS(filepath.Join(dir, raftDir), os.DirFS(filepath.Join(m.config.DataDir, raftDir))))
	require.NoError(t, os.Rename(filepath.Join(m.config.DataDir, identityFile), filepath.Join(dir, identityFile)))
	requireStaysOut := func(dataDir string) {
		t.Helper()
		restarted.config.DataDir = dataDir
		next.start(restarted)
		next.requireExit(restarted, "a majority of the voters has")
		require.Nil(t, restarted.node.replica.Load(), "the node must not start Raft")
	}
	requireStaysOut(dir)

	s, err := datadir.Recover(dir, "", true)
	require.NoError(t, err)
	require.ErrorContains(t, s.Exclusion, "a majority of the voters has")
	before, err := filepath.Glob(filepath.Join(dir, "before-*"))
	require.NoError(t, err)
	require.Len(t, before, 1)
	requireStaysOut(before[0])

	restarted.config.DataDir = dir
	next.start(restarted)
	next.requireValue("k", "v")
}

func TestNodeDoesNotExitUntilItsExclusionIsStored(t *testing.T) {
	t.Parallel()
	n, failures := &Node{log: slog.New(slog.DiscardHandler)}, 1
	reason := &datadir.UnstoredError{Retry: func() error {
		if failures--; failures >= 0 {
			return syscall.EIO
		}
		return nil
	}}
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	n.awaitStoredExclusion(stopped, &datadir.UnstoredError{Retry: func() error { return syscall.EIO }}) // must return
	n.awaitStoredExclusion(t.Context(), reason)
	require.Negative(t, failures)
}
