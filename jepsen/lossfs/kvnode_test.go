//go:build linux

package lossfs_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// startNode starts a single-node cluster that stores its data under dir. The node's log is written
// elsewhere.
func startNode(t *testing.T, dir string) (*localcluster.Cluster, *client.Client) {
	t.Helper()
	clustertest.Exclusive(t)
	c := clustertest.Start(t, localcluster.Config{
		Nodes:     1,
		NodeFlags: map[string][]string{"n1": {"--data-dir", filepath.Join(dir, "data")}},
	})
	k, err := client.Open(t.Context(), client.WithEndpoints(c.Endpoints()...))
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), clustertest.ReadyTimeout)
		defer cancel()
		require.NoError(t, k.Close(ctx))
	})
	return c, k
}

// Writes that a node acknowledged survive three power cuts (G2). The second and third power cuts
// also tear unsynced writes.
func TestAcknowledgedWritesSurvivePowerCuts(t *testing.T) {
	slow.Test(t)
	v, _, dir := mount(t)
	c, k := startNode(t, dir)
	ctx, cancel := context.WithTimeout(t.Context(), 3*clustertest.ReadyTimeout)
	defer cancel()
	value := strings.Repeat("v", 10000)
	for round := range 3 {
		for i := range 20 {
			_, err := k.Put(ctx, fmt.Sprintf("%d/%d", round, i), []byte(value))
			require.NoError(t, err)
		}
		_, err := c.Node("n1").Kill(ctx)
		require.NoError(t, err)
		if round == 0 {
			require.NoError(t, v.PowerCut(nil))
		} else {
			require.NoError(t, v.PowerCut(rand.New(rand.NewPCG(uint64(round), 0))))
		}
		require.NoError(t, c.Node("n1").Start(ctx))
		for i := range (round + 1) * 20 {
			got, err := k.Get(ctx, fmt.Sprintf("%d/%d", i/20, i%20))
			require.NoError(t, err)
			require.Equal(t, value, string(got.Value))
		}
	}
	require.NotZero(t, v.Counters().Syncs)
	_, err := os.Stat(filepath.Join(dir, "data"))
	require.NoError(t, err, "the node has used the file system")
}
