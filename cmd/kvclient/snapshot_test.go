package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// checkBackupCommands saves a backup to a file and to standard output, and checks that a truncated
// backup is detected.
func (b *binary) checkBackupCommands() {
	b.t.Helper()
	name := filepath.Join(b.t.TempDir(), "kvonce.backup")
	saved := b.run("", "snapshot", "save", name, "-o", "json")
	require.Zero(b.t, saved.code, saved.stderr)
	inspected := b.run("", "snapshot", "inspect", name, "-o", "json")
	require.Equal(b.t, saved, inspected)
	var c struct{ Keys, Bytes int }
	require.NoError(b.t, json.Unmarshal([]byte(inspected.stdout), &c))
	require.Greater(b.t, c.Keys, 5)
	piped := b.run("", "snapshot", "save", "-", "--consistency", "serializable")
	require.Zero(b.t, piped.code, piped.stderr)
	require.Contains(b.t, b.run(piped.stdout, "snapshot", "inspect", "-").stdout, "data_digest")

	file, err := os.ReadFile(name)
	require.NoError(b.t, err)
	require.Len(b.t, file, c.Bytes)
	require.NoError(b.t, os.WriteFile(name, file[:len(file)/2], 0o600))
	cut := b.run("", "snapshot", "inspect", name)
	require.Equal(b.t, exitCorrupt, cut.code)
	require.Contains(b.t, cut.stderr, "the file is truncated")
	require.Zero(b.t, b.run("", "snapshot", "save", name).code, "save must replace an existing file")
	require.Zero(b.t, b.run("", "snapshot", "inspect", name).code)
}

func TestSnapshotCommandErrors(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	name := filepath.Join(dir, "kvonce.backup")
	r := kvclient("", "snapshot", "save", name, "--endpoints", unreachableAddress, "--timeout", "300ms")
	require.Equal(t, exitUnavailable, r.code, r.stderr)
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
	require.Equal(t, exitOther, kvclient("", "snapshot", "inspect", name).code, "there is no such file")
	require.Equal(t, exitCorrupt, kvclient("", "snapshot", "inspect", "snapshot_test.go").code)
	require.Equal(t, exitUsage, kvclient("", "snapshot", "load", name).code)
}
