package node

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPlacementReportsBackupsOnTheDataDisk(t *testing.T) {
	dir := t.TempDir()
	c := &Config{DataDir: filepath.Join(dir, "data")}
	require.NoError(t, os.Mkdir(c.DataDir, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(c.DataDir, "log"), make([]byte, 50), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "backup"), make([]byte, 1000), 0o600))
	require.Zero(t, measurePlacement(t.Context(), c).GetLocalBackupFiles())

	c.Backups = Backups{Dir: dir, Keep: 3}
	c.ContinuousBackup = ContinuousBackup{Location: filepath.Join(dir, "not", "created"), Retention: time.Hour}
	p := measurePlacement(t.Context(), c)
	require.EqualValues(t, 4, p.GetLocalBackupFiles())
	require.EqualValues(t, 1000, p.GetLocalBackupBytes(), "the data directory is not a backup")
	require.EqualValues(t, time.Hour.Milliseconds(), p.GetLocalBackupRetentionMs())

	c.Backups.Dir, c.ContinuousBackup.Location = "/dev/kvonce-backups", ""
	require.Zero(t, measurePlacement(t.Context(), c).GetLocalBackupFiles(), "that is another file system")
}
