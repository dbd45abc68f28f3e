package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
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

// newerBackup returns a backup from the next feature level, whose records this version cannot decode.
func newerBackup(t *testing.T) []byte {
	line := fmt.Sprintf(`kvonce backup 1 {"cluster_name":"shop","index":7,"feature_level":%d}`, fsm.FeatureLevel+1)
	snapshot := xxhash.New()
	content := []byte("records of an unknown kind")
	_, _ = snapshot.Write(content)
	z, err := zstd.NewWriter(nil)
	require.NoError(t, err)
	return z.EncodeAll(snapshot.Sum(content), fmt.Appendf(nil, "%s %016x\n", line, xxhash.Sum64String(line)))
}

// Backup jobs must keep working when the cluster is upgraded before the client.
func TestBackupFromNewerFeatureLevelIsSaved(t *testing.T) {
	t.Parallel()
	file, name := newerBackup(t), filepath.Join(t.TempDir(), "kvonce.backup")
	var out bytes.Buffer
	a := &app{output: "json", stdout: &cli.Output{Writer: &out}}
	require.NoError(t, a.save(bytes.NewReader(file), name))
	require.Contains(t, out.String(), fmt.Sprintf(`"feature_level":%d`, fsm.FeatureLevel+1))
	require.NotContains(t, out.String(), `"keys"`, "unknown counts must not appear as 0")

	require.ErrorContains(t, a.save(bytes.NewReader(file[:len(file)-1]), name), "truncated")
	saved, err := os.ReadFile(name)
	require.NoError(t, err)
	require.Equal(t, file, saved)
	inspected := kvclient("", "snapshot", "inspect", name)
	require.Zero(t, inspected.code, inspected.stderr)
	require.Contains(t, inspected.stdout, "only the checksums")
}
