package node

import (
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// A new node is started with --initial-cluster although the cluster is already running. The node
// has not lost any data, so its error message must advise the operator to use --join.
func TestNewNodeWithoutJoinFlagExitsWithAdvice(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	for _, id := range []string{"n4", "a1"} { // a1 has the lowest id, so it would bootstrap a new cluster
		n := c.replacement(id)
		n.config.Join, n.config.InitialCluster = false, []Peer{{ID: "n1", RaftAddress: c.nodes[0].config.ListenRaft}, {ID: id, RaftAddress: n.config.ListenRaft}}
		c.start(n)
		err := <-n.ended
		n.stop = nil
		require.Equal(t, ExitDoNotRestart, ExitCode(err))
		require.ErrorContains(t, err, id+" is not a member of the cluster that n1 has started: start it with --join")

		n.config.Join, n.config.InitialCluster = true, nil
		c.start(n)
		k := c.open()
		require.Eventually(t, func() bool { return k.AddMember(t.Context(), id, n.config.ListenRaft) == nil }, testTimeout, 50*time.Millisecond)
		c.ready(n)
	}
}

// An initial member that was started with --join by mistake does not bootstrap. The other members
// wait until that member restarts with an empty data directory.
func TestInitialMemberWithJoinFlagBlocksBootstrap(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	c := newNetCluster(t, 2)
	first, second := c.nodes[0], c.nodes[1]
	first.config.Join = true
	c.start(first)
	require.Eventually(t, func() bool {
		s, err := first.status(testContext(t))
		return err == nil && strings.Contains(s.GetLeaderless(), "kvclient member add n1="+first.config.ListenRaft)
	}, testTimeout, 100*time.Millisecond)

	require.NoError(t, c.halt(first))
	first.config.Join = false
	var log lockedbuffer.Buffer
	second.config.Logger = slog.New(slog.NewTextHandler(&log, nil))
	c.start(first, second)
	require.Eventually(t, func() bool {
		return strings.Contains(log.String(), "n1 was started with --join and has not joined a cluster")
	}, testTimeout, 10*time.Millisecond)
	require.NoError(t, c.halt(first))
	require.NoError(t, os.RemoveAll(first.config.DataDir))
	c.start(first)
	c.ready(first, second)
}

func TestDeadNodeIsNotPromoted(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 1)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	n, k := c.replacement("n4"), c.open()
	c.start(n)
	require.Eventually(t, func() bool { return k.AddMember(t.Context(), "n4", n.config.ListenRaft) == nil }, testTimeout, 50*time.Millisecond)
	c.ready(n)
	require.NoError(t, c.halt(n))
	err := k.PromoteMember(t.Context(), "n4")
	require.ErrorIs(t, err, client.ErrRefused)
	require.ErrorContains(t, err, "node n4 is not responding at "+n.config.ListenClient)
}
