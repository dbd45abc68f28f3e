package datadir

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// failStat makes os.Stat fail for a path with ELOOP, which stands for an I/O error.
func failStat(t *testing.T, path string) (repair func()) {
	hidden := filepath.Join(t.TempDir(), "hidden")
	require.NoError(t, os.Rename(path, hidden))
	require.NoError(t, os.Symlink(path, path))
	return func() {
		require.NoError(t, os.Remove(path))
		require.NoError(t, os.Rename(hidden, path))
	}
}

func TestFailedStatDoesNotDiscardARecoveredCluster(t *testing.T) {
	t.Parallel()
	dir := founderDir(t, "")
	appendEntry(t, dir, "", putEntry("k", "v"))
	d, err := Open(dir, "n1", "test")
	require.NoError(t, err)
	s, err := d.survivor(&RecoverOptions{})
	require.NoError(t, err)
	require.NoError(t, d.stageSuccessor(s, &RecoverOptions{}))
	require.NoError(t, d.CloseStores())

	repair := failStat(t, filepath.Join(dir, recoveredDir, raftDir))
	require.ErrorIs(t, d.finishRecovery(), syscall.ELOOP)
	require.NoError(t, d.Close())
	repair()

	recovered, err := Recover(dir, "n1", false)
	require.NoError(t, err)
	require.Equal(t, s.Successor, recovered.State.ClusterID())
	require.Equal(t, "v", valueOf(recovered, "k"))
}

func TestFailedStatDoesNotGiveRaftDataANewIdentity(t *testing.T) {
	t.Parallel()
	dir := founderDir(t, "")
	require.NoError(t, os.Remove(filepath.Join(dir, identityFile)))
	failStat(t, RaftPath(dir))
	_, err := Open(dir, "n1", "test")
	require.ErrorIs(t, err, syscall.ELOOP)
	require.NoFileExists(t, filepath.Join(dir, identityFile))
}

func TestRecoverDoesNotCallAnUnreadableDirectoryEmpty(t *testing.T) {
	t.Parallel()
	dir := founderDir(t, "")
	failStat(t, filepath.Join(dir, identityFile))
	_, err := Recover(dir, "n1", false)
	require.ErrorIs(t, err, syscall.ELOOP)
	require.NotContains(t, err.Error(), "no node data")
}
