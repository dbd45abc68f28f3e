package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// withBackups lists the releases that support backups. Backups were added in feature level 2.
var withBackups = released.Supporting(2)

func TestBackupFromEarlierReleaseMatchesReplayedLog(t *testing.T) {
	forEachVersion(t, withBackups, func(t *testing.T, data string, s *recordedState) {
		content, err := os.ReadFile(filepath.Join(data, backupFile))
		require.NoError(t, err)
		saved, _, err := backup.Read(bytes.NewReader(content))
		require.NoError(t, err)
		require.Greater(t, saved.Index(), s.Snapshot.Applied)
		require.True(t, saved.Access().Enabled)
		replayed := fsm.New()
		replay(t, openLog(t, data), replayed, saved.Index())
		require.Equal(t, replayed.Digest(), saved.Digest())
	})
}

func TestBackupFromEarlierReleaseCanBeRestored(t *testing.T) {
	slow.Test(t)
	for _, version := range slow.OldestAndNewest(withBackups) {
		forEachVersion(t, []string{version}, func(t *testing.T, data string, s *recordedState) {
			n := startCurrent(t, restore(t, filepath.Join(data, backupFile)))
			n.tokens = s.Tokens
			if slices.Contains(withLevel3, version) {
				requireLevel3Restored(t, n)
			}
			// Ignore the revision field, because a restore advances the current revision.
			requireSameResponses(t, n, withoutEphemeralKeys(t, s.Responses), "revision")
		})
	}
}

// restore restores the backup that the arguments select, and returns the new data directory.
func restore(t *testing.T, source ...string) string {
	dir := filepath.Join(clustertest.TempDir(t), "restored")
	cmd := exec.Command(clustertest.Build(t), append([]string{"restore", "--id=n1", "--data-dir=" + dir, "--pause-consumers=false",
		"--initial-cluster=n1=" + freeport.Address(freeport.Block(t)+2)}, source...)...)
	cmd.Env = slices.DeleteFunc(os.Environ(), isKvonceEnv)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return dir
}
