package backup

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A node that crashes during a backup may never lead again. It then only calls Trim at startup, and
// Newest while it runs.
func TestInterruptedBackupIsRemovedWithoutAnotherBackup(t *testing.T) {
	s, now := &Store{Dir: t.TempDir(), Keep: 1}, time.Now()
	name := filepath.Join(s.Dir, s.prefix()+"20260101T000000Z.backup")
	abandoned, running := name+".0000000000000001.tmp", name+".0000000000000002.tmp"
	require.NoError(t, os.WriteFile(running, nil, 0o600))
	for _, use := range []func() error{
		func() error { return s.Trim(now) },
		func() error { _, err := s.Newest(now); return err },
	} {
		require.NoError(t, os.WriteFile(abandoned, nil, 0o600))
		require.NoError(t, os.Chtimes(abandoned, time.Time{}, now.Add(-2*time.Hour)))
		require.NoError(t, use())
		require.NoFileExists(t, abandoned)
		require.FileExists(t, running, "another node may be writing to a shared directory")
	}
}
