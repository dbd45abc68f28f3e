package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
)

func TestRetrySavesIdentityChangeAfterFailedWrite(t *testing.T) {
	for name, change := range map[string]func(*Dir) error{
		"level":   func(d *Dir) error { return d.SetLevel(2) },
		"cluster": func(d *Dir) error { return d.SetCluster(fsm.ID{1}) },
		"store":   func(d *Dir) error { return d.setWAL(true) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			d, err := Open(dir, "n1", "test")
			require.NoError(t, err)
			d.path = filepath.Join(dir, "missing")
			require.Error(t, change(d))
			d.path = dir
			require.NoError(t, change(d))
			require.NoError(t, d.Close())

			reopened, err := Open(dir, "n1", "test")
			require.NoError(t, err)
			require.NoError(t, reopened.Close())
			require.Equal(t, d.id, reopened.id)
		})
	}
}

func TestDirectoryFromNewerVersionIsRejected(t *testing.T) {
	for text, want := range map[string]string{
		`{"format": 4, "id": "n1", "cluster_name": "c"}`:                       "start the newer version that wrote it",
		`{"format": 2, "feature_level": 999, "id": "n1", "cluster_name": "c"}`: "the cluster is at feature level 999",
		`{"id": "n1", "cluster_name": "c"}`:                                    "is corrupt",
	} {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, identityFile), []byte(text), 0o600))
		_, err := Open(dir, "n1", "c")
		require.ErrorContains(t, err, want)
		require.ErrorAs(t, err, new(*replica.UnrecoverableError))
	}
}
