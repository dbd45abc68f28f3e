package mountpoint

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// The link stands for a path that leads to a mounted volume at first. Nothing is written there.
func TestGuardRejectsOnlyADirectoryThatLostItsVolume(t *testing.T) {
	dir := t.TempDir()
	link, record := filepath.Join(dir, "link"), filepath.Join(dir, "record")
	relink := func(target string) {
		require.NoError(t, os.RemoveAll(link))
		require.NoError(t, os.Symlink(target, link))
	}
	g := &Guard{Dir: filepath.Join(link, "missing", "backups"), Record: record}
	relink("/")
	require.NoError(t, g.Check())
	relink("/proc")
	require.NoError(t, g.Check(), "a volume may be added")

	relink("/")
	for _, guard := range []*Guard{g, {Dir: g.Dir, Record: record}} {
		require.Equal(t, &NotMountedError{g.Dir, "/proc", record}, guard.Check())
		require.Error(t, guard.Err())
	}
	require.NoError(t, (&Guard{Dir: link, Record: record}).Inspect(), "the record is of another directory")

	relink("/proc")
	require.NoError(t, g.Check())
	require.NoError(t, g.Err())
	relink("/")
	require.NoError(t, os.Remove(record))
	require.NoError(t, g.Check())
}

func TestGuardKeepsARecordThatItFailedToRead(t *testing.T) {
	dir := t.TempDir()
	g, stored := &Guard{Dir: "/", Record: filepath.Join(dir, "record")}, filepath.Join(dir, "stored")
	require.NoError(t, os.Symlink(stored, g.Record))
	require.NoError(t, os.Symlink(stored, stored)) // reading this loop fails
	require.NoError(t, g.Check())

	require.NoError(t, os.Remove(stored))
	require.NoError(t, os.WriteFile(stored, []byte(`{"directory":"/","mount_point":"/volume"}`), 0o600))
	require.ErrorAs(t, g.Check(), new(*NotMountedError))

	require.NoError(t, os.Remove(stored))
	require.NoError(t, os.Symlink(stored, stored))
	require.ErrorAs(t, g.Check(), new(*NotMountedError), "a failed read does not bring the volume back")
}
