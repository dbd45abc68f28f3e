package node

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// restartAndWrite starts the node with the given log store, checks the keys written so far, writes
// one more key and stops the node.
func restartAndWrite(t *testing.T, c *netCluster, store string, written int) {
	t.Helper()
	m := c.nodes[0]
	m.config.LogStore = store
	c.start(m)
	c.ready(m)
	for i := range written {
		require.Equal(t, fmt.Sprint(i), string(c.call(memcluster.Get(fmt.Sprint("k", i))).GetRead().Kvs[0].Value))
	}
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put(fmt.Sprint("k", written), fmt.Sprint(written))).Code)
	require.NoError(t, c.halt(m))
}

func TestLogMigratesBetweenStores(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 1)
	for i, step := range []struct {
		requested string
		want      string
	}{{datadir.LogInBolt, datadir.LogInBolt}, {datadir.LogInWAL, datadir.LogInWAL}, {"", datadir.LogInWAL}, {datadir.LogInBolt, datadir.LogInBolt}, {"", datadir.LogInBolt}} {
		restartAndWrite(t, c, step.requested, i)
		f, err := datadir.Open(c.nodes[0].config.DataDir, "n1", c.nodes[0].config.ClusterName)
		require.NoError(t, err)
		require.Equal(t, step.want == datadir.LogInWAL, f.Identity().Format == walFormat, "step %d", i)
		require.NoError(t, f.Close())
		_, err = os.Stat(filepath.Join(c.nodes[0].config.DataDir, raftDir, walDir))
		require.Equal(t, step.want == datadir.LogInWAL, err == nil, "step %d", i)
	}
}
