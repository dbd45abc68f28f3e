package backup

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A node that crashes during a backup may never lead again, and then never calls Add.
func TestInterruptedBackupIsRemovedWithoutAnotherBackup(t *testing.T) {
	s, now := &Store{Dir: t.TempDir(), Keep: 1}, time.Now()
	name := filepath.Join(s.Dir, s.prefix()+"20260101T000000Z.backup")
	abandoned, running := name+".0000000000000001.tmp", name+".0000000000000002.tmp"
	require.NoError(t, os.WriteFile(running, nil, 0o600))
	require.NoError(t, os.WriteFile(abandoned, nil, 0o600))
	require.NoError(t, os.Chtimes(abandoned, time.Time{}, now.Add(-2*time.Hour)))
	_, err := s.Newest(now)
	require.NoError(t, err)
	require.FileExists(t, abandoned, "a node with a wrong clock must be able to read the directory safely")

	s.RemoveAbandoned()
	require.NoFileExists(t, abandoned)
	require.FileExists(t, running, "another node may be writing to a shared directory")
}
