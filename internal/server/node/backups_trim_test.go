package node

import (
	"io"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestLoweredBackupRetentionAppliesAtStartup(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	c.start(m)
	c.ready(m)
	store := &backup.Store{Dir: t.TempDir(), Cluster: m.node.replica.Load().View().ClusterID(), Keep: 3}
	require.NoError(t, c.halt(m))
	dir, err := datadir.Open(m.config.DataDir, "", "")
	require.NoError(t, err)
	require.NoError(t, dir.SetCluster(store.Cluster)) // The node may have stopped before it recorded the cluster id.
	require.NoError(t, dir.Close())
	for age := time.Duration(store.Keep); age > 0; age-- {
		require.NoError(t, store.Add(time.Now().Add(-age*time.Minute), func(w io.Writer) error {
			_, err := io.WriteString(w, "a node would replace an empty backup")
			return err
		}))
	}

	m.config.Backups = Backups{Dir: store.Dir, Every: 24 * time.Hour, Keep: 1} // no new backup is due
	c.start(m)
	c.ready(m)
	files, err := os.ReadDir(store.Dir)
	require.NoError(t, err)
	require.Len(t, files, 1)
}
