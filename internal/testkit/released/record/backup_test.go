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
	"github.com/kvonce/kvonce/internal/localcluster/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// withBackups lists the releases that support backups, which excludes 0.1.0.
var withBackups = released.Versions[1:]

func TestReleasedBackupMatchesReplayedLog(t *testing.T) {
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

func TestReleasedBackupCanBeRestored(t *testing.T) {
	slow.Test(t)
	forEachVersion(t, withBackups, func(t *testing.T, data string, s *recordedState) {
		dir := filepath.Join(data, "restored")
		restore := exec.Command(clustertest.Build(t), "restore", filepath.Join(data, backupFile), "--id=n1",
			"--data-dir="+dir, "--initial-cluster=n1="+freeport.Address(freeport.Block(t)+2))
		restore.Env = slices.DeleteFunc(os.Environ(), isKvonceEnv)
		out, err := restore.CombinedOutput()
		require.NoError(t, err, "%s", out)
		n := startCurrent(t, dir)
		n.tokens = s.Tokens
		requireSameResponses(t, n, s, "revision") // a restore advances the current revision
	})
}
