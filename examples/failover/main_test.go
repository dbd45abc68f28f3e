package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const readme = "README.md"

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

func TestReadmeOutputShowsARetryAcrossALeaderChange(t *testing.T) {
	requireRetryAppliedOnce(t, doctest.Blocks(t, readme, "failover-output")[0].Text)
}

func TestRetryAcrossALeaderChangeIsAppliedOnce(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	cluster := clustertest.Start(t, localcluster.Config{RestartDelay: 50 * time.Millisecond})
	ctx, cancel := context.WithCancel(t.Context())
	var killer sync.WaitGroup
	killer.Go(func() { killLeaders(ctx, cluster) })
	defer killer.Wait()
	defer cancel()

	// The example gives up after a minute, in which a busy machine may manage only a few kills.
	out, stderr, err := runExample(t, cluster)
	for retries := 2; retries > 0 && strings.Contains(stderr, "no retry crossed a leader change"); retries-- {
		out, stderr, err = runExample(t, cluster)
	}
	require.NoError(t, err, "%s%s", out, stderr)
	t.Logf("output:\n%s", out)
	requireRetryAppliedOnce(t, out)
}

// runExample runs only the README's second command. The first one starts a cluster.
func runExample(t *testing.T, cluster *localcluster.Cluster) (stdout, stderr string, err error) {
	var diagnostics strings.Builder
	cmd := exec.Command("sh", "-c", doctest.Commands(t, readme, "failover-command")[1])
	cmd.Dir, cmd.Stderr = doctest.Path(t, "."), &diagnostics
	cmd.Env = append(os.Environ(), "KVONCE_ENDPOINTS="+strings.Join(cluster.Endpoints(), ","))
	out, err := cmd.Output()
	return string(out), diagnostics.String(), err
}

// killLeaders kills the leader every second until ctx is done, like "kvnode local
// --kill-leader-every 1s".
func killLeaders(ctx context.Context, cluster *localcluster.Cluster) {
	for range time.Tick(time.Second) {
		if _, err := cluster.KillLeader(ctx); err != nil {
			return
		}
	}
}

// requireRetryAppliedOnce checks that the counter always equals the number of calls, and that the
// output ends with a stored response from one term and a new write in a later term.
func requireRetryAppliedOnce(t *testing.T, output string) {
	t.Helper()
	var previous, last struct {
		call, counter, term int
		node                string
		replayed            bool
	}
	for line := range strings.Lines(output) {
		previous = last
		_, err := fmt.Sscanf(line, "call %d: counter=%d node=%s term=%d replayed=%t\n",
			&last.call, &last.counter, &last.node, &last.term, &last.replayed)
		require.NoError(t, err, line)
		require.Equal(t, last.call, last.counter, line)
	}
	require.True(t, previous.replayed, output)
	require.Equal(t, previous.call+1, last.call, output)
	require.Greater(t, last.term, previous.term, output)
}
