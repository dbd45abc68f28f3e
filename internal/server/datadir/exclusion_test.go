package datadir

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
)

func TestOnlyExclusionsAreStoredAndOnlyForTheirCluster(t *testing.T) {
	d := &Dir{path: t.TempDir(), id: Identity{Cluster: ID{1}}}
	require.NoError(t, os.Mkdir(d.raft(), 0o700))
	wrongFlag := replica.Unrecoverable("wrong --id")
	require.Equal(t, wrongFlag, d.StoreExclusion(wrongFlag))
	require.NoError(t, d.CheckExclusions())

	err := d.StoreExclusion(replica.NewExclusion(replica.RolledBack, "the reason"))
	require.ErrorContains(t, err, "the reason")
	require.Equal(t, err, d.CheckExclusions())
	d.id.Cluster = ID{2}
	require.NoError(t, d.CheckExclusions())
}
