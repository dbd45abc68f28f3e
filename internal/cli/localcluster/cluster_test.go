package localcluster_test

import (
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// waitNodeReady waits until the given node knows the leader and serves requests.
func waitNodeReady(t *testing.T, c *localcluster.Cluster, id string) {
	t.Helper()
	require.Eventually(t, func() bool {
		s, err := c.Status(within(t, 5*time.Second), id)
		return err == nil && s.Ready
	}, clustertest.ReadyTimeout, 20*time.Millisecond, "%s", c.Node(id).LogTail())
}

// The cluster stays available while single nodes are stopped, killed, paused and restarted.
func TestClusterSurvivesStopKillAndPause(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	c := clustertest.Start(t, localcluster.Config{})
	var leader *localcluster.Node
	var status *kvoncev1.StatusResponse
	require.Eventually(t, func() bool {
		var err error
		leader, status, err = c.Leader(t.Context())
		return err == nil
	}, clustertest.ReadyTimeout, 20*time.Millisecond)
	require.Equal(t, leader.ID(), status.NodeId)
	require.Len(t, status.Members, 3)

	exit, err := leader.Stop(within(t, clustertest.ReadyTimeout))
	require.NoError(t, err)
	require.Equal(t, 0, exit.Code, exit.Text)
	require.Zero(t, leader.State().PID)
	next := clustertest.WaitReady(t, c)
	require.NotEqual(t, leader.ID(), next.ID(), "a stopped node hands leadership over")
	_, err = c.Status(within(t, clustertest.ReadyTimeout), leader.ID())
	require.Error(t, err)
	require.NoError(t, leader.Start(t.Context()))
	waitNodeReady(t, c, leader.ID())

	exit, err = next.Kill(within(t, clustertest.ReadyTimeout))
	require.NoError(t, err)
	require.Equal(t, -1, exit.Code, exit.Text)
	require.NoError(t, next.Start(t.Context()))
	paused := clustertest.WaitReady(t, c)
	require.NoError(t, paused.Pause(t.Context()))
	require.Eventually(t, func() bool {
		l, _, err := c.Leader(t.Context())
		return err == nil && l != paused
	}, clustertest.ReadyTimeout, 50*time.Millisecond, "a paused leader is replaced")
	require.NoError(t, paused.Continue(t.Context()))
	clustertest.WaitReady(t, c)
	_, err = c.Status(t.Context(), "n9")
	require.ErrorContains(t, err, `unknown node "n9"`)
}

// A killed leader is replaced and then restarted automatically.
func TestKilledLeaderIsReplacedAndRestarted(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	c := clustertest.Start(t, localcluster.Config{RestartDelay: 100 * time.Millisecond})
	for range 2 {
		f, err := c.KillLeader(within(t, clustertest.ReadyTimeout))
		require.NoError(t, err)
		require.NotZero(t, f.PID)
		require.Positive(t, f.After)
		waitNodeReady(t, c, f.Killed.ID())
		require.NotEqual(t, f.PID, f.Killed.State().PID)
	}
	// SIGABRT terminates the process in the same way as a panic. The supervisor must not mistake
	// that for a usage error, after which it would not restart the node.
	n := c.Node("n1")
	pid := n.State().PID
	p, err := os.FindProcess(pid)
	require.NoError(t, err)
	require.NoError(t, p.Signal(syscall.SIGABRT))
	waitNodeReady(t, c, "n1")
	require.Eventually(t, func() bool { s := n.State(); return s.PID != 0 && s.PID != pid }, clustertest.ReadyTimeout, 20*time.Millisecond)
}

// G2: a node whose data directory was wiped does not rejoin, and the other nodes keep serving.
func TestG2WipedNodeIsNotRestarted(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	config := localcluster.Config{RestartDelay: 50 * time.Millisecond, DataDir: t.TempDir(), BasePort: freeport.Block(t)}
	c, stop := clustertest.StartUntil(t, config)
	stop()
	require.NoError(t, os.RemoveAll(c.Node("n1").DataDir()))

	c, _ = clustertest.StartUntil(t, config)
	n := c.Node("n1")
	require.Eventually(t, func() bool { return n.State().GaveUp }, clustertest.ReadyTimeout, 20*time.Millisecond)
	require.Equal(t, 10, n.State().Last.Code)
	require.Contains(t, n.LogTail(), "under a new id", "the log must explain how to recover")
	leader := clustertest.WaitReady(t, c)
	require.NotEqual(t, "n1", leader.ID())
}

// A port conflict is detected before any node starts.
func TestRunFailsIfPortsAreInUse(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	config := localcluster.Config{Nodes: 1, DataDir: t.TempDir(), BasePort: freeport.Block(t), Binary: clustertest.Build(t)}
	clustertest.Start(t, config)
	config.DataDir = t.TempDir()
	other, err := localcluster.New(config)
	require.NoError(t, err)
	require.ErrorContains(t, other.Run(t.Context()), "try another --base-port")
	require.NoDirExists(t, other.Node("n1").DataDir())
	_, err = other.WaitReady(t.Context())
	require.ErrorIs(t, err, localcluster.ErrNotRunning)
}
