//go:build linux

package cluster_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Nodes recover after being stopped, paused or killed, and report their exit status.
func TestNodesCanBeStoppedPausedKilledAndRestarted(t *testing.T) {
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		config.Flags = []string{"--setting=window=77"}
		c, leader := start(t, config)
		ctx := within(t, waitTimeout)
		k := open(t, c.ClientOptions()...)
		require.NoError(t, leader.Start(), "starting a running node is a no-op")
		_, ended := leader.Exit()
		require.False(t, ended)

		exit, err := leader.Stop(ctx)
		require.NoError(t, err)
		require.Equal(t, 0, exit.Code, exit.Text)
		_, ended = leader.Exit()
		require.True(t, ended)
		require.NoError(t, leader.Start())
		next, err := c.WaitReady(ctx)
		require.NoError(t, err)
		put(t, k, "a", "1")

		require.NoError(t, next.Pause(ctx))
		require.False(t, next.Running())
		require.NotZero(t, next.State().PID)
		third := waitLeader(t, c, next)
		put(t, k, "a", "2")
		require.NoError(t, next.Continue(ctx))
		_, err = c.WaitReady(ctx)
		require.NoError(t, err)

		exit, err = third.Kill(ctx)
		require.NoError(t, err)
		require.Equal(t, localcluster.Exit{Code: -1, Text: "signal: killed"}, exit)
		require.NoError(t, third.Start())
		_, err = c.WaitReady(ctx)
		require.NoError(t, err)
		require.Equal(t, "2", get(t, k, "a"))
		settings, err := k.Settings(ctx)
		require.NoError(t, err)
		i := slices.IndexFunc(settings, func(s *kvoncev1.SettingInfo) bool { return s.GetName() == "window" })
		require.EqualValues(t, 77, settings[i].GetValue())
	})
}

// A restarted node runs the binary that was last passed to SetBinary.
func TestSetBinaryAppliesAtNextStart(t *testing.T) {
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		c, leader := start(t, config)
		ctx := within(t, waitTimeout)
		other := filepath.Join(t.TempDir(), "kvnode")
		program, err := os.ReadFile(config.Binary)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(other, program, 0o700))
		_, err = leader.Kill(ctx)
		require.NoError(t, err)
		leader.SetBinary(other)
		require.NoError(t, leader.Start())
		_, err = c.WaitReady(ctx)
		require.NoError(t, err)
		runs, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", leader.State().PID))
		require.NoError(t, err)
		require.Equal(t, other, runs)
	})
}

// A joining node waits to be added. After SetStandalone, a node bootstraps a single-node cluster
// instead.
func TestNodeStartedLaterJoinsClusterOrBootstrapsItsOwn(t *testing.T) {
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		config.Nodes, config.Joining = 3, 2
		c, leader := start(t, config)
		require.Equal(t, "n1", leader.ID())
		ctx := within(t, waitTimeout)
		k := open(t, c.ClientOptions()...)
		joins, alone := c.Node("n2"), c.Node("n3")
		require.NoError(t, joins.Start())
		require.Eventually(t, func() bool { return k.AddMember(ctx, joins.ID(), joins.RaftAddress()) == nil }, waitTimeout, 50*time.Millisecond)
		_, err := c.WaitReady(ctx)
		require.NoError(t, err)
		alone.SetStandalone()
		require.NoError(t, alone.Start())
		require.Eventually(t, func() bool {
			s, err := alone.Status(ctx)
			return err == nil && s.GetReady() && len(s.GetMembers()) == 1
		}, waitTimeout, 50*time.Millisecond)
	})
}
